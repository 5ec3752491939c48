//! A partial replica whose sets of entries have more ranges than a checkpoint holds.

use std::collections::BTreeSet;
use std::sync::Arc;

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::progress::{MAX_RANGES, Progress};
use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::total::Total;
use rhio_core::log::writer::Writer;
use rhio_core::object::deletes::Deletes;
use rhio_core::object::{Attributes, ObjectKey};
use rhio_objects_proto::index::MemoryStore;
use rhio_objects_proto::subscriber::replica::CatalogReplica;
use rhio_objects_proto::subscriber::transfer_plan::{Outcome, Task, TransferPlan};

use super::disk::Disk;
use super::history::{sign, signer};
use super::stream::{Storage, Stream, block_on};
use super::subscriber::Except;
use crate::author::key;

/// Object `n` has entry `n`. Every other one makes more ranges than a checkpoint holds.
const OBJECTS: u64 = 2 * MAX_RANGES as u64 + 200;
/// An even entry that such a checkpoint leaves out.
const HIGH: u64 = OBJECTS - 2;
/// Selectors that delete their unselected copies.
const ALL: &str = "!";
const EVEN: &str = "13579!";
const ODD: &str = "02468!";

type Replica = CatalogReplica<()>;

fn put(number: u64) -> Put {
    let hash = BlobHash::from_bytes(*blake3::hash(&number.to_be_bytes()).as_bytes());
    Put { key: key(number), hash, size: 1, modified: 1, etag: String::new(), attributes: Attributes::default() }
}

fn plan(selector: &str) -> TransferPlan {
    TransferPlan::new(Deletes::Follow).with_selector(Arc::new(Except(selector.to_owned())))
}

struct Site {
    stream: Stream,
    disk: Disk,
    writer: Writer,
    descriptor: LogDescriptor,
    now: u64,
}

impl Site {
    fn new() -> Self {
        let descriptor = LogDescriptor::bucket(signer().verifying_key().into(), 1, "b");
        let writer = Writer::new(signer(), descriptor.id(), None, Total::default());
        let mut site = Self { stream: Stream::default(), disk: Disk::new(4096, None), writer, descriptor, now: 0 };
        site.stream.create(&site.descriptor);
        site.append((0..OBJECTS).map(|number| CatalogEntry::Put(put(number))).chain([CatalogEntry::Complete]));
        site
    }

    fn append(&mut self, entries: impl Iterator<Item = CatalogEntry>) {
        for entries in entries.collect::<Vec<_>>().chunks(256) {
            self.stream.append(self.descriptor.id(), vec![sign(&mut self.writer, entries.to_vec())]);
        }
    }

    /// Also returns whether the index was reused.
    fn load(&mut self, selector: &str, saved: Option<MemoryStore>) -> (Replica, bool) {
        self.now += 1;
        let storage = Storage::new(&self.stream, &self.disk, saved);
        let replica = block_on(CatalogReplica::load(&storage, || plan(selector), self.now)).unwrap();
        (replica, storage.is_reused())
    }

    fn replay(&mut self, selector: &str) -> Replica {
        self.load(selector, None).0
    }

    /// Stores the checkpoint that the replica asks for.
    fn checkpoint(&self, replica: &mut Replica) {
        let ((), payload) = replica.begin_checkpoint().unwrap();
        self.stream.log(self.descriptor.id()).checkpoint = Some(payload);
        replica.end_checkpoint(());
    }

    fn save(&self, replica: &mut Replica) -> Option<MemoryStore> {
        self.checkpoint(replica);
        assert!(replica.save());
        self.disk.last()
    }

    /// Stores every selected object.
    fn fill(&mut self, selector: &str) {
        let mut replica = self.replay(selector);
        drain(&mut replica);
        self.checkpoint(&mut replica);
    }
}

