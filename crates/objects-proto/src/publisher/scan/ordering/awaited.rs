//! An object that a marker or a delete waits for.

use rhio_core::object::ObjectKey;

use crate::publisher::inventory::Inventory;
use crate::publisher::scan::request::ScannedObject;

/// A request that an entry waits for.
#[derive(Debug, PartialEq, Eq)]
pub enum Check {
    /// A HEAD, which follows the key's running work if it has any.
    Hint(ObjectKey),
    /// A check that can confirm a delete. A busy key needs none.
    Find(ObjectKey),
}

/// An object that differs between the listing and the log.
#[derive(Debug)]
pub(super) struct Awaited {
    /// Its size and ETag. `None` if the listing lacks it.
    listed: Option<(u64, Box<str>)>,
    /// A request that was in flight during the listing may show an older version, so one more follows.
    is_rechecked: bool,
}

impl Awaited {
    pub fn version(seen: &ScannedObject) -> Self {
        Self { listed: Some((seen.size, seen.etag.as_str().into())), is_rechecked: false }
    }

    /// A logged key that the listing lacks. Unless it is busy, its check starts after the listing.
    pub fn absence(is_busy: bool) -> Self {
        Self { listed: None, is_rechecked: !is_busy }
    }

    /// The request to run once more, or `None` if the wait is over.
    pub fn review(&mut self, inventory: &Inventory, key: &ObjectKey) -> Option<Check> {
        let has_version = match &self.listed {
            Some((size, etag)) => inventory.get(key).is_some_and(|known| known.is_version_at_any_time(*size, etag)),
            None => !inventory.holds(key),
        };
        if has_version || inventory.is_unread(key) || std::mem::replace(&mut self.is_rechecked, true) {
            return None;
        }
        Some(if self.listed.is_some() { Check::Hint(key.clone()) } else { Check::Find(key.clone()) })
    }
}
