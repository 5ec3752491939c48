//! Carries an author's [late](Delta::is_late_for) writes into the entity's epoch, in their order and without erased values.
//!
//! Observed times hold in any epoch, but observed totals and removed elements may be erased values. So a reissue names
//! the numeric adds that it observed by their time, and their author [supersedes](SupersededAdds) them once it has reissued
//! them. It removes only the elements that were added after the erasure.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use rhio_core::id::PublicKey;
use serde_json::Value;

use crate::decimal::{Decimal, Tally};
use crate::definition::Definition;
use crate::delta::{Delta, DeltaOp, Observed};
use crate::ids::{Author, DeltaId, Key};
use crate::plan::next_delta;
use crate::seen::Seen;
use crate::state::EntityState;
use crate::value::canonical;

/// Skips the deltas whose numeric adds the fold skips: duplicates and twins.
#[derive(Debug, Default)]
struct Distinct {
    ids: Seen,
    keys: HashSet<Key>,
}

impl Distinct {
    fn counts(&mut self, delta: &Delta) -> bool {
        self.ids.insert(delta.id) && delta.key.is_none_or(|key| self.keys.insert(key))
    }
}

/// One author's numeric adds to a property in one epoch, in the order in which this site received them.
#[derive(Debug, Default)]
struct Adds {
    count: u64,
    newest: u64,
    /// For each count that a late delta observed, the newest time among that many adds.
    times: BTreeMap<u64, Option<u64>>,
}

/// Late deltas of one author and entity, and what the entity's other deltas reveal about their observations.
#[derive(Debug)]
pub struct Reissues {
    epoch: u64,
    late: Vec<Delta>,
    distinct: Distinct,
    /// By epoch, author and property.
    adds: BTreeMap<(u64, Author, String), Adds>,
    /// By property and removed element: who added it after the erasure, and when.
    elements: BTreeMap<(String, String), BTreeSet<(Author, u64)>>,
    /// The latest epoch that each late delta was reissued in already, by its key without an epoch.
    copies: HashMap<Key, u64>,
}

impl Reissues {
    /// Starts with deltas that are late for this epoch.
    pub fn new(epoch: u64, mut late: Vec<Delta>) -> Self {
        late.sort_by_key(|delta| delta.time);
        let mut adds = BTreeMap::<_, Adds>::new();
        let mut elements = BTreeMap::new();
        for delta in &late {
            for (name, tallies) in &delta.observed.counters {
                for (author, tally) in delta.observed.authors.iter().zip(tallies).filter(|(_, tally)| tally.0 > 0) {
                    adds.entry((delta.epoch, *author, name.clone())).or_default().times.insert(tally.0, None);
                }
            }
            for (name, removed) in delta.remove.iter().filter(|(_, removed)| removed.len() > 1) {
                elements.extend(removed.iter().map(|element| ((name.clone(), canonical(element)), BTreeSet::new())));
            }
        }
        let copies = late.iter().map(|delta| (plain_key(delta), 0)).collect();
        Self { epoch, late, distinct: Distinct::default(), adds, elements, copies }
    }

    /// Whether [`deltas`](Self::deltas) depends on [`read`](Self::read).
    pub fn needs_history(&self) -> bool {
        !self.adds.is_empty() || !self.elements.is_empty()
    }

