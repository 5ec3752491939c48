//! The model of a subscriber: its durable state, an unreliable destination, and the invariants of each task.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::object::deletes::Deletes;
use rhio_core::object::{Attributes, ObjectKey};
use rhio_objects_proto::subscriber::transfer_plan::{Lag, Outcome, PriorState, Refusal, Task, TransferPlan};

use crate::author::{Author, random_key};
use crate::random::Random;

/// An object in the subscriber's bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Object {
    Ours(BlobHash, Attributes),
    Theirs,
}

/// One epoch's durable log and checkpoint.
#[derive(Debug, Default)]
struct Stored {
    epoch: usize,
    log: Vec<CatalogEntry>,
    progress: Bytes,
}

/// A task in flight.
#[derive(Debug)]
struct Flight {
    task: Task,
    epoch: usize,
}

/// An entry's epoch and index.
type Position = (usize, u64);

pub struct Subscriber {
    pub tasks: u64,
    pub crashes: u64,
    deletes: Deletes,
    plan: TransferPlan,
    stored: Vec<Stored>,
    /// The current epoch's entries that the plan has received.
    received: Vec<CatalogEntry>,
    /// The checkpoint that was restored after the last crash.
    settled: Progress,
    flights: Vec<Flight>,
    bucket: BTreeMap<ObjectKey, Object>,
    /// The position of the last entry that was applied to each key.
    effects: BTreeMap<ObjectKey, Position>,
    /// Keys whose stored version the plan must know, until their next task.
    certain: BTreeMap<ObjectKey, Put>,
    /// Copies that another writer has overwritten or deleted.
    tampered: BTreeSet<ObjectKey>,
    /// Keys whose entry was lost in a power cut and not received again, with that entry's position. If the author
    /// starts a new epoch first, their state stays unknown.
    orphans: BTreeMap<ObjectKey, Position>,
    power_cuts: u64,
    now: u64,
}

fn fresh(epoch: usize) -> Stored {
    Stored { epoch, log: Vec::new(), progress: Progress::default().encode() }
}

fn identity(put: &Put) -> (BlobHash, Attributes) {
    (put.hash, put.attributes.clone())
}

impl Subscriber {
    pub fn new(deletes: Deletes) -> Self {
        Self {
            tasks: 0,
            crashes: 0,
            deletes,
            plan: TransferPlan::new(deletes),
            stored: vec![fresh(0)],
            received: Vec::new(),
            settled: Progress::default(),
            flights: Vec::new(),
            bucket: BTreeMap::new(),
            effects: BTreeMap::new(),
            certain: BTreeMap::new(),
            tampered: BTreeSet::new(),
            orphans: BTreeMap::new(),
            power_cuts: 0,
            now: 0,
        }
    }

    pub fn step(&mut self, random: &mut Random, author: &Author) {
        self.now += random.below(700);
        match random.below(32) {
            0..=7 => self.pull(random, author),
            8..=14 => self.take(),
            15..=23 => self.end_one(random),
            24..=25 => self.store(),
            26 => self.tamper(random),
            27 => self.now += random.below(400_000),
            28 if random.one_in(4) => self.resync(),
            28 => self.confirm(random),
            29..=30 => self.next_epoch(author),
            _ => self.crash(random),
        }
    }

    fn current(&mut self) -> &mut Stored {
        self.stored.last_mut().unwrap()
    }

    /// Receives a random number of further entries.
    fn pull(&mut self, random: &mut Random, author: &Author) {
        let epoch = self.current().epoch;
        let from = self.received.len();
        let all = &author.logs[epoch].entries[from..];
        let new = &all[..all.len().min(random.below(12) as usize)];
        self.current().log.extend_from_slice(new);
        for entry in new {
            // With `Deletes::Keep`, a deleted key is no longer tracked.
            match (self.deletes, entry) {
                (Deletes::Keep, CatalogEntry::Delete(key)) => drop(self.certain.remove(key)),
                (Deletes::Keep, CatalogEntry::Complete) => {
                    let logged: BTreeSet<_> = self.received.iter().filter_map(CatalogEntry::key).collect();
                    self.certain.retain(|key, _| logged.contains(key));
                }
                _ => {}
            }
            let position = (epoch, self.received.len() as u64);
            self.orphans.retain(|_, lost| *lost != position);
            self.received.push(entry.clone());
        }
        self.plan.receive(from as u64, new, self.now);
        // After a restart, any entry may already have had a task in flight.
        if self.crashes > 0 {
            for entry in new {
                match entry {
                    CatalogEntry::Put(put) if self.certain.get(&put.key).map(identity) == Some(identity(put)) => {}
                    CatalogEntry::Complete => self.certain.clear(),
                    entry => drop(entry.key().map(|key| self.certain.remove(key))),
                }
            }
        }
        if !self.plan.needs_older() {
            self.stored.drain(..self.stored.len() - 1);
            // Dropping older epochs requires a checkpoint that no longer depends on them.
            self.store();
        }
    }

