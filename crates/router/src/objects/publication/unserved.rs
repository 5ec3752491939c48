//! Objects that readers ask for in vain: the catalog has them, and the bucket does not give them any more, because they were
//! archived, are forbidden by now, or a disk fails. No listing tells of that.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long one counts that nobody asks for any more. Who wants it asks again within five minutes.
const KEPT: Duration = Duration::from_secs(600);
/// For so long it may be a hiccup.
const HICCUP: Duration = Duration::from_millis(500);
/// Most that are remembered.
const MAX: usize = 10_000;

/// All of a bucket, by their keys: when each one was asked for in vain, the first time and the last.
#[derive(Debug, Default)]
pub struct Unserved(Mutex<BTreeMap<String, (Instant, Instant)>>);

impl Unserved {
    /// One was asked for in vain. Returns whether that lasts.
    pub fn add(&self, key: &str, now: Instant) -> bool {
        let mut all = self.0.lock();
        if let Some((first, last)) = all.get_mut(key) {
            *last = now;
            return now.saturating_duration_since(*first) >= HICCUP;
        }
        if all.len() < MAX {
            all.insert(key.to_owned(), (now, now));
        }
        false
    }

    /// One was asked for in vain, and may not be to blame: whether that lasts is counted from now on.
    pub fn pass_over(&self, key: &str, now: Instant) {
        self.remove(key);
        self.add(key, now);
    }

    /// One was given, or is another one by now. Returns whether it had been asked for in vain.
    pub fn remove(&self, key: &str) -> bool {
        self.0.lock().remove(key).is_some()
    }

    /// Forgets those that nobody asks for any more.
    pub fn sweep(&self, now: Instant) {
        self.0.lock().retain(|_, (_, last)| now.saturating_duration_since(*last) < KEPT);
    }

    /// Whether one was asked for in vain.
    pub fn has(&self, key: &str) -> bool {
        self.0.lock().contains_key(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_counts_as_long_as_it_is_asked_for_in_vain() {
        let (unserved, begun) = (Unserved::default(), Instant::now());
        let at = |seconds| begun + Duration::from_secs(seconds);
        assert!(!unserved.add("x", at(0)) && !unserved.add("x", at(0)), "two parts at once");
        assert!(unserved.add("x", at(1)) && unserved.add("x", at(301)));
        unserved.sweep(at(900));
        assert!(unserved.has("x") && !unserved.has("y"));
        unserved.sweep(at(901));
        assert!(!unserved.has("x"));
        assert!(!unserved.add("x", at(901)) && unserved.remove("x") && !unserved.remove("x"));
        unserved.add("x", at(902));
        unserved.pass_over("x", at(950));
        assert!(unserved.has("x") && !unserved.add("x", at(950)), "its bucket was away");
    }
}
