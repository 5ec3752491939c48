//! A separate simulation: an author with `move`, and a hub that follows its deletes.
//!
//! Applications rewrite and delete objects, a DELETE takes effect late, the author crashes and loses its log, the hub misses
//! epochs and loses copies, and `move` is turned on and off. The core's scan, inventory and plan run as they are.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::object::deletes::Deletes;
use rhio_core::object::{Attributes, ObjectKey};
use rhio_objects_proto::moves;
use rhio_objects_proto::publisher::inventory::Inventory;
use rhio_objects_proto::publisher::scan::{ScanRequest, ScanResult, ScanScheduler, ScannedObject};
use rhio_objects_proto::subscriber::transfer_plan::{Outcome, Task, TransferPlan};

use crate::rng::Rng;

const EVENTS: u32 = 3_000;
const KEYS: u64 = 2;
const MIN_AGE_MS: u64 = 15_000;
const MAX_OUTAGE_MS: u64 = 60_000;

/// A rule that a run breaks on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// The author trusts the hub's receipt without an audit.
    SkipAudit,
    /// Its DELETE removes whichever version the key has.
    DeleteAnyVersion,
    /// It logs a delete for an old object that has vanished.
    TrustVanished,
    /// Its epochs have the scope of an ordinary filter.
    PlainScope,
    /// The hub replaces and deletes whichever version the key has.
    DiscardAnyVersion,
}

/// Who has deleted the last copy of a version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    Author(ObjectKey),
    Hub(ObjectKey),
}

struct Author {
    has_moves: bool,
    epoch: u64,
    log: Vec<CatalogEntry>,
    /// The entries of earlier epochs, until this one is complete.
    older: Vec<CatalogEntry>,
    tombstones: BTreeSet<ObjectKey>,
    inventory: Inventory,
    scan: ScanScheduler,
    /// The version that the hub has confirmed, until its DELETE is sent.
    moving: Option<Put>,
}

struct Run {
    rng: Rng,
    broken: Option<Broken>,
    now: u64,
    source: BTreeMap<ObjectKey, Put>,
    author: Author,
    in_flight: Vec<Put>,
    copies: BTreeMap<ObjectKey, BlobHash>,
    plan: TransferPlan,
    hub_epoch: u64,
    /// It receives no entry before this time.
    hub_returns: u64,
    /// The keys whose newest version only the hub has.
    moved: BTreeSet<ObjectKey>,
    /// Every version that only the hub has.
    only_copies: BTreeSet<BlobHash>,
    moves: u64,
}

/// Returns how many originals the author has deleted.
///
/// # Errors
/// If the last copy of a version is deleted.
pub fn run(seed: u64, broken: Option<Broken>) -> Result<u64, Violation> {
    let author = Author {
        has_moves: true,
        epoch: 0,
        log: Vec::new(),
        older: Vec::new(),
        tombstones: BTreeSet::new(),
        inventory: Inventory::new(),
        scan: ScanScheduler::default(),
        moving: None,
    };
    let mut run = Run {
        rng: Rng::new(seed),
        broken,
        now: 0,
        source: BTreeMap::new(),
        author,
        in_flight: Vec::new(),
        copies: BTreeMap::new(),
        plan: TransferPlan::new(Deletes::Follow),
        hub_epoch: 0,
        hub_returns: 0,
        moved: BTreeSet::new(),
        only_copies: BTreeSet::new(),
        moves: 0,
    };
    // A bucket that looks empty proves no delete.
    run.write(key(KEYS));
    run.begin_epoch();
    (0..EVENTS).try_for_each(|_| run.step()).map(|()| run.moves)
}

fn key(number: u64) -> ObjectKey {
    ObjectKey::new(number.to_string()).expect("a valid key")
}

fn seen(put: &Put) -> ScannedObject {
    ScannedObject { key: put.key.clone(), size: put.size, modified: put.modified, etag: put.etag.clone() }
}

fn replay(entries: &[CatalogEntry]) -> Inventory {
    let mut inventory = Inventory::new();
    entries.iter().for_each(|entry| inventory.apply(entry));
    inventory
}