    fn store(&mut self) {
        let progress = self.plan.progress().encode();
        assert_eq!(Progress::decode(progress.clone()).as_ref(), Ok(self.plan.progress()));
        self.current().progress = progress;
    }

    fn next_epoch(&mut self, author: &Author) {
        let epoch = self.current().epoch + 1;
        if epoch == author.logs.len() {
            return;
        }
        self.store();
        self.stored.push(fresh(epoch));
        self.received.clear();
        self.settled = Progress::default();
        let old = std::mem::replace(&mut self.plan, TransferPlan::new(self.deletes));
        self.plan = TransferPlan::next_epoch(old);
    }

    fn confirm(&mut self, random: &mut Random) {
        if random.one_in(2) {
            self.plan.confirm_deletes();
        }
    }

    /// Compares the plan with the destination.
    fn resync(&mut self) {
        self.plan.begin_check();
        for (key, object) in &self.bucket {
            // Another writer's object has a different size.
            let size = if let Object::Ours(hash, _) = object { u64::from(hash.as_bytes()[8]) } else { u64::MAX };
            self.plan.see(key, size, "");
        }
        self.plan.end_check();
        let progress = self.plan.progress();
        let again: Vec<_> = (0..progress.received()).filter(|entry| !progress.contains(*entry)).collect();
        again.into_iter().for_each(|entry| self.settled.remove(entry));
        let bucket = &self.bucket;
        self.certain.retain(|key, _| matches!(bucket.get(key), Some(Object::Ours(..))));
    }

    fn take(&mut self) {
        let held = self.plan.deletes_held().is_some();
        let due = self.plan.next_due();
        let Some(task) = self.plan.next(self.now) else {
            assert!(due.is_none_or(|due| due > self.now), "no task at {}, but one is due at {due:?}", self.now);
            return;
        };
        assert!(due.is_some_and(|due| due <= self.now), "{task:?} at {}, which is due {due:?}", self.now);
        self.tasks += 1;
        self.check(&task, held);
        self.certain.remove(task.key());
        let epoch = self.current().epoch;
        self.flights.push(Flight { task, epoch });
    }

    fn check(&self, task: &Task, held: bool) {
        let (key, entry) = (task.key(), task.entry());
        assert!(self.flights.iter().all(|flight| flight.task.key() != key), "two tasks for {key}");
        assert!(self.plan.is_current(key, entry));
        assert!(!self.settled.contains(entry), "{task:?} was settled before the crash");
        assert!(!self.plan.progress().contains(entry), "{task:?} is settled");
        let last = self.received.iter().rposition(|entry| entry.key() == Some(key));
        match task {
            Task::Store { put, before, .. } => {
                assert_eq!(last, Some(entry as usize), "{task:?} is superseded");
                assert_eq!(self.received[entry as usize], CatalogEntry::Put(put.clone()));
                assert_ne!(self.certain.get(key), Some(put), "{task:?} is done already");
                // An identical rewrite.
                let same = self.certain.get(key).map(identity) == Some(identity(put));
                assert!(*before == PriorState::Same || !same, "{task:?} ignores an identical copy");
            }
            Task::Remove { .. } => {
                assert_eq!(self.deletes, Deletes::Follow);
                assert!(!held, "{task:?} although deletes are held");
                match &self.received[entry as usize] {
                    CatalogEntry::Complete => assert_eq!(last, None, "{task:?} is superseded"),
                    logged => assert!(last == Some(entry as usize) && *logged == CatalogEntry::Delete(key.clone())),
                }
            }
        }
    }

