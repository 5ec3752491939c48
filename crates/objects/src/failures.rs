//! Tracks the objects of a publication or subscription that fail to replicate, each with its error code and message.
//! The status lists a failure for as long as it lasts; the log has it once.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use rhio_replication::status::summarize;

/// Further failures are only logged.
pub const MAX_FAILURES: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectFailure {
    /// Its key, or the printable name of an entry that cannot be an object.
    pub name: String,
    pub diagnostic: Diagnostic,
    /// When it first failed.
    pub since: SystemTime,
}

#[derive(Debug, Default)]
pub struct ObjectFailures(Mutex<BTreeMap<String, (Diagnostic, SystemTime)>>);

impl ObjectFailures {
    /// Records a failure. Returns whether it should be logged: it is new, or its error code has changed.
    pub fn record(&self, name: &str, diagnostic: &Diagnostic) -> bool {
        let mut all = self.0.lock();
        if let Some((before, _)) = all.get_mut(name) {
            return std::mem::replace(before, diagnostic.clone()).error_code() != diagnostic.error_code();
        }
        if all.len() < MAX_FAILURES {
            all.insert(name.to_owned(), (diagnostic.clone(), SystemTime::now()));
        }
        true
    }

    pub fn clear(&self, name: &str) {
        self.0.lock().remove(name);
    }

    pub fn retain(&self, keep: impl Fn(&str) -> bool) {
        self.0.lock().retain(|name, _| keep(name));
    }

    /// Filters the failures with one cause by name and age. Returns how many of them are left.
    pub fn retain_with_cause(&self, cause: ErrorCode, keep: impl Fn(&str, Duration) -> bool) -> usize {
        let mut all = self.0.lock();
        all.retain(|name, (diagnostic, since)| {
            diagnostic.error_code() != cause || keep(name, since.elapsed().unwrap_or_default())
        });
        all.values().filter(|(diagnostic, _)| diagnostic.error_code() == cause).count()
    }

    pub fn get(&self, name: &str) -> Option<Diagnostic> {
        self.0.lock().get(name).map(|(diagnostic, _)| diagnostic.clone())
    }

    pub fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// The failures that degrade health, one for each error code. The excepted codes are normal operation: a special
    /// file, such as a pipe; an object that is being rewritten; a commit marker (`_SUCCESS`) that waits for its data,
    /// which has its own entry if it fails; a prefix without objects; an object that was deleted before it arrived; and
    /// one that the setting `require: valid` holds back until a majority of the voting nodes finds it valid.
    pub fn conditions(&self) -> Vec<Diagnostic> {
        let degrades = |diagnostic: &&Diagnostic| {
            !matches!(
                diagnostic.error_code(),
                ErrorCode::NotAnObject
                    | ErrorCode::ObjectChanging
                    | ErrorCode::MarkerHeld
                    | ErrorCode::PrefixUnmatched
                    | ErrorCode::ObjectMissed
                    | ErrorCode::AwaitingVerdict
                    | ErrorCode::ObjectInvalid
            )
        };
        summarize(self.0.lock().values().map(|(diagnostic, _)| diagnostic).filter(degrades))
    }

    /// Up to `max` failures whose names sort after `after`.
    pub fn list(&self, after: Option<&str>, max: usize) -> Vec<ObjectFailure> {
        let failure = |(name, (diagnostic, since)): (&String, &(Diagnostic, SystemTime))| ObjectFailure {
            name: name.clone(),
            diagnostic: diagnostic.clone(),
            since: *since,
        };
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.0.lock().range::<str, _>((from, Bound::Unbounded)).take(max).map(failure).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_have_one_entry_for_each_cause_that_needs_an_operator() {
        let failures = ObjectFailures::default();
        for (name, cause) in
            [("a", ErrorCode::ObjectKeyInUse), ("b", ErrorCode::ObjectKeyInUse), ("pipe", ErrorCode::NotAnObject)]
        {
            failures.record(name, &Diagnostic::new(cause, name));
        }
        assert_eq!(failures.conditions(), [Diagnostic::new(ErrorCode::ObjectKeyInUse, "a (and 1 more)")]);
        failures.retain(|name| name == "pipe");
        assert_eq!(failures.conditions(), []);
    }

    #[test]
    fn a_failure_is_logged_once_per_cause() {
        let failures = ObjectFailures::default();
        let full = |message: &str| Diagnostic::new(ErrorCode::BucketUnavailable, message);
        assert!(failures.record("b", &full("one")) && failures.record("a", &full("one")));
        assert!(!failures.record("b", &full("same cause, different message")));
        assert!(failures.record("b", &Diagnostic::new(ErrorCode::ObjectKeyInUse, "another")));
        let names = |after, max| failures.list(after, max).into_iter().map(|one| one.name).collect::<Vec<_>>();
        assert_eq!(
            (names(None, 1), names(Some("a"), 9), names(Some("b"), 9)),
            (vec!["a".into()], vec!["b".into()], vec![])
        );
        failures.clear("a");
        assert_eq!((failures.count(), failures.get("a")), (1, None));
        assert!(failures.record("a", &full("again")), "it is new again after it was cleared");
    }
}
