//! Collects the objects that the author deleted before they arrived.

use rhio_core::object::ObjectKey;

use super::backlog::Backlog;
use super::objects::Objects;
use crate::ObjectVersion;

#[derive(Debug, Default)]
pub struct Missed {
    /// Whether new entries were logged after the subscription began. `None` until a backlog is reported.
    is_following: Option<bool>,
    keys: Vec<ObjectKey>,
}

impl Missed {
    /// `received` is the number of entries so far.
    pub fn set_backlog(&mut self, backlog: Backlog, received: u64) {
        let was_following = self.is_following.unwrap_or(received > 0);
        self.is_following = Some(was_following || backlog != Backlog::Entries);
    }

    pub fn forget_backlog(&mut self) {
        self.is_following = None;
    }

    /// The author has deleted a key whose put was pending. If a task has that content, its end decides.
    pub fn abandon(&mut self, objects: &mut Objects, slot: usize, wanted: &ObjectVersion) {
        if self.is_following != Some(true) {
            return;
        }
        let Some((key, object)) = objects.get(slot) else { return };
        let has_content = |version: &ObjectVersion| version.hash() == wanted.hash();
        if object.counted().is_some_and(has_content) {
            return;
        }
        if !object.in_flight().is_some_and(|in_flight| in_flight.version.as_ref().is_some_and(has_content)) {
            self.add(key);
        } else if let Some(in_flight) = objects.in_flight_mut(slot) {
            in_flight.is_deleted = true;
        }
    }

    pub fn add(&mut self, key: &ObjectKey) {
        self.keys.push(key.clone());
    }

    pub fn take(&mut self) -> Vec<ObjectKey> {
        std::mem::take(&mut self.keys)
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{Rows, key, version};
    use super::*;

    #[test]
    fn only_content_that_is_neither_history_nor_stored_is_missed() {
        let mut rows = Rows::empty();
        let slot = rows.store("a", 1);
        let mut missed = Missed::default();
        missed.set_backlog(Backlog::Entries, 0);
        missed.abandon(&mut rows.objects, slot, &version(2));
        missed.set_backlog(Backlog::None, 1);
        missed.abandon(&mut rows.objects, slot, &version(1));
        assert_eq!(missed.take(), []);
        missed.abandon(&mut rows.objects, slot, &version(2));
        assert_eq!(missed.take(), [key("a")]);
    }
}
