//! Objects that are not where they should be, each with its reason. A reason is told once, and can be asked for as long as
//! it lasts.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use crate::status::summarize;
use crate::trouble::{Cause, Trouble};

/// Most that are remembered. Of what is beyond that only the log tells.
const MAX: usize = 10_000;

/// One of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// Its key, or the name of what can't be an object, as far as that is text.
    pub name: String,
    /// What is wrong.
    pub trouble: Trouble,
    /// Since when.
    pub since: SystemTime,
}

/// All of a bucket.
#[derive(Debug, Default)]
pub struct Obstacles(Mutex<BTreeMap<String, (Trouble, SystemTime)>>);

impl Obstacles {
    fn with<T>(&self, change: impl FnOnce(&mut BTreeMap<String, (Trouble, SystemTime)>) -> T) -> T {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Notes one. Returns whether it is new, or of another cause than before: then it is worth a line in the log.
    pub fn meet(&self, name: &str, trouble: &Trouble) -> bool {
        self.with(|all| {
            if let Some((before, _)) = all.get_mut(name) {
                let new = before.cause() != trouble.cause();
                *before = trouble.clone();
                return new;
            }
            if all.len() < MAX {
                all.insert(name.to_owned(), (trouble.clone(), SystemTime::now()));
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

    /// Why an object is not where it should be, if that is known.
    pub fn get(&self, name: &str) -> Option<Trouble> {
        self.with(|all| all.get(name).map(|(trouble, _)| trouble.clone()))
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.with(|all| all.len())
    }

    /// Those that degrade health, one entry for each cause. A pipe or a link is not expected to replicate, and an object
    /// that is being rewritten needs no operator.
    pub fn conditions(&self) -> Vec<Trouble> {
        let degrades = |trouble: &&Trouble| !matches!(trouble.cause(), Cause::NotAnObject | Cause::ObjectChanging);
        self.with(|all| summarize(all.values().map(|(trouble, _)| trouble).filter(degrades)))
    }

    /// The first of them by name, behind `after`.
    pub fn list(&self, after: Option<&str>, max: usize) -> Vec<Obstacle> {
        let obstacle = |(name, (trouble, since)): (&String, &(Trouble, SystemTime))| Obstacle {
            name: name.clone(),
            trouble: trouble.clone(),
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
        let obstacles = Obstacles::default();
        for (name, cause) in [("a", Cause::KeyTaken), ("b", Cause::KeyTaken), ("pipe", Cause::NotAnObject)] {
            obstacles.meet(name, &Trouble::new(cause, name));
        }
        assert_eq!(obstacles.conditions(), [Trouble::new(Cause::KeyTaken, "a (and 1 more)")]);
        obstacles.retain(|name| name == "pipe");
        assert_eq!(obstacles.conditions(), []);
    }

    #[test]
    fn a_reason_is_new_once() {
        let obstacles = Obstacles::default();
        let full = |words: &str| Trouble::new(Cause::BucketUnavailable, words);
        assert!(obstacles.meet("b", &full("one")) && obstacles.meet("a", &full("one")));
        assert!(!obstacles.meet("b", &full("the same in other words")));
        assert!(obstacles.meet("b", &Trouble::new(Cause::KeyTaken, "another")));
        let names = |after, max| obstacles.list(after, max).into_iter().map(|one| one.name).collect::<Vec<_>>();
        assert_eq!(
            (names(None, 1), names(Some("a"), 9), names(Some("b"), 9)),
            (vec!["a".into()], vec!["b".into()], vec![])
        );
        obstacles.clear("a");
        assert_eq!((obstacles.count(), obstacles.get("a")), (1, None));
        assert!(obstacles.meet("a", &full("again")), "after it was overcome");
    }
}