/// Completes every task, and returns the deleted keys.
fn drain(replica: &mut Replica) -> BTreeSet<ObjectKey> {
    let mut deleted = BTreeSet::new();
    replica.plan.confirm_deletes();
    while let Some(task) = replica.plan.next(1_000_000) {
        deleted.extend(matches!(task, Task::Remove { .. }).then(|| task.key().clone()));
        replica.settle(&task, Outcome::Done, 1_000_000);
    }
    deleted
}

fn store(replica: &mut Replica, number: u64) {
    let task = replica.plan.expedite(&key(number)).unwrap();
    replica.settle(&task, Outcome::Done, 0);
}

fn copies(replica: &Replica) -> BTreeSet<ObjectKey> {
    replica.plan.unselected_copies_after(None, usize::MAX).0.into_iter().map(|(key, _)| key).collect()
}

fn even_keys() -> BTreeSet<ObjectKey> {
    (0..OBJECTS).step_by(2).map(key).collect()
}

#[test]
fn no_unselected_copy_is_forgotten() {
    // After `EVEN`, the odd keys are pending, so the progress does not fit either.
    for before in [ALL, EVEN] {
        let mut site = Site::new();
        site.fill(before);
        let mut replica = site.replay(ODD);
        let saved = site.save(&mut replica);

        let (indexed, is_reused) = site.load(ODD, saved);
        assert!(is_reused && copies(&indexed) == even_keys());
        assert_eq!(indexed.plan.stored_objects(), replica.plan.stored_objects());

        // The copies that a replay assumes are recorded in turn.
        let mut replayed = site.replay(ODD);
        site.checkpoint(&mut replayed);
        let numbers = [0, HIGH - 2, HIGH];
        site.append(numbers.into_iter().map(|number| CatalogEntry::Delete(key(number))));
        assert_eq!(drain(&mut site.replay(ODD)), numbers.map(key).into());
    }
}

#[test]
fn copies_that_release_0_4_left_out_are_assumed() {
    let mut site = Site::new();
    let mut stored = Progress::default();
    (0..OBJECTS).step_by(2).for_each(|entry| stored.insert(entry));
    let mut settled = Progress::default();
    (0..=OBJECTS).for_each(|entry| settled.insert(entry));
    let field = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
    let payload = [&[0xfe], &field(ODD.as_bytes())[..], &field(&stored.encode()), &settled.encode()].concat();
    site.stream.log(site.descriptor.id()).checkpoint = Some(payload.into());
    assert!(copies(&site.replay(ODD)) == even_keys());
}

#[test]
fn a_partial_checkpoint_confirms_only_an_index_of_its_lineage() {
    let mut site = Site::new();
    let mut replica = site.replay(EVEN);
    store(&mut replica, HIGH);
    let saved = site.save(&mut replica);
    store(&mut replica, 0);
    site.checkpoint(&mut replica);
    // Even a selector that deletes nothing keeps track of a copy that is left out.
    assert!(copies(&site.replay("02468")).contains(&key(HIGH)));

    let storage = Storage::new(&site.stream, &site.disk, None);
    assert!(block_on(CatalogReplica::follow(&storage, || plan(EVEN), 0)).unwrap());
    let (standby, is_reused) = site.load(EVEN, site.disk.last());
    assert!(is_reused && standby.plan.lag().objects == OBJECTS / 2 - 1);

    let (mut restarted, is_reused) = site.load(EVEN, saved.clone());
    assert!(is_reused && restarted.plan.progress() == replica.plan.progress());
    assert_eq!(restarted.plan.lag(), replica.plan.lag());

    // Another process has run since.
    site.checkpoint(&mut restarted);
    assert!(!site.load(EVEN, saved.clone()).1);

    // The object is lost, which changes no range of the checkpoint.
    replica.plan.evict(&key(HIGH), &put(HIGH).hash);
    replica.mark_dirty();
    site.checkpoint(&mut replica);
    let (rebuilt, is_reused) = site.load(EVEN, saved);
    assert!(!is_reused && rebuilt.plan.wanted(&key(HIGH)).is_some());
}
