//! The logs that a subscriber watches, and the state that a provider reports for each. [`crate::wire`] encodes and
//! exports both types.

use crate::log::catalog::progress::Progress;
use crate::log::descriptor::LogDescriptor;
use crate::log::operation::Head;
use crate::log::record::Position;
use crate::log::total::Total;
use crate::subject::Filter;

/// Selects the logs that a subscriber watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Interest {
    /// Logs whose subjects overlap this filter.
    Messages(Filter),
    /// The catalog of this bucket.
    Bucket(String),
}

/// A provider's current state of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogState {
    /// Identifies the log.
    pub descriptor: LogDescriptor,
    /// The log is final: a later epoch or stream incarnation has replaced it.
    pub closed: bool,
    /// Its last operation; `None` while it is empty.
    pub head: Option<Head>,
    /// Position of the last record that it covers; zero for a bucket.
    pub through: Position,
    /// The log's items and bytes.
    pub total: Total,
    /// Messages or bucket changes that are not signed yet; `None` while unknown.
    pub pending: Option<u64>,
    /// The source stream deletes a message once its subscribers have it, so no subscriber may skip one.
    pub consumed: bool,
    /// For a bucket replica, the entries whose objects it stores. A frame carries a bounded number of their ranges.
    pub settled: Option<Progress>,
}
