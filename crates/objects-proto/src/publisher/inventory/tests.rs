use rhio_core::log::catalog::Put;
use rhio_core::object::Attributes;

use super::*;

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(name).unwrap()
}

/// Version `version` of an object.
fn put(name: &str, version: u8) -> CatalogEntry {
    CatalogEntry::Put(Put {
        key: key(name),
        hash: BlobHash::from_bytes([version; 32]),
        size: 10 + u64::from(version),
        modified: 100,
        etag: format!("e{version}"),
        attributes: Attributes::default(),
    })
}

fn of(entries: &[CatalogEntry]) -> Inventory {
    let mut inventory = Inventory::new();
    entries.iter().for_each(|entry| inventory.apply(entry));
    inventory
}

fn observe(inventory: &mut Inventory, name: &str, version: u8) -> Observed {
    inventory.observe(&key(name), 10 + u64::from(version), 100, &format!("e{version}"))
}

fn found<'a>(inventory: &'a Inventory, version: u8) -> Vec<&'a str> {
    let mut keys: Vec<&'a str> =
        inventory.find(&BlobHash::from_bytes([version; 32])).map(|(key, _)| key.as_str()).collect();
    keys.sort_unstable();
    keys
}

#[test]
fn listing_detects_new_changed_and_deleted_objects() {
    let mut inventory = of(&[put("a", 1), put("b", 1), put("c", 1)]);
    inventory.begin_listing();
    assert_eq!(observe(&mut inventory, "d", 1), Observed::New);
    assert_eq!(observe(&mut inventory, "b", 2), Observed::Changed);
    assert_eq!(observe(&mut inventory, "a", 1), Observed::Same);
    assert_eq!(inventory.end_listing(true), ListingOutcome::Gone(vec![key("c")]));
    inventory.begin_listing();
    for name in ["a", "b", "c"] {
        observe(&mut inventory, name, 1);
    }
    assert_eq!(inventory.end_listing(true), ListingOutcome::Gone(vec![]));
}

#[test]
fn size_mtime_and_etag_each_distinguish_versions() {
    let mut inventory = of(&[put("a", 1)]);
    for (size, modified, etag) in [(12, 100, "e1"), (11, 101, "e1"), (11, 100, "e2")] {
        assert_eq!(inventory.observe(&key("a"), size, modified, etag), Observed::Changed);
        assert!(!inventory.is_current(&key("a"), size, modified, etag));
    }
    assert!(inventory.is_current(&key("a"), 11, 100, "e1"));
    assert!(!inventory.is_current(&key("b"), 11, 100, "e1"));
}

#[test]
fn failed_or_empty_listing_deletes_nothing() {
    let mut inventory = of(&[put("a", 1), put("b", 1)]);
    assert_eq!(inventory.end_listing(true), ListingOutcome::Incomplete, "no listing was started");
    inventory.begin_listing();
    observe(&mut inventory, "a", 1);
    assert_eq!(inventory.end_listing(false), ListingOutcome::Incomplete);
    assert_eq!(inventory.end_listing(true), ListingOutcome::Incomplete, "the listing has already ended");
    inventory.begin_listing();
    assert_eq!(inventory.end_listing(true), ListingOutcome::Empty { known: 2 });
    // A restarted listing does not count the objects of the abandoned one.
    inventory.begin_listing();
    observe(&mut inventory, "a", 1);
    inventory.begin_listing();
    assert_eq!(inventory.end_listing(true), ListingOutcome::Empty { known: 2 });
    let mut empty = Inventory::new();
    empty.begin_listing();
    assert_eq!(empty.end_listing(true), ListingOutcome::Gone(vec![]));
}

#[test]
fn object_published_during_a_listing_is_not_deleted() {
    let mut inventory = of(&[put("a", 1)]);
    inventory.begin_listing();
    observe(&mut inventory, "a", 1);
    inventory.apply(&put("b", 1));
    assert_eq!(inventory.end_listing(true), ListingOutcome::Gone(vec![]));
    inventory.begin_listing();
    observe(&mut inventory, "a", 1);
    assert_eq!(inventory.end_listing(true), ListingOutcome::Gone(vec![key("b")]));
}

#[test]
fn foreign_objects_are_not_published() {
    let mut inventory = of(&[put("a", 1)]);
    inventory.exclude(&key("f"), "e7");
    inventory.begin_listing();
    observe(&mut inventory, "a", 1);
    assert_eq!(observe(&mut inventory, "f", 7), Observed::Foreign);
    assert_eq!(inventory.end_listing(true), ListingOutcome::Gone(vec![]));
    assert_eq!(inventory.len(), 1);

    // A local overwrite is published.
    assert_eq!(observe(&mut inventory, "f", 8), Observed::New);
    inventory.apply(&put("f", 8));
    assert_eq!(observe(&mut inventory, "f", 8), Observed::Same);

    // A published object that is replaced by a peer's leaves the catalog.
    inventory.exclude(&key("a"), "e9");
    assert_eq!(observe(&mut inventory, "a", 9), Observed::BecameForeign);
    inventory.apply(&CatalogEntry::Delete(key("a")));
    assert_eq!(observe(&mut inventory, "a", 9), Observed::Foreign);
}

