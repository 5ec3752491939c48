//! Cursors over the keys that a listing lacked. They record slots instead of keys, so that they stay small.

use std::collections::BTreeMap;

use rhio_core::object::ObjectKey;

use super::{Inventory, merge};
use crate::index::{ObjectTable, Row, SlotSet};

/// A pass over the slots of one table that a listing has not marked.
#[derive(Debug)]
struct UnlistedSlots {
    listed: SlotSet,
    /// `None` at the end.
    next: Option<usize>,
    /// The number of rows to come, if the table had not changed.
    remaining: usize,
}

impl UnlistedSlots {
    fn new<V: Row>(table: &ObjectTable<V>, listed: &SlotSet) -> Self {
        let remaining = table.len().saturating_sub(listed.len());
        let listed = if remaining > 0 { listed.clone() } else { SlotSet::default() };
        Self { listed, next: (remaining > 0).then_some(0), remaining }
    }

    /// Examines up to `max` rows. `seen` are those that were listed or logged since.
    fn take<V: Row>(&mut self, table: &ObjectTable<V>, seen: &SlotSet, max: usize) -> Vec<ObjectKey> {
        let is_unlisted = |slot: &usize| !self.listed.contains(*slot) && !seen.contains(*slot);
        let mut keys = Vec::new();
        for _ in 0..max {
            let Some(from) = self.next.and_then(|next| (next..).find(is_unlisted)) else { break };
            let row = table.scan_slots(from).next();
            self.next = row.as_ref().map(|row| row.slot + 1);
            keys.extend(row.filter(|row| is_unlisted(&row.slot)).map(|row| row.key.clone()));
        }
        self.remaining = self.remaining.saturating_sub(keys.len());
        keys
    }

    fn remaining(&self) -> usize {
        self.next.map_or(0, |_| self.remaining.max(1))
    }
}

/// The keys that a complete listing lacked. It outlives that listing, and may then also yield keys that were logged later.
#[derive(Debug)]
pub(in crate::publisher) struct Unlisted {
    objects: UnlistedSlots,
    unread: UnlistedSlots,
}

impl Unlisted {
    /// Those of the listing that has just ended.
    pub fn new(inventory: &Inventory) -> Self {
        Self {
            objects: UnlistedSlots::new(&inventory.objects, &inventory.seen.objects),
            unread: UnlistedSlots::new(&inventory.unread, &inventory.seen.unread),
        }
    }

    /// Up to `max` further keys. It may return none before the end.
    pub fn take(&mut self, inventory: &Inventory, max: usize) -> Vec<ObjectKey> {
        let mut keys = self.objects.take(&inventory.objects, &inventory.seen.objects, max);
        keys.extend(self.unread.take(&inventory.unread, &inventory.seen.unread, max - keys.len()));
        keys
    }

    /// An estimate, which is 0 only at the end.
    pub fn remaining(&self) -> usize {
        self.objects.remaining() + self.unread.remaining()
    }

    pub fn is_done(&self) -> bool {
        self.remaining() == 0
    }
}

/// The logged keys that the listing of some folders has found. It is sparse, because most such listings are short.
#[derive(Debug, Default)]
pub(in crate::publisher) struct FoundKeys(BTreeMap<usize, u64>);

/// The word and the bit of a key's row. Unreadable objects have slots of their own, so the two kinds alternate.
fn bit(inventory: &Inventory, key: &ObjectKey) -> Option<(usize, u64)> {
    let readable = inventory.objects.view(key).map(|row| 2 * row.slot);
    let number = readable.or_else(|| inventory.unread.view(key).map(|row| 2 * row.slot + 1))?;
    Some((number / 64, 1 << (number % 64)))
}

impl FoundKeys {
    pub fn insert(&mut self, inventory: &Inventory, key: &ObjectKey) {
        if let Some((word, bit)) = bit(inventory, key) {
            *self.0.entry(word).or_default() |= bit;
        }
    }

    pub fn contains(&self, inventory: &Inventory, key: &ObjectKey) -> bool {
        bit(inventory, key).is_some_and(|(word, bit)| self.0.get(&word).is_some_and(|word| word & bit != 0))
    }
}

impl Inventory {
    /// The keys with a prefix, readable or not, in order, after the given one. It caches nothing.
    pub(in crate::publisher) fn keys_under<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&ObjectKey>,
    ) -> impl Iterator<Item = ObjectKey> + use<'a> {
        let from = after.map_or_else(|| prefix.to_owned(), |key| format!("{key}\0"));
        let objects = self.objects.scan(&from).map(|row| row.key.clone());
        let unread = self.unread.scan(&from).map(|row| row.key.clone());
        merge(objects, unread).take_while(move |key| key.as_str().starts_with(prefix))
    }

    /// Whether any key has this prefix.
    pub fn holds_under(&self, prefix: &str) -> bool {
        self.keys_under(prefix, None).next().is_some()
    }

    /// Whether the latest listing has lacked a key with this prefix. It may visit all of them.
    pub fn lacks_under(&self, prefix: &str) -> bool {
        lacks_under(&self.objects, &self.seen.objects, prefix) || lacks_under(&self.unread, &self.seen.unread, prefix)
    }
}

fn lacks_under<V: Row>(table: &ObjectTable<V>, seen: &SlotSet, prefix: &str) -> bool {
    let mut rows = table.scan(prefix).take_while(|row| row.key.as_str().starts_with(prefix));
    seen.len() < table.len() && rows.any(|row| !seen.contains(row.slot))
}