    /// Applies a task to the bucket.
    fn apply(&mut self, flight: &Flight) -> Outcome {
        let key = flight.task.key();
        let existing = self.bucket.get(key);
        if existing == Some(&Object::Theirs) {
            return Outcome::Kept;
        }
        let position = (flight.epoch, flight.task.entry());
        let before = self.effects.insert(key.clone(), position);
        assert!(before.is_none_or(|before| before <= position), "{key} goes back from {before:?} to {position:?}");
        self.orphans.remove(key);
        match &flight.task {
            Task::Store { put, .. } => {
                self.tampered.remove(key);
                let (hash, attributes) = identity(put);
                self.bucket.insert(key.clone(), Object::Ours(hash, attributes));
            }
            Task::Remove { .. } => drop(self.bucket.remove(key)),
        }
        Outcome::Done
    }

    /// Ends a random task with a random result.
    fn end_one(&mut self, random: &mut Random) {
        if self.flights.is_empty() {
            return;
        }
        let flight = self.flights.swap_remove(random.below(self.flights.len() as u64) as usize);
        let (key, entry) = (flight.task.key().clone(), flight.task.entry());
        let current = self.plan.is_current(&key, entry);
        match random.below(8) {
            0 if random.one_in(2) => self.plan.fail(&key, entry, self.now),
            0 => {
                let why = [Refusal::Full, Refusal::Forbidden, Refusal::Retained][random.below(3) as usize];
                self.plan.refuse(&key, entry, why, self.now);
            }
            1 => {
                // The request succeeds, but its response is lost.
                self.apply(&flight);
                self.plan.fail(&key, entry, self.now);
            }
            2 if !current => self.plan.fail(&key, entry, self.now),
            _ => self.complete(&flight, current),
        }
        // A duplicate report.
        if random.one_in(8) && self.flights.iter().all(|flight| *flight.task.key() != key) {
            self.plan.settle(&key, entry, Outcome::Done, self.now);
        }
    }

    fn complete(&mut self, flight: &Flight, current: bool) {
        let outcome = self.apply(flight);
        let key = flight.task.key();
        self.plan.settle(key, flight.task.entry(), outcome, self.now);
        if let (true, Outcome::Done, Task::Store { put, .. }) = (current, outcome, &flight.task) {
            self.certain.insert(key.clone(), put.clone());
        }
        if !self.plan.needs_older() && self.stored.len() > 1 {
            self.store();
            self.stored.drain(..self.stored.len() - 1);
        }
    }

    /// Another writer creates, overwrites or deletes an object.
    fn tamper(&mut self, random: &mut Random) {
        let key = random_key(random);
        match self.bucket.get(&key) {
            Some(Object::Theirs) => drop(self.bucket.remove(&key)),
            None => drop(self.bucket.insert(key, Object::Theirs)),
            Some(Object::Ours(..)) if random.one_in(4) => {
                self.tampered.insert(key.clone());
                match random.one_in(2) {
                    true => drop(self.bucket.remove(&key)),
                    false => drop(self.bucket.insert(key, Object::Theirs)),
                }
            }
            Some(Object::Ours(..)) => {}
        }
    }

    fn crash(&mut self, random: &mut Random) {
        self.crashes += 1;
        for flight in std::mem::take(&mut self.flights) {
            if random.one_in(2) {
                self.apply(&flight);
            }
        }
        if random.one_in(4) {
            self.power_cuts += 1;
            // A power cut truncates the log. The checkpoint may be behind or ahead of it.
            let epoch = self.current().epoch;
            let log = &mut self.current().log;
            let left = log.len().saturating_sub(random.below(4) as usize);
            let lost = log.split_off(left);
            // An object written for a lost entry may regress until that entry is received again.
            self.effects.retain(|_, position| *position < (epoch, left as u64));
            for (entry, logged) in (left as u64..).zip(&lost) {
                self.orphans.extend(logged.key().map(|key| (key.clone(), (epoch, entry))));
            }
        }
        self.certain.clear();
        let mut plan: Option<TransferPlan> = None;
        for stored in &self.stored {
            let mut next = plan.map_or_else(|| TransferPlan::new(self.deletes), TransferPlan::next_epoch);
            self.settled = Progress::decode(stored.progress.clone()).unwrap();
            next.restore(self.settled.clone());
            for (first, entry) in stored.log.iter().enumerate() {
                next.receive(first as u64, std::slice::from_ref(entry), self.now);
            }
            assert_eq!((next.next(u64::MAX), next.next_due()), (None, None));
            next.start();
            plan = Some(next);
        }
        self.plan = plan.unwrap();
        self.received = self.current().log.clone();
        self.settled.truncate(self.received.len() as u64);
    }

