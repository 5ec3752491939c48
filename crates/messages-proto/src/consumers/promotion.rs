//! What `rhio promote` does with one consumer.
//!
//! Promoting hands a paused consumer at a standby site to the application. A planned promotion first proves that the consumer
//! has its source's position. A forced one does not, and is a *drill* (a failover test) if the source is still active.

use super::roles::{ConsumerAtSite, PromotionKind, Role, SiteRelation, compare};
use super::tally::{Backlog, BacklogScan};

/// A consumer that exists at both sites.
#[derive(Clone, Copy, Debug)]
pub struct PromotionCandidate {
    /// At the site that is being promoted.
    pub local: ConsumerAtSite,
    /// At the other site, as last seen.
    pub source: ConsumerAtSite,
    /// This site publishes the consumer too.
    pub is_shared: bool,
    /// The source has just replied.
    pub is_source_current: bool,
}

/// What a planned promotion needs before it activates a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PromotionPlan {
    /// Nothing: it is active, and the source follows it.
    Keep,
    /// Nothing: it is paused, and no site has a newer position.
    Resume,
    /// A [`BacklogDifference`] that its position equals the source's.
    Prove,
    /// It is refused, because both sites are active.
    RefuseBothActive,
    /// It is refused, because an earlier promotion was forced and the source's position is gone.
    RefuseForced,
}

/// The difference between the messages that are pending at the source and at this site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BacklogDifference {
    /// Pending at the source only.
    pub skipped: u64,
    /// Pending here only.
    pub replayed: u64,
    /// The local sequence of the first of those that the source has removed.
    pub first_removed: Option<u64>,
}

/// Whether the operator has given `--force`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PromotionMode {
    Planned,
    Forced,
}

impl PromotionMode {
    pub fn is_forced(self) -> bool {
        self == Self::Forced
    }
}

impl PromotionCandidate {
    pub fn relation(&self) -> SiteRelation {
        compare(self.local, self.source, self.is_shared)
    }

    /// Whether a promotion first turns the demoted consumer into a copy, so that it takes the source's position.
    pub fn yields(&self, mode: PromotionMode) -> bool {
        let Self { local, source, .. } = *self;
        if local.role != Role::Demoted || source.role == Role::Copy || source.is_drill() {
            return false;
        }
        match self.relation() {
            SiteRelation::Follows => true,
            // With both positions at hand, `--force` chooses the local one.
            SiteRelation::Diverged if !(mode.is_forced() && self.is_source_current) => local.is_drill(),
            _ => false,
        }
    }

    /// `is_source_idle` says that the source's consumer has not moved since the local one was promoted.
    pub fn plan(&self, is_source_idle: bool) -> PromotionPlan {
        let promotion = self.local.promotion();
        let is_proven = matches!(promotion, Some(PromotionKind::Planned | PromotionKind::Unfenced));
        match self.relation() {
            // A repeated promotion, at a site whose source was not demoted.
            SiteRelation::BothActive if is_source_idle && is_proven => PromotionPlan::Keep,
            SiteRelation::BothActive => PromotionPlan::RefuseBothActive,
            SiteRelation::Leads if self.local.role == Role::Demoted => PromotionPlan::Resume,
            SiteRelation::Leads if promotion.is_some() && !is_proven => PromotionPlan::RefuseForced,
            SiteRelation::Leads => PromotionPlan::Keep,
            SiteRelation::Follows | SiteRelation::Diverged => PromotionPlan::Prove,
        }
    }

    /// How a planned promotion counts.
    pub fn planned_kind(&self) -> PromotionKind {
        if self.source.role == Role::Active { PromotionKind::Unfenced } else { PromotionKind::Planned }
    }

    /// How a forced promotion counts. `None` leaves the term as it is, so that it gains no precedence.
    pub fn forced_kind(&self) -> Option<PromotionKind> {
        let is_source_active = self.is_source_current && self.source.role == Role::Active;
        match self.local.role {
            Role::Copy if is_source_active => Some(PromotionKind::Drill),
            _ if is_source_active => None,
            Role::Active
                if !self.is_source_current || (self.relation() == SiteRelation::Leads && !self.local.is_drill()) =>
            {
                None
            }
            _ => Some(PromotionKind::Forced),
        }
    }
}

impl BacklogDifference {
    /// Compares a scan with the source's `backlog`. `None` if the scan is incomplete. Unless it
    /// [is identical](BacklogScan::is_identical), the result is exact only if the source has located each message.
    pub fn of(scan: &BacklogScan, backlog: Backlog) -> Option<Self> {
        // A duplicate takes the place of a missing message.
        let is_hidden = scan.stored >= backlog.count && backlog.checksum.is_some_and(|it| it != scan.checksum);
        let missing = backlog.count.saturating_sub(scan.stored);
        let duplicates = if is_hidden { scan.stored - backlog.count } else { 0 };
        scan.is_complete().then_some(Self {
            skipped: missing.saturating_add(scan.drilled).max(u64::from(is_hidden && duplicates == 0)),
            replayed: scan.replayed + duplicates,
            first_removed: scan.first_removed,
        })
    }

