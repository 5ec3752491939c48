//! Which consumers of a destination stream rhio may change, and for which subscription.
//!
//! A standby site keeps a paused *copy* of each source consumer. *Promoting* hands it to the application and starts a new *term*;
//! *demoting* pauses it again. A *drill* is a forced promotion while the source is still active, as in a failover test.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::roles::{ConsumerAtSite, PromotionKind, Role, Term};

/// Most consumers that rhio manages in one stream.
pub const MAX_ENTRIES: usize = 1024;

/// The stored record of one stream. Subscriptions are named by their state keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ownership {
    /// The stream's creation time, for which the local sequences are valid.
    pub created: u64,
    pub entries: BTreeMap<String, Entry>,
    /// A promotion has covered the stream, which may have no consumers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_promoted: bool,
}

/// A consumer that rhio has created, demoted, or seen at both sites.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    /// The subscription that it follows.
    pub owner: String,
    /// It has been handed to the application.
    pub is_promoted: bool,
    /// It still has the position at which this site's application left it.
    pub is_demoted: bool,
    /// This site did not publish it when it was demoted, so no other site can take its position.
    pub is_one_way: bool,
    /// The local sequence up to which it was acknowledged at this site.
    pub base: u64,
    /// The source stream's incarnation and the source consumer's floor, while that consumer is active.
    pub source: Option<(String, u64)>,
    pub term: Term,
    /// The local sequence at which its last promotion started it.
    pub promoted_at: u64,
    /// A later term of the other site, which it has seen while it was active.
    pub challenge: Option<Challenge>,
}

/// The moment at which an active consumer first saw that the other site had been promoted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Challenge {
    /// The number of the other site's term.
    pub term: u64,
    /// The highest local sequence that had been delivered.
    pub delivered: u64,
    /// An application has been connected to it since.
    pub is_attached: bool,
}

/// What a subscription does with a consumer that it selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumerAction {
    /// Create it if necessary, and move it.
    Follow,
    /// Resume it if it is still paused, and never move it.
    Promoted,
    /// Leave it to the application.
    Local,
    /// Leave it to the subscription that owns it.
    Taken,
    /// It was promoted and then deleted here. Its application may be re-creating it, so a paused copy would block that.
    Deleted,
    /// Do not create it.
    Ignore,
}

impl Ownership {
    /// Forgets the local sequences of an earlier stream of this name.
    pub fn set_created(&mut self, created: u64) {
        if std::mem::replace(&mut self.created, created) != created {
            self.was_promoted = false;
            for entry in self.entries.values_mut() {
                entry.base = 0;
                entry.promoted_at = 0;
            }
        }
    }

    /// Whether applications have been moved to this stream.
    pub fn has_promotion(&self) -> bool {
        self.was_promoted || self.entries.values().any(|entry| entry.is_promoted)
    }

    /// The role of a local consumer. `is_paused` says that rhio has paused it.
    pub fn role(&self, name: &str, is_paused: bool) -> Role {
        match self.entries.get(name) {
            _ if !is_paused => Role::Active,
            // An interrupted promotion, which the next round finishes.
            Some(entry) if entry.is_promoted => Role::Active,
            Some(entry) if entry.is_demoted => Role::Demoted,
            _ => Role::Copy,
        }
    }

    pub fn term(&self, name: &str) -> Term {
        self.entries.get(name).map(|entry| entry.term).unwrap_or_default()
    }

    /// Decides for a subscription. A role is `None` where the consumer does not exist. `has_rival` says that another
    /// subscription owns the consumer and still selects it.
    pub fn claim(&self, name: &str, local: Option<Role>, source: Option<Role>, has_rival: bool) -> ConsumerAction {
        let entry = self.entries.get(name);
        let is_promoted = entry.is_some_and(|entry| entry.is_promoted);
        let takes_over = source == Some(Role::Active) && entry.is_some_and(|entry| entry.source.is_none());
        match (local, source) {
            // With two-way replication, a copy would bring back a consumer that was deleted here.
            (None, None | Some(Role::Copy)) => ConsumerAction::Ignore,
            _ if has_rival && (is_promoted || !takes_over) => ConsumerAction::Taken,
            (None, _) if is_promoted => ConsumerAction::Deleted,
            _ if is_promoted => ConsumerAction::Promoted,
            (Some(Role::Active), _) => ConsumerAction::Local,
            _ => ConsumerAction::Follow,
        }
    }
}

impl Entry {
    /// Records how far the active consumer had `delivered` when it first saw a later term at the source.
    pub fn observe(&mut self, source: ConsumerAtSite, delivered: u64) {
        let known = self.challenge.map_or(self.term.number, |challenge| challenge.term);
        if source.role != Role::Copy && !source.is_drill() && source.number() > known {
            self.challenge = Some(Challenge { term: source.number(), delivered, is_attached: false });
        }
    }