    /// Runs without faults until idle, then checks convergence.
    pub fn finish(&mut self, random: &mut Random, author: &Author) {
        if random.one_in(2) {
            self.bucket.retain(|_, object| *object != Object::Theirs);
        }
        self.run_until_idle(random, author);
        if random.one_in(2) {
            self.resync();
            self.run_until_idle(random, author);
            // Deleted copies are restored, and overwritten ones are conflicts.
            self.tampered.clear();
        }
        self.compare(author);
    }

    fn run_until_idle(&mut self, random: &mut Random, author: &Author) {
        for round in 0.. {
            assert!(round < 1000, "did not converge: {:?}, due {:?}", self.plan.lag(), self.plan.next_due());
            self.next_epoch(author);
            self.pull(random, author);
            self.plan.confirm_deletes();
            self.take();
            for flight in std::mem::take(&mut self.flights) {
                let current = self.plan.is_current(flight.task.key(), flight.task.entry());
                self.complete(&flight, current);
            }
            let last = self.current().epoch + 1 == author.logs.len()
                && self.received.len() == author.logs[author.logs.len() - 1].entries.len();
            let is_idle = self.plan.lag().objects == self.plan.conflicts() as u64;
            let real = self.plan.conflicting().all(|key| self.bucket.get(key) == Some(&Object::Theirs));
            if last && is_idle && self.plan.lag().removals == 0 && real {
                break;
            }
            self.now = self.plan.next_due().unwrap_or(0).max(self.now);
        }
    }

    /// Whether the plan cannot know the key's state.
    fn is_uncertain(&self, key: &ObjectKey) -> bool {
        self.tampered.contains(key) || self.orphans.contains_key(key)
    }

    fn compare(&self, author: &Author) {
        let logged = author.live_objects();
        let mut lag = Lag::default();
        for (key, put) in &logged {
            let (hash, attributes) = identity(put);
            match self.bucket.get(key) {
                Some(Object::Theirs) if self.plan.conflicting().any(|conflict| conflict == key) => {
                    lag.objects += 1;
                    lag.bytes += put.size;
                }
                Some(Object::Ours(..)) | None if !self.is_uncertain(key) => {
                    assert_eq!(self.bucket.get(key), Some(&Object::Ours(hash, attributes)), "{key}");
                    // After a power cut, a copy may stay uncertain until the object changes.
                    let copy = self.plan.find(&hash);
                    assert!(copy.is_some() || self.power_cuts > 0, "stored content was not found");
                    assert!(copy.is_none_or(|copy| logged.get(copy).is_some_and(|put| put.hash == hash)));
                }
                other => assert!(self.is_uncertain(key), "{key}: unreported divergence: {other:?}"),
            }
        }
        assert_eq!(self.plan.lag(), lag);
        assert_eq!(lag.objects, self.plan.conflicts() as u64);
        assert!(!self.plan.needs_older() && self.stored.len() == 1);
        assert_eq!(self.plan.stored_objects(), logged.len() - self.plan.conflicts());
        assert_eq!(self.plan.progress().count() + lag.objects, self.plan.received());
        let ours = self.bucket.iter().filter(|(_, object)| matches!(object, Object::Ours(..)));
        let ours = ours.filter(|(key, _)| !self.orphans.contains_key(*key));
        let left: Vec<_> = ours.filter(|(key, _)| !logged.contains_key(*key)).map(|(key, _)| key).collect();
        assert!(left.is_empty() || self.deletes == Deletes::Keep, "left behind: {left:?}");
    }
}
