//! Decides whether a bucket with `mirror` has gone back in time. [`crate::stamping`] does the IO.
//!
//! The stamp is a small object in the bucket, with a serial number that rises after each change. A backup of the bucket
//! has an old one. The state stream records the last serial, and so does each peer, in case that is restored too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_replication::status::diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The time between two writes of the stamp after a burst, because a versioned bucket keeps each. Changes share a write.
pub const INTERVAL: Duration = Duration::from_millis(250);
const BURST: u32 = 100;

/// One write of the stamp. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub serial: u64,
    /// By this node's clock.
    pub written: u64,
    /// By the storage's clock, once the stamp is read back. A restore that copies objects resets it.
    pub modified: u64,
}

/// The stamp's content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks {
    pub latest: Mark,
    /// The last write that each peer may know of. It stands still from a start until that peer has been compared.
    shared: BTreeMap<String, Mark>,
}

impl Marks {
    pub fn shared(&self, peer: &PublicKey) -> Mark {
        self.shared.get(&peer.to_string()).copied().unwrap_or_default()
    }

    /// The content of an object with this modification time.
    #[must_use]
    pub fn dated(mut self, modified: u64) -> Self {
        let latest = self.latest.serial;
        let marks = self.shared.values_mut().chain([&mut self.latest]);
        marks.filter(|mark| mark.serial == latest).for_each(|mark| mark.modified = modified);
        self
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rollback {
    /// The last write that the backup has. All zeros if it has no stamp.
    pub backup: Mark,
    /// Only a peer has noticed it, so this node's catalog has gone back too.
    pub includes_catalog: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Intact,
    /// Nothing is published, and nothing reaches an original.
    Refilling(Rollback),
    /// The catalog is catching up with the refill, so peers still wait.
    Publishing,
}

#[derive(Debug, Default)]
pub struct StampState {
    pub phase: Phase,
    /// As last read or written.
    pub marks: Marks,
    /// The highest serial that is known to have been written. `None` until its record is read.
    pub expected: Option<u64>,
    /// The peers that know of no write that the bucket lacks.
    pub compared: BTreeSet<PublicKey>,
    /// The storage has not failed since the stamp was last seen.
    pub is_watched: bool,
    /// When the last successful read began.
    pub checked: Option<Instant>,
    /// When the last write began that the state stream has recorded.
    pub recorded: Option<Instant>,
    /// When the last refill ended.
    pub refilled: Option<Instant>,
    /// A change awaits the next write.
    pub is_dirty: bool,
    /// Each write moves it ahead by [`INTERVAL`].
    budget: Option<Instant>,
    /// Why the publication waits.
    pub problem: Option<Diagnostic>,
}

impl StampState {
    pub fn rollback(&self) -> Option<Rollback> {
        match self.phase {
            Phase::Refilling(rollback) => Some(rollback),
            Phase::Intact | Phase::Publishing => None,
        }
    }

    /// Takes what a read has found. A bucket without a stamp has the default.
    pub fn on_read(&mut self, found: Marks) {
        let expected = self.expected.unwrap_or_default();
        if found.latest.serial < expected {
            self.phase = Phase::Refilling(Rollback { backup: found.latest, includes_catalog: false });
        }
        self.expected = self.expected.max(Some(found.latest.serial));
        self.is_dirty |= found.latest.serial == 0;
        self.marks = found;
    }

    /// Takes the highest serial that a peer was told.
    pub fn on_peer(&mut self, peer: PublicKey, known: u64) {
        let backup = self.marks.shared(&peer);
        if known > backup.serial && self.rollback().is_none() {
            self.phase = Phase::Refilling(Rollback { backup, includes_catalog: true });
        }
        self.expected = self.expected.max(Some(known));
        self.is_dirty |= self.compared.insert(peer);
    }

    /// The content of the next write.
    pub fn next(&self, now_ms: u64) -> Marks {
        let latest = Mark { serial: self.expected.unwrap_or_default().saturating_add(1), written: now_ms, modified: 0 };
        let mut shared = self.marks.shared.clone();
        shared.extend(self.compared.iter().map(|peer| (peer.to_string(), latest)));
        Marks { latest, shared }
    }

    pub fn on_written(&mut self, marks: Marks, began: Instant) {
        self.expected = self.expected.max(Some(marks.latest.serial));
        self.marks = marks;
        self.budget = Some(self.budget.map_or(began, |budget| budget.max(began)) + INTERVAL);
    }

    /// How long the next write has to wait.
    pub fn write_delay(&self, now: Instant) -> Duration {
        self.budget.map_or(Duration::ZERO, |budget| budget.saturating_duration_since(now + INTERVAL * BURST))
    }
}

#[derive(Debug, Default)]
pub struct Stamp {
    pub state: Mutex<StampState>,
    /// Held while the stamp is read, written or compared.
    pub turn: tokio::sync::Mutex<()>,
    /// The operator has accepted the bucket as it is.
    pub confirmed: Notify,
}

impl Stamp {
    pub fn rollback(&self) -> Option<Rollback> {
        self.state.lock().rollback()
    }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;

    fn write(state: &mut StampState) -> Marks {
        let marks = state.next(1);
        state.on_written(marks.clone(), Instant::now());
        marks
    }

    #[test]
    fn writes_after_a_restore_do_not_hide_it_from_a_peer() {
        let peer = PublicKey::from(SigningKey::from_bytes(&[1; 32]).verifying_key());
        let mut before = StampState::default();
        before.on_peer(peer, 0);
        let backup = write(&mut before);
        let known = write(&mut before).shared(&peer).serial;
        for (known, is_rollback) in [(known - 1, false), (known, true)] {
            let mut restored = StampState::default();
            restored.on_read(backup.clone());
            for _ in 0..5 {
                write(&mut restored);
            }
            restored.on_peer(peer, known);
            assert_eq!(restored.rollback().is_some(), is_rollback);
        }
    }
}
