//! What one author has written to one property, and how much of it is superseded.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::decimal::{Decimal, Tally};
use crate::value;

/// The time and id of a delta, without its author. The id breaks ties.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) time: u64,
    pub(crate) session: u64,
    pub(crate) n: u64,
}

/// An author's numeric adds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Counter {
    added: Tally,
    superseded: Tally,
    newest: Stamp,
}

/// One author's part of a property. Values are JSON text, and superseded ones are dropped at once.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cell {
    /// Sets and elements up to this time are superseded.
    pub(crate) superseded: u64,
    pub(crate) set: Option<(Stamp, String)>,
    pub(crate) elements: BTreeMap<String, Stamp>,
    pub(crate) counter: Option<Box<Counter>>,
    /// Tombstones: these elements are superseded up to these times, also inside `set`.
    #[serde(skip)]
    pub(crate) removed: BTreeMap<String, u64>,
}

impl Cell {
    pub(crate) fn superseded_until(time: u64) -> Self {
        Self { superseded: time, ..Self::default() }
    }

    pub(crate) fn set(&mut self, stamp: Stamp, text: String) {
        let text = self.without_removed(stamp, text);
        if stamp.time > self.superseded && self.set.as_ref().is_none_or(|old| (old.0, &old.1) < (stamp, &text)) {
            self.set = Some((stamp, text));
        }
    }

    pub(crate) fn add_element(&mut self, stamp: Stamp, text: String) {
        if stamp.time > self.superseded && !self.is_removed(&text, stamp) {
            let newest = self.elements.entry(text).or_default();
            *newest = stamp.max(*newest);
        }
    }

    /// Supersedes elements, given as canonical text, up to a time.
    pub(crate) fn remove_elements(&mut self, texts: &[String], time: u64) {
        if time <= self.superseded {
            return;
        }
        for text in texts {
            let until = self.removed.entry(text.clone()).or_default();
            *until = time.max(*until);
            if self.elements.get(text).is_some_and(|stamp| stamp.time <= time) {
                self.elements.remove(text);
            }
        }
        self.set = self.set.take().map(|(stamp, text)| (stamp, self.without_removed(stamp, text)));
    }

    /// The time up to which a removal here supersedes these elements; 0 if the cell has none of them.
    pub(crate) fn observed_elements(&self, texts: &[String]) -> u64 {
        let in_set = self.set.as_ref().filter(|(_, set)| {
            let held: BTreeSet<_> = elements_of(set).iter().map(value::canonical).collect();
            texts.iter().any(|text| held.contains(text))
        });
        let stamps = texts.iter().filter_map(|text| self.elements.get(text)).chain(in_set.map(|(stamp, _)| stamp));
        stamps.map(|stamp| stamp.time).max().unwrap_or(0)
    }

    fn is_removed(&self, text: &str, stamp: Stamp) -> bool {
        self.removed.get(text).is_some_and(|time| stamp.time <= *time)
    }

    fn without_removed(&self, stamp: Stamp, text: String) -> String {
        if self.removed.is_empty() {
            return text;
        }
        let mut elements = elements_of(&text);
        let len = elements.len();
        elements.retain(|element| !self.is_removed(&value::canonical(element), stamp));
        if elements.len() == len { text } else { value::text(&Value::Array(elements)) }
    }

    /// Adds a number. A twin has no `amount`, but may still be the newest add.
    pub(crate) fn add_number(&mut self, stamp: Stamp, amount: Option<Decimal>) {
        let counter = self.counter.get_or_insert_default();
        counter.newest = counter.newest.max(stamp);
        if let Some(amount) = amount {
            counter.added = Tally(counter.added.0.saturating_add(1), counter.added.1.plus(amount));
        }
    }

    pub(crate) fn supersede(&mut self, time: u64) {
        if time > self.superseded {
            self.superseded = time;
            self.set.take_if(|(stamp, _)| stamp.time <= time);
            self.elements.retain(|_, stamp| stamp.time > time);
            self.removed.retain(|_, until| *until > time);
        }
    }

    pub(crate) fn supersede_numbers(&mut self, tally: Tally) {
        if tally.0 > 0 {
            let counter = self.counter.get_or_insert_default();
            counter.superseded = counter.superseded.max(tally);
        }
    }

    /// The newest numeric add and the total of those that are not superseded.
    pub(crate) fn live_total(&self) -> Option<(Stamp, Decimal)> {
        let counter = self.counter.as_ref().filter(|counter| counter.added.0 > counter.superseded.0)?;
        Some((counter.newest, counter.added.1.minus(counter.superseded.1)))
    }

    /// The time of the newest numeric add, or 0.
    pub(crate) fn newest_add(&self) -> u64 {
        self.counter.as_ref().map_or(0, |counter| counter.newest.time)
    }

    pub(crate) fn superseded_adds(&self) -> u64 {
        self.counter.as_ref().map_or(0, |counter| counter.superseded.0)
    }

    /// Whether it gives the property a value. Removing the last element leaves an empty set.
    pub(crate) fn is_live(&self) -> bool {
        self.set.is_some() || !self.elements.is_empty() || !self.removed.is_empty() || self.live_total().is_some()
    }

    /// Whether it has a live value from this time or before.
    pub(crate) fn has_live_until(&self, time: u64) -> bool {
        self.stamps().copied().chain(self.live_total().map(|(stamp, _)| stamp)).any(|stamp| stamp.time <= time)
    }

    fn stamps(&self) -> impl Iterator<Item = &Stamp> {
        self.set.iter().map(|(stamp, _)| stamp).chain(self.elements.values())
    }

    fn times(&self) -> impl Iterator<Item = u64> {
        self.stamps().map(|stamp| stamp.time).chain(self.removed.values().copied())
    }

    /// Whether it holds nothing superseded.
    pub(crate) fn is_pruned(&self) -> bool {
        self.times().all(|time| time > self.superseded)
    }

    /// The time up to which a write here supersedes sets and elements, including those it knows only as superseded.
    pub(crate) fn observed_time(&self) -> u64 {
        self.times().fold(self.superseded, u64::max)
    }

    /// The same for numeric adds.
    pub(crate) fn observed_tally(&self) -> Tally {
        self.counter.as_ref().map(|counter| counter.added.max(counter.superseded)).unwrap_or_default()
    }
}

/// The elements of a value that was set. One that is no array counts as one element, as under `union`.
fn elements_of(text: &str) -> Vec<Value> {
    match serde_json::from_str(text).unwrap_or_default() {
        Value::Array(elements) => elements,
        other => vec![other],
    }
}