    /// Records that an application is connected to the active consumer. After a failover, none would be.
    pub fn observe_application(&mut self) {
        if let Some(challenge) = &mut self.challenge {
            challenge.is_attached = true;
        }
    }

    /// Records that the active consumer is paused, with this ack `floor` and last delivery.
    pub fn demote(&mut self, floor: u64, delivered: u64, is_shared: bool) {
        // It was still in use after the other site's promotion, so that site is not its successor.
        let was_used = |challenge: &Challenge| challenge.is_attached || challenge.delivered != delivered;
        if let Some(challenge) = self.challenge.take().filter(was_used) {
            self.term.number = challenge.term;
        }
        // The source will receive what was written during a drill, and its application has yet to process that.
        if !(is_shared && self.term.promotion == Some(PromotionKind::Drill)) {
            self.base = floor;
        }
        self.is_promoted = false;
        self.is_demoted = true;
        self.is_one_way = !is_shared;
        self.source = None;
    }

    /// Where the consumer must go back to before it becomes a copy: the start of its drill.
    pub fn drill_start(&self) -> Option<u64> {
        (self.term.promotion == Some(PromotionKind::Drill)).then_some(self.promoted_at.max(1))
    }

    /// Makes the paused consumer a copy of the source's.
    pub fn follow(&mut self, source: ConsumerAtSite) {
        self.is_demoted = false;
        self.term = Term { number: source.number(), promotion: None };
        self.challenge = None;
    }

    /// Activates the consumer at local sequence `position`. With a `kind`, it starts a term after every known one.
    pub fn promote(&mut self, kind: Option<PromotionKind>, source: Option<ConsumerAtSite>, position: u64) {
        if kind.is_some() {
            let seen = self.challenge.take().map_or(0, |challenge| challenge.term);
            let highest = self.term.number.max(seen).max(source.map_or(0, ConsumerAtSite::number));
            self.term = Term { number: highest.saturating_add(1), promotion: kind };
            self.promoted_at = position;
        }
        self.is_promoted = true;
        self.is_demoted = false;
    }

    /// Whether the active source consumer has been reset or re-created below the floor that was seen last.
    /// Its floor alone does not show that: it falls back when a filtered consumer has pending acks again.
    pub fn is_rewound(&self, incarnation: &str, delivered: u64) -> bool {
        self.source.as_ref().is_some_and(|(known, floor)| known == incarnation && delivered < *floor)
    }
}

#[cfg(test)]
mod tests {
    use super::super::roles::tests::site;
    use super::Role::{Active, Copy, Demoted};
    use super::*;

    fn with(entry: Entry) -> Ownership {
        Ownership { entries: [("c".to_owned(), entry)].into(), ..Ownership::default() }
    }

    #[test]
    fn an_active_or_promoted_consumer_never_follows() {
        let promoted = with(Entry { is_promoted: true, ..Entry::default() });
        for (source, has_rival) in [(Some(Active), false), (Some(Active), true), (Some(Demoted), false), (None, false)]
        {
            for record in [Ownership::default(), with(Entry::default())] {
                assert_ne!(record.claim("c", Some(Active), source, has_rival), ConsumerAction::Follow);
            }
            for local in [None, Some(Active)] {
                assert_ne!(promoted.claim("c", local, source, has_rival), ConsumerAction::Follow);
            }
        }
    }

    #[test]
    fn a_copy_does_not_bring_back_its_original() {
        let claims = [Copy, Demoted, Active].map(|source| Ownership::default().claim("c", None, Some(source), false));
        assert_eq!(claims, [ConsumerAction::Ignore, ConsumerAction::Follow, ConsumerAction::Follow]);
    }

    #[test]
    fn a_consumer_changes_owner_only_towards_the_active_site() {
        let bound = with(Entry { source: Some((String::new(), 1)), ..Entry::default() });
        assert_eq!(bound.claim("c", Some(Copy), Some(Active), true), ConsumerAction::Taken);
        assert_eq!(with(Entry::default()).claim("c", Some(Copy), Some(Copy), true), ConsumerAction::Taken);
        assert_eq!(with(Entry::default()).claim("c", Some(Copy), Some(Active), true), ConsumerAction::Follow);
    }

    #[test]
    fn a_consumer_that_is_used_after_the_other_sites_promotion_reaches_its_term() {
        for (delivered, is_attached, term) in [(5, false, 0), (6, false, 1), (5, true, 1)] {
            let mut entry = Entry::default();
            entry.observe(site(Active, 1, Some(PromotionKind::Forced)), 5);
            if is_attached {
                entry.observe_application();
            }
            entry.demote(delivered, delivered, true);
            assert_eq!(entry.term.number, term);
        }
    }
}
