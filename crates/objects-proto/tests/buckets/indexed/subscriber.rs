//! A subscriber with random task outcomes, checkpoints, saves, standby rounds and restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rhio_core::id::LogId;
use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::object::ObjectKey;
use rhio_core::object::deletes::Deletes;
use rhio_core::wire::LogState;
use rhio_objects_proto::index::MemoryStore;
use rhio_objects_proto::markers::CommitMarkers;
use rhio_objects_proto::subscriber::replica::CatalogReplica;
use rhio_objects_proto::subscriber::transfer_plan::{Outcome, Refusal, Selector, Task, TransferPlan};

use super::Trace;
use super::disk::Disk;
use super::history::{History, all_keys, describe, describe_put, random_key};
use super::stream::{Storage, Stream, block_on};
use crate::random::Random;

/// Selects the keys that do not end with one of its characters. With `!`, it deletes unselected copies.
#[derive(Debug)]
pub struct Except(pub String);

impl Selector for Except {
    fn selects(&self, key: &str) -> bool {
        !key.ends_with(|last| self.0.contains(last))
    }

    fn deletes_unselected(&self) -> bool {
        self.0.contains('!')
    }

    fn encode(&self) -> Bytes {
        self.0.clone().into()
    }

    fn decode(&self, encoded: &[u8]) -> Option<Arc<dyn Selector>> {
        Some(Arc::new(Self(String::from_utf8(encoded.to_vec()).ok()?)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Settings {
    deletes: Deletes,
    prefix: &'static str,
    unselected: &'static str,
    has_markers: bool,
}

impl Settings {
    fn draw(random: &mut Random) -> Self {
        let deletes = if random.one_in(3) { Deletes::Keep } else { Deletes::Follow };
        let prefix = ["", "", "a/"][random.below(3) as usize];
        let unselected = ["", "", "", "1", "12", "1!"][random.below(6) as usize];
        Self { deletes, prefix, unselected, has_markers: !random.one_in(3) }
    }

    /// Draws one of them again.
    fn change(self, random: &mut Random) -> Self {
        let Self { deletes, prefix, unselected, has_markers } = Self::draw(random);
        match random.below(8) {
            0 => Self { deletes, ..self },
            1 => Self { prefix, ..self },
            2 => Self { has_markers, ..self },
            _ => Self { unselected, ..self },
        }
    }

    fn plan(self) -> TransferPlan {
        let markers = if self.has_markers { CommitMarkers::standard() } else { CommitMarkers::default() };
        let plan = TransferPlan::new(self.deletes).with_prefix(self.prefix).with_markers(markers);
        plan.with_selector(Arc::new(Except(self.unselected.to_owned())))
    }

    fn selects(self, key: &ObjectKey) -> bool {
        key.as_str().starts_with(self.prefix) && Except(self.unselected.to_owned()).selects(key.as_str())
    }
}

/// A version without its modification time, which a destination does not keep.
fn content(put: &Put) -> Put {
    Put { modified: 0, ..put.clone() }
}

/// What outlives a process.
#[derive(Clone)]
struct Site {
    stream: Stream,
    bucket: BTreeMap<ObjectKey, Put>,
    settings: Settings,
    /// The number of the newest epoch that it has begun.
    epoch: usize,
    now: u64,
    /// It has lost an object, which a marker may then precede.
    has_lost: bool,
}

impl Site {
    fn apply(&mut self, task: &Task) {
        match task {
            Task::Store { key, put, .. } => self.bucket.insert(key.clone(), content(put)),
            Task::Remove { key, .. } => self.bucket.remove(key),
        };
    }
}

struct Node<'a> {
    history: &'a History,
    disk: &'a Disk,
    site: Site,
    replica: CatalogReplica<()>,
    in_flight: Vec<Task>,
    checkpointing: Option<(LogId, Bytes)>,
}

impl<'a> Node<'a> {
    fn new(history: &'a History, disk: &'a Disk, site: Site, replica: CatalogReplica<()>) -> Self {
        Self { history, disk, site, replica, in_flight: Vec::new(), checkpointing: None }
    }

    fn load(history: &'a History, disk: &'a Disk, site: Site, saved: Option<MemoryStore>, trace: &mut Trace) -> Self {
        let storage = Storage::new(&site.stream, disk, saved);
        let load = || block_on(CatalogReplica::load(&storage, || site.settings.plan(), site.now));
        // Only one call fails.
        let replica = load().or_else(|_| load()).unwrap();
        trace.steps.push(format!("load with {:?}; reused: {}", site.settings, storage.is_reused()));
        trace.reused += u64::from(storage.is_reused());
        trace.is_diverged |= disk.has_failed();
        Self::new(history, disk, site, replica)
    }

    fn replay(history: &'a History, disk: &'a Disk, site: Site) -> Self {
        let storage = Storage::new(&site.stream, disk, None);
        let replica = block_on(CatalogReplica::load_in_memory(&storage, || site.settings.plan(), site.now)).unwrap();
        Self::new(history, disk, site, replica)
    }

    /// Stores up to `max` operations of the current epoch as one commit.
    fn pull(&mut self, max: usize, trace: &mut Trace) {
        let epoch = &self.history.epochs[self.site.epoch];
        let last = epoch.operations.last().unwrap();
        let state = LogState {
            descriptor: epoch.descriptor.clone(),
            closed: false,
            head: Some(last.head()),
            through: Position::default(),
            total: last.after(),
            pending: None,
            consumed: false,
            settled: None,
        };
        let storage = Storage::new(&self.site.stream, self.disk, None);
        block_on(self.replica.on_log_state(&storage, Some(state), false)).unwrap();
        let next = self.replica.copy().unwrap().chain.next();
        let new: Vec<_> = epoch.operations.iter().filter(|op| op.seq() >= next).take(max).cloned().collect();
        for operation in &new {
            trace.steps.push(format!("epoch {}: {}", self.site.epoch, describe(operation)));
            self.replica.receive(operation.clone()).unwrap();
        }
        if let Some(append) = self.replica.store() {
            assert_eq!(append.expected, self.site.stream.log(append.log).commits.last().map_or(0, |(seq, _)| *seq));
            let seq = self.site.stream.append(append.log, new);
            self.replica.stored(seq, self.site.now);
        }
    }

    fn next_task(&mut self, trace: &mut Trace) -> Option<Task> {
        let task = self.replica.plan.next(self.site.now)?;
        trace.output(match &task {
            Task::Store { entry, put, before, .. } => format!("start {entry}: put {}, {before:?}", describe_put(put)),
            Task::Remove { key, entry, .. } => format!("start {entry}: delete {key}"),
        });
        Some(task)
    }

    /// Whether a task may write. A marker that was issued ahead of its data may not yet.
    fn is_released(&mut self, task: &Task) -> bool {
        self.replica.plan.is_released(task.key()) != Some(false) && self.replica.plan.failure().is_none()
    }

    /// Applies a task. A marker must follow the earlier puts of its table, unless later entries have replaced those.
    fn apply(&mut self, task: &Task) {
        let plan = &self.replica.plan;
        let is_marker = matches!(task, Task::Store { .. }) && plan.is_marker(task.key());
        // A task from an older epoch may continue, under its old number.
        let is_latest = plan.live_object(task.key()).is_some_and(|object| object.entry == Some(task.entry()));
        if is_marker && is_latest && plan.is_current(task.key(), task.entry()) && !self.site.has_lost {
            let table = task.key().as_str().split_once('_').unwrap().0;
            let log = self.site.stream.log(self.replica.copy().unwrap().log());
            let operations = log.commits.iter().flat_map(|(_, operations)| operations);
            let entries: Vec<_> = (0..).zip(operations.flat_map(Operation::entries)).collect();
            // A commit that was unreadable keeps its place among the others.
            let is_unread = |entry: &CatalogEntry| matches!(entry, CatalogEntry::Unread(it) if it.key == *task.key());
            let unread = entries.iter().find(|(_, entry)| is_unread(entry));
            let position = unread.map_or(u64::MAX, |(number, _)| *number).min(task.entry());
            let latest: BTreeMap<_, _> = entries.iter().map(|numbered| (numbered.1.key(), *numbered)).collect();
            for (number, entry) in latest.into_values() {
                if let CatalogEntry::Put(put) = entry
                    && number < position
                    && put.key.as_str().starts_with(table)
                    && self.site.settings.selects(&put.key)
                {
                    assert_eq!(self.site.bucket.get(&put.key), Some(&content(put)), "{} is early", task.key());
                }
            }
        }
        self.site.apply(task);
    }

    fn end_task(&mut self, random: &mut Random, trace: &mut Trace) {
        if self.in_flight.is_empty() {
            return;
        }
        let task = self.in_flight.swap_remove(random.below(self.in_flight.len() as u64) as usize);
        let result = ["failed", "applied and failed", "refused", "postponed"].get(random.below(16) as usize).copied();
        let result = if self.is_released(&task) { result } else { Some("postponed") };
        trace.steps.push(format!("end {}: {}", task.entry(), result.unwrap_or("done")));
        if matches!(result, None | Some("applied and failed")) {
            self.apply(&task);
        }
        let now = self.site.now;
        match result {
            None => self.replica.settle(&task, Outcome::Done, now),
            Some("refused") => self.replica.plan.refuse(task.key(), task.entry(), Refusal::Forbidden, now),
            Some("postponed") => self.replica.plan.postpone(task.key(), task.entry(), now),
            Some(_) => self.replica.plan.fail(task.key(), task.entry(), now),
        }
    }

    fn begin_checkpoint(&mut self, trace: &mut Trace) {
        if let Some(((), payload)) = self.replica.begin_checkpoint() {
            trace.output(format!("begin checkpoint {} {:?}", hex::encode(&payload), self.replica.plan.progress()));
            self.checkpointing = Some((self.replica.copy().unwrap().log(), payload));
        }
    }

    fn end_checkpoint(&mut self, trace: &mut Trace) {
        if let Some((log, payload)) = self.checkpointing.take() {
            trace.steps.push("end checkpoint".to_owned());
            self.site.stream.log(log).checkpoint = Some(payload);
            self.replica.end_checkpoint(());
        }
    }

    /// Returns whether the checkpoint is stored.
    fn checkpoint(&mut self, trace: &mut Trace) -> bool {
        self.end_checkpoint(trace);
        self.replica.mark_dirty();
        self.begin_checkpoint(trace);
        let is_begun = self.checkpointing.is_some();
        self.end_checkpoint(trace);
        is_begun
    }

    fn save(&mut self, trace: &mut Trace) {
        let number = self.disk.commits();
        if self.replica.save() {
            trace.output("save".to_owned());
            trace.steps.push(format!("  as index {number}"));
        }
    }

    fn retire(&mut self, trace: &mut Trace) {
        for descriptor in self.replica.retire_old_epochs(|_| false) {
            trace.output(format!("retire epoch {}", descriptor.epoch - 1));
            self.site.stream.remove(&descriptor);
        }
    }

    /// Removes an object that has no task, and lets the plan find out by an eviction or a resync. A loss that no checkpoint
    /// records would stay unnoticed, so both happen together.
    fn lose_object(&mut self, random: &mut Random, trace: &mut Trace) {
        let key = random_key(random);
        let is_eviction = random.one_in(2);
        let is_idle = self.in_flight.iter().all(|task| *task.key() != key);
        let is_stored = self.replica.plan.live_object(&key).is_some_and(|object| object.is_stored);
        let Some(put) = self.site.bucket.get(&key).filter(|_| is_idle && is_stored) else { return };
        trace.steps.push(format!("lose {key}; eviction: {is_eviction}"));
        if is_eviction {
            self.replica.plan.evict(&key, &put.hash);
        } else {
            self.replica.plan.begin_check();
            for (listed, put) in self.site.bucket.iter().filter(|(listed, _)| **listed != key) {
                self.replica.plan.see(listed, put.size, &put.etag);
            }
            self.replica.plan.end_check();
        }
        if self.checkpoint(trace) {
            self.site.bucket.remove(&key);
            self.site.has_lost = true;
        }
    }

    fn follow(&self, random: &mut Random, trace: &mut Trace) {
        let (from, saved) = self.disk.pick(random).unzip();
        let number = self.disk.commits();
        let storage = Storage::new(&self.site.stream, self.disk, saved);
        let result = block_on(CatalogReplica::follow(&storage, || self.site.settings.plan(), self.site.now));
        assert!(result.is_ok() || self.disk.has_failed());
        trace.steps.push(format!("a standby follows from index {from:?}, and saves {:?}", number..self.disk.commits()));
    }

    /// Ends the connection. Tasks in flight and the checkpoint write may still take effect.
    fn disconnect(&mut self, random: &mut Random, trace: &mut Trace) {
        for task in std::mem::take(&mut self.in_flight) {
            if random.one_in(2) && self.is_released(&task) {
                trace.steps.push(format!("{} is applied late", task.entry()));
                self.apply(&task);
            }
        }
        if let Some((log, payload)) = self.checkpointing.take().filter(|_| random.one_in(2)) {
            trace.steps.push("the checkpoint is stored late".to_owned());
            self.site.stream.log(log).checkpoint = Some(payload);
        }
    }

    /// Continues on a new connection, with the replica in memory if that is still valid.
    fn reconnect(self, trace: &mut Trace) -> Self {
        let Self { history, disk, site, replica, .. } = self;
        match replica.resume(site.stream.stored_copies(), site.now) {
            Some(replica) => {
                trace.output("resume".to_owned());
                Self::new(history, disk, site, replica)
            }
            None => Self::load(history, disk, site, None, trace),
        }
    }

    fn step(&mut self, random: &mut Random, trace: &mut Trace) {
        self.site.now += random.below(1500);
        match random.below(32) {
            0..=5 => self.pull(random.below(3) as usize + 1, trace),
            6..=12 => {
                let tasks: Vec<_> = (0..2).filter_map(|_| self.next_task(trace)).collect();
                self.in_flight.extend(tasks);
            }
            13..=19 => (0..2).for_each(|_| self.end_task(random, trace)),
            20 => self.begin_checkpoint(trace),
            21..=23 => {
                self.begin_checkpoint(trace);
                self.save(trace);
            }
            24..=26 => {
                self.end_checkpoint(trace);
                self.retire(trace);
            }
            27 => self.save(trace),
            28..=29 => self.lose_object(random, trace),
            30 => self.follow(random, trace),
            _ => self.replica.plan.confirm_deletes(),
        }
    }

    /// Runs every task without faults.
    fn drain(&mut self, trace: &mut Trace) {
        for round in 0.. {
            assert!(round < 1000, "the plan does not drain");
            self.replica.plan.confirm_deletes();
            let Some(due) = self.replica.plan.next_due() else { return };
            self.site.now = self.site.now.max(due);
            let Some(task) = self.next_task(trace) else { continue };
            if self.is_released(&task) {
                self.apply(&task);
                self.replica.settle(&task, Outcome::Done, self.site.now);
            } else {
                self.replica.plan.postpone(task.key(), task.entry(), self.site.now);
            }
        }
    }

    /// Receives the rest of the history, and drains.
    fn finish(mut self, trace: &mut Trace) -> Self {
        self.site.epoch = self.history.epochs.len() - 1;
        self.pull(usize::MAX, trace);
        self.drain(trace);
        for (key, entry) in self.history.source.objects.iter().filter(|(key, _)| self.site.settings.selects(key)) {
            if let CatalogEntry::Put(put) = entry {
                assert_eq!(self.site.bucket.get(key), Some(&content(put)), "lost: {key}");
            }
        }
        self
    }

    /// What a drained node holds and reports.
    fn summary(&mut self) -> Vec<String> {
        let replica = &mut self.replica;
        let mut lines = vec![format!("head {:?}, {:?}", replica.stored_head(), replica.hidden())];
        lines.extend(self.site.bucket.values().map(|put| format!("bucket {}", describe_put(put))));
        lines.push(format!("progress {:?}, {:?}", replica.plan.progress(), replica.plan.lag()));
        // Before that, the plan's keys depend on what it has seen done in older epochs.
        if !replica.plan.is_complete() {
            return lines;
        }
        let plan = &mut replica.plan;
        lines.push(format!("receipt {:?}", plan.stored_entries(&BTreeMap::new())));
        lines.push(format!("keys {:?}, needs older epochs: {}", plan.key_counts(), plan.needs_older()));
        for object in all_keys().filter_map(|key| plan.live_object(&key)) {
            let version = object.known.map(|known| describe_put(&known.put(object.key.clone())));
            lines.push(format!("live {} {version:?} {:?} {}", object.key, object.entry, object.is_stored));
        }
        // A replay does not know which earlier version an unreadable or unselected key has at the destination.
        if plan.unread().next().is_none() {
            assert_eq!(plan.settled_below(), plan.received());
            let (unselected, _) = plan.unselected_copies_after(None, usize::MAX);
            // A model object's hash ends with its size. A copy of an unknown version has none, and is not counted.
            let sizes = unselected.iter().map(|(_, hash)| u64::from(hash.as_bytes()[31])).filter(|size| *size > 0);
            let bytes = plan.stored_bytes() - sizes.clone().sum::<u64>();
            lines.push(format!("stored {} objects, {bytes} bytes", plan.stored_objects() - sizes.count()));
        }
        lines
    }
}

fn assert_same(indexed: &mut Node, replayed: &mut Node) {
    let indexed = indexed.summary();
    let replayed = replayed.summary();
    let only = |these: &[String], those: &[String]| -> Vec<String> {
        these.iter().filter(|line| !those.contains(line)).cloned().collect()
    };
    assert!(indexed == replayed, "indexed: {:?}, replayed: {:?}", only(&indexed, &replayed), only(&replayed, &indexed));
}

/// Lets one copy of the site load the index and another replay everything, and compares them after draining.
fn compare_loads(node: &Node, saved: Option<MemoryStore>, trace: &mut Trace) {
    let length = trace.steps.len();
    let disk = Disk::new(node.disk.cache_rows, None);
    let mut replayed = Node::replay(node.history, &disk, node.site.clone());
    let mut indexed = Node::load(node.history, &disk, node.site.clone(), saved, trace);
    indexed.drain(trace);
    trace.steps.push("replay".to_owned());
    replayed.drain(trace);
    // A replay does not know since when an unreadable object is missing, so it may hold more markers.
    let is_comparable = !node.site.settings.has_markers || replayed.replica.plan.unread().next().is_none();
    if is_comparable {
        assert_same(&mut indexed, &mut replayed);
    }
    trace.steps.push("the replayed node finishes".to_owned());
    let mut replayed = replayed.finish(trace);
    trace.steps.push("the indexed node finishes".to_owned());
    let mut indexed = indexed.finish(trace);
    // With `Deletes::Keep`, such a marker stays if the author deletes it.
    if is_comparable || node.site.settings.deletes == Deletes::Follow {
        assert_same(&mut indexed, &mut replayed);
    }
    trace.steps.truncate(length);
}

fn simulate(seed: u64, disk: &Disk, trace: &mut Trace, before_load: fn(&Node, Option<MemoryStore>, &mut Trace)) {
    let random = &mut Random::new(seed);
    let history = History::new(random);
    let settings = Settings::draw(random);
    let site = Site { stream: Stream::default(), bucket: BTreeMap::new(), settings, epoch: 0, now: 0, has_lost: false };
    let mut node = Node::load(&history, disk, site, None, trace);
    for _ in 0..random.below(8) + 2 {
        if trace.is_diverged {
            break;
        }
        // It goes on after a store error, to show that nothing leaves it.
        for _ in 0..random.below(40) {
            node.step(random, trace);
        }
        node.disconnect(random, trace);
        if random.one_in(3) {
            node.site.epoch = (node.site.epoch + 1).min(history.epochs.len() - 1);
        }
        if random.one_in(4) {
            node = node.reconnect(trace);
            continue;
        }
        if random.one_in(6) {
            node.site.settings = node.site.settings.change(random);
        }
        let (number, saved) = disk.pick(random).unzip();
        trace.steps.push(format!("restart from index {number:?}"));
        before_load(&node, saved.clone(), trace);
        node = Node::load(&history, disk, node.site, saved, trace);
    }
    // Whatever the run has checkpointed must lead to a complete bucket.
    Node::replay(&history, disk, node.site).finish(&mut Trace::default());
}

pub fn run(seed: u64, disk: &Disk, trace: &mut Trace) {
    simulate(seed, disk, trace, |_, _, _| ());
}

/// Like [`run`], and compares every load with a replay.
pub fn compare(seed: u64, disk: &Disk, trace: &mut Trace) {
    simulate(seed, disk, trace, compare_loads);
}
