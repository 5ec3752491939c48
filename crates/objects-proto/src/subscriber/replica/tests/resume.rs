use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::{Attributes, ObjectKey};

use super::*;
use crate::markers::CommitMarkers;
use crate::subscriber::transfer_plan::{DELETE_DEBOUNCE_MS, Refusal};

const KEYS: [&str; 6] = ["t/a", "t/b", "t/c", "t/_SUCCESS", "t/_delta_log/00000000000000000001.json", "u"];
const SEEDS: u64 = 1500;
/// Longer than every backoff, in milliseconds.
const LATER: u64 = 1_000_000;

type Replica = CatalogReplica<u32>;
type Bucket = BTreeMap<ObjectKey, BlobHash>;

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(name).unwrap()
}

fn put(name: &str, content: u8) -> CatalogEntry {
    let hash = BlobHash::from_bytes([content; 32]);
    let attributes = Attributes::default();
    CatalogEntry::Put(Put { key: key(name), hash, size: 1, modified: 1, etag: String::new(), attributes })
}

fn inspect(node: &Node) -> Vec<StoredCopy<u32>> {
    let describe = |stored: &Stored| {
        let (descriptor, operations, checkpoint) = stored;
        let commits = operations.len() as u64;
        let head = operations.last().map(Operation::head);
        StoredCopy {
            log: descriptor.id(),
            commits,
            state_seq: commits,
            head,
            checkpoint: checkpoint.clone(),
            handle: 0,
        }
    };
    node.logs.borrow().iter().map(describe).collect()
}

/// Receives and stores operations, one per commit.
fn append(node: &Node, replica: &mut Replica, operations: &[Operation]) {
    for operation in operations {
        replica.receive(operation.clone()).unwrap();
        store(node, replica, operation.seq().0 + 1);
    }
}

fn checkpoint(node: &Node, replica: &mut Replica) {
    if let Some((handle, payload)) = replica.begin_checkpoint() {
        node.logs.borrow_mut().last_mut().unwrap().2 = Some(payload);
        replica.end_checkpoint(handle);
    }
}

/// A replica that has stored these operations and applied the first.
fn following(log: &[&[CatalogEntry]]) -> (Node, Replica) {
    let (state, operations) = signed(1, log);
    let node = Node::default();
    let mut replica = load(&node);
    block_on(replica.on_log_state(&node, Some(state), false));
    append(&node, &mut replica, &operations[..1]);
    finish(&node, &mut replica);
    append(&node, &mut replica, &operations[1..]);
    (node, replica)
}

#[test]
fn a_replica_resumes_only_on_the_state_that_it_was_built_from() {
    fn other(commits: u64) -> StoredCopy<u32> {
        let log = LogId::from_bytes([1; 32]);
        StoredCopy { log, commits, state_seq: commits, head: None, checkpoint: None, handle: 0 }
    }
    let resumes = |change: fn(&mut Vec<StoredCopy<u32>>)| {
        let (node, replica) = following(&[&[put("a", 1)], &[put("b", 1)]]);
        let mut stored = inspect(&node);
        change(&mut stored);
        replica.resume(stored, 0).is_some()
    };
    assert!(resumes(|_| ()));
    assert!(resumes(|stored| stored.insert(0, other(0))), "another subscription's catalog");
    assert!(!resumes(|stored| stored.push(other(1))), "another process has started an epoch");
    assert!(!resumes(Vec::clear), "the stream is empty");
    assert!(!resumes(|stored| stored[0].commits -= 1), "the first commit was purged");
    assert!(!resumes(|stored| stored[0].state_seq += 1), "the commits have other sequences");
    assert!(!resumes(|stored| stored[0].head = signed(1, &[&[put("a", 1)]]).0.head), "the sequences were reused");
    assert!(!resumes(|stored| stored[0].checkpoint = None), "the checkpoint was deleted");
    assert!(!resumes(|stored| stored[0].checkpoint = Some(Progress::default().encode())), "an older checkpoint");
}

