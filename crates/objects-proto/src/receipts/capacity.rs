//! Keeps a bucket's receipts within their size limit.
//!
//! A receipt lists the catalog entries of the current objects, so each overwrite or delete can add a gap. Compacting the
//! catalog removes those gaps. It does not help a subscriber that stores a scattered part of the bucket.

use rhio_core::receipts::format::NumberSet;

use crate::publisher::inventory::Inventory;

/// The most bytes that one more entry adds to a receipt.
const MAX_GROWTH: u64 = 8;

/// Predicts the size of the receipt of a subscriber that stores every object.
#[derive(Debug)]
pub struct ReceiptCapacity {
    max_numbers_len: usize,
    /// The catalog's length at the next check.
    next_check: u64,
}

impl ReceiptCapacity {
    pub fn new(max_numbers_len: usize) -> Self {
        Self { max_numbers_len, next_check: 0 }
    }

    /// Whether that receipt exceeds three quarters of the limit. A check visits every object, so this returns `false`
    /// until the catalog has grown enough to use up half of the last quarter.
    pub fn is_nearly_full(&mut self, inventory: &Inventory) -> bool {
        let entries = inventory.position().map_or(0, |position| position.entries);
        let threshold = self.max_numbers_len / 4 * 3;
        let obsolete = entries.saturating_sub(inventory.len() as u64);
        if !inventory.is_complete() || entries < self.next_check || obsolete * MAX_GROWTH < threshold as u64 {
            return false;
        }
        self.on_checked(entries);
        inventory.current_entries().into_iter().collect::<NumberSet>().truncate(threshold) > 0
    }

    /// The catalog was checked or compacted, and has this many entries.
    pub fn on_checked(&mut self, entries: u64) {
        self.next_check = entries + (self.max_numbers_len as u64 / 8 / MAX_GROWTH).max(1);
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::id::LogId;
    use rhio_core::log::catalog::{Catalog, CatalogEntry};
    use rhio_core::log::total::Total;
    use rhio_core::log::writer::Writer;
    use rhio_core::receipts::format::{Receipt, ReceiptClaim, ReceiptScope};
    use rhio_core::receipts::limits::MAX_NUMBERS_LEN;

    use super::*;
    use crate::fixtures::{author, put_entry, signer};

    const LOG: LogId = LogId::from_bytes([1; 32]);

    fn log(writer: &mut Writer, inventory: &mut Inventory, entry: CatalogEntry) {
        inventory.apply(&entry);
        writer.stage(Catalog::new(vec![entry]).unwrap(), 0);
        inventory.number(&writer.appended().unwrap(), 1);
    }

    /// How many of these overwrites of 300 objects it takes until a receipt of 128 bytes is nearly full.
    fn overwrites_until_full(mut overwritten: impl Iterator<Item = usize>) -> Option<usize> {
        let mut writer = Writer::new(signer(), LOG, None, Total::default());
        let mut inventory = Inventory::new();
        let mut capacity = ReceiptCapacity::new(128);
        for entry in (0..300).map(|number| put_entry(&format!("{number}"))).chain([CatalogEntry::Complete]) {
            log(&mut writer, &mut inventory, entry);
        }
        overwritten.position(|number| {
            log(&mut writer, &mut inventory, put_entry(&format!("{number}")));
            let mut numbers: NumberSet = inventory.current_entries().into_iter().collect();
            assert_eq!(numbers.count(), 300);
            assert_eq!(numbers.truncate(128), 0, "compaction comes first");
            capacity.is_nearly_full(&inventory)
        })
    }

    #[test]
    fn only_scattered_changes_call_for_compaction() {
        assert!(overwrites_until_full((0..300).step_by(2)).is_some_and(|count| count > 40));
        assert_eq!(overwrites_until_full(std::iter::repeat_n(7, 100)), None);
    }

    #[test]
    fn signing_drops_nothing_within_the_limit() {
        let mut writer = Writer::new(signer(), LOG, None, Total::default());
        log(&mut writer, &mut Inventory::new(), CatalogEntry::Complete);
        let scope = ReceiptScope::Objects;
        let head = writer.head();
        let claim = ReceiptClaim { author: author(), log: LOG, subscription: 0, version: 0, time: 0, head, scope };
        for (gaps, is_truncated) in [(250_000, false), (270_000, true)] {
            let mut numbers: NumberSet = (0..gaps).map(|gap: u64| gap * 20..gap * 20 + 19).collect();
            let dropped = numbers.truncate(MAX_NUMBERS_LEN);
            let receipt = Receipt::sign(&signer(), claim.clone(), numbers);
            assert_eq!(receipt.numbers().count() + dropped, gaps * 19);
            assert_eq!(dropped > 0, is_truncated);
        }
    }
}
