//! The results of `verify` and `resync --prune`, as JSON.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Differences of each kind that are listed.
const MAX_LISTED: u64 = 25;

/// How a destination compares with its source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Comparison {
    /// The comparison is incomplete, and found no difference.
    #[default]
    Unknown,
    /// The comparison is complete, and found no difference.
    Equal,
    /// There is at least one difference.
    Different,
}

/// How a message or an object differs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DifferenceKind {
    /// Only the source has it.
    #[default]
    Missing,
    /// Only the destination has it, or has it twice.
    Extra,
    /// The two copies differ.
    Altered,
    /// The destination has it in another order.
    OutOfOrder,
}

/// A message or an object that differs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Difference {
    /// How it differs.
    pub kind: DifferenceKind,
    /// Its subject or key.
    pub name: Option<String>,
    /// Its sequence in the source stream.
    pub source_sequence: Option<u64>,
    /// Its sequence in the destination stream.
    pub local_sequence: Option<u64>,
}

/// The result of `verify` for one subscription. Counts are of messages or objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Verification {
    /// The subscription's name, else its id.
    pub subscription: String,
    /// The outcome.
    pub result: Comparison,
    /// Whether the content was rehashed.
    pub deep: bool,
    /// How many were compared.
    pub compared: u64,
    /// How many only the source has.
    pub missing: u64,
    /// How many only the destination has.
    pub extra: u64,
    /// How many differ between the two.
    pub altered: u64,
    /// How many are in another order.
    pub out_of_order: u64,
    /// How many were still being replicated.
    pub in_flight: u64,
    /// How many differ as expected, because of retention, filters or other writers.
    pub excused: u64,
    /// The first 25 differences of each kind.
    pub differences: Vec<Difference>,
    /// Why the comparison is incomplete.
    pub reason: Option<String>,
    /// What else affects the result.
    pub notes: Vec<String>,
}

impl Verification {
    /// A verification that has compared nothing yet.
    pub fn new(subscription: String, deep: bool) -> Self {
        Self { subscription, deep, ..Self::default() }
    }

    /// Counts a difference, and lists it if it is among the first of its kind.
    pub fn record(&mut self, difference: Difference) {
        let count = match difference.kind {
            DifferenceKind::Missing => &mut self.missing,
            DifferenceKind::Extra => &mut self.extra,
            DifferenceKind::Altered => &mut self.altered,
            DifferenceKind::OutOfOrder => &mut self.out_of_order,
        };
        *count += 1;
        if *count <= MAX_LISTED {
            self.differences.push(difference);
        }
    }

    /// The number of differences, listed or not.
    pub fn difference_count(&self) -> u64 {
        self.missing + self.extra + self.altered + self.out_of_order
    }

    /// Sets the result. `unknown` says why the comparison is incomplete.
    #[must_use]
    pub fn finish(self, unknown: Option<String>) -> Self {
        let result = match (self.difference_count(), &unknown) {
            (0, None) => Comparison::Equal,
            (0, Some(_)) => Comparison::Unknown,
            _ => Comparison::Different,
        };
        Self { result, reason: unknown, ..self }
    }
}

/// The result of `resync --prune` for one subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pruned {
    /// The subscription's name, else its id.
    pub subscription: String,
    /// Keys that were removed because the source no longer has them.
    pub removed: u64,
    /// Keys that were kept because removing them is not safe.
    pub kept: u64,
    /// The first 100 removed keys.
    pub keys: Vec<String>,
    /// What the resync restored, and why keys were kept.
    pub notes: Vec<String>,
}

/// The result of `restore`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Restored {
    /// The subscription's name, else its id.
    pub subscription: String,
    /// Whether nothing was written.
    pub dry_run: bool,
    /// When the author signed the last change that the result includes.
    pub last_change: String,
    /// Objects that were written, or in a dry run would be.
    pub objects: u64,
    /// Their total size.
    pub bytes: u64,
    /// Objects that the target already had with the same content.
    pub existing: u64,
    /// Objects that could not be restored.
    pub missing: u64,
    /// The first 100 of them.
    pub missing_objects: Vec<Unrestored>,
}

/// An object that could not be restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Unrestored {
    /// The author's key.
    pub key: String,
    /// Why it is missing.
    pub reason: String,
}
