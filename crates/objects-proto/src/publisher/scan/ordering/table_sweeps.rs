//! Yields the logged keys that the listing of a folder with a `_SUCCESS` lacked, a batch at a time.

use std::collections::VecDeque;

use rhio_core::object::ObjectKey;

use crate::publisher::inventory::{FoundKeys, Inventory};

/// What one step has found in one folder.
#[derive(Debug, PartialEq, Eq)]
pub struct SweptFolder {
    pub name: Box<str>,
    /// Logged keys that the listing lacked.
    pub unlisted: Vec<ObjectKey>,
    /// The folder has no further keys.
    pub is_done: bool,
}

/// The logged data of the folders with a `_SUCCESS`, as far as their listing has not found it.
#[derive(Debug, Default)]
struct TableSweep {
    /// The last one is being swept.
    folders: Vec<Box<str>>,
    /// The last key that was examined in that folder.
    after: Option<ObjectKey>,
    found: FoundKeys,
}

impl TableSweep {
    fn exempt(&mut self, inventory: &Inventory, key: &ObjectKey) {
        if !self.folders.is_empty() {
            self.found.insert(inventory, key);
        }
    }

    fn step(&mut self, inventory: &Inventory, mut budget: usize) -> Vec<SweptFolder> {
        let mut swept = Vec::new();
        while budget > 0
            && let Some(name) = self.folders.last().cloned()
        {
            let examined: Vec<_> = inventory.keys_under(&name, self.after.as_ref()).take(budget).collect();
            let is_done = examined.len() < budget;
            budget -= examined.len().max(1);
            self.after = examined.last().filter(|_| !is_done).cloned();
            if is_done {
                self.folders.pop();
            }
            let unlisted = examined.into_iter().filter(|key| !self.found.contains(inventory, key)).collect();
            swept.push(SweptFolder { name, unlisted, is_done });
        }
        swept
    }
}

#[derive(Debug, Default)]
pub(super) struct TableSweeps {
    /// The sweep that follows the running listing.
    next: TableSweep,
    /// Those of finished listings. They take turns.
    started: VecDeque<TableSweep>,
}

impl TableSweeps {
    /// Sweeps a folder after the running listing.
    pub fn add_folder(&mut self, folder: &str) {
        self.next.folders.push(folder.into());
    }

    /// Records a key that the running listing has found, or that was first logged after it began.
    pub fn exempt_from_next(&mut self, inventory: &Inventory, key: &ObjectKey) {
        self.next.exempt(inventory, key);
    }

    /// Records a key that was first logged after the finished listings began.
    pub fn exempt_from_started(&mut self, inventory: &Inventory, key: &ObjectKey) {
        self.started.iter_mut().for_each(|sweep| sweep.exempt(inventory, key));
    }

    pub fn end_listing(&mut self) {
        let sweep = std::mem::take(&mut self.next);
        self.queue(sweep);
    }

    pub fn can_step(&self, is_ready: impl Fn(&str) -> bool) -> bool {
        self.first_ready(is_ready).is_some()
    }

    /// Examines up to `max` keys for the first sweep whose folder is ready.
    pub fn step(&mut self, inventory: &Inventory, max: usize, is_ready: impl Fn(&str) -> bool) -> Vec<SweptFolder> {
        let ready = self.first_ready(is_ready).and_then(|index| self.started.remove(index));
        let Some(mut sweep) = ready else { return Vec::new() };
        let swept = sweep.step(inventory, max);
        self.queue(sweep);
        swept
    }

    fn first_ready(&self, is_ready: impl Fn(&str) -> bool) -> Option<usize> {
        self.started.iter().position(|sweep| sweep.folders.last().is_some_and(|name| is_ready(name)))
    }

    fn queue(&mut self, sweep: TableSweep) {
        if !sweep.folders.is_empty() {
            self.started.push_back(sweep);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::{inventory, key};

    fn swept(name: &str, unlisted: &str, is_done: bool) -> [SweptFolder; 1] {
        [SweptFolder { name: name.into(), unlisted: vec![key(unlisted)], is_done }]
    }

    #[test]
    fn sweeps_take_turns_and_skip_the_listed_keys() {
        let inventory = inventory(&["a/1", "a/2", "a/3", "b/1"]);
        let mut sweeps = TableSweeps::default();
        sweeps.add_folder("a/");
        sweeps.exempt_from_next(&inventory, &key("a/2"));
        sweeps.end_listing();
        sweeps.add_folder("b/");
        sweeps.end_listing();
        assert_eq!(sweeps.step(&inventory, 2, |_| false), []);
        assert_eq!(sweeps.step(&inventory, 2, |_| true), swept("a/", "a/1", false));
        assert_eq!(sweeps.step(&inventory, 2, |_| true), swept("b/", "b/1", true));
        assert_eq!(sweeps.step(&inventory, 2, |_| true), swept("a/", "a/3", true));
        assert!(!sweeps.can_step(|_| true));
    }
}
