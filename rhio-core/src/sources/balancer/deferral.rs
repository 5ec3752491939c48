//! How long a reader waits for those that its author has [referred](crate::sources::fan_out::referred) it to.
//!
//! Nobody but the author has an object that is new. So a reader too many lets the others go first, and takes it from them.
//! The author refuses nothing for that: whoever does not hear from them, or has waited long enough, asks it as everybody does.

#![allow(deprecated)]

use std::collections::BTreeMap;

use super::{Availability, WantedContent};
use crate::id::PublicKey;

/// Holders that get nothing are waited for so many milliseconds, and one more for each of so many bytes. One that was idle
/// takes a second to tell what is new.
const STILL: u64 = 3_000;
const PACE: u64 = 1_000;
/// For so many milliseconds the author is spared what is lacking here. Holders may be slower than the author writes.
const LONGEST: u64 = 60_000;

/// For one session with an author.
#[derive(Clone, Debug, Default)]
#[deprecated(note = "rhio no longer uses this; it redirects readers by one rule for messages and objects")]
pub struct Deferral {
    /// Whom the author has named.
    pub referred: Vec<PublicKey>,
    /// So many entries had been received when the first of them that was lacking was taken up, and when that was.
    backlog: (u64, u64),
    /// How many entries the holders had together when they were last waited for, and since when.
    still: Option<(u64, u64)>,
}

impl Deferral {
    /// An entry is taken up, of so many that were received. Returns until when the author is spared, if it is. That is one
    /// time for all that were lacking together: else their waits would add up.
    pub fn spares_until(&mut self, entry: u64, received: u64, now: u64) -> Option<u64> {
        if self.referred.is_empty() {
            return None;
        }
        if entry >= self.backlog.0 {
            self.backlog = (received, now);
        }
        Some(self.backlog.1.min(now).saturating_add(LONGEST)).filter(|until| now < *until)
    }

    /// Whether content of so many bytes is worth waiting for: no holder has it, and one that was named is heard and gets on.
    pub fn waits(
        &mut self,
        open: &BTreeMap<PublicKey, Availability>,
        (wanted, len): (WantedContent, u64),
        now: u64,
    ) -> bool {
        if open.values().any(|stock| *stock != Availability::All && stock.has(wanted)) {
            return false;
        }
        let counts = self.referred.iter().filter_map(|peer| match open.get(peer) {
            Some(Availability::Of(log, settled)) if *log == wanted.log => Some(settled.count()),
            _ => None,
        });
        let Some(count) = counts.reduce(u64::saturating_add) else { return false };
        let since = self.still.filter(|(before, _)| *before == count).map_or(now, |(_, since)| since);
        self.still = Some((count, since));
        now < since.saturating_add(STILL + len / PACE)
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

    fn referred_to(holder: u8) -> Deferral {
        Deferral { referred: vec![key(holder)], ..Deferral::default() }
    }

    /// The author, and node 2 with so many entries.
    fn open(entries: u64) -> BTreeMap<PublicKey, Availability> {
        let mut settled = Progress::default();
        (0..entries).for_each(|entry| settled.insert(entry));
        BTreeMap::from([(key(1), Availability::All), (key(2), Availability::Of(LOG, settled))])
    }

    fn wanted(entry: u64) -> (WantedContent, u64) {
        (WantedContent { log: LOG, entry, is_rare: false, spares_author: true }, 1)
    }

    #[test]
    fn only_who_was_named_and_is_heard_is_waited_for_until_it_has_the_object() {
        assert!(referred_to(2).waits(&open(5), wanted(5), 0));
        assert!(!referred_to(2).waits(&open(6), wanted(5), 0));
        assert!(!referred_to(3).waits(&open(5), wanted(5), 0));
        let other = WantedContent { log: LogId::from_bytes([6; 32]), ..wanted(5).0 };
        assert!(!referred_to(2).waits(&open(5), (other, 1), 0), "it follows another catalog");
    }

    #[test]
    fn a_holder_that_stands_still_costs_one_wait() {
        let mut deferral = referred_to(2);
        assert!(deferral.waits(&open(5), wanted(5), 0) && deferral.waits(&open(5), wanted(5), STILL - 1));
        assert!(!deferral.waits(&open(5), wanted(5), STILL) && !deferral.waits(&open(5), wanted(6), 9 * STILL));
        assert!(deferral.waits(&open(6), wanted(7), 9 * STILL), "it gets on again");
    }

    #[test]
    fn waits_for_a_slow_holder_do_not_add_up() {
        assert_eq!(Deferral::default().spares_until(0, 100, 0), None);
        let mut deferral = referred_to(2);
        assert_eq!(deferral.spares_until(0, 100, 0), Some(LONGEST));
        assert_eq!(deferral.spares_until(50, 200, LONGEST - 1), Some(LONGEST));
        assert_eq!(deferral.spares_until(99, 200, LONGEST), None);
        assert_eq!(deferral.spares_until(100, 200, LONGEST), Some(2 * LONGEST), "that came later");
    }
}
