use std::collections::BTreeMap;

use rhio_core::ranges::Ranges;
use serde::{Deserialize, Serialize};

use super::*;

mod catalogs;

fn key(number: u64) -> ObjectKey {
    ObjectKey::new(format!("data/{:05}/{number:08}.bin", number / 10)).unwrap()
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Numbered(u64);

impl Row for Numbered {
    fn number(&self) -> Option<(u32, u64)> {
        Some((0, self.0))
    }
}

fn small_index() -> Index {
    Index::with_cache_rows(Box::new(MemoryStore::default()), 8)
}

#[test]
fn slots_are_reused_and_colliding_hashes_are_candidates() {
    let hash = |n: u8| BlobHash::from_bytes(std::array::from_fn(|at| if at < 8 { 1 } else { n }));
    let mut table = ObjectTable::new(&small_index(), tables::OBJECTS);
    let slots: Vec<_> = (0..100).map(|n| table.insert(key(n), Numbered(n))).collect();
    for (n, slot) in slots.iter().enumerate() {
        table.index(*slot, None, Some(hash(n as u8)));
    }
    assert_eq!(table.candidates(&hash(5)).count(), 100);
    table.index(slots[7], Some(hash(7)), None);
    assert_eq!(table.remove(slots[7]), Some((key(7), Numbered(7))));
    assert_eq!(table.remove(slots[7]), None);
    assert_eq!((table.slot(&key(7)), table.slot(&key(8)), table.len()), (None, Some(slots[8]), 99));
    assert_eq!(table.insert(key(200), Numbered(200)), slots[7]);
    assert_eq!(table.scan_slots(98).count(), 2);
}

#[test]
fn a_table_agrees_with_a_btree_map_through_restores() {
    let mut rng = fastrand::Rng::with_seed(1);
    let index = small_index();
    let mut table = ObjectTable::new(&index, tables::OBJECTS);
    let mut model = BTreeMap::new();
    // Appends, then random changes, then deletes until almost nothing is left.
    for step in 0..40_000_u64 {
        let changed = key(if step < 1_500 { 2 * step } else { rng.u64(..4_000) });
        let is_put = step < 1_500 || (step < 15_000 && rng.u8(..4) > 0);
        match (table.slot(&changed), is_put) {
            (Some(slot), true) => *table.get_mut(slot).unwrap() = Numbered(step),
            (None, true) => _ = table.insert(changed.clone(), Numbered(step)),
            (slot, false) => assert_eq!(slot.and_then(|slot| table.remove(slot)), model.remove_entry(&changed)),
        }
        model.extend(is_put.then_some((changed, Numbered(step))));
        if step % 500 == 0 {
            let from = key(rng.u64(..4_100));
            let rows = |from: &str| table.scan(from).map(|row| (row.key.clone(), row.value)).collect::<Vec<_>>();
            assert!(rows("").into_iter().eq(model.clone()));
            assert!(rows(from.as_str()).into_iter().eq(model.clone().split_off(&from)));
            let expected: Ranges = model.values().map(|value| value.0..value.0 + 1).collect();
            assert_eq!(table.copy_numbers(), expected);
            table = ObjectTable::restore(&index, tables::OBJECTS, table.state());
            assert_eq!(*table.numbers(), expected);
        }
    }
    assert_eq!(index.failure(), None);
}

#[test]
fn scans_pin_nothing_and_a_write_trims_what_reads_have_pinned() {
    let mut table = ObjectTable::new(&small_index(), tables::OBJECTS);
    let slots: Vec<_> = (0..100).map(|n| table.insert(key(n), Numbered(n))).collect();
    table.trim();
    assert_eq!(table.scan("").count() + table.scan_slots(0).count(), 200);
    assert!(!table.needs_trim());
    assert!(slots.iter().all(|slot| table.get(*slot).is_some()) && table.needs_trim());
    table.get_mut(0).unwrap();
    assert!(!table.needs_trim());
}

#[test]
fn a_set_agrees_with_a_btree_set_as_it_spills_and_drains() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut set = Set::scratch(&small_index());
    let mut model = std::collections::BTreeSet::new();
    for step in 0..20_000 {
        let element = (rng.u64(..5) << 40, rng.usize(..300));
        match (step / 1_000 % 2, rng.u8(..4)) {
            (0, 1..) => assert_eq!(set.insert(element), model.insert(element)),
            (_, 0) => assert_eq!(set.remove(&element), model.remove(&element)),
            _ => assert_eq!(set.pop_first(), model.pop_first()),
        }
        assert_eq!((set.len(), set.contains(&element)), (model.len(), model.contains(&element)));
        assert!(set.iter_from(element).take(7).eq(model.range(element..).copied().take(7)));
    }
}

#[test]
fn a_memory_store_accounts_for_its_bytes() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut store = MemoryStore::default();
    let mut keys: Vec<[u8; 8]> = (0..5_000_u64).map(u64::to_be_bytes).collect();
    rng.shuffle(&mut keys);
    for key in &keys {
        assert!(store.put(1, key, &[0; 92]).unwrap() && store.put(2, key, &[]).unwrap());
    }
    store.clear(2..=TableId::MAX).unwrap();
    assert!((500_000..700_000).contains(&store.allocated_bytes()), "{}", store.allocated_bytes());
    assert!(keys.iter().all(|key| store.remove(1, key).unwrap()));
    assert_eq!(store.allocated_bytes(), 0);
}
