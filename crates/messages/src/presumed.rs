//! Reports the messages that a subscription without a checkpoint skips because it presumes them delivered.
//!
//! The destination holds later messages, and may have removed these. That is usual after a loss of the state stream, so
//! the notice does not degrade health. It is stored, and lasts until a resync.

use rhio_core::shell;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use serde::{Deserialize, Serialize};

/// How to get skipped messages. A resync fetches nothing if either stream is a work queue or an interest stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Remedy {
    #[default]
    Resync,
    /// The source is a queue.
    Republish,
    /// Only the destination is a queue.
    Subscribe,
}

impl Remedy {
    pub fn describe(self, name: &str) -> String {
        let purpose = match self {
            Self::Resync => "to fetch them",
            Self::Republish => "undelivered ones stay in the source queue, so publish those again; to clear the notice",
            Self::Subscribe => {
                "to fetch them, add a subscription with another 'stream' and a 'local_subject'; to clear the notice"
            }
        };
        format!("{purpose}, run: rhio resync {}", shell::operand(name))
    }
}

pub fn notice(name: &str, count: u64, remedy: Remedy) -> Diagnostic {
    let remedy = remedy.describe(name);
    let message = format!("up to {count} of the author's messages are presumed delivered and were skipped; {remedy}");
    Diagnostic::new(ErrorCode::HistoryPresumed, message)
}