impl Run {
    fn step(&mut self) -> Result<(), Violation> {
        self.now += self.rng.between(1, 1_000);
        let key = key(self.rng.below(KEYS));
        match self.rng.below(200) {
            0..3 => self.write(key),
            3..6 => drop(self.source.remove(&key)),
            6..30 => self.list(),
            30..80 => self.scan(),
            80..110 => self.sign(),
            110..130 => self.follow(),
            130..160 => self.transfer()?,
            160..178 => self.mark(&key),
            178..188 => self.send_delete(),
            188..192 => self.apply_delete()?,
            192..195 => self.restart(),
            195..197 => self.lose_log(),
            197..199 => self.hub_returns = self.now + self.rng.below(MAX_OUTAGE_MS),
            _ => self.lose_copy(&key),
        }
        Ok(())
    }

    fn write(&mut self, key: ObjectKey) {
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&self.now.to_be_bytes());
        let hash = BlobHash::from_bytes(hash);
        let etag = self.now.to_string();
        self.moved.remove(&key);
        let put = Put { key: key.clone(), hash, size: 1, modified: self.now, etag, attributes: Attributes::default() };
        self.source.insert(key, put);
    }

    fn list(&mut self) {
        let Author { inventory, scan, moving, .. } = &mut self.author;
        inventory.begin_listing();
        for put in self.source.values() {
            scan.see(inventory, seen(put), moving.as_ref().is_some_and(|it| it.key == put.key), self.now);
        }
        scan.finish_listing(inventory, true, self.now);
    }

    fn scan(&mut self) {
        let Author { inventory, scan, .. } = &mut self.author;
        let Some(request) = scan.next(inventory, self.now) else { return };
        let result = match (self.source.get(request.key()), &request) {
            (None, _) => ScanResult::Gone,
            (Some(put), ScanRequest::Read { .. }) => ScanResult::Put(put.clone()),
            (Some(put), _) => ScanResult::There(seen(put)),
        };
        scan.on_result(inventory, request, result, (self.now, self.now));
    }

    fn scope(&self) -> String {
        if self.broken == Some(Broken::PlainScope) { "filter".to_owned() } else { moves::scope("filter") }
    }

    /// With `move`, the end of the first listing is the deletes of earlier epochs and a mark.
    fn sign(&mut self) {
        let Some(changes) = self.author.scan.take() else { return };
        for entry in changes.entries() {
            let Author { inventory, scan, tombstones, has_moves, .. } = &self.author;
            let logged = if *entry == CatalogEntry::Complete && *has_moves {
                let gone = scan.remembered().keys_after(None).chain(tombstones.iter().cloned());
                let deletes = gone.filter(|key| !inventory.holds(key)).map(CatalogEntry::Delete);
                deletes.chain([ScopeMark::End(&moves::end_scope(&self.scope())).entry()]).collect()
            } else {
                vec![entry.clone()]
            };
            let logged: Vec<_> = logged.into_iter().map(|entry| self.mark_possible_move(entry)).collect();
            logged.into_iter().for_each(|entry| self.append(entry));
            self.author.scan.on_committed(&mut self.author.inventory, std::slice::from_ref(entry));
        }
    }

    fn mark_possible_move(&self, entry: CatalogEntry) -> CatalogEntry {
        let Author { inventory, scan, has_moves, .. } = &self.author;
        let CatalogEntry::Delete(key) = &entry else { return entry };
        let known = inventory.get(key).or_else(|| scan.remembered().get(key));
        let is_old = known.is_some_and(|it| moves::may_have_moved(key, it.modified(), MIN_AGE_MS, self.now));
        if *has_moves && is_old && self.broken != Some(Broken::TrustVanished) {
            moves::presumed_mark(key.clone())
        } else {
            entry
        }
    }

    fn append(&mut self, entry: CatalogEntry) {
        if let CatalogEntry::Delete(key) = &entry {
            self.author.tombstones.insert(key.clone());
        }
        if let Some(key) = moves::marked(&entry) {
            self.author.tombstones.remove(key);
        }
        self.author.log.push(entry);
    }

    fn follow(&mut self) {
        if self.now < self.hub_returns {
            return;
        }
        if std::mem::replace(&mut self.hub_epoch, self.author.epoch) != self.author.epoch {
            self.plan = TransferPlan::next_epoch(std::mem::take(&mut self.plan));
        }
        let end = self.author.log.len().min((self.plan.received() + self.rng.between(1, 6)) as usize);
        self.plan.receive(0, &self.author.log[..end], self.now);
    }

    fn transfer(&mut self) -> Result<(), Violation> {
        let Some(task) = self.plan.next(self.now) else { return Ok(()) };
        let key = task.key();
        let stored = self.copies.get(key).copied();
        // Any other version gets a second key, or stays.
        let is_expendable = !self.plan.has_moves()
            || self.plan.tracked(key).map(|it| it.hash()) == stored
            || self.broken == Some(Broken::DiscardAnyVersion);
        let is_lost = is_expendable && stored.is_some_and(|hash| self.only_copies.contains(&hash));
        match &task {
            Task::Store { put, .. } if self.source.get(key) != Some(put) => {
                self.plan.postpone(key, task.entry(), self.now);
                return Ok(());
            }
            _ if is_lost => return Err(Violation::Hub(key.clone())),
            Task::Store { put, .. } => drop(self.copies.insert(key.clone(), put.hash)),
            Task::Remove { .. } if self.moved.contains(key) => return Err(Violation::Hub(key.clone())),
            Task::Remove { .. } if is_expendable => drop(self.copies.remove(key)),
            Task::Remove { .. } => {}
        }
        self.plan.settle(key, task.entry(), Outcome::Done, self.now);
        Ok(())
    }

    /// Queues the mark of a version that is old enough, and that the hub has signed for and audited.
    fn mark(&mut self, key: &ObjectKey) {
        let Author { inventory, scan, moving, has_moves, epoch, log, .. } = &mut self.author;
        let Some(put) = inventory.get(key).map(|known| known.put(key.clone())) else { return };
        let entry = log.iter().rposition(|entry| entry.key() == Some(key)).map(|entry| entry as u64);
        let is_signed =
            self.hub_epoch == *epoch && self.plan.live_object(key).is_some_and(|it| it.is_stored && it.entry == entry);
        let is_audited = self.copies.get(key) == Some(&put.hash) || self.broken == Some(Broken::SkipAudit);
        let is_due = *has_moves && moving.is_none() && moves::may_have_moved(key, put.modified, MIN_AGE_MS, self.now);
        if is_due && is_signed && is_audited && scan.release(inventory, &put).is_some() {
            *moving = Some(put);
            // The hub's outage matters most just after its audit.
            if self.rng.chance(300) {
                self.hub_returns = self.now + self.rng.below(MAX_OUTAGE_MS);
            }
        }
    }

    fn send_delete(&mut self) {
        let Author { inventory, moving, .. } = &mut self.author;
        self.in_flight.extend(moving.take_if(|put| !inventory.holds(&put.key)));
    }

    fn apply_delete(&mut self) -> Result<(), Violation> {
        let Some(put) = self.in_flight.pop() else { return Ok(()) };
        let is_wanted = |found: &&Put| **found == put || self.broken == Some(Broken::DeleteAnyVersion);
        let Some(hash) = self.source.get(&put.key).filter(is_wanted).map(|found| found.hash) else { return Ok(()) };
        if self.copies.get(&put.key) != Some(&hash) {
            return Err(Violation::Author(put.key));
        }
        self.source.remove(&put.key);
        self.moved.insert(put.key);
        self.only_copies.insert(hash);
        self.moves += 1;
        Ok(())
    }

    fn restart(&mut self) {
        let author = &mut self.author;
        author.inventory = replay(&author.log);
        if author.inventory.is_complete() {
            author.older.clear();
        }
        author.scan = ScanScheduler::new(replay(&author.older), author.inventory.is_complete(), 0);
        author.moving = None;
    }

    /// The log's end or all of the state is lost, or the configuration changes. No DELETE outlasts the end of `move`.
    fn lose_log(&mut self) {
        self.restart();
        match self.rng.below(4) {
            0 => self.author.log.truncate(self.author.log.len().saturating_sub(2)),
            1 => {
                self.author.log.clear();
                self.author.older.clear();
                self.author.tombstones.clear();
            }
            _ => self.author.has_moves = !self.in_flight.is_empty() || self.rng.chance(800),
        }
        self.begin_epoch();
    }

    fn begin_epoch(&mut self) {
        let begin = self.author.has_moves.then(|| ScopeMark::Begin(&self.scope()).entry());
        let author = &mut self.author;
        author.older.append(&mut author.log);
        author.log.extend(begin);
        author.epoch += 1;
        self.restart();
    }

    /// Nothing can save a copy that is lost after its audit.
    fn lose_copy(&mut self, key: &ObjectKey) {
        if !self.moved.contains(key) && self.in_flight.iter().chain(&self.author.moving).all(|put| put.key != *key) {
            self.copies.remove(key);
        }
    }
}
