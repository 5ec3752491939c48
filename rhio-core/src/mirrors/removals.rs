//! Holds a mass removal from a mirror until an operator confirms it. What the mirror's own limits explain is none.

use std::collections::VecDeque;

use super::StreamState;
use super::capacity::{Limits, Usage};
use crate::object::deletes::is_mass_delete;

/// Removals within this time count together, in milliseconds.
const WINDOW_MS: u64 = 60_000;
/// Removals within this time share an entry, which bounds their number.
const SLOT_MS: u64 = 1_000;
/// By how much the two sites may disagree on when a message expires, in nanoseconds.
const EXPIRY_SLACK: u64 = 30_000_000_000;

/// The limits by which a mirror removes its oldest messages. Times are in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    pub limits: Limits,
    pub max_age: Option<u64>,
}

impl Retention {
    /// Whether the source holds over four fifths of these limits, so that it has replaced what it has removed.
    pub fn is_nearly_full(&self, source: &StreamState) -> bool {
        let quarter = Usage { messages: source.messages / 4, bytes: source.bytes / 4 };
        !self.limits.hold(Usage::of_stream(source).plus(quarter))
    }

    /// Whether a message with this timestamp has expired, or is about to.
    pub fn is_expiring(&self, time: u64, now: u64) -> bool {
        self.max_age.is_some_and(|age| time.saturating_add(age) <= now.saturating_add(EXPIRY_SLACK))
    }

    /// Whether the messages before the mirror's first one have expired here a moment before they do at the source.
    pub fn has_expired_first(&self, source: &StreamState, mirror: &StreamState, now: u64) -> bool {
        let is_due = self.max_age.is_some_and(|age| source.first_time.saturating_add(age) <= now);
        is_due && mirror.messages > 0 && self.is_expiring(mirror.first_time, now)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removal {
    pub count: u64,
    /// The messages in the mirror, including those.
    pub of: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    /// It stays held when new messages make it a smaller share.
    Held,
    /// This many further messages may be removed.
    Confirmed(u64),
}

#[derive(Debug, Default)]
pub struct Guard {
    state: State,
    /// The last one that was refused.
    refused: Option<Removal>,
    /// When messages were removed, and how many.
    recent: VecDeque<(u64, u64)>,
}

impl Guard {
    /// Restores the hold of an earlier process.
    pub fn hold(&mut self) {
        self.state = State::Held;
    }

    pub fn held(&self) -> Option<Removal> {
        self.refused.filter(|_| self.state == State::Held)
    }

    /// Releases what is held, and returns it.
    pub fn confirm(&mut self) -> Option<Removal> {
        let held = self.held()?;
        self.state = State::Confirmed(held.count);
        self.recent.clear();
        Some(held)
    }

    /// Whether these messages may be removed now.
    pub fn admits(&mut self, removal: Removal, now: u64) -> bool {
        self.recent.retain(|(at, _)| now.saturating_sub(*at) < WINDOW_MS);
        let recent: u64 = self.recent.iter().map(|(_, count)| count).sum();
        let unconfirmed = match self.state {
            State::Confirmed(count) => removal.count.saturating_sub(count),
            State::Open | State::Held => removal.count,
        };
        let size = |count: u64| usize::try_from(count.saturating_add(recent)).unwrap_or(usize::MAX);
        let is_mass = unconfirmed > 0 && is_mass_delete(size(unconfirmed), size(removal.of));
        if is_mass || self.state == State::Held {
            self.state = State::Held;
            self.refused = Some(removal);
        }
        self.state != State::Held
    }

    pub fn removed(&mut self, count: u64, now: u64) {
        match (self.state, self.recent.back_mut()) {
            (State::Confirmed(left), _) if left > count => self.state = State::Confirmed(left - count),
            (State::Confirmed(_), _) => self.state = State::Open,
            (_, Some((at, sum))) if now.saturating_sub(*at) < SLOT_MS => *sum += count,
            _ => self.recent.push_back((now, count)),
        }
    }

    /// Records that the mirror has nothing that the source lacks.
    pub fn settled(&mut self) {
        self.state = State::Open;
        self.refused = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_a_fifth_is_held_until_it_is_confirmed() {
        let mut guard = Guard::default();
        assert!(guard.admits(Removal { count: 10, of: 10 }, 0) && guard.admits(Removal { count: 20, of: 100 }, 0));
        assert!(!guard.admits(Removal { count: 21, of: 100 }, 0));
        assert!(!guard.admits(Removal { count: 21, of: 10_000 }, 0), "new messages do not release it");
        assert_eq!(guard.confirm(), Some(Removal { count: 21, of: 10_000 }));
        assert!(guard.admits(Removal { count: 21, of: 100 }, 0));
        assert!(!guard.admits(Removal { count: 100, of: 100 }, 0), "a confirmation covers only what was held");
    }

    #[test]
    fn removals_within_a_minute_count_together() {
        for (now, is_admitted) in [(WINDOW_MS - 1, false), (WINDOW_MS, true)] {
            let mut guard = Guard::default();
            guard.removed(15, 0);
            assert_eq!(guard.admits(Removal { count: 15, of: 85 }, now), is_admitted);
        }
    }
}
