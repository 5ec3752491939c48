//! How long a subscriber waits for the replicas to which the author has [referred](crate::sources::fan_out::referred)
//! it.
//!
//! Only the author has a new object, so a subscriber beyond the author's limit lets the replicas fetch it first. The
//! author does not enforce this: a subscriber that reaches no replica, or times out, requests the object from the
//! author.

#![allow(deprecated)]

use std::collections::BTreeMap;

use super::{Availability, WantedContent};
use crate::id::PublicKey;

/// How long replicas may make no progress, in milliseconds, plus the time that the object takes at the minimum rate. An
/// idle replica takes a second to report a new object.
const STALL_TIMEOUT: u64 = 3_000;
const MIN_BYTES_PER_MS: u64 = 1_000;
/// How long a backlog is left to replicas, in milliseconds. They may be slower than the author writes.
const BACKLOG_TIMEOUT: u64 = 60_000;

/// The referral state of one session with an author.
#[derive(Clone, Debug, Default)]
#[deprecated(note = "rhio no longer uses this; it redirects readers by one rule for messages and objects")]
pub struct Deferral {
    /// The replicas that the author has named.
    pub referred: Vec<PublicKey>,
    /// The number of entries received when the first missing one was scheduled, and when that was.
    backlog: (u64, u64),
    /// How many entries the replicas had in total at the last wait, and since when.
    last_progress: Option<(u64, u64)>,
}

impl Deferral {
    /// Until when `entry`, of `received` entries, is left to replicas. Entries that were missing together share a
    /// deadline, so that their waits do not add up.
    pub fn spares_until(&mut self, entry: u64, received: u64, now: u64) -> Option<u64> {
        if self.referred.is_empty() {
            return None;
        }
        if entry >= self.backlog.0 {
            self.backlog = (received, now);
        }
        Some(self.backlog.1.min(now).saturating_add(BACKLOG_TIMEOUT)).filter(|until| now < *until)
    }

    /// Whether to keep waiting for `len` bytes: no replica has them yet, and a named one is connected and making
    /// progress.
    pub fn waits(
        &mut self,
        sources: &BTreeMap<PublicKey, Availability>,
        content: (WantedContent, u64),
        now: u64,
    ) -> bool {
        let (wanted, len) = content;
        if sources.values().any(|availability| *availability != Availability::All && availability.has(wanted)) {
            return false;
        }
        let counts = self.referred.iter().filter_map(|peer| match sources.get(peer) {
            Some(Availability::Of(log, stored)) if *log == wanted.log => Some(stored.count()),
            _ => None,
        });
        let Some(count) = counts.reduce(u64::saturating_add) else { return false };
        let since = self.last_progress.filter(|(before, _)| *before == count).map_or(now, |(_, since)| since);
        self.last_progress = Some((count, since));
        now < since.saturating_add(STALL_TIMEOUT + len / MIN_BYTES_PER_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::LogId;
    use crate::log::catalog::progress::Progress;

    const LOG: LogId = LogId::from_bytes([5; 32]);

    fn key(fill: u8) -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key().into()
    }

    fn referred_to(replica: u8) -> Deferral {
        Deferral { referred: vec![key(replica)], ..Deferral::default() }
    }

    /// The author, and node 2 with the first `entries` entries.
    fn sources(entries: u64) -> BTreeMap<PublicKey, Availability> {
        let mut stored = Progress::default();
        (0..entries).for_each(|entry| stored.insert(entry));
        BTreeMap::from([(key(1), Availability::All), (key(2), Availability::Of(LOG, stored))])
    }

    fn wanted(entry: u64) -> (WantedContent, u64) {
        (WantedContent { log: LOG, entry, is_rare: false, spares_author: true }, 1)
    }

    #[test]
    fn waits_only_for_a_named_connected_replica_that_lacks_the_object() {
        assert!(referred_to(2).waits(&sources(5), wanted(5), 0));
        assert!(!referred_to(2).waits(&sources(6), wanted(5), 0));
        assert!(!referred_to(3).waits(&sources(5), wanted(5), 0));
        let other = WantedContent { log: LogId::from_bytes([6; 32]), ..wanted(5).0 };
        assert!(!referred_to(2).waits(&sources(5), (other, 1), 0), "it follows another catalog");
    }

    #[test]
    fn a_stalled_replica_costs_one_wait() {
        let mut deferral = referred_to(2);
        assert!(deferral.waits(&sources(5), wanted(5), 0) && deferral.waits(&sources(5), wanted(5), STALL_TIMEOUT - 1));
        assert!(
            !deferral.waits(&sources(5), wanted(5), STALL_TIMEOUT)
                && !deferral.waits(&sources(5), wanted(6), 9 * STALL_TIMEOUT)
        );
        assert!(deferral.waits(&sources(6), wanted(7), 9 * STALL_TIMEOUT), "progress resumed");
    }

    #[test]
    fn waits_for_a_slow_replica_do_not_add_up() {
        assert_eq!(Deferral::default().spares_until(0, 100, 0), None);
        let mut deferral = referred_to(2);
        assert_eq!(deferral.spares_until(0, 100, 0), Some(BACKLOG_TIMEOUT));
        assert_eq!(deferral.spares_until(50, 200, BACKLOG_TIMEOUT - 1), Some(BACKLOG_TIMEOUT));
        assert_eq!(deferral.spares_until(99, 200, BACKLOG_TIMEOUT), None);
        assert_eq!(deferral.spares_until(100, 200, BACKLOG_TIMEOUT), Some(2 * BACKLOG_TIMEOUT), "a later backlog");
    }
}
