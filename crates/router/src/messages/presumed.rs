//! Reports the messages that a subscription without a checkpoint skips because it presumes them delivered.
//!
//! The destination holds later messages, and may have removed these. That is usual after a loss of the state stream, so
//! the notice does not degrade health. It lasts until a resync has covered them, or the subscription is restarted.

use std::collections::HashMap;
use std::time::SystemTime;

use rhio_core::log::descriptor::{About, LogDescriptor};
use rhio_core::log::record::Position;
use rhio_core::messages::identity::source::precedes;
use rhio_core::shell;

use crate::status::diagnostic::{Diagnostic, ErrorCode};

/// Skipped messages of one publication.
#[derive(Clone, Copy, Debug, Default)]
pub struct Skipped {
    /// An upper bound, because a log shows neither a message's subject nor whether the source still has it.
    pub at_most: u64,
    /// The last of them.
    pub through: Position,
}

impl Skipped {
    pub fn extend(&mut self, later: Self) {
        if later.at_most > 0 {
            self.at_most += later.at_most;
            self.through = later.through;
        }
    }
}

/// How to get skipped messages. A resync does nothing if either stream is a work queue or an interest stream.
pub fn remedy(name: &str, is_from_queue: bool, is_into_queue: bool) -> String {
    if is_from_queue {
        "undelivered ones stay in the source queue, so publish those again".to_owned()
    } else if is_into_queue {
        "to fetch them, add a subscription with another 'stream' and a 'local_subject'".to_owned()
    } else {
        format!("to fetch them, run: rhio resync {}", shell::operand(name))
    }
}

#[derive(Debug, Default)]
pub struct Presumed {
    publications: HashMap<About, Skipped>,
    /// The remedy and the time of the last report.
    last: Option<(String, SystemTime)>,
}

impl Presumed {
    /// The position up to which a log's messages are counted already.
    pub fn counted_through(&self, log: &LogDescriptor) -> Position {
        self.publications.get(&log.about).map(|skipped| skipped.through).unwrap_or_default()
    }

    pub fn add(&mut self, log: &LogDescriptor, skipped: Skipped, remedy: String) {
        self.publications.entry(log.about.clone()).or_default().extend(skipped);
        self.last = Some((remedy, SystemTime::now()));
    }

    pub fn on_resync(&mut self, log: &LogDescriptor, through: Position) {
        if let Some(skipped) = self.publications.get_mut(&log.about).filter(|it| precedes(it.through, through)) {
            skipped.at_most = 0;
        }
    }

    pub fn notice(&self) -> Option<(Diagnostic, SystemTime)> {
        let count: u64 = self.publications.values().map(|skipped| skipped.at_most).sum();
        let (remedy, since) = self.last.as_ref().filter(|_| count > 0)?;
        let message =
            format!("up to {count} of the author's messages are presumed delivered and were skipped; {remedy}");
        Some((Diagnostic::new(ErrorCode::HistoryPresumed, message), *since))
    }
}
