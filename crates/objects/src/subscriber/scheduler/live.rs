//! Tracks live objects: those that the author has just written. They may overtake the backlog (history) that a
//! subscription is catching up on. Entries are numbered by their position in the catalog, the author's log of changes.

use std::collections::VecDeque;
use std::time::Duration;

use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::operation::Operation;
use rhio_core::object::ObjectKey;
use tokio::time::Instant;

/// How many of the newest objects count as live, and for how long. The rest of a bulk write is history.
const MAX_LIVE: usize = 64;
const MAX_AGE: Duration = Duration::from_secs(10);

/// The live objects that have not started, oldest first.
#[derive(Debug, Default)]
pub struct LiveQueue {
    /// The catalog's length when the session began.
    history_end: Option<u64>,
    waiting: VecDeque<(u64, ObjectKey, Instant)>,
}

impl LiveQueue {
    /// The peer has announced this many entries. The first announcement sets the end of the history.
    pub fn announced(&mut self, entries: u64) {
        self.history_end.get_or_insert(entries);
    }

    pub fn receive(&mut self, operation: &Operation, selects: impl Fn(&str) -> bool) {
        let Some(history_end) = self.history_end else { return };
        let now = Instant::now();
        for (number, entry) in (operation.before().items..).zip(operation.entries()) {
            if let CatalogEntry::Put(put) = entry
                && number >= history_end
                && selects(put.key.as_str())
            {
                if self.waiting.len() == MAX_LIVE {
                    self.waiting.pop_front();
                }
                self.waiting.push_back((number, put.key.clone(), now));
            }
        }
    }

    /// Removes an entry whose transfer starts in the normal order. Returns whether it is live.
    pub fn take(&mut self, entry: u64) -> bool {
        let index = self.waiting.binary_search_by_key(&entry, |(number, ..)| *number).ok();
        index.and_then(|index| self.waiting.remove(index)).is_some_and(|(.., since)| since.elapsed() < MAX_AGE)
    }

    /// The next key to start ahead of the normal order.
    pub fn pop(&mut self) -> Option<ObjectKey> {
        let mut oldest_first = std::iter::from_fn(|| self.waiting.pop_front());
        oldest_first.find(|(.., since)| since.elapsed() < MAX_AGE).map(|(_, key, _)| key)
    }
}
