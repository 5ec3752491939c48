//! Bounds a page by items, bytes and time.

use std::time::Duration;

use rhio_crdt::json_len;
use serde::Serialize;
use tokio::time::Instant;

use crate::error::Error;

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 1000;
const MAX_BYTES: usize = 512 * 1024;
/// After this, a page ends with a cursor, however short it is.
const PAGE_TIME: Duration = Duration::from_secs(2);

/// The bytes of JSON that a response may hold. It must fit into a NATS message.
pub(super) fn max_bytes(max_payload: usize) -> usize {
    MAX_BYTES.min(max_payload / 2)
}

pub(super) struct Page<T> {
    items: Vec<T>,
    limit: usize,
    bytes_left: usize,
    deadline: Instant,
}

impl<T: Serialize> Page<T> {
    pub fn new(limit: Option<usize>, max_payload: usize) -> Result<Self, Error> {
        let limit = limit.unwrap_or(DEFAULT_LIMIT).min(MAX_LIMIT);
        if limit == 0 {
            return Err(Error::bad_request("`limit` must be at least 1"));
        }
        Ok(Self { items: Vec::new(), limit, bytes_left: max_bytes(max_payload), deadline: Instant::now() + PAGE_TIME })
    }

    /// The items that fill the page, and one more to learn whether it is the last.
    pub fn wanted(&self) -> usize {
        self.limit - self.items.len() + 1
    }

    /// Adds an item unless the page is full. The first one always fits.
    pub fn push(&mut self, item: T) -> bool {
        let bytes = json_len(&item) + 1;
        if self.items.len() == self.limit || (bytes > self.bytes_left && !self.items.is_empty()) {
            return false;
        }
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.items.push(item);
        true
    }

    pub fn is_late(&self) -> bool {
        Instant::now() >= self.deadline
    }

    pub fn into_items(self) -> Vec<T> {
        self.items
    }
}
