//! Tracks published objects that could not be read for a subscriber: they were archived, access is denied, or a disk
//! fails. No listing shows that, so this decides when to report such an object and when to forget it.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a failure is kept without another request. Subscribers retry within five minutes.
const RETENTION: Duration = Duration::from_secs(600);
/// A failure that has lasted less than this may be transient.
const GRACE_PERIOD: Duration = Duration::from_millis(500);
const MAX_KEYS: usize = 10_000;

/// The times of the first and the last failed read, by key.
#[derive(Debug, Default)]
pub struct ReadFailures(Mutex<BTreeMap<String, (Instant, Instant)>>);

impl ReadFailures {
    /// Records a failed read. Returns whether the failure is persistent.
    pub fn add(&self, key: &str, now: Instant) -> bool {
        let mut all = self.0.lock();
        if let Some((first, last)) = all.get_mut(key) {
            *last = now;
            return now.saturating_duration_since(*first) >= GRACE_PERIOD;
        }
        if all.len() < MAX_KEYS {
            all.insert(key.to_owned(), (now, now));
        }
        false
    }

    /// Records a failed read that may not be the object's fault, and restarts the grace period.
    pub fn restart(&self, key: &str, now: Instant) {
        self.remove(key);
        self.add(key, now);
    }

    /// Returns whether the key had a failure.
    pub fn remove(&self, key: &str) -> bool {
        self.0.lock().remove(key).is_some()
    }

    pub fn sweep(&self, now: Instant) {
        self.0.lock().retain(|_, (_, last)| now.saturating_duration_since(*last) < RETENTION);
    }

    pub fn has(&self, key: &str) -> bool {
        self.0.lock().contains_key(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_kept_while_reads_keep_failing() {
        let read_failures = ReadFailures::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!read_failures.add("x", at(0)) && !read_failures.add("x", at(0)), "two parts at once");
        assert!(read_failures.add("x", at(1)) && read_failures.add("x", at(301)));
        read_failures.sweep(at(900));
        assert!(read_failures.has("x") && !read_failures.has("y"));
        read_failures.sweep(at(901));
        assert!(!read_failures.has("x"));
        assert!(!read_failures.add("x", at(901)) && read_failures.remove("x") && !read_failures.remove("x"));
        read_failures.add("x", at(902));
        read_failures.restart("x", at(950));
        assert!(read_failures.has("x") && !read_failures.add("x", at(950)), "the bucket was unavailable");
    }
}
