//! Collects the authors of the foreign items in a publication's source stream or bucket. These were replicated from
//! other nodes, so the publisher skips them. Its subscribers are then warned that they must subscribe to those authors
//! too.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use rhio_core::id::PublicKey;

/// A bound is needed because any application can write the header or metadata that names an author.
const MAX_AUTHORS: usize = 1024;

/// Indexed by hex digits, because parsing a key is too slow for each message.
#[derive(Debug, Default)]
pub struct ForeignAuthors(Mutex<BTreeMap<Vec<u8>, PublicKey>>);

impl ForeignAuthors {
    /// Records an item's author. Anything but a key in hex digits is ignored.
    pub fn record(&self, hex: &[u8]) {
        let mut authors = self.0.lock();
        if authors.len() < MAX_AUTHORS
            && !authors.contains_key(hex)
            && let Some(author) = std::str::from_utf8(hex).ok().and_then(|hex| hex.parse().ok())
        {
            authors.insert(hex.to_vec(), author);
        }
    }

    pub fn all(&self) -> BTreeSet<PublicKey> {
        self.0.lock().values().copied().collect()
    }
}
