//! The role of a site of mirrors, as JSON.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a site's mirrored streams do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SiteRole {
    /// They accept producers.
    Active,
    /// They mirror another site.
    Standby,
    /// They refuse producers, and do not mirror another site yet.
    Demoted,
    /// They were promoted while the other site kept running.
    Drill,
    /// A stream accepts producers at both sites.
    Conflict,
}

impl SiteRole {
    /// Every role.
    pub const ALL: [Self; 5] = [Self::Active, Self::Standby, Self::Demoted, Self::Drill, Self::Conflict];

    /// Its name in JSON and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Standby => "standby",
            Self::Demoted => "demoted",
            Self::Drill => "drill",
            Self::Conflict => "conflict",
        }
    }
}

/// A site that has streams or buckets with `mirror`. One with only buckets is active, and also the other's standby.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Site {
    /// Its role.
    pub role: SiteRole,
    /// Whether a standby could take over; `null` for other sites.
    pub ready: Option<bool>,
    /// A forced move to a standby would lose the writes of about this many seconds; `null` for other sites, and while
    /// that is unknown.
    pub seconds_at_risk: Option<f64>,
    /// Why it is not ready, or what ends its role.
    pub reason: Option<String>,
}

impl Site {
    /// The site in one line.
    pub fn summary(&self) -> String {
        let role = match (self.role, self.ready) {
            (SiteRole::Standby, Some(true)) => "standby, ready",
            (SiteRole::Standby, _) => "standby, not ready",
            (SiteRole::Active, Some(true)) => "active, ready to take over",
            (SiteRole::Active, Some(false)) => "active, not ready to take over",
            (SiteRole::Conflict, _) => "active at both sites",
            (role, _) => role.as_str(),
        };
        let risk = self.ready.map(|_| match self.seconds_at_risk {
            Some(seconds) => format!("a forced move would lose {seconds:.0} s of writes"),
            None => "what a forced move would lose is unknown".to_owned(),
        });
        [Some(role.to_owned()), risk, self.reason.clone()].into_iter().flatten().collect::<Vec<_>>().join("; ")
    }
}