#[test]
fn interrupted_and_failed_tasks_restart_at_once_in_log_order() {
    let (node, mut replica) = following(&[&[put("a", 1)], &[put("b", 2), put("c", 3), put("d", 4), put("e", 5)]]);
    let tasks: Vec<_> = std::iter::from_fn(|| replica.plan.next(0)).take(3).collect();
    replica.plan.fail(tasks[0].key(), tasks[0].entry(), 0);
    replica.plan.refuse(tasks[1].key(), tasks[1].entry(), Refusal::Forbidden, 0);
    let mut plan = replica.resume(inspect(&node), 0).unwrap().plan;
    assert!(plan.failures(&key("b")) == 0 && !plan.is_trial(&key("c")));
    let keys: Vec<_> = std::iter::from_fn(|| plan.next(0)).map(|task| task.key().to_string()).collect();
    assert_eq!(keys, ["b", "c", "d", "e"]);
}

#[test]
fn deletes_wait_again_and_need_a_new_confirmation() {
    let names: Vec<_> = (0..20).map(|number| format!("{number:02}")).collect();
    let puts: Vec<_> = names.iter().map(|name| put(name, 1)).collect();
    let deletes: Vec<_> = names.iter().map(|name| CatalogEntry::Delete(key(name))).collect();
    let (node, mut replica) = following(&[&puts, &deletes]);
    replica.plan.confirm_deletes();
    let mut plan = replica.resume(inspect(&node), LATER).unwrap().plan;
    assert_eq!(plan.deletes_held(), load(&node).plan.deletes_held());
    assert!(plan.deletes_held().is_some());
    plan.confirm_deletes();
    assert_eq!(plan.next_due(), Some(LATER + DELETE_DEBOUNCE_MS));
}

const MARKER: &str = "t/_SUCCESS";

fn load_with_markers(node: &Node) -> Replica {
    let empty = || TransferPlan::new(Deletes::Follow).with_markers(CommitMarkers::standard());
    block_on(CatalogReplica::load_in_memory(node, empty, 0))
}

/// A replica that has applied and checkpointed an epoch with these entries.
fn with_marker(node: &Node, entries: &[CatalogEntry], later: &[CatalogEntry]) -> (Replica, Vec<Operation>) {
    let (state, operations) = signed(1, &[entries, later]);
    let mut replica = load_with_markers(node);
    block_on(replica.on_log_state(node, Some(state), false));
    append(node, &mut replica, &operations[..1]);
    drain(&mut replica, &mut Bucket::new(), LATER);
    checkpoint(node, &mut replica);
    (replica, operations)
}

#[test]
fn a_marker_that_another_process_deletes_again_is_restored() {
    let node = Node::default();
    let rewrite = [CatalogEntry::Delete(key(MARKER)), put(MARKER, 2)];
    let (mut replica, operations) = with_marker(&node, &[put(MARKER, 1), CatalogEntry::Complete], &rewrite);
    append(&node, &mut replica, &operations[1..]);
    let mut bucket = Bucket::new();
    drain(&mut replica, &mut bucket, LATER);
    apply(&mut bucket, &load_with_markers(&node).plan.next(LATER).unwrap());
    assert!(bucket.is_empty());

    let mut replica = replica.resume(inspect(&node), 0).unwrap_or_else(|| load_with_markers(&node));
    drain(&mut replica, &mut bucket, LATER);
    assert!(bucket.contains_key(&key(MARKER)));
}

#[test]
fn a_marker_that_returns_after_an_epoch_omitted_it_is_deleted_once_and_unconfirmed() {
    let node = Node::default();
    let (replica, _) = with_marker(&node, &[put(MARKER, 1), put("u", 1), CatalogEntry::Complete], &[put("v", 1)]);
    let (state, operations) = signed(2, &[&[CatalogEntry::Complete], &[put(MARKER, 2)]]);
    let mut replica = replica.resume(inspect(&node), 0).unwrap();
    block_on(replica.on_log_state(&node, Some(state), false));
    append(&node, &mut replica, &operations);
    assert!(replica.plan.is_omitted(&key("u")) && !replica.plan.is_omitted(&key(MARKER)));
    while let Some(task) = replica.plan.next(LATER) {
        if task.key().as_str() == MARKER {
            replica.settle(&task, Outcome::Done, LATER);
        }
    }
    checkpoint(&node, &mut replica);

    let mut plan = load_with_markers(&node).plan;
    let keys: Vec<_> = std::iter::from_fn(|| plan.next(LATER)).map(|task| task.key().to_string()).collect();
    assert_eq!(keys, ["u"]);
}

