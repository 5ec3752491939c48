//! What one author has written to one property, and how much of it is superseded.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::decimal::{Decimal, Tally};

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
}

impl Cell {
    pub(crate) fn superseded_until(time: u64) -> Self {
        Self { superseded: time, ..Self::default() }
    }

    pub(crate) fn set(&mut self, stamp: Stamp, text: String) {
        if stamp.time > self.superseded && self.set.as_ref().is_none_or(|old| (old.0, &old.1) < (stamp, &text)) {
            self.set = Some((stamp, text));
        }
    }

    pub(crate) fn add_element(&mut self, stamp: Stamp, text: String) {
        if stamp.time > self.superseded {
            let newest = self.elements.entry(text).or_default();
            *newest = stamp.max(*newest);
        }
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

    pub(crate) fn is_live(&self) -> bool {
        self.set.is_some() || !self.elements.is_empty() || self.live_total().is_some()
    }

    /// Whether it has a live value from this time or before.
    pub(crate) fn has_live_until(&self, time: u64) -> bool {
        self.stamps().copied().chain(self.live_total().map(|(stamp, _)| stamp)).any(|stamp| stamp.time <= time)
    }

    fn stamps(&self) -> impl Iterator<Item = &Stamp> {
        self.set.iter().map(|(stamp, _)| stamp).chain(self.elements.values())
    }

    /// Whether it holds nothing superseded.
    pub(crate) fn is_pruned(&self) -> bool {
        self.stamps().all(|stamp| stamp.time > self.superseded)
    }

    /// The time up to which a write here supersedes sets and elements, including those it knows only as superseded.
    pub(crate) fn observed_time(&self) -> u64 {
        self.stamps().map(|stamp| stamp.time).fold(self.superseded, u64::max)
    }

    /// The same for numeric adds.
    pub(crate) fn observed_tally(&self) -> Tally {
        self.counter.as_ref().map(|counter| counter.added.max(counter.superseded)).unwrap_or_default()
    }
}