    /// Takes each admitted delta of the entity, of any epoch, in stream order.
    pub fn read(&mut self, delta: &Delta) {
        let author = Author::from(&delta.id.author);
        if delta.is_late_for(self.epoch)
            && let Some(epoch) = self.copies.get_mut(&plain_key(delta))
        {
            *epoch = delta.epoch.max(*epoch);
        }
        if delta.has_counter() && self.distinct.counts(delta) {
            for (name, _) in delta.add.iter().filter(|(_, value)| value.is_number()) {
                let Some(adds) = self.adds.get_mut(&(delta.epoch, author, name.clone())) else { continue };
                adds.count += 1;
                adds.newest = adds.newest.max(delta.time);
                adds.times.entry(adds.count).and_modify(|time| *time = Some(adds.newest));
            }
        }
        if delta.time > self.epoch && !self.elements.is_empty() {
            for (name, value) in delta.set.iter().chain(delta.add.iter().filter(|(_, value)| value.is_array())) {
                for element in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
                    if let Some(writes) = self.elements.get_mut(&(name.clone(), canonical(element))) {
                        writes.insert((author, delta.time));
                    }
                }
            }
        }
    }

    /// The deltas to append, oldest first. [`complete_reissue`] finishes each. Skip one whose key the entity has: all
    /// reissues of a delta have the same key.
    pub fn deltas(&self) -> Vec<Delta> {
        let mut deltas = Vec::new();
        for late in &self.late {
            // The history that an earlier reissue was made from may be purged in part.
            if self.copies.get(&plain_key(late)).is_none_or(|epoch| *epoch <= late.epoch) {
                deltas.push(self.copy(late));
            }
            for (name, removed) in late.remove.iter().filter(|(_, removed)| removed.len() > 1) {
                deltas.extend(removed.iter().filter_map(|element| self.removal(late, name, element)));
            }
        }
        deltas
    }

    /// The delta keeps its time, so it merges as it would have.
    fn copy(&self, late: &Delta) -> Delta {
        let key = Some(plain_key(late).in_epoch(self.epoch));
        let mut delta = Delta { epoch: self.epoch, key, dropped: None, ..late.clone() };
        let Observed { authors, properties, elements, counters, sweep, .. } = &mut delta.observed;
        sweep.take_if(|_| late.op == DeltaOp::Write);
        for (name, tallies) in counters {
            let clock = properties.get_mut(name).into_iter().flatten();
            for ((author, tally), time) in authors.iter().zip(tallies).zip(clock) {
                let count = std::mem::take(tally).0;
                if let Some(adds) = self.adds.get(&(late.epoch, *author, name.clone())).filter(|_| count > 0) {
                    let newest = adds.times.get(&count).copied().flatten().unwrap_or(adds.newest);
                    *time = newest.min(late.time.saturating_sub(1)).max(*time);
                }
            }
        }
        // The times of a removal are those of its newest elements, so they describe an element only if it is alone.
        delta.remove.retain(|name, removed| {
            removed.len() == 1 && elements.get(name).into_iter().flatten().any(|time| *time > self.epoch)
        });
        elements.retain(|name, _| delta.remove.contains_key(name));
        delta
    }

    /// The removal of one of several elements, if it was added after the erasure. It is a delta of its own, so that a
    /// reissue for a concurrent erasure needs no history, which is purged by then.
    fn removal(&self, late: &Delta, name: &str, element: &Value) -> Option<Delta> {
        let text = canonical(element);
        let writes = self.elements.get(&(name.to_owned(), text.clone()))?;
        let authors = &late.observed.authors;
        let observed_write = |(author, until): (&Author, &u64)| {
            writes.range((*author, 0)..=(*author, *until)).next_back().map_or(0, |(_, time)| *time)
        };
        let clock: Vec<_> = authors.iter().zip(late.observed.elements.get(name)?).map(observed_write).collect();
        clock.iter().find(|time| **time > 0)?;
        let mut observed = Observed { elements: [(name.to_owned(), clock)].into(), ..Observed::default() };
        observed.name_authors(authors.iter().copied());
        Some(Delta {
            epoch: self.epoch,
            key: Some(Key::of_part(&late.id.author, late.time, &[name, &text]).in_epoch(self.epoch)),
            set: Default::default(),
            add: Default::default(),
            remove: [(name.to_owned(), vec![element.clone()])].into(),
            observed,
            dropped: None,
            ..late.clone()
        })
    }
}

/// The key that all reissues of a delta share, apart from the epoch's mask.
fn plain_key(delta: &Delta) -> Key {
    delta.key.map_or_else(|| Key::of_time(&delta.id.author, delta.time), |key| key.in_epoch(delta.epoch))
}

