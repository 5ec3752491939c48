//! Finds redelivered messages in a publication's logs, when the operation that lists them was signed before the delivery.

use std::collections::BTreeSet;

use rhio_core::id::{LogId, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;

use super::drained::Drained;
use super::{LogOffset, Outcome};

/// Commits that are read without a match before the next message is located by a seek.
const MAX_SCAN: usize = 1024;

#[derive(Clone, Copy, Debug)]
pub struct LogRange {
    log: LogId,
    epoch: u64,
    through: Position,
}

impl LogRange {
    /// `through` is the last message that the log lists.
    pub fn new(log: &LogDescriptor, through: Position) -> Self {
        Self { log: log.id(), epoch: log.epoch, through }
    }
}

/// The reads that a lookup needs. A log that ends before its range does is an error.
pub trait LookupReads {
    type Error;
    /// A position in a log.
    type Cursor;

    /// The messages that were released once.
    fn drained(&self) -> impl Future<Output = Result<Drained, Self::Error>>;

    /// Opens a log at the first commit that reaches `seq`.
    fn seek(&self, log: LogId, seq: SourceSeq) -> impl Future<Output = Result<Self::Cursor, Self::Error>>;

    /// The operations of the next commit.
    fn next(&self, cursor: &mut Self::Cursor) -> impl Future<Output = Result<Vec<Operation>, Self::Error>>;

    /// The timestamp of the message that the queue holds at `seq`.
    fn time_of(&self, seq: SourceSeq) -> impl Future<Output = Result<Option<u64>, Self::Error>>;
}

#[derive(Debug)]
pub struct RedeliveryLookup {
    pub messages: Vec<Position>,
    /// The logs that may list them, ordered by epoch.
    pub logs: Vec<LogRange>,
}

impl RedeliveryLookup {
    /// Finds the outcome of each message.
    pub async fn run<E: LookupReads>(self, evidence: E) -> Result<Vec<(Position, Outcome)>, E::Error> {
        let drained = evidence.drained().await?;
        let is_restored = |message: &Position| drained.contains(*message);
        let (restored, mut missing): (BTreeSet<_>, BTreeSet<_>) = self.messages.into_iter().partition(is_restored);
        let mut outcomes: Vec<_> = restored.into_iter().map(|position| (position, Outcome::Restored)).collect();
        for log in self.logs.into_iter().rev() {
            let wanted = missing.iter().copied().filter(|message| message.seq <= log.through.seq).collect();
            for (position, offset) in find_in(&evidence, log, wanted).await? {
                missing.remove(&position);
                outcomes.push((position, Outcome::Signed(offset)));
            }
        }
        for position in missing {
            // The log is pruned behind the queue, so a late redelivery of an acknowledged message is in neither.
            let is_held = evidence.time_of(position.seq).await? == Some(position.time);
            outcomes.push((position, if is_held { Outcome::Skipped } else { Outcome::Gone }));
        }
        Ok(outcomes)
    }
}

async fn find_in<E: LookupReads>(
    evidence: &E,
    log: LogRange,
    messages: Vec<Position>,
) -> Result<Vec<(Position, LogOffset)>, E::Error> {
    let mut wanted = messages.into_iter().peekable();
    let mut found = Vec::new();
    while let Some(first) = wanted.peek().copied() {
        let mut cursor = evidence.seek(log.log, first.seq).await?;
        let mut unmatched = 0;
        while wanted.peek().is_some() && unmatched < MAX_SCAN {
            unmatched += 1;
            for operation in evidence.next(&mut cursor).await? {
                let offset = LogOffset { epoch: log.epoch, operation: operation.seq() };
                while let Some(message) = wanted.next_if(|message| message.seq <= operation.through().seq) {
                    unmatched = 0;
                    if operation.records().binary_search_by_key(&message, |entry| entry.position).is_ok() {
                        found.push((message, offset));
                    }
                }
            }
        }
    }
    Ok(found)
}
