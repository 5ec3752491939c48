//! How a property's live values become one.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::decimal::Decimal;
use crate::error::Invalid;
use crate::value::{compare, equal, type_rank};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Resolver {
    /// The newest.
    #[default]
    Lww,
    Min,
    Max,
    Sum,
    /// The sorted, distinct elements of the arrays.
    Union,
    /// An array of the distinct values, oldest first.
    All,
    /// The newest number that was set, plus the adds.
    Counter,
}

pub(crate) enum Live {
    Set(Value),
    Elements(Vec<Value>),
    Total(Decimal),
}

impl Live {
    pub(crate) fn into_value(self) -> Value {
        match self {
            Self::Set(value) => value,
            Self::Elements(elements) => Value::Array(elements),
            Self::Total(total) => total.to_value(),
        }
    }

    fn term(&self) -> Option<Decimal> {
        match self {
            Self::Set(value) => Decimal::of(value),
            Self::Elements(_) => None,
            Self::Total(total) => Some(*total),
        }
    }
}

impl Resolver {
    pub const ALL: [Self; 7] = [Self::Lww, Self::Min, Self::Max, Self::Sum, Self::Union, Self::All, Self::Counter];

    /// Its name in the configuration.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Lww => "lww",
            Self::Min => "min",
            Self::Max => "max",
            Self::Sum => "sum",
            Self::Union => "union",
            Self::All => "all",
            Self::Counter => "counter",
        }
    }

    /// Resolves values that are ordered oldest first. They can have any type, since resolvers change.
    pub(crate) fn resolve(self, mut live: Vec<Live>) -> Option<Value> {
        if live.is_empty() {
            return None;
        }
        let is_base = |live: &Live| matches!(live, Live::Set(_)) && live.term().is_some();
        if self == Self::Counter
            && let Some(newest) = live.iter().rposition(is_base)
        {
            live.extract_if(..newest, |live| is_base(live)).for_each(drop);
        }
        if matches!(self, Self::Sum | Self::Counter)
            && live.len() > 1
            && let Some(sum) = live.iter().filter_map(Live::term).reduce(Decimal::plus)
        {
            return Some(sum.to_value());
        }
        let mut values = live.into_iter().map(Live::into_value);
        // `min` and `max` both prefer numbers to strings, and strings to the other types.
        let by_type = |a: &Value, b: &Value| type_rank(a).cmp(&type_rank(b));
        match self {
            Self::Lww | Self::Sum | Self::Counter => values.next_back(),
            Self::Min => values.min_by(compare),
            Self::Max => values.min_by(|a, b| by_type(a, b).then_with(|| compare(b, a))),
            Self::Union => Some(union(values)),
            Self::All => {
                let mut distinct: Vec<Value> = Vec::new();
                for value in values {
                    if !distinct.iter().any(|other| equal(other, &value)) {
                        distinct.push(value);
                    }
                }
                Some(Value::Array(distinct))
            }
        }
    }
}

/// The sorted, distinct elements of arrays. Any other value counts as one element.
pub(crate) fn union(values: impl IntoIterator<Item = Value>) -> Value {
    let mut elements = Vec::new();
    for value in values {
        match value {
            Value::Array(items) => elements.extend(items),
            other => elements.push(other),
        }
    }
    elements.sort_by(compare);
    elements.dedup_by(|a, b| equal(a, b));
    Value::Array(elements)
}

impl fmt::Display for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Resolver {
    type Err = Invalid;

    fn from_str(name: &str) -> Result<Self, Invalid> {
        let found = Self::ALL.into_iter().find(|resolver| resolver.as_str() == name);
        found.ok_or_else(|| Invalid::new("", "expected lww, min, max, sum, union, all or counter"))
    }
}
