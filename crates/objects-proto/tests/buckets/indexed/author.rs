//! An author with random changes, compactions, saves, standby rounds, restarts and power cuts.

use std::collections::VecDeque;

use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::total::Total;
use rhio_core::log::writer::Writer;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::markers::CommitMarkers;
use rhio_objects_proto::publisher::inventory::{Inventory, ListingOutcome, Snapshot};
use rhio_objects_proto::publisher::resume::{Resumed, WantedCatalog, follow, resume, resume_in_memory};

use super::Trace;
use super::disk::Disk;
use super::history::{Source, all_keys, describe, describe_put, sign, signer};
use super::stream::{Storage, Stream, block_on};
use crate::random::Random;

/// The objects of an inventory.
fn objects(inventory: &Inventory) -> Vec<String> {
    let describe = |key: ObjectKey| {
        let known = inventory.get(&key).map(|known| {
            let is_found = inventory.find(&known.hash()).any(|(found, _)| *found == key);
            (describe_put(&known.put(key.clone())), is_found)
        });
        format!("{key} {known:?} {:?}", inventory.unread_size(&key))
    };
    let mut lines: Vec<_> = inventory.keys_after(None).map(describe).collect();
    lines.push(format!("{} objects, {} bytes, {} unread", inventory.len(), inventory.bytes(), inventory.unread()));
    lines
}

/// All that a caller can see of a resumed catalog. `None` if a store has failed.
fn summary(resumed: &Resumed) -> Option<Vec<String>> {
    let Resumed { descriptor, end, inventory, remembered, older, begun } = resumed;
    let mut lines = objects(inventory);
    lines.push(format!("{descriptor:?} {end:?} {older:?} {begun} {:?}", inventory.position()));
    lines.push(format!("{:?} {:?}", inventory.current_entries(), inventory.hidden()));
    lines.push(format!("{:?}", all_keys().map(|key| inventory.entry(&key)).collect::<Vec<_>>()));
    let slack = (0..).find(|slack| !inventory.needs_compaction(&end.total, Some(*slack)));
    lines.push(format!("{slack:?} {}", inventory.is_complete()));
    if !end.complete {
        lines.push("remembered".to_owned());
        lines.extend(objects(remembered));
    }
    inventory.failure().or(remembered.failure()).is_none().then_some(lines)
}

struct Node<'a> {
    stream: &'a Stream,
    descriptor: LogDescriptor,
    writer: Writer,
    inventory: Inventory,
    /// The rest of an incomplete epoch's snapshot.
    queue: VecDeque<CatalogEntry>,
}

impl<'a> Node<'a> {
    /// Resumes from any saved index, and compares that with a replay.
    fn load(stream: &'a Stream, disk: &Disk, now: u64, random: &mut Random, trace: &mut Trace) -> Self {
        let author = signer().verifying_key().into();
        let wanted = WantedCatalog { author, bucket: "b", doubted: random.one_in(8), now };
        let (number, saved) = disk.pick(random).unzip();
        trace.steps.push(format!("restart from index {number:?}; doubted: {}", wanted.doubted));
        let storage = Storage::new(stream, disk, saved);
        // Only one call fails.
        let resumed = (0..2).find_map(|_| {
            let replayed = block_on(resume_in_memory(&Storage::new(&stream.clone(), disk, None), wanted)).unwrap();
            let resumed = block_on(resume(&storage, wanted)).ok()?;
            assert_eq!(Some(summary(&resumed)?), summary(&replayed), "indexed and replayed");
            Some(resumed)
        });
        let Resumed { descriptor, end, inventory, .. } = resumed.unwrap();
        trace.reused += u64::from(storage.is_reused());
        trace.is_diverged |= disk.has_failed();
        let writer = Writer::new(signer(), descriptor.id(), end.head, end.total);
        Self { stream, descriptor, writer, inventory, queue: VecDeque::new() }
    }

    fn append(&mut self, source: &mut Source, random: &mut Random, trace: &mut Trace) {
        if !self.inventory.is_complete() && self.queue.is_empty() {
            self.queue = source.snapshot(random).into();
        }
        let entries = (0..=random.below(6)).map(|_| self.queue.pop_front().unwrap_or_else(|| source.change(random)));
        let operation = sign(&mut self.writer, entries.collect());
        trace.steps.push(format!("epoch {}: {}", self.descriptor.epoch, describe(&operation)));
        let seq = self.stream.append(operation.log(), vec![operation.clone()]);
        operation.entries().iter().for_each(|entry| self.inventory.apply(entry));
        self.inventory.number(&operation, seq);
    }