fn apply(bucket: &mut Bucket, task: &Task) {
    match task {
        Task::Store { key, put, .. } => bucket.insert(key.clone(), put.hash),
        Task::Remove { key, .. } => bucket.remove(key),
    };
}

/// Runs every task. Returns the entries of those that store an object.
fn drain(replica: &mut Replica, bucket: &mut Bucket, now: u64) -> BTreeSet<u64> {
    replica.plan.confirm_deletes();
    let mut stored = BTreeSet::new();
    while let Some(task) = replica.plan.next(now) {
        apply(bucket, &task);
        stored.extend(matches!(task, Task::Store { .. }).then_some(task.entry()));
        replica.settle(&task, Outcome::Done, now);
    }
    assert_eq!(replica.plan.lag(), Default::default());
    stored
}

/// A subscriber's surroundings: an author with two epochs, a state stream and a destination bucket.
struct World {
    random: u64,
    epochs: Vec<(LogState, Vec<Operation>)>,
    /// The index of the epoch that the author serves.
    epoch: usize,
    node: Node,
    bucket: Bucket,
    in_flight: Vec<Task>,
    now: u64,
    /// How often a replica was resumed.
    resumed: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            random: seed,
            epochs: Vec::new(),
            epoch: 0,
            node: Node::default(),
            bucket: Bucket::new(),
            in_flight: Vec::new(),
            now: 0,
            resumed: 0,
        };
        for epoch in [1, 2] {
            let snapshot = world.below(5);
            let entries: Vec<_> = (0..12).map(|index| world.entry(index, snapshot)).collect();
            world.epochs.push(signed(epoch, &entries.chunks(1).collect::<Vec<_>>()));
        }
        world
    }

    /// A linear congruential generator.
    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % bound
    }

    fn entry(&mut self, index: usize, snapshot: usize) -> CatalogEntry {
        let name = KEYS[self.below(KEYS.len())];
        match self.below(3) {
            _ if index == snapshot => CatalogEntry::Complete,
            0 if index > snapshot => CatalogEntry::Delete(key(name)),
            _ => put(name, self.below(3) as u8),
        }
    }

    fn load(&self) -> Replica {
        let empty = || TransferPlan::new(Deletes::Follow).with_markers(CommitMarkers::standard());
        block_on(CatalogReplica::load_in_memory(&self.node, empty, self.now))
    }

    fn connect(&self, replica: &mut Replica) {
        let state = self.epochs[self.epoch].0.clone();
        assert_eq!(block_on(replica.on_log_state(&self.node, Some(state), false)), CatalogAction::More);
    }

    /// Up to `max` operations that the replica would pull.
    fn pull(&self, replica: &Replica, max: usize) -> Vec<Operation> {
        let next = replica.copy().unwrap().pull().next.0 as usize;
        self.epochs[self.epoch].1.iter().skip(next).take(max).cloned().collect()
    }

    fn step(&mut self, mut replica: Replica) -> Replica {
        self.now += self.below(700) as u64;
        match self.below(16) {
            0..=3 => {
                let operations = self.pull(&replica, 2);
                append(&self.node, &mut replica, &operations);
            }
            4..=7 => self.in_flight.extend(replica.plan.next(self.now)),
            8..=10 => self.end_task(&mut replica),
            11..=12 => checkpoint(&self.node, &mut replica),
            _ => {
                replica = self.interrupt(replica).unwrap_or_else(|| self.load());
                self.epoch = self.epoch.max(usize::from(self.below(6) == 0));
                self.connect(&mut replica);
            }
        }
        replica
    }

    fn end_task(&mut self, replica: &mut Replica) {
        let index = self.below(self.in_flight.len().max(1));
        if self.in_flight.is_empty() {
            return;
        }
        let task = self.in_flight.swap_remove(index);
        match self.below(6) {
            0 => replica.plan.fail(task.key(), task.entry(), self.now),
            1 => replica.plan.refuse(task.key(), task.entry(), Refusal::Forbidden, self.now),
            _ => {
                apply(&mut self.bucket, &task);
                replica.settle(&task, Outcome::Done, self.now);
            }
        }
    }

    /// Ends the connection. Each task and write in flight may have taken effect.
    fn interrupt(&mut self, mut replica: Replica) -> Option<Replica> {
        for task in std::mem::take(&mut self.in_flight) {
            if self.below(2) == 0 {
                apply(&mut self.bucket, &task);
            }
        }
        let is_applied = self.below(2) == 0;
        match self.below(10) {
            0 | 1 => {
                let operations = self.pull(&replica, 2);
                operations.iter().for_each(|operation| replica.receive(operation.clone()).unwrap());
                if self.below(2) == 0 && replica.store().is_some() && is_applied {
                    self.node.logs.borrow_mut().last_mut().unwrap().1.extend(operations);
                }
            }
            2 => {
                if let Some((_, payload)) = replica.begin_checkpoint().filter(|_| is_applied) {
                    self.node.logs.borrow_mut().last_mut().unwrap().2 = Some(payload);
                }
            }
            // Another process applies everything, and ends before its checkpoint.
            3 => {
                checkpoint(&self.node, &mut replica);
                drain(&mut self.load(), &mut self.bucket, self.now + LATER);
            }
            // The destination is re-created.
            4 => {
                self.bucket.clear();
                self.node.logs.borrow_mut().iter_mut().for_each(|log| log.2 = None);
            }
            // A resync has seen nothing yet.
            5 => replica.plan.begin_check(),
            // Another process starts from the stored checkpoint, and ends within its first task.
            6 => self.load().plan.next(self.now + LATER).iter().for_each(|task| apply(&mut self.bucket, task)),
            _ => {}
        }
        let resumed = replica.resume(inspect(&self.node), self.now);
        self.resumed += u64::from(resumed.is_some());
        resumed
    }

    /// Asserts that a resumed replica has the same effect as one that is loaded from its checkpoint, with no further writes.
    fn compare(&mut self, kept: &mut Replica, seed: u64) {
        checkpoint(&self.node, kept);
        let mut loaded = self.load();
        assert_eq!(kept.copy().unwrap().chain, loaded.copy().unwrap().chain, "seed {seed}");
        assert_eq!(kept.stored_head(), loaded.stored_head(), "seed {seed}");
        self.now += LATER;
        let mut bucket = self.bucket.clone();
        let expected = drain(&mut loaded, &mut bucket, self.now);
        assert!(drain(kept, &mut self.bucket, self.now).is_subset(&expected), "seed {seed}");
        assert_eq!(self.bucket, bucket, "seed {seed}");
        assert_eq!(kept.plan.progress(), loaded.plan.progress(), "seed {seed}");
    }

    /// The author's objects at the end of the epoch that it serves.
    fn source(&self) -> Bucket {
        let mut source = Bucket::new();
        for entry in self.epochs[self.epoch].1.iter().flat_map(Operation::entries) {
            match entry {
                CatalogEntry::Put(put) => source.insert(put.key.clone(), put.hash),
                CatalogEntry::Delete(key) => source.remove(key),
                _ => None,
            };
        }
        source
    }
}

#[test]
fn a_kept_plan_does_the_work_of_a_loaded_one() {
    let mut resumed = 0;
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        let mut replica = world.load();
        world.connect(&mut replica);
        for _ in 0..world.below(80) {
            replica = world.step(replica);
        }
        let mut kept = world.interrupt(replica);
        // The comparison finishes the pending work, so half of the seeds leave that to the entries that follow.
        if let Some(kept) = kept.as_mut().filter(|_| seed % 2 == 0) {
            world.compare(kept, seed);
        }
        let mut replica = kept.unwrap_or_else(|| world.load());
        world.connect(&mut replica);
        let operations = world.pull(&replica, usize::MAX);
        append(&world.node, &mut replica, &operations);
        drain(&mut replica, &mut world.bucket, world.now + LATER);
        assert_eq!(world.bucket, world.source(), "seed {seed}");
        resumed += world.resumed;
    }
    assert!(resumed > 3 * SEEDS, "only {resumed} replicas were resumed");
}
