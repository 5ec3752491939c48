//! Compares a consumer's roles at two sites, to decide whose position counts.
//!
//! When the roles do not prove which position is right, both are kept and an operator decides.

use serde::{Deserialize, Serialize};

/// Whose position a consumer has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// An application may be using it.
    Active,
    /// It is paused where this site's application left it.
    Demoted,
    /// It is paused at a position that rhio took from the other site.
    Copy,
}

/// How a consumer became active.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PromotionKind {
    /// Its position was compared with that of a paused source.
    Planned,
    /// Its position was compared with that of a source that stayed active.
    Unfenced,
    /// Without a comparison.
    Forced,
    /// A copy was forced while its source was reachable and active. The source keeps precedence.
    Drill,
}

/// A consumer's place in the sequence of moves. It is stored, and sent to peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Term {
    /// Zero until the first promotion. A copy has its source's.
    pub number: u64,
    /// `None` for a copy, and for a consumer that was never promoted.
    pub promotion: Option<PromotionKind>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerAtSite {
    pub role: Role,
    pub term: Term,
    /// It has neither delivered nor passed a message.
    pub is_unused: bool,
}

/// How the local consumer relates to the source's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiteRelation {
    /// It is paused, and takes the source's position.
    Follows,
    /// The source's is paused, and takes this one's position.
    Leads,
    /// Both deliver messages.
    BothActive,
    /// At most one is active, but neither takes the other's position.
    Diverged,
}

impl ConsumerAtSite {
    /// The number of its term.
    pub fn number(self) -> u64 {
        self.term.number
    }

    pub fn promotion(self) -> Option<PromotionKind> {
        self.term.promotion
    }

    /// Whether its position comes from a drill.
    pub fn is_drill(self) -> bool {
        self.promotion() == Some(PromotionKind::Drill)
    }

    /// Whether an application has only declared it, so that it has no position to lose.
    fn is_blank(self) -> bool {
        self.is_unused && self.promotion().is_none()
    }

    /// Whether its position replaces the `other`'s. Neither is a copy.
    pub fn succeeds(self, other: Self) -> bool {
        let is_active = self.role == Role::Active;
        if self.is_drill() {
            return false;
        }
        if (other.is_drill() && is_active) || (other.is_blank() && (is_active || !self.is_blank())) {
            return true;
        }
        // A term that began beside the other consumer and has ended again may have been a drill too.
        self.number() > other.number()
            && !self.is_blank()
            && (is_active || self.promotion() == Some(PromotionKind::Planned))
    }
}

/// `is_shared` says that this site publishes the consumer too. Otherwise no site can take its position.
pub fn compare(local: ConsumerAtSite, source: ConsumerAtSite, is_shared: bool) -> SiteRelation {
    let follows_if = |condition| if condition { SiteRelation::Follows } else { SiteRelation::Diverged };
    let leads_if = |condition| if condition { SiteRelation::Leads } else { SiteRelation::Diverged };
    match (local.role, source.role) {
        (Role::Active, Role::Active) => SiteRelation::BothActive,
        (Role::Copy, _) => follows_if(source.role != Role::Copy && !source.is_drill()),
        (_, Role::Copy) if local.is_drill() => SiteRelation::Diverged,
        (_, Role::Copy) => leads_if(local.role == Role::Active || local.number() >= source.number()),
        (Role::Demoted, Role::Active) => follows_if(!is_shared || source.succeeds(local)),
        (Role::Demoted, Role::Demoted) if source.succeeds(local) => SiteRelation::Follows,
        (_, Role::Demoted) => leads_if(local.succeeds(source)),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::PromotionKind::{Drill, Forced, Planned, Unfenced};
    use super::Role::{Active, Copy, Demoted};
    use super::SiteRelation::{Diverged, Follows, Leads};
    use super::*;

    pub fn site(role: Role, number: u64, promotion: Option<PromotionKind>) -> ConsumerAtSite {
        ConsumerAtSite { role, term: Term { number, promotion }, is_unused: false }
    }

    fn all() -> Vec<ConsumerAtSite> {
        let mut sites = Vec::new();
        for role in [Active, Demoted] {
            for (number, promotion) in [(0, None), (1, None), (1, Some(Planned)), (1, Some(Drill)), (2, Some(Forced))] {
                sites.extend(
                    [false, true].map(|is_unused| ConsumerAtSite { is_unused, ..site(role, number, promotion) }),
                );
            }
        }
        sites.extend([0, 1].map(|number| site(Copy, number, None)));
        sites
    }

    #[test]
    fn two_sites_never_both_follow_or_both_lead() {
        for a in all() {
            for b in all() {
                let relations = [compare(a, b, true), compare(b, a, true)];
                assert!(relations != [Follows; 2] && relations != [Leads; 2], "{a:?} {b:?}");
                assert!(relations[0] != Leads || relations[1] == Follows, "{a:?} {b:?}");
            }
        }
    }

    #[test]
    fn a_demoted_site_follows_only_a_successor() {
        let demoted = site(Demoted, 0, None);
        let unused = ConsumerAtSite { is_unused: true, ..site(Active, 0, None) };
        for (source, expected) in [
            (site(Active, 1, Some(Planned)), Follows),
            (site(Active, 1, Some(Forced)), Follows),
            (site(Demoted, 1, Some(Planned)), Follows),
            (site(Demoted, 1, Some(Forced)), Diverged),
            (site(Demoted, 1, Some(Unfenced)), Diverged),
            (site(Active, 1, Some(Drill)), Diverged),
            (site(Active, 0, None), Diverged),
            (unused, Diverged),
            (site(Copy, 0, None), Leads),
        ] {
            assert_eq!(compare(demoted, source, true), expected, "{source:?}");
        }
    }

    #[test]
    fn a_drill_and_an_unused_consumer_yield_to_the_active_site() {
        for local in [site(Demoted, 1, Some(Drill)), ConsumerAtSite { is_unused: true, ..site(Demoted, 0, None) }] {
            assert_eq!(compare(local, site(Active, 0, None), true), Follows);
        }
    }
}
