//! Which of its readers an author serves itself, and which it sends to nodes that hold its log.
//!
//! A reader that is back soon has found nobody. It is served then: being sent away costs it a question, and never a message.

#![allow(deprecated)]

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{BlobHash, PublicKey};
use crate::log::total::Total;
use crate::sources::providers::distance;
use crate::subject::Filter;
use crate::wire::frame::MAX_REFERRED;

/// Readers that an author serves itself, unless set.
pub const DEFAULT_MAX_DIRECT: u32 = 8;
/// Who is back within so many milliseconds has found nobody else.
const SOON: u64 = 120_000;
/// Questions of readers that are remembered. Beyond that everybody is served.
const MAX_SENT: usize = 4096;
/// A holder has most of a log when no more items are missing, or no more than a tenth.
const MISSING: u64 = 10_000;

/// Content from this size on is served to a number of readers only. Readers that lack so much look for each other.
pub const LARGE_CONTENT: u64 = 16 << 20;
/// Contents that are remembered, and for how many milliseconds after somebody has asked. Of more, everybody is served.
const MAX_CONTENTS: usize = 1_024;
const KEPT: u64 = 600_000;
/// A reader that finds large content with nobody else is served after so many milliseconds, and one more for each of so many
/// bytes, in which others could have got it; but never later than this.
const PATIENCE: u64 = 20_000;
const PACE: u64 = 4_000;
const LONGEST: u64 = 300_000;
/// Who had to wait for that is not sent away again for so many milliseconds: most likely it can reach nobody else.
const ALONE: u64 = 3_600_000;

/// From whom a reader is to take content that is not large; nobody when it is among the first `max` of the `readers`, which are
/// in the order in which they came. Only `holders` that came before it are named, so that no two wait for each other.
#[deprecated(note = "rhio no longer uses this; it redirects readers by one rule for messages and objects")]
pub fn referred(reader: &PublicKey, readers: &[PublicKey], holders: &BTreeSet<PublicKey>, max: u32) -> Vec<PublicKey> {
    let place = readers.iter().position(|known| known == reader).filter(|place| *place >= max as usize);
    let earlier = readers.iter().take(place.unwrap_or(0)).copied();
    let mut named: Vec<_> = earlier.filter(|peer| holders.contains(peer)).take(max as usize).collect();
    // Not all are to ask the same few.
    named.sort_by_key(|peer| distance(reader, peer));
    named.truncate(MAX_REFERRED);
    named
}

/// Who gets large content from its author, and who is to ask those. Times are as in [`FanOut`].
#[derive(Clone, Debug, Default)]
#[deprecated(note = "rhio no longer uses this; it redirects readers by one rule for messages and objects")]
pub struct Contents {
    contents: BTreeMap<BlobHash, ContentReaders>,
    /// Readers that found nobody else, and when.
    alone: BTreeMap<PublicKey, u64>,
}

#[derive(Clone, Debug, Default)]
struct ContentReaders {
    served: BTreeSet<PublicKey>,
    /// Since when others are to ask elsewhere.
    sent: BTreeMap<PublicKey, u64>,
    asked: u64,
}

impl Contents {
    /// Whether a reader gets content of so many bytes from its author, who serves `max` readers itself.
    pub fn serves(&mut self, reader: &PublicKey, (hash, size): (&BlobHash, u64), max: u32, now: u64) -> bool {
        if size < LARGE_CONTENT {
            return true;
        }
        self.contents.retain(|_, content| now < content.asked.saturating_add(KEPT));
        self.alone.retain(|_, since| now < since.saturating_add(ALONE));
        if !self.contents.contains_key(hash) && self.contents.len() >= MAX_CONTENTS {
            return true;
        }
        let content = self.contents.entry(*hash).or_default();
        content.asked = now;
        let patience = PATIENCE.saturating_add(size / PACE).min(LONGEST);
        let has_room = content.served.contains(reader) || content.served.len() < max as usize;
        let mut serves = has_room || self.alone.contains_key(reader);
        if !serves && now >= content.sent.entry(*reader).or_insert(now).saturating_add(patience) {
            serves = true;
            if self.alone.len() < MAX_SENT {
                self.alone.insert(*reader, now);
            }
        }
        if serves {
            content.sent.remove(reader);
            content.served.insert(*reader);
        }
        serves
    }

    /// Who has got what a reader is to ask others for.
    pub fn holders(&self, reader: &PublicKey) -> BTreeSet<PublicKey> {
        let sent = self.contents.values().filter(|content| content.sent.contains_key(reader));
        sent.flat_map(|content| content.served.iter().copied()).collect()
    }
}

/// Whom an author has sent away lately. Times are in milliseconds of any clock that does not go back.
#[derive(Clone, Debug, Default)]
#[deprecated(note = "rhio no longer uses this; it redirects readers by one rule for messages and objects")]
pub struct FanOut {
    sent: BTreeMap<(PublicKey, String), u64>,
}

/// Whether a node that has so much of a log can serve others in its author's place.
#[deprecated(note = "rhio no longer uses this; it redirects readers by one rule for messages and objects")]
pub fn is_enough(held: Total, whole: Total) -> bool {
    let missing = whole.items.saturating_sub(held.items);
    missing <= MISSING || missing <= whole.items / 10
}

