use std::sync::Arc;

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::{Put, Unread};
use rhio_core::object::{Attributes, ObjectKey};

use super::*;
use crate::subscriber::transfer_plan::Selector;

/// Selects the keys that are one of its letters; `*` selects all. With `!`, it deletes unselected copies.
#[derive(Debug)]
struct Letters(String);

impl Selector for Letters {
    fn selects(&self, key: &str) -> bool {
        self.0 == "*" || self.0.contains(key)
    }

    fn deletes_unselected(&self) -> bool {
        self.0.contains('!')
    }

    fn encode(&self) -> Bytes {
        if self.0 == "*" { Bytes::new() } else { format!("={}", self.0).into() }
    }

    fn decode(&self, encoded: &[u8]) -> Option<Arc<dyn Selector>> {
        Some(Arc::new(Self(std::str::from_utf8(encoded).ok()?.strip_prefix('=').unwrap_or("*").to_owned())))
    }
}

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(name).unwrap()
}

fn hash(name: &str, version: u8) -> BlobHash {
    BlobHash::from_bytes([name.as_bytes()[0] + 32 * version; 32])
}

fn put(name: &str, version: u8) -> CatalogEntry {
    let (key, hash, attributes) = (key(name), hash(name, version), Attributes::default());
    CatalogEntry::Put(Put { key, hash, size: 1, modified: 1, etag: String::new(), attributes })
}

fn open(node: &Node, letters: &str) -> CatalogReplica<u32> {
    block_on(CatalogReplica::load_in_memory(
        node,
        || TransferPlan::new(Deletes::Follow).with_selector(Arc::new(Letters(letters.into()))),
        0,
    ))
}

/// Receives what the copy lacks of this log.
fn follow(node: &Node, replica: &mut CatalogReplica<u32>, epoch: u64, log: &[&[CatalogEntry]]) {
    let (state, operations) = signed(epoch, log);
    block_on(replica.on_log_state(node, Some(state), false));
    let received = replica.plan.received();
    for operation in operations.into_iter().filter(|operation| operation.before().items >= received) {
        replica.receive(operation).unwrap();
    }
    store(node, replica, 1);
}

/// Runs all tasks and stores the checkpoint. Returns the keys that were written, and in upper case those that were removed.
fn work(node: &Node, replica: &mut CatalogReplica<u32>) -> String {
    let mut done = String::new();
    while let Some(task) = replica.plan.next(1_000_000) {
        let name = task.key().as_str();
        done += &if matches!(task, Task::Store { .. }) { name.to_owned() } else { name.to_uppercase() };
        replica.settle(&task, Outcome::Done, 0);
    }
    replica.mark_dirty();
    finish(node, replica);
    done
}

/// The live keys; stored ones in upper case.
fn listing(replica: &CatalogReplica<u32>) -> String {
    let mut objects: Vec<_> =
        replica.plan.live_objects().map(|object| (object.key.as_str(), object.is_stored)).collect();
    objects.sort_unstable();
    objects.iter().map(|(key, is_stored)| if *is_stored { key.to_uppercase() } else { (*key).to_owned() }).collect()
}

fn first() -> [CatalogEntry; 5] {
    [put("a", 0), put("b", 0), put("c", 0), put("d", 0), CatalogEntry::Complete]
}

#[test]
fn a_changed_selection_fetches_what_is_missing_and_keeps_what_is_stored() {
    let node = Node::default();
    let mut replica = open(&node, "a");
    follow(&node, &mut replica, 1, &[&first()]);
    assert_eq!((replica.plan.lag().objects, work(&node, &mut replica).as_str()), (1, "a"));
    assert_eq!((listing(&open(&node, "a")).as_str(), replica.plan.settled_below()), ("Abcd", 5));

    // A crash before the first checkpoint changes nothing.
    assert_eq!(open(&node, "bc").plan.lag().objects, 2);
    let mut replica = open(&node, "bc");
    assert_eq!(work(&node, &mut replica), "bc");
    for replica in [replica, open(&node, "bc"), open(&node, "")] {
        assert_eq!(listing(&replica), "ABCd");
        assert_eq!((replica.plan.find(&hash("a", 0)), replica.plan.find(&hash("d", 0))), (Some(&key("a")), None));
        assert_eq!(replica.plan.locate(&hash("d", 0)).unwrap().key, &key("d"));
    }

    // A copy that was not selected is checked again.
    let mut replica = open(&node, "*");
    assert_eq!(work(&node, &mut replica), "ad");
    assert_eq!((listing(&open(&node, "")).as_str(), open(&node, "").plan.lag().objects), ("ABCD", 0));
}

#[test]
fn an_unselected_copy_lasts_until_it_is_replaced_evicted_or_lost() {
    for (letters, removed) in [("", ""), ("!", "B")] {
        let node = Node::default();
        let mut replica = open(&node, "*");
        follow(&node, &mut replica, 1, &[&first()]);
        work(&node, &mut replica);
        let mut replica = open(&node, letters);
        follow(&node, &mut replica, 1, &[&first(), &[put("a", 1), CatalogEntry::Delete(key("b"))]]);
        replica.plan.evict(&key("c"), &hash("c", 0));
        finish_checkpoint(&node, &mut replica);
        let mut replica = open(&node, letters);
        assert_eq!((listing(&replica).as_str(), work(&node, &mut replica).as_str()), ("acD", removed));
        let mut replica = open(&node, letters);
        let copies: Vec<_> =
            replica.plan.unselected_copies_after(None, usize::MAX).0.into_iter().map(|(_, hash)| hash).collect();
        assert_eq!((copies.len(), copies.contains(&hash("a", 0)), replica.plan.lag().removals), (2, true, 0));
        replica.plan.begin_check();
        assert_eq!(
            (replica.plan.end_check().objects, listing(&replica).as_str(), replica.plan.stored_objects()),
            (0, "acd", 0)
        );
    }
}

