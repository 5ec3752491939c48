//! What the writer of `restore`'s journal shares with the subscription's other tasks.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use rhio_core::id::LogId;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub struct JournalState {
    /// The superseded epochs that the journal has in full, so that their copies can be dropped.
    pub closed: Mutex<BTreeSet<LogId>>,
    /// Starts a round at once.
    pub flush: Notify,
    /// Signalled for all waiters at the end of each round.
    pub flushed: Notify,
}