/// Gives one of [`Reissues::deltas`] its id, and what depends on the reissues before it.
pub fn complete_reissue(state: &EntityState, mut delta: Delta, id: DeltaId) -> Delta {
    let author = Author::from(&id.author);
    let Observed { previous, authors, properties, counters, .. } = &mut delta.observed;
    *previous = state.author(&author).map_or(0, |own| own.applied).min(delta.time.saturating_sub(1));
    if let Some(slot) = authors.iter().position(|other| *other == author) {
        for (name, tallies) in counters {
            let until = properties.get(name).and_then(|clock| clock.get(slot)).copied().unwrap_or(0);
            if let Some(cell) = state.cell(name, &author).filter(|cell| cell.newest_add() <= until)
                && let Some(tally) = tallies.get_mut(slot)
            {
                *tally = cell.observed_tally();
            }
        }
    }
    Delta { id, ..delta }
}

/// Finds an author's numeric adds that a reissue observed by their time, and that still count.
///
/// Only their author can supersede them safely. Another site's count would swallow later adds if they are never reissued.
#[derive(Debug)]
pub struct SupersededAdds {
    epoch: u64,
    author: PublicKey,
    distinct: Distinct,
    properties: BTreeMap<String, Covered>,
}

/// The adds to one property up to a time.
#[derive(Debug)]
struct Covered {
    until: u64,
    tally: Tally,
    newest: u64,
}

impl SupersededAdds {
    /// Whether this delta, which the state includes, may have observed such adds.
    pub fn are_implied_by(delta: &Delta, state: &EntityState, author: &PublicKey) -> bool {
        if delta.epoch == 0 || delta.epoch != state.epoch() {
            return false;
        }
        let author = Author::from(author);
        let Some(slot) = delta.observed.authors.iter().position(|other| *other == author) else { return false };
        delta.observed.counters.iter().any(|(name, tallies)| {
            let until = delta.observed.properties.get(name).and_then(|clock| clock.get(slot));
            tallies.get(slot).is_some_and(|tally| tally.0 == 0)
                && until.is_some_and(|until| *until > delta.epoch)
                && state.cell(name, &author).is_some_and(|cell| cell.live_total().is_some())
        })
    }

    /// `None` if the state rules out that there are any.
    pub fn new(state: &EntityState, author: PublicKey) -> Option<Self> {
        let covered = |name: &String| {
            let cell = state.cell(name, &Author::from(&author))?;
            let covered = Covered { until: cell.superseded, tally: Tally::default(), newest: 0 };
            (cell.superseded > state.epoch() && cell.live_total().is_some()).then(|| (name.clone(), covered))
        };
        let properties: BTreeMap<_, _> = state.properties.keys().filter_map(covered).collect();
        let is_possible = state.epoch() > 0 && !properties.is_empty();
        is_possible.then(|| Self { epoch: state.epoch(), author, distinct: Distinct::default(), properties })
    }

    /// Takes each admitted delta of the entity that the state includes.
    pub fn read(&mut self, delta: &Delta) {
        let is_own_add = delta.epoch == self.epoch && delta.id.author == self.author && delta.has_counter();
        if !is_own_add || !self.distinct.counts(delta) {
            return;
        }
        for (name, value) in &delta.add {
            if let Some(covered) = self.properties.get_mut(name).filter(|covered| delta.time <= covered.until)
                && let Some(amount) = Decimal::of(value)
            {
                covered.tally = Tally(covered.tally.0 + 1, covered.tally.1.plus(amount));
                covered.newest = covered.newest.max(delta.time);
            }
        }
    }

    /// The write that supersedes them. It has the time of the newest one, so it does not bring back a deleted entity.
    pub fn delta(self, definition: &Definition, state: &EntityState, id: impl FnOnce() -> DeltaId) -> Option<Delta> {
        let author = Author::from(&self.author);
        let mut observed = Observed { authors: vec![author], ..Observed::default() };
        let mut time = 0;
        for (name, covered) in self.properties {
            if covered.tally.0 > state.cell(&name, &author)?.superseded_adds() {
                time = covered.newest.max(time);
                observed.properties.insert(name.clone(), vec![covered.newest]);
                observed.counters.insert(name, vec![covered.tally]);
            }
        }
        observed.previous = time.checked_sub(1)?;
        // Without a key of its own, its reissue would pass for that of the add.
        let clocks = serde_json::to_string(&observed.properties).unwrap_or_default();
        let key = Some(Key::of_part(&self.author, time, &[&clocks]).in_epoch(self.epoch));
        Some(Delta { time, key, observed, ..next_delta(definition, state, state.id(), id(), time) })
    }
}
