//! The fold of an entity's deltas. It depends on neither their order nor the resolvers.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::PublicKey;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::decimal::Decimal;
use crate::delta::{Delta, DeltaOp, Sweep};
use crate::error::DecodeError;
use crate::ids::{Author, DeltaId, Key};
use crate::limits::MAX_LISTED_KEYS;
use crate::state::property::{Cell, Stamp};
use crate::stored::StoredRanges;
use crate::{stored, value};

pub(crate) mod property;
pub(crate) mod view;

/// The stored form without an [`Extension`], which 0.3 reads too, and the one with it.
const VERSION: u8 = 1;
const EXTENDED_VERSION: u8 = 2;
/// Forgetting a range only limits this site's sweeps.
const MAX_RECEIVED_RANGES: usize = 64;

/// The folded deltas of one entity. The default is an entity without deltas.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EntityState {
    /// The stream sequence of the last applied delta. The caller maintains it; it is stored but affects no view.
    pub sequence: u64,
    id: String,
    /// Ordered by key.
    pub(crate) authors: Vec<AuthorState>,
    /// One cell for each of `authors`. A property that is not listed is superseded up to each author's `floor`.
    pub(crate) properties: BTreeMap<String, Vec<Cell>>,
    keys: Vec<ListedKey>,
    /// The time of the last erasure, or 0. All other fields describe only the deltas of this epoch.
    #[serde(skip)]
    epoch: u64,
    /// The members that have confirmed that erasure.
    #[serde(skip)]
    confirmed: BTreeSet<Author>,
}

/// The fields that the first stored form lacks.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Extension {
    epoch: u64,
    confirmed: BTreeSet<Author>,
    /// [`AuthorState::invalid`] by slot.
    invalid: BTreeMap<usize, u64>,
    /// [`Cell::removed`] by property and slot.
    removed: BTreeMap<(String, usize), BTreeMap<String, u64>>,
}

/// The times of one author's deltas for the entity.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct AuthorState {
    pub(crate) key: Author,
    /// Of the newest applied delta.
    pub(crate) applied: u64,
    /// Of the newest delta that was applied, or observed by one that was.
    pub(crate) known: u64,
    /// Of the newest write of which nothing was dropped.
    pub(crate) written: u64,
    /// Of the newest write that breaks the schema.
    #[serde(skip)]
    pub(crate) invalid: u64,
    /// Of the newest write that a delete observed.
    pub(crate) deleted: u64,
    /// The highest floor of any sweep.
    pub(crate) floor: u64,
    /// The spans of time from which no delta is missing.
    received: StoredRanges,
}

impl AuthorState {
    fn new(key: Author) -> Self {
        Self {
            key,
            applied: 0,
            known: 0,
            written: 0,
            invalid: 0,
            deleted: 0,
            floor: 0,
            received: StoredRanges::default(),
        }
    }

    /// The time up to which every delta of the author is applied.
    pub(crate) fn complete(&self) -> u64 {
        let prefix = self.received.iter_inclusive().next().filter(|range| *range.start() == 1);
        prefix.map_or(0, |range| self.applied.min(*range.end()))
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ListedKey {
    key: Key,
    author: Author,
    session: u64,
    n: u64,
}

/// What an entity's state says about an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyLookup {
    /// This delta has the same key and request: a local write is a retry, and another delta is a twin.
    Same(DeltaId),
    /// The key was used only for other requests: a local write is refused, and a delta is no twin.
    Different,
    /// No delta of the entity has the key.
    Absent,
    /// The entity has more keys than the state lists, so the stream must be searched.
    Unknown,
}

impl EntityState {
    /// Folds in what counts of a delta. `is_twin` says that a delta with an equal [`Key`] was applied before.
    ///
    /// Applying a delta again changes nothing, except that its numeric adds count again unless `is_twin` is set.
    pub fn apply(&mut self, delta: &Delta, is_twin: bool) {
        let observed = &delta.observed;
        let author = Author::from(&delta.id.author);
        if !self.enter_epoch(delta) {
            return;
        }
        if delta.op == DeltaOp::Confirm {
            self.confirmed.insert(author);
        }
        observed.authors.iter().chain([&author]).for_each(|author| self.add_author(*author));
        let slots: Vec<usize> = observed.authors.iter().map(|author| self.slot(author)).collect();
        let own = self.slot(&author);

        if let Some(state) = self.authors.get_mut(own) {
            state.applied = state.applied.max(delta.time);
            state.known = state.known.max(delta.time);
            if delta.op == DeltaOp::Write {
                let newest = if delta.dropped.is_none() { &mut state.written } else { &mut state.invalid };
                *newest = delta.time.max(*newest);
            }
            state.received.insert_inclusive(observed.previous.saturating_add(1)..=delta.time);
            state.received.keep_lowest(MAX_RECEIVED_RANGES);
        }
        for clock in observed.clocks() {
            scatter(&mut self.authors, &slots, clock, |state, time| state.known = state.known.max(time));
        }
        if let Some(clock) = &observed.entity {
            scatter(&mut self.authors, &slots, clock, |state, time| state.deleted = state.deleted.max(time));
        }
        for (name, clock) in &observed.properties {
            scatter(self.cells(name), &slots, clock, Cell::supersede);
        }
        for (name, tallies) in &observed.counters {
            scatter(self.cells(name), &slots, tallies, Cell::supersede_numbers);
        }
        for ((name, elements), clock) in delta.remove.iter().zip(observed.elements.values()) {
            let texts: Vec<_> = elements.iter().map(value::canonical).collect();
            scatter(self.cells(name), &slots, clock, |cell, time| cell.remove_elements(&texts, time));
        }
        self.apply_values(delta, own, is_twin);
        if let Some(sweep) = &observed.sweep {
            self.sweep(sweep, &slots);
        }
        self.properties.retain(|_, cells| {
            let mut cells = cells.iter().zip(&self.authors);
            cells.any(|(cell, author)| cell.superseded != author.floor || cell.counter.is_some() || cell.is_live())
        });

        if let Some(key) = delta.key
            && self.keys.len() < MAX_LISTED_KEYS
            && self.keys.iter().all(|listed| listed.key != key)
        {
            self.keys.push(ListedKey { key, author, session: delta.id.session, n: delta.id.n });
        }
    }

