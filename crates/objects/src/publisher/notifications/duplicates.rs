//! Pairs the two copies of a notification that arrives both by subscription and from a stream, so that its key is
//! checked once. Equal payloads from one source are separate notifications.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

/// The unpaired notifications of one generation. An older one's copy causes a second check.
const GENERATION_LEN: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Subscription,
    Stream,
}

#[derive(Debug, Default)]
pub(super) struct Duplicates {
    hasher: RandomState,
    /// The source of each unpaired notification, by the hash of its payload.
    current: HashMap<u64, Source>,
    previous: HashMap<u64, Source>,
}

impl Duplicates {
    /// Records a notification. Returns whether the other source has delivered it.
    pub fn is_duplicate(&mut self, payload: &[u8], source: Source) -> bool {
        let hash = self.hasher.hash_one(payload);
        let first = self.current.remove(&hash).or_else(|| self.previous.remove(&hash));
        if first.is_some_and(|first| first != source) {
            return true;
        }
        if self.current.len() >= GENERATION_LEN {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert(hash, source);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::Source::{Stream, Subscription};
    use super::*;

    #[test]
    fn only_the_other_sources_copy_is_a_duplicate() {
        let mut duplicates = Duplicates::default();
        let sources = [Stream, Subscription, Subscription, Subscription, Stream];
        assert_eq!(sources.map(|source| duplicates.is_duplicate(b"x", source)), [false, true, false, false, true]);
        for number in 0..5 * GENERATION_LEN {
            assert!(!duplicates.is_duplicate(&number.to_be_bytes(), Subscription));
        }
        assert!(duplicates.current.len() + duplicates.previous.len() <= 2 * GENERATION_LEN);
    }
}