#[test]
fn exclusion_lasts_as_long_as_its_version() {
    let mut inventory = of(&[put("a", 1)]);
    inventory.exclude(&key("f"), "e7");
    inventory.begin_listing();
    observe(&mut inventory, "a", 1);
    // Replicated after the listing has passed its key.
    inventory.exclude(&key("g"), "e7");
    observe(&mut inventory, "f", 7);
    inventory.end_listing(true);
    assert_eq!(observe(&mut inventory, "g", 7), Observed::Foreign);

    // The late entry of an import that raced with replication does not end the exclusion.
    inventory.apply(&put("f", 3));
    assert_eq!(observe(&mut inventory, "f", 7), Observed::BecameForeign);
    // Publishing the excluded version itself does.
    inventory.apply(&put("f", 7));
    assert_eq!(observe(&mut inventory, "f", 7), Observed::Same);

    // An exclusion survives failed and empty listings, but not a valid listing that lacks the key.
    for complete in [false, true] {
        inventory.begin_listing();
        inventory.end_listing(complete);
        assert_eq!(observe(&mut inventory, "g", 7), Observed::Foreign);
    }
    inventory.begin_listing();
    observe(&mut inventory, "a", 1);
    inventory.end_listing(true);
    assert_eq!(observe(&mut inventory, "g", 7), Observed::New);
}

#[test]
fn find_returns_every_key_with_the_hash() {
    let mut inventory = of(&[put("a", 1), put("b", 1), put("c", 2), put("b", 2)]);
    assert_eq!((found(&inventory, 1), found(&inventory, 2)), (vec!["a"], vec!["b", "c"]));
    inventory.apply(&CatalogEntry::Delete(key("c")));
    inventory.apply(&CatalogEntry::Delete(key("c")));
    assert_eq!((found(&inventory, 1), found(&inventory, 2)), (vec!["a"], vec!["b"]));
    assert_eq!((inventory.len(), inventory.bytes()), (2, 11 + 12));
}

#[test]
fn snapshot_contains_all_live_objects() {
    let mut inventory = of(&[put("a", 1), put("b", 1), put("c", 2), CatalogEntry::Delete(key("a")), put("b", 3)]);
    let logged: Vec<_> = inventory.snapshot().collect();
    assert_eq!(logged.last(), Some(&CatalogEntry::Complete));
    let again = of(&logged);
    assert_eq!((again.len(), again.bytes(), again.is_complete()), (2, 25, true));
    assert_eq!(again.get(&key("b")), inventory.get(&key("b")));

    let (first, from) = inventory.page(0, 1);
    assert_eq!(first, logged[..1]);
    // A change between pages is logged separately, and may be logged twice.
    inventory.apply(&put("z", 1));
    let (second, from) = inventory.page(from.unwrap(), 9);
    assert_eq!((&second[..], from), (&logged[1..2], None));
    assert_eq!(Inventory::new().page(0, 5), (vec![], None));
}

#[test]
fn mostly_obsolete_log_needs_a_new_epoch() {
    let inventory = of(&[put("a", 1)]);
    assert!(!inventory.worth_new_epoch(&Total { items: 10_002, bytes: 0 }));
    assert!(inventory.worth_new_epoch(&Total { items: 10_003, bytes: 0 }));
}

#[test]
fn object_size_is_bounded() {
    assert!(size_of::<Option<(ObjectKey, Object)>>() <= 112);
}

#[test]
fn empty_listing_is_distrusted_until_the_epoch_is_complete() {
    let list = |inventory: &mut Inventory| {
        inventory.begin_listing();
        inventory.end_listing(true)
    };
    let mut inventory = Inventory::new();
    assert_eq!(list(&mut inventory), ListingOutcome::Gone(vec![]), "a bucket that is published for the first time");
    inventory.expect(2);
    assert_eq!(list(&mut inventory), ListingOutcome::Empty { known: 2 });
    inventory.apply(&put("a", 1));
    inventory.apply(&CatalogEntry::Delete(key("a")));
    assert_eq!(list(&mut inventory), ListingOutcome::Empty { known: 2 });
    inventory.apply(&CatalogEntry::Complete);
    assert_eq!(list(&mut inventory), ListingOutcome::Gone(vec![]));
    inventory.expect(2);
    assert_eq!(list(&mut inventory), ListingOutcome::Gone(vec![]), "the epoch is already complete");
}