    /// Records a write of which the schema leaves nothing. It changes no view, unless it reveals an erasure.
    pub fn apply_invalid(&mut self, delta: &Delta) {
        let author = Author::from(&delta.id.author);
        if self.enter_epoch(delta) {
            self.add_author(author);
            let own = self.slot(&author);
            self.authors.get_mut(own).into_iter().for_each(|state| state.invalid = state.invalid.max(delta.time));
        }
    }

    /// Starts over if the delta is of a later epoch. Returns whether it is of the current one.
    fn enter_epoch(&mut self, delta: &Delta) -> bool {
        if delta.epoch > self.epoch {
            *self = Self { sequence: self.sequence, epoch: delta.epoch, ..Self::default() };
        }
        if self.id.is_empty() {
            self.id.clone_from(&delta.entity);
        }
        delta.epoch == self.epoch
    }

    fn apply_values(&mut self, delta: &Delta, own: usize, is_twin: bool) {
        let stamp = Stamp { time: delta.time, session: delta.id.session, n: delta.id.n };
        for (name, value) in &delta.set {
            if let Some(cell) = self.cells(name).get_mut(own) {
                cell.set(stamp, value::text(value));
            }
        }
        for (name, value) in &delta.add {
            let Some(cell) = self.cells(name).get_mut(own) else { continue };
            match value {
                Value::Array(items) => items.iter().for_each(|item| cell.add_element(stamp, value::canonical(item))),
                number => cell.add_number(stamp, Decimal::of(number).filter(|_| !is_twin)),
            }
        }
    }

    fn sweep(&mut self, sweep: &Sweep, slots: &[usize]) {
        // Listing a kept property exempts it from the raised floor.
        sweep.keep.iter().for_each(|name| _ = self.cells(name));
        for (_, cells) in self.properties.iter_mut().filter(|(name, _)| !sweep.keep.contains(*name)) {
            scatter(cells, slots, &sweep.floor, Cell::supersede);
        }
        scatter(&mut self.authors, slots, &sweep.floor, |state, time| state.floor = state.floor.max(time));
    }

    fn slot(&self, author: &Author) -> usize {
        self.authors.partition_point(|state| state.key < *author)
    }

    pub(crate) fn author(&self, author: &Author) -> Option<&AuthorState> {
        self.authors.get(self.slot(author)).filter(|state| state.key == *author)
    }

    /// An author's part of a listed property.
    pub(crate) fn cell(&self, name: &str, author: &Author) -> Option<&Cell> {
        self.author(author)?;
        self.properties.get(name)?.get(self.slot(author))
    }

    fn add_author(&mut self, author: Author) {
        if self.author(&author).is_none() {
            let slot = self.slot(&author);
            self.authors.insert(slot, AuthorState::new(author));
            self.properties.values_mut().for_each(|cells| cells.insert(slot, Cell::default()));
        }
    }

