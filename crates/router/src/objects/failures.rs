//! Objects that are not where they should be, each with its reason. A reason is told once, and can be asked for as long as
//! it lasts.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use crate::status::diagnostic::{Diagnostic, ErrorCode};
use crate::status::summarize;

/// Most that are remembered. Of what is beyond that only the log tells.
const MAX: usize = 10_000;

/// One of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectFailure {
    /// Its key, or the name of what can't be an object, as far as that is text.
    pub name: String,
    /// What is wrong.
    pub diagnostic: Diagnostic,
    /// Since when.
    pub since: SystemTime,
}

/// All of a bucket.
#[derive(Debug, Default)]
pub struct ObjectFailures(Mutex<BTreeMap<String, (Diagnostic, SystemTime)>>);

impl ObjectFailures {
    fn with<T>(&self, change: impl FnOnce(&mut BTreeMap<String, (Diagnostic, SystemTime)>) -> T) -> T {
        change(&mut self.0.lock())
    }

    /// Notes one. Returns whether it is new, or of another cause than before: then it is worth a line in the log.
    pub fn meet(&self, name: &str, diagnostic: &Diagnostic) -> bool {
        self.with(|all| {
            if let Some((before, _)) = all.get_mut(name) {
                let new = before.cause() != diagnostic.cause();
                *before = diagnostic.clone();
                return new;
            }
            if all.len() < MAX {
                all.insert(name.to_owned(), (diagnostic.clone(), SystemTime::now()));
            }
            true
        })
    }

    /// It is overcome, or of no interest any more.
    pub fn clear(&self, name: &str) {
        self.with(|all| drop(all.remove(name)));
    }

    /// Keeps only some.
    pub fn retain(&self, keep: impl Fn(&str) -> bool) {
        self.with(|all| all.retain(|name, _| keep(name)));
    }

    /// Keeps only some of those with one cause, by name and age. Returns how many.
    pub fn retain_of(&self, cause: ErrorCode, keep: impl Fn(&str, Duration) -> bool) -> usize {
        self.with(|all| {
            all.retain(|name, (diagnostic, since)| {
                diagnostic.cause() != cause || keep(name, since.elapsed().unwrap_or_default())
            });
            all.values().filter(|(diagnostic, _)| diagnostic.cause() == cause).count()
        })
    }

    /// Why an object is not where it should be, if that is known.
    pub fn get(&self, name: &str) -> Option<Diagnostic> {
        self.with(|all| all.get(name).map(|(diagnostic, _)| diagnostic.clone()))
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.with(|all| all.len())
    }

    /// Those that degrade health, one entry for each cause. A pipe or a link is not expected to replicate, and an object
    /// that is being rewritten needs no operator. A held marker's data has an entry of its own, and a missed object may have
    /// been a temporary one. Holding an object back for its verdict is what the subscription asks for.
    pub fn conditions(&self) -> Vec<Diagnostic> {
        let degrades = |diagnostic: &&Diagnostic| {
            !matches!(
                diagnostic.cause(),
                ErrorCode::NotAnObject
                    | ErrorCode::ObjectChanging
                    | ErrorCode::MarkerHeld
                    | ErrorCode::PrefixUnmatched
                    | ErrorCode::ObjectMissed
                    | ErrorCode::AwaitingVerdict
                    | ErrorCode::ObjectInvalid
            )
        };
        self.with(|all| summarize(all.values().map(|(diagnostic, _)| diagnostic).filter(degrades)))
    }

    /// The first of them by name, behind `after`.
    pub fn list(&self, after: Option<&str>, max: usize) -> Vec<ObjectFailure> {
        let obstacle = |(name, (diagnostic, since)): (&String, &(Diagnostic, SystemTime))| ObjectFailure {
            name: name.clone(),
            diagnostic: diagnostic.clone(),
            since: *since,
        };
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.with(|all| all.range::<str, _>((from, Bound::Unbounded)).take(max).map(obstacle).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_have_one_entry_for_each_cause_that_needs_an_operator() {
        let failures = ObjectFailures::default();
        for (name, cause) in [("a", ErrorCode::KeyTaken), ("b", ErrorCode::KeyTaken), ("pipe", ErrorCode::NotAnObject)]
        {
            failures.meet(name, &Diagnostic::new(cause, name));
        }
        assert_eq!(failures.conditions(), [Diagnostic::new(ErrorCode::KeyTaken, "a (and 1 more)")]);
        failures.retain(|name| name == "pipe");
        assert_eq!(failures.conditions(), []);
    }

    #[test]
    fn a_reason_is_new_once() {
        let failures = ObjectFailures::default();
        let full = |words: &str| Diagnostic::new(ErrorCode::BucketUnavailable, words);
        assert!(failures.meet("b", &full("one")) && failures.meet("a", &full("one")));
        assert!(!failures.meet("b", &full("the same in other words")));
        assert!(failures.meet("b", &Diagnostic::new(ErrorCode::KeyTaken, "another")));
        let names = |after, max| failures.list(after, max).into_iter().map(|one| one.name).collect::<Vec<_>>();
        assert_eq!(
            (names(None, 1), names(Some("a"), 9), names(Some("b"), 9)),
            (vec!["a".into()], vec!["b".into()], vec![])
        );
        failures.clear("a");
        assert_eq!((failures.count(), failures.get("a")), (1, None));
        assert!(failures.meet("a", &full("again")), "after it was overcome");
    }
}