    /// Whether a move skips and replays nothing.
    pub fn holds(self) -> bool {
        self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::super::cursor::DestinationVisitor;
    use super::super::cursor::Location::{Absent, At};
    use super::super::roles::tests::site;
    use super::PromotionKind::{Drill, Forced, Planned};
    use super::Role::{Active, Copy, Demoted};
    use super::*;

    fn candidate(local: ConsumerAtSite, source: ConsumerAtSite) -> PromotionCandidate {
        PromotionCandidate { local, source, is_shared: true, is_source_current: true }
    }

    fn count(count: u64) -> Backlog {
        Backlog { count, checksum: None }
    }

    fn difference(skipped: u64, replayed: u64) -> BacklogDifference {
        BacklogDifference { skipped, replayed, first_removed: None }
    }

    #[test]
    fn equal_counts_of_other_messages_are_a_difference() {
        let scan = |sequences: &[u64]| {
            let mut scan = BacklogScan::new(Vec::new(), 10, 1, 20);
            (1..).zip(sequences).for_each(|(seq, source)| scan.visit(seq, b"a", At(*source)));
            scan.finish(sequences.len() as u64);
            scan
        };
        let backlog = Backlog { count: 2, checksum: Some(scan(&[11, 14]).checksum) };
        for (stored, expected) in [
            (&[14, 11][..], difference(0, 0)),
            (&[12, 13], difference(1, 0)),
            (&[11, 11], difference(1, 0)),
            (&[11, 14, 14], difference(0, 1)),
        ] {
            assert_eq!(scan(stored).is_identical(backlog), expected.holds(), "{stored:?}");
            assert_eq!(BacklogDifference::of(&scan(stored), backlog), Some(expected), "{stored:?}");
        }
    }

    #[test]
    fn an_active_consumer_is_kept_only_after_a_planned_promotion() {
        for (promotion, source, is_idle, expected) in [
            (Planned, Copy, false, PromotionPlan::Keep),
            (Planned, Active, true, PromotionPlan::Keep),
            (Planned, Active, false, PromotionPlan::RefuseBothActive),
            (Forced, Copy, true, PromotionPlan::RefuseForced),
            (Drill, Active, true, PromotionPlan::RefuseBothActive),
            (Drill, Demoted, true, PromotionPlan::Prove),
        ] {
            assert_eq!(candidate(site(Active, 1, Some(promotion)), site(source, 0, None)).plan(is_idle), expected);
        }
    }

    #[test]
    fn forcing_a_copy_is_a_drill_only_while_its_source_is_active() {
        let beside = candidate(site(Copy, 0, None), site(Active, 0, None));
        assert_eq!(beside.forced_kind(), Some(Drill));
        assert_eq!(PromotionCandidate { is_source_current: false, ..beside }.forced_kind(), Some(Forced));
        assert_eq!(PromotionCandidate { source: site(Demoted, 0, None), ..beside }.forced_kind(), Some(Forced));
        assert_eq!(PromotionCandidate { local: site(Demoted, 0, None), ..beside }.forced_kind(), None);
    }

    #[test]
    fn only_the_sources_own_backlog_counts_as_held() {
        let mut scan = BacklogScan::new(Vec::new(), 10, 1, 13);
        for (seq, location) in (1..).zip([At(9), At(12), Absent, At(13), At(14)]) {
            scan.visit(seq, b"a", location);
        }
        assert_eq!(BacklogDifference::of(&scan, count(3)), None);
        scan.finish(5);
        assert_eq!(BacklogDifference::of(&scan, count(3)), Some(difference(1, 1)));
    }

    #[test]
    fn a_drills_messages_count_as_skipped_before_the_source_has_them() {
        let mut scan = BacklogScan::new(Vec::new(), 10, 5, 12);
        scan.include_drill(Some(1));
        for (seq, location) in (1..).zip([At(10), At(11), Absent, At(13), At(12)]) {
            scan.visit(seq, b"a", location);
        }
        scan.finish(5);
        assert_eq!(BacklogDifference::of(&scan, count(2)), Some(difference(3, 0)));
    }

    #[test]
    fn a_message_that_is_acknowledged_above_the_floor_does_not_hide_a_missing_one() {
        let mut scan = BacklogScan::new(Vec::new(), 10, 1, 13);
        scan.limit_in_flight(12, 1);
        scan.visit(1, b"a", At(11));
        scan.visit(2, b"a", At(12));
        scan.finish(2);
        assert_eq!(BacklogDifference::of(&scan, count(2)), Some(difference(1, 1)));
    }
}
