//! Selects the entries of large patterns that a short status lists. The dashboard's `patterns.js` does the same.

use std::collections::BTreeMap;

use super::entries::{EntryState, Lag, Publication, Subscription};

/// The most entries that are listed for one pattern.
pub const MAX_LISTED: usize = 10;
/// A smaller lag, in seconds, is normal under load.
const NOTABLE_LAG: f64 = 10.0;

/// How much attention an entry needs, most first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// It is waiting.
    Blocked,
    /// It has a notice, a loss, a failed object or a consumer that is not ready.
    Warning,
    /// It is paused, starting or lagging.
    Behind,
    /// None of these.
    Healthy,
}

impl Severity {
    fn of(state: EntryState, has_warning: bool, lag: Lag) -> Self {
        match state {
            EntryState::Waiting => Self::Blocked,
            _ if has_warning => Self::Warning,
            EntryState::Active if lag.seconds.is_none_or(|seconds| seconds < NOTABLE_LAG) => Self::Healthy,
            _ => Self::Behind,
        }
    }
}

/// A publication or a subscription.
pub trait Entry {
    /// The name of its pattern.
    fn pattern(&self) -> Option<&str>;
    /// How much attention it needs.
    fn severity(&self) -> Severity;
}

impl Entry for Publication {
    fn pattern(&self) -> Option<&str> {
        self.pattern.as_deref()
    }

    fn severity(&self) -> Severity {
        let has_warning = !self.notices.is_empty() || self.losses.at_most > 0 || self.errors.obstacle_count > 0;
        Severity::of(self.state, has_warning, self.lag)
    }
}

impl Entry for Subscription {
    fn pattern(&self) -> Option<&str> {
        self.pattern.as_deref()
    }

    fn severity(&self) -> Severity {
        let has_warning = !self.notices.is_empty()
            || self.losses.at_most > 0
            || self.errors.obstacle_count > 0
            || self.refused > 0
            || self.held_deletes
            || self.standby_ready == Some(false);
        Severity::of(self.state, has_warning, self.lag)
    }
}

/// The entries without a pattern, then those of each pattern. Of a large one, only the worst unhealthy entries remain.
pub fn fold<T: Entry>(entries: &[T]) -> Vec<&T> {
    let mut groups = BTreeMap::<_, Vec<&T>>::new();
    for entry in entries {
        groups.entry(entry.pattern()).or_default().push(entry);
    }
    for (pattern, group) in &mut groups {
        if pattern.is_some() && group.len() > MAX_LISTED {
            group.retain(|entry| entry.severity() != Severity::Healthy);
            group.sort_by_key(|entry| entry.severity());
            group.truncate(MAX_LISTED);
        }
    }
    groups.into_values().flatten().collect()
}
