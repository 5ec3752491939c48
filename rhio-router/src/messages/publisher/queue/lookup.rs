//! Finds redelivered messages in a publication's logs, when the operation that lists them was signed before the delivery.

use std::collections::BTreeSet;
use std::sync::Arc;

use rhio_core::id::LogId;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::record::Position;
use rhio_nats::source::SourceStream;
use rhio_nats::state::StateStore;

use super::drained;
use crate::messages::publisher::error::{Doubt, PublishError};
use rhio_policy::queue::LogOffset;

/// Commits that are read without a match before the next message is located by binary search.
const MAX_SCAN: usize = 1024;

/// A log of the publication that is not empty.
#[derive(Clone, Copy, Debug)]
pub struct LogRange {
    pub log: LogId,
    pub epoch: u64,
    /// The last message that it lists.
    pub through: Position,
}

/// What the logs say about a message.
#[derive(Clone, Copy, Debug)]
pub enum Outcome {
    /// This operation lists it.
    Signed(LogOffset),
    /// It had left the queue, and a restore has brought it back.
    Restored,
    /// No operation lists it, and the stream no longer holds it.
    Gone,
    /// No operation lists it, and the stream still holds it.
    Skipped,
}

/// Looks up each message in `logs`, which are ordered by epoch.
///
/// # Errors
/// When NATS does not reply, or the state stream has lost a log.
pub async fn find(
    state: Arc<StateStore>,
    source: SourceStream,
    live: LogDescriptor,
    logs: Vec<LogRange>,
    messages: Vec<Position>,
) -> Result<Vec<(Position, Outcome)>, PublishError> {
    let mark = drained::load(&state, &live).await?;
    let is_restored = |message: &Position| message.seq < mark.seq && message.time <= mark.time;
    let (restored, mut missing): (BTreeSet<Position>, BTreeSet<Position>) = messages.into_iter().partition(is_restored);
    let mut outcomes: Vec<_> = restored.into_iter().map(|position| (position, Outcome::Restored)).collect();
    for log in logs.iter().rev() {
        for (position, offset) in find_in(&state, log, &missing).await? {
            missing.remove(&position);
            outcomes.push((position, Outcome::Signed(offset)));
        }
    }
    for position in missing {
        // The log is pruned behind the queue, so a late redelivery of an acknowledged message is in neither.
        let is_held = source.time_of(position.seq).await? == Some(position.time);
        outcomes.push((position, if is_held { Outcome::Skipped } else { Outcome::Gone }));
    }
    Ok(outcomes)
}

async fn find_in(
    state: &StateStore,
    log: &LogRange,
    messages: &BTreeSet<Position>,
) -> Result<Vec<(Position, LogOffset)>, PublishError> {
    let lost = || PublishError::Recover("the state stream has lost operations of the log", Doubt::None);
    let subject = state.own(log.log);
    let mut wanted = messages.iter().copied().filter(|message| message.seq <= log.through.seq).peekable();
    let mut found = Vec::new();
    while let Some(first) = wanted.peek().copied() {
        let start = state.find_by(&subject, |last| last.through().seq >= first.seq).await?.ok_or_else(lost)?;
        let mut reader = state.read(&subject, start.seq).await?;
        let mut unmatched = 0;
        while wanted.peek().is_some() && unmatched < MAX_SCAN {
            unmatched += 1;
            for operation in reader.next().await?.ok_or_else(lost)?.operations(state)? {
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
