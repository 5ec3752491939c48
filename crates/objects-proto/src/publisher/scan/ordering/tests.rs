use super::*;
use crate::publisher::scan::fixtures::{entry, inventory, key, seen};

const COMMIT: &str = "t/_delta_log/1.json";
const SUCCESS: &str = "t/_SUCCESS";

fn order() -> EntryOrder {
    let mut order = EntryOrder::default();
    order.set_markers(CommitMarkers::standard());
    order
}

fn taken(order: &mut EntryOrder) -> Vec<CatalogEntry> {
    order.take().map(|catalog| catalog.entries().to_vec()).unwrap_or_default()
}

#[test]
fn marker_waits_until_the_listed_data_is_logged() {
    let mut order = order();
    let mut inventory = inventory(&[]);
    assert_eq!(order.submit(&inventory, entry(COMMIT), true), []);
    assert_eq!(order.begin_listing(&inventory, true).as_deref(), Some("t/"));
    order.await_listed(&seen("t/data", 1));
    order.end_listing(false);
    assert_eq!(order.review(&inventory, &key("t/data"), false), [Check::Hint(key("t/data"))]);
    assert_eq!(taken(&mut order), []);
    inventory.apply(&entry("t/data"));
    assert_eq!(order.review(&inventory, &key("t/data"), false), []);
    assert_eq!(taken(&mut order), [entry(COMMIT)]);
}

#[test]
fn delete_in_a_table_waits_for_its_listing() {
    let mut order = order();
    order.record_table(&key(COMMIT));
    assert!(!order.buffer_delete(&key("other/old")));
    assert!(order.buffer_delete(&key("t/old")));
    assert_eq!(order.begin_listing(&inventory(&[]), true).as_deref(), Some("t/"));
    assert_eq!(order.pop_passed_delete(), None);
    order.end_listing(false);
    assert_eq!(order.pop_passed_delete(), Some(PassedDelete::Free(key("t/old"))));
}

#[test]
fn vanished_completion_is_withdrawn_before_the_change_below_it() {
    let mut order = order();
    let inventory = inventory(&[SUCCESS]);
    assert_eq!(order.submit(&inventory, entry("t/data"), true), [Check::Hint(key(SUCCESS))]);
    order.begin_check(&key(SUCCESS));
    assert_eq!(order.end_check(&inventory, &key(SUCCESS), &ScanResult::Gone, false), []);
    assert_eq!(taken(&mut order), [CatalogEntry::Delete(key(SUCCESS)), entry("t/data")]);
}

#[test]
fn change_needs_no_check_before_the_epoch_is_complete() {
    let mut order = order();
    assert_eq!(order.submit(&inventory(&[SUCCESS]), entry("t/data"), false), []);
    assert_eq!(taken(&mut order), [entry("t/data")]);
}