impl FanOut {
    /// Whether a reader was sent away a moment ago.
    pub fn is_back(&self, reader: (&PublicKey, &Filter), now: u64) -> bool {
        self.sent.get(&(*reader.0, reader.1.to_string())).is_some_and(|at| now < at.saturating_add(SOON))
    }

    /// Whether a reader is to ask others for what is under its filter. `served` are the other readers that the author serves
    /// at present, of at most `max`.
    pub fn sends_away(&mut self, reader: (&PublicKey, &Filter), (served, max): (usize, u32), now: u64) -> bool {
        self.sent.retain(|_, at| now < at.saturating_add(SOON));
        let question = (*reader.0, reader.1.to_string());
        if served < max as usize || self.sent.remove(&question).is_some() || self.sent.len() >= MAX_SENT {
            return false;
        }
        self.sent.insert(question, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(fill: u8) -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key().into()
    }

    #[test]
    fn who_finds_no_room_is_sent_away_once_and_served_when_it_is_back_soon() {
        let (mut fan_out, all) = (FanOut::default(), Filter::parse("a.>").unwrap());
        let reader = key(1);
        assert!(!fan_out.sends_away((&reader, &all), (7, 8), 0));
        assert!(fan_out.sends_away((&reader, &all), (8, 8), 0));
        assert!(fan_out.sends_away((&reader, &Filter::parse("a.b").unwrap()), (8, 8), 0), "another question");
        assert!(fan_out.is_back((&reader, &all), SOON - 1) && !fan_out.is_back((&reader, &all), SOON));
        assert!(!fan_out.sends_away((&reader, &all), (8, 8), SOON - 1), "nobody else could serve it");
        assert!(fan_out.sends_away((&reader, &all), (8, 8), SOON), "and the next time it is asked again to try");
        assert!(fan_out.sends_away((&reader, &all), (8, 8), 2 * SOON), "long ago");
    }

    #[test]
    fn large_content_goes_to_a_few_and_to_others_when_nobody_else_has_it() {
        let (mut contents, hash, large) = (Contents::default(), BlobHash::from_bytes([1; 32]), LARGE_CONTENT);
        let mut serves = |n, size, now| contents.serves(&key(n), (&hash, size), 2, now);
        assert!(serves(1, large, 0) && serves(2, large, 0) && !serves(3, large, 0));
        assert!(serves(1, large, 10) && serves(3, large - 1, 10), "its next part; and what is small");
        let patience = PATIENCE + large / PACE;
        assert!(!serves(3, large, patience - 1) && serves(3, large, patience) && serves(3, large, patience + 1));
        assert!(!serves(4, large, patience), "each on its own");
        assert!(serves(5, large, 2 * patience + KEPT), "long ago");
    }

    #[test]
    fn who_found_nobody_does_not_wait_for_the_next_content() {
        let (mut contents, waited) = (Contents::default(), PATIENCE + LARGE_CONTENT / PACE);
        let mut serves =
            |n, hash, now| contents.serves(&key(n), (&BlobHash::from_bytes([hash; 32]), LARGE_CONTENT), 1, now);
        assert!(serves(1, 1, 0) && !serves(2, 1, 0) && serves(2, 1, waited));
        assert!(serves(1, 2, waited) && serves(2, 2, waited) && !serves(3, 2, waited));
        assert!(serves(1, 3, waited + ALONE) && !serves(2, 3, waited + ALONE), "it is asked to try again");
    }

    #[test]
    fn who_is_to_ask_elsewhere_is_sent_to_those_that_have_it() {
        let mut contents = Contents::default();
        let mut asks = |n, hash, now| {
            contents.serves(&key(n), (&BlobHash::from_bytes([hash; 32]), LARGE_CONTENT), 1, now);
            contents.holders(&key(n))
        };
        assert!(asks(1, 1, 0).is_empty() && asks(2, 2, 0).is_empty(), "these get it here");
        assert_eq!(asks(3, 1, 0), [key(1)].into());
        assert_eq!(asks(3, 2, 0), [key(1), key(2)].into());
        assert_eq!(asks(3, 1, LONGEST), [key(2)].into(), "nobody else gave it, so it gets it here");
    }

    #[test]
    fn a_reader_too_many_is_referred_to_a_few_of_the_first_that_hand_on() {
        let readers: Vec<_> = (1..=20).map(key).collect();
        let all: BTreeSet<_> = readers.iter().copied().collect();
        assert!(referred(&key(8), &readers, &all, 8).is_empty() && referred(&key(21), &readers, &all, 8).is_empty());
        for reader in &readers[8..] {
            let named = referred(reader, &readers, &all, 8);
            assert!(named.len() == MAX_REFERRED && named.iter().all(|peer| readers[..8].contains(peer)));
        }
        let some = BTreeSet::from([key(2), key(3)]);
        assert!(referred(&key(2), &readers, &some, 1).is_empty(), "the first one hands nothing on");
        assert_eq!(referred(&key(4), &readers, &some, 1), [key(2)]);
    }

    #[test]
    fn who_has_hardly_anything_is_no_help() {
        let total = |items| Total { items, bytes: 0 };
        assert!(is_enough(total(0), total(MISSING)) && is_enough(total(90_000_000), total(100_000_000)));
        assert!(!is_enough(total(0), total(MISSING + 1)) && !is_enough(total(89_000_000), total(100_000_000)));
    }
}
