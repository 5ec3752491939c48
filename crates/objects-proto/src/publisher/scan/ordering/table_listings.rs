//! Chooses the tables that are listed next for their buffered markers and deletes. One listing runs at a time.

use std::collections::{BTreeSet, VecDeque};

use rhio_core::object::ObjectKey;

use crate::markers;

/// Objects in a page of a listing.
const PAGE: usize = 1_000;

#[derive(Debug, Default)]
pub(super) struct TableListings {
    /// Tables that have markers and no round, or buffered deletes and no batch.
    due: VecDeque<Box<str>>,
    /// The tables of the running listing.
    running: BTreeSet<Box<str>>,
}

impl TableListings {
    pub fn request(&mut self, table: &str) {
        self.due.push_back(table.into());
    }

    /// Starts the next listing in a bucket of this many objects, if one is due and none runs. Returns its prefix.
    pub fn begin(&mut self, objects: usize) -> Option<String> {
        if !self.running.is_empty() || self.due.is_empty() {
            return None;
        }
        // One listing for all takes fewer requests than one for each of many tables.
        let count = if self.due.len() > objects / PAGE { self.due.len() } else { 1 };
        self.running = self.due.drain(..count).collect();
        self.due.retain(|name| !self.running.contains(name));
        let contains_all = |folder: &&str| self.running.iter().all(|name| name.starts_with(*folder));
        markers::folders(self.running.first()?).find(contains_all).map(str::to_owned)
    }

    pub fn running(&self) -> &BTreeSet<Box<str>> {
        &self.running
    }

    /// Whether a key is in a table of the running listing.
    pub fn covers(&self, key: &ObjectKey) -> bool {
        !self.running.is_empty() && markers::folders(key.as_str()).any(|folder| self.running.contains(folder))
    }

    /// Ends the running listing, and returns its tables.
    pub fn end(&mut self) -> BTreeSet<Box<str>> {
        std::mem::take(&mut self.running)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::key;

    fn requested() -> TableListings {
        let mut listings = TableListings::default();
        for table in ["db/a/", "db/b/", "db/a/"] {
            listings.request(table);
        }
        listings
    }

    #[test]
    fn tables_of_a_small_bucket_share_a_listing() {
        let mut listings = requested();
        assert_eq!(listings.begin(0).as_deref(), Some("db/"));
        assert!(listings.covers(&key("db/b/data")) && !listings.covers(&key("db/c/data")));
    }

    #[test]
    fn tables_of_a_large_bucket_are_listed_in_turn() {
        let mut listings = requested();
        assert_eq!(listings.begin(10 * PAGE).as_deref(), Some("db/a/"));
        assert_eq!(listings.begin(10 * PAGE), None);
        listings.end();
        assert_eq!(listings.begin(10 * PAGE).as_deref(), Some("db/b/"));
        listings.end();
        assert_eq!(listings.begin(10 * PAGE), None);
    }
}