    fn cells(&mut self, name: &str) -> &mut [Cell] {
        if !self.properties.contains_key(name) {
            let cells = self.authors.iter().map(|author| Cell::superseded_until(author.floor)).collect();
            self.properties.insert(name.to_owned(), cells);
        }
        self.properties.get_mut(name).map(Vec::as_mut_slice).unwrap_or_default()
    }

    /// The entity's id. Empty until a delta is applied.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether the entity has a valid write that no delete observed, or a live value that a delete missed.
    pub fn exists(&self) -> bool {
        // A value that is newer than its author's valid writes comes from a partly invalid delta.
        let mut cells = self.properties.values().flat_map(|cells| cells.iter().zip(&self.authors));
        self.authors.iter().any(|author| author.written > author.deleted)
            || cells.any(|(cell, author)| cell.has_live_until(author.written))
    }

    /// Whether it is missing only because its writes break the schema.
    pub fn is_hidden(&self) -> bool {
        self.authors.iter().any(|author| author.invalid > author.deleted) && !self.exists()
    }

    /// The time of the entity's last erasure, or 0.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Whether a member has confirmed that erasure.
    pub fn is_confirmed_by(&self, member: &PublicKey) -> bool {
        self.confirmed.contains(&member.into())
    }

    /// The entity's hybrid logical clock: the latest time of any delta, or 0.
    pub fn latest_time(&self) -> u64 {
        self.authors.iter().map(|author| author.known).fold(self.epoch, u64::max)
    }

    /// Looks up an idempotency key.
    pub fn find_key(&self, key: &Key) -> KeyLookup {
        if let Some(listed) = self.keys.iter().find(|listed| listed.key == *key) {
            let id = |author| KeyLookup::Same(DeltaId { author, session: listed.session, n: listed.n });
            PublicKey::from_bytes(listed.author.0).map_or(KeyLookup::Unknown, id)
        } else if self.keys.len() >= MAX_LISTED_KEYS {
            KeyLookup::Unknown
        } else if self.keys.iter().any(|listed| listed.key.token == key.token) {
            KeyLookup::Different
        } else {
            KeyLookup::Absent
        }
    }

    /// The binary form.
    pub fn encode(&self) -> Vec<u8> {
        let extension = self.extension();
        if extension == Extension::default() {
            stored::encode(VERSION, self)
        } else {
            stored::encode(EXTENDED_VERSION, &(self, extension))
        }
    }

    fn extension(&self) -> Extension {
        let invalid = self.authors.iter().map(|author| author.invalid).enumerate().filter(|(_, time)| *time > 0);
        let removed = self.properties.iter().flat_map(|(name, cells)| {
            let cells = cells.iter().enumerate().filter(|(_, cell)| !cell.removed.is_empty());
            cells.map(|(slot, cell)| ((name.clone(), slot), cell.removed.clone()))
        });
        let invalid = invalid.collect();
        let removed = removed.collect();
        Extension { epoch: self.epoch, confirmed: self.confirmed.clone(), invalid, removed }
    }

    /// `None` if the extension names an author or a property that the state lacks.
    fn extended(mut self, Extension { epoch, confirmed, invalid, removed }: Extension) -> Option<Self> {
        for (slot, time) in invalid {
            self.authors.get_mut(slot)?.invalid = time;
        }
        for ((name, slot), tombstones) in removed {
            self.properties.get_mut(&name)?.get_mut(slot)?.removed = tombstones;
        }
        Some(Self { epoch, confirmed, ..self })
    }

    /// Reads the binary form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (state, extension): (Self, _) = match bytes.first() {
            Some(&EXTENDED_VERSION) => stored::decode(EXTENDED_VERSION, bytes)?,
            _ => (stored::decode(VERSION, bytes)?, Extension::default()),
        };
        let is_consistent = |state: &Self| {
            state.authors.is_sorted_by(|a, b| a.key < b.key)
                && state.properties.values().all(|cells| cells.len() == state.authors.len())
                && state.properties.values().flatten().all(Cell::is_pruned)
        };
        let state = state.extended(extension).filter(is_consistent);
        state.ok_or_else(|| DecodeError::malformed("the state is inconsistent"))
    }
}

/// Calls `merge` with each of a delta's per-author values and the target in that author's slot.
fn scatter<T, V: Copy>(targets: &mut [T], slots: &[usize], values: &[V], merge: impl Fn(&mut T, V)) {
    for (slot, value) in slots.iter().zip(values) {
        if let Some(target) = targets.get_mut(*slot) {
            merge(target, *value);
        }
    }
}
