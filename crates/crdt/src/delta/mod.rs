//! A change to one entity.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Properties;
use crate::decimal::{Decimal, Tally};
use crate::error::Invalid;
use crate::ids::{Author, DeltaId, Key, check_id};
use crate::limits::{MAX_AUTHORS, MAX_TIME};
use crate::seen::Seen;
use crate::value::{check_elements, check_values};

pub(crate) mod signed;

/// What a delta does to the entity's existence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeltaOp {
    Write,
    /// Deletes what its author observed.
    Delete,
    /// Only records an idempotency key.
    Noop,
    /// Erases the deltas of earlier epochs.
    Erase,
    /// Lists erased deltas, which its author then purges.
    Purge,
    /// States that its author's streams hold no value of an earlier epoch.
    Confirm,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delta {
    pub collection: String,
    pub entity: String,
    /// Its id, which names the author.
    pub id: DeltaId,
    /// The entity's hybrid logical clock, in microseconds since the Unix epoch.
    pub time: u64,
    /// The time of the last erasure that its author knew, or 0. Only the deltas of an entity's latest epoch count.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub epoch: u64,
    pub op: DeltaOp,
    /// The idempotency key of its request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Key>,
    #[serde(default, skip_serializing_if = "Properties::is_empty")]
    pub set: Properties,
    /// Numbers to add to counters, and arrays of elements to add to sets.
    #[serde(default, skip_serializing_if = "Properties::is_empty")]
    pub add: Properties,
    /// Elements to remove from sets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub remove: BTreeMap<String, Vec<Value>>,
    /// Deltas of earlier epochs that its author purges. Members count them as seen, and so never ask for them.
    #[serde(default, skip_serializing_if = "Seen::is_empty")]
    pub erased: Seen,
    /// What it supersedes.
    #[serde(default)]
    pub observed: Observed,
    /// The first fault, if [`Definition::restrict`](crate::Definition::restrict) dropped changes. Such a delta does not
    /// make its entity exist.
    #[serde(skip)]
    pub dropped: Option<Box<Invalid>>,
}

/// What a delta's author had seen. Each list has one item for each of `authors`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Observed {
    /// The time of the author's previous delta for this entity, or 0. It reveals gaps.
    pub(crate) previous: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) authors: Vec<Author>,
    /// Supersedes a property's sets and elements up to these times.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) properties: BTreeMap<String, Vec<u64>>,
    /// Supersedes the elements in `remove` up to these times.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) elements: BTreeMap<String, Vec<u64>>,
    /// Supersedes these numeric adds.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) counters: BTreeMap<String, Vec<Tally>>,
    /// Writes up to these times no longer make the entity exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) entity: Option<Vec<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sweep: Option<Sweep>,
}

/// Supersedes the sets and elements of all properties but `keep`, which makes their tombstones redundant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Sweep {
    pub(crate) floor: Vec<u64>,
    pub(crate) keep: BTreeSet<String>,
}

impl Observed {
    /// Names the author of each list item, and drops those of whom nothing was observed.
    pub(crate) fn name_authors(&mut self, authors: impl Iterator<Item = Author>) {
        self.authors = authors.collect();
        let is_observed = |slot: usize| {
            self.clocks().any(|clock| clock.get(slot).is_some_and(|time| *time > 0))
                || self.counters.values().any(|tallies| tallies.get(slot).is_some_and(|tally| tally.0 > 0))
        };
        let keep: Vec<bool> = (0..self.authors.len()).map(is_observed).collect();
        let floor = self.sweep.as_mut().map(|sweep| &mut sweep.floor);
        let by_property = self.properties.values_mut().chain(self.elements.values_mut());
        by_property.chain(&mut self.entity).chain(floor).for_each(|clock| select(clock, &keep));
        self.counters.values_mut().for_each(|tallies| select(tallies, &keep));
        select(&mut self.authors, &keep);
    }

    /// Every list of times.
    pub(crate) fn clocks(&self) -> impl Iterator<Item = &Vec<u64>> {
        let by_property = self.properties.values().chain(self.elements.values());
        by_property.chain(&self.entity).chain(self.sweep.as_ref().map(|sweep| &sweep.floor))
    }
}