fn finish_checkpoint(node: &Node, replica: &mut CatalogReplica<u32>) {
    let (handle, payload) = replica.begin_checkpoint().unwrap();
    node.logs.borrow_mut().last_mut().unwrap().2 = Some(payload);
    replica.end_checkpoint(handle);
}

#[test]
fn a_new_epoch_keeps_the_copies_and_an_old_one_does_not_revive_an_evicted_one() {
    let node = Node::default();
    let mut replica = open(&node, "abc");
    follow(&node, &mut replica, 1, &[&first()]);
    work(&node, &mut replica);
    let mut replica = open(&node, "!");
    follow(&node, &mut replica, 2, &[&[put("d", 0), put("b", 0), put("a", 0), CatalogEntry::Complete]]);
    assert_eq!((listing(&replica).as_str(), work(&node, &mut replica).as_str()), ("ABd", "C"));
    replica.plan.evict(&key("a"), &hash("a", 0));
    work(&node, &mut replica);
    assert_eq!(listing(&open(&node, "!")), "aBd");
    assert_eq!(work(&node, &mut open(&node, "abc")), "ba");
}

#[test]
fn an_expedited_put_overtakes_the_queue_once() {
    let node = Node::default();
    let mut replica = open(&node, "abc");
    follow(&node, &mut replica, 1, &[&first()]);
    assert_eq!(replica.plan.expedite(&key("c")).map(|task| task.entry()), Some(2));
    assert_eq!((replica.plan.expedite(&key("c")), replica.plan.expedite(&key("d"))), (None, None));
    assert_eq!(work(&node, &mut replica), "ab");
}

/// Evicts a copy, or has a resync miss it.
fn lose(replica: &mut CatalogReplica<u32>, name: &str, is_eviction: bool) {
    if is_eviction {
        replica.plan.evict(&key(name), &hash(name, 0));
    } else {
        replica.plan.begin_check();
        ["a", "b", "c", "d"]
            .into_iter()
            .filter(|kept| *kept != name)
            .for_each(|kept| replica.plan.see(&key(kept), 1, ""));
        replica.plan.end_check();
    }
    replica.mark_dirty();
}

#[test]
fn a_copy_lost_around_a_new_epoch_is_the_only_one_fetched_after_a_restart() {
    for (letters, fetched, stored) in [("*", "c", "ABCD"), ("a", "", "ABcD")] {
        for (is_eviction, is_before) in [(false, false), (false, true), (true, false), (true, true)] {
            let node = Node::default();
            let mut replica = open(&node, "*");
            follow(&node, &mut replica, 1, &[&first()]);
            work(&node, &mut replica);
            let mut replica = open(&node, letters);
            work(&node, &mut replica);
            // Either way, no checkpoint of the first epoch has the loss.
            if is_before {
                lose(&mut replica, "c", is_eviction);
            }
            follow(&node, &mut replica, 2, &[&first()[..1]]);
            if !is_before {
                lose(&mut replica, "c", is_eviction);
            }
            work(&node, &mut replica);
            work(&node, &mut open(&node, letters));

            let mut replica = open(&node, letters);
            follow(&node, &mut replica, 2, &[&first()[..1], &first()[1..]]);
            assert_eq!((work(&node, &mut replica).as_str(), listing(&replica).as_str()), (fetched, stored));
        }
    }
}

#[test]
fn an_outdated_unselected_copy_is_deleted_after_its_epoch_is_retired() {
    // Its key is deselected before or after the new version is received.
    for letters in ["!", "*"] {
        let node = Node::default();
        let mut replica = open(&node, "*");
        follow(&node, &mut replica, 1, &[&[put("a", 0), CatalogEntry::Complete]]);
        work(&node, &mut replica);
        let mut replica = open(&node, letters);
        let snapshot = [put("a", 1), CatalogEntry::Complete];
        follow(&node, &mut replica, 2, &[&snapshot]);
        finish_checkpoint(&node, &mut replica);
        assert_eq!(replica.retire_old_epochs(|_| false).len(), 1);
        node.logs.borrow_mut().remove(0);
        work(&node, &mut open(&node, "!"));

        let mut replica = open(&node, "!");
        assert_eq!((listing(&replica).as_str(), replica.plan.find(&hash("a", 1))), ("a", None));
        follow(&node, &mut replica, 2, &[&snapshot, &[CatalogEntry::Delete(key("a"))]]);
        assert_eq!(work(&node, &mut replica), "A");
    }
}

#[test]
fn a_put_that_became_unreadable_before_its_transfer_is_fetched_when_it_returns() {
    let node = Node::default();
    let mut replica = open(&node, "*");
    let start = [CatalogEntry::Complete, put("a", 0), CatalogEntry::Unread(Unread::new(key("a"), 1, "archived"))];
    follow(&node, &mut replica, 1, &[&start]);
    assert_eq!(work(&node, &mut replica), "");
    let mut replica = open(&node, "*");
    follow(&node, &mut replica, 1, &[&start, &[put("a", 0)]]);
    assert_eq!(work(&node, &mut replica), "a");
}