    fn compact(&mut self, trace: &mut Trace) {
        let mut snapshot = Snapshot::new(CommitMarkers::standard());
        let entries = snapshot.take(&self.inventory);
        if self.inventory.failure().is_some() {
            return;
        }
        self.descriptor = LogDescriptor::bucket(self.descriptor.author, self.descriptor.epoch + 1, "b");
        self.stream.create(&self.descriptor);
        self.writer = Writer::new(signer(), self.descriptor.id(), None, Total::default());
        let operation = sign(&mut self.writer, entries.unwrap().entries().to_vec());
        assert!(snapshot.is_done());
        trace.output(format!("compact into epoch {}: {}", self.descriptor.epoch, describe(&operation)));
        let seq = self.stream.append(operation.log(), vec![operation.clone()]);
        self.inventory.renumber(&operation, seq);
    }

    fn step(&mut self, source: &mut Source, disk: &Disk, random: &mut Random, trace: &mut Trace) {
        let is_complete = self.inventory.is_complete();
        let commits = disk.commits();
        match random.below(16) {
            0 if is_complete => self.compact(trace),
            1..=2 if is_complete => {
                let older = self.stream.descriptors().into_iter().filter(|log| *log != self.descriptor);
                older.for_each(|log| self.stream.remove(&log));
            }
            3..=6 => {
                self.inventory.save(&[]);
                trace.steps.push(format!("save {:?}", commits..disk.commits()));
            }
            7 => {
                let (number, saved) = disk.pick(random).unzip();
                let result = block_on(follow(&Storage::new(self.stream, disk, saved), Vec::new));
                assert!(result.is_ok() || disk.has_failed());
                trace.steps.push(format!("a standby follows from {number:?}, and saves {:?}", commits..disk.commits()));
            }
            8 => {
                // A listing marks rows, and a save may come before it ends.
                self.inventory.begin_listing();
                all_keys().filter(|_| random.one_in(2)).for_each(|key| _ = self.inventory.observe(&key, 0, 0, ""));
            }
            _ => self.append(source, random, trace),
        }
    }

    /// The first listing after a load must find every key gone that it has not seen itself.
    fn check_listing(&mut self) {
        let anchor = ObjectKey::new("anchor").unwrap();
        self.inventory.begin_listing();
        self.inventory.observe(&anchor, 0, 0, "");
        let mut gone = match self.inventory.end_listing(true) {
            ListingOutcome::Gone(gone) => gone,
            _ => Vec::new(),
        };
        gone.sort();
        let keys: Vec<_> = self.inventory.keys_after(None).collect();
        assert!(gone == keys || self.inventory.failure().is_some(), "gone: {gone:?} of {keys:?}");
    }
}

pub fn run(seed: u64, disk: &Disk, trace: &mut Trace) {
    let random = &mut Random::new(seed);
    let stream = Stream::default();
    let mut source = Source::default();
    for round in 1..=random.below(5) + 2 {
        let mut node = Node::load(&stream, disk, round * 1000, random, trace);
        if trace.is_diverged {
            break;
        }
        if random.one_in(2) {
            node.check_listing();
        }
        // It goes on after a store error, to show that it neither panics nor commits.
        for _ in 0..random.below(20) {
            node.step(&mut source, disk, random, trace);
        }
        if random.one_in(3) {
            // A restored state stream may even be certain of its shorter log, whose sequences are then used again.
            let mut log = stream.log(node.descriptor.id());
            let length = log.commits.len().saturating_sub(random.below(3) as usize);
            log.commits.truncate(length);
            log.is_certain = random.one_in(2);
            trace.steps.push(format!("cut to {length} commits; certain: {}", log.is_certain));
        }
    }
}

#[test]
fn a_standby_reports_whether_it_has_saved_its_index() {
    let stream = Stream::default();
    let disk = Disk::new(1, None);
    // The result of a round, and whether it has committed an index.
    let round = |saved| {
        let commits = disk.commits();
        let is_usable = block_on(follow(&Storage::new(&stream, &disk, saved), Vec::new)).unwrap();
        (is_usable, disk.commits() > commits)
    };
    let epoch = |number| LogDescriptor::bucket(signer().verifying_key().into(), number, "b");
    let delete = || vec![CatalogEntry::Delete(ObjectKey::new("a").unwrap())];
    assert_eq!(round(None), (true, false), "no catalog");
    stream.create(&epoch(1));
    assert_eq!(round(None), (true, false), "an empty catalog");

    let log = epoch(1).id();
    let mut writer = Writer::new(signer(), log, None, Total::default());
    stream.append(log, vec![sign(&mut writer, vec![CatalogEntry::Complete])]);
    assert_eq!(round(None), (true, true), "an intact catalog");
    let saved = disk.pick(&mut Random::new(0)).map(|(_, records)| records);
    assert!(round(saved.clone()).0, "an unchanged catalog");

    let _lost = sign(&mut writer, delete());
    stream.append(log, vec![sign(&mut writer, delete())]);
    assert_eq!(round(saved), (false, false), "a gap after the saved index");
    assert_eq!(round(None), (false, false), "a gap in a replay");
    stream.create(&epoch(2));
    assert_eq!(round(None), (false, false), "an empty epoch after another");
}