fn select<T>(items: &mut Vec<T>, keep: &[bool]) {
    let mut keep = keep.iter();
    items.retain(|_| keep.next() == Some(&true));
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Delta {
    /// The oldest format that can express it. Members that know only an older one would misread it.
    pub fn format(&self) -> u64 {
        if self.epoch > 0 || !self.remove.is_empty() { 2 } else { 1 }
    }

    /// Whether it must be purged from an entity in this epoch. The records of erasures have no values, and stay.
    pub fn is_erased_in(&self, epoch: u64) -> bool {
        self.epoch < epoch && !matches!(self.op, DeltaOp::Erase | DeltaOp::Purge | DeltaOp::Confirm)
    }

    /// Whether it changed the entity after the erasure of this epoch, at a site that did not know of that yet.
    pub fn is_late_for(&self, epoch: u64) -> bool {
        self.epoch < epoch && epoch < self.time && matches!(self.op, DeltaOp::Write | DeltaOp::Delete)
    }

    /// Whether it sets, adds or removes anything.
    pub(crate) fn has_changes(&self) -> bool {
        self.has_values() || !self.observed.properties.is_empty()
    }

    fn has_values(&self) -> bool {
        !self.set.is_empty() || !self.add.is_empty() || !self.remove.is_empty()
    }

    /// The properties that a write removes. Empty for a delete.
    pub fn removed(&self) -> impl Iterator<Item = &str> {
        let names = self.observed.properties.keys().map(String::as_str);
        names.filter(|name| self.op == DeltaOp::Write && !self.set.contains_key(*name))
    }

    /// Whether it adds to a counter. For any other delta, `is_twin` makes no difference.
    pub fn has_counter(&self) -> bool {
        self.add.values().any(Value::is_number)
    }

    /// Whether both deltas come from the same request with the same idempotency key.
    pub fn is_twin_of(&self, other: &Self) -> bool {
        self.key.is_some() && self.key == other.key && self.id != other.id && self.id.author == other.id.author
    }

    /// Checks the rules that hold in every collection.
    pub(crate) fn check(&self) -> Result<(), Invalid> {
        let observed = &self.observed;
        let require = |holds, rule| if holds { Ok(()) } else { Err(Invalid::new("", rule)) };
        check_id(&self.entity)?;
        check_values("/properties", &self.set)?;
        check_values("/add", &self.add)?;
        if let Some((name, _)) = self.add.iter().find(|(_, value)| !value.is_array() && Decimal::of(value).is_none()) {
            return Err(Invalid::at("/add", name, "must be an array, or a number of at most 1e20"));
        }
        self.remove.iter().try_for_each(|(name, elements)| check_elements("/remove", name, elements))?;
        require(self.epoch <= MAX_TIME, "the delta's epoch is out of range")?;
        require(self.id.n > 0, "delta ids count from 1")?;
        require(observed.previous < self.time && self.time <= MAX_TIME, "the delta's time is out of range")?;
        let width = observed.authors.len();
        let consistent = width <= MAX_AUTHORS
            && observed.authors.is_sorted_by(|a, b| a < b)
            && observed.clocks().all(|clock| clock.len() == width && clock.iter().all(|time| *time <= MAX_TIME))
            && observed.elements.keys().eq(self.remove.keys())
            && observed.counters.iter().all(|(name, all)| all.len() == width && observed.properties.contains_key(name));
        require(consistent, "the delta's observations are inconsistent or name too many authors")?;
        let is_empty = !self.has_values() && observed.clocks().next().is_none();
        let fits_op = match self.op {
            DeltaOp::Write => observed.entity.is_none(),
            DeltaOp::Delete => !self.has_values() && observed.entity.is_some(),
            DeltaOp::Noop => is_empty,
            DeltaOp::Erase | DeltaOp::Purge | DeltaOp::Confirm => is_empty && self.epoch > 0,
        };
        let fits_erased = self.op == DeltaOp::Purge || self.erased.is_empty();
        require(fits_op && fits_erased, "the delta's changes contradict its operation")
    }
}
