//! Finds the operation that lists a message or an object, for `rhio proof export`.
//!
//! A log is an author's chain of signed operations; a bucket's log is called its catalog. It is stored under one
//! subject of rhio's JetStream state stream, where each message is a commit of one or more operations.

use rhio_core::id::{OpSeq, SourceSeq};
use rhio_core::log::operation::Operation;
use rhio_core::object::ObjectKey;
use rhio_nats::state::{LogSubject, StateError, StateStore};

/// How many of a catalog's newest operations are searched first. Each further window is four times as long.
const FIRST_WINDOW: u64 = 16;

/// An item of an operation.
pub struct Found {
    pub operation: Operation,
    pub index: usize,
    /// The sequence of the operation's commit in the state stream.
    commit: u64,
}

/// Why a log does not list a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// It is before the oldest operation that is left.
    Pruned,
    /// The log skips its sequence, or ends before it.
    Unlisted,
}

/// Finds a message by binary search on `through`, the source position of each commit's last message.
pub async fn message(
    state: &StateStore,
    subject: &LogSubject,
    sequence: SourceSeq,
) -> Result<Result<Found, Missing>, StateError> {
    let Some(stored) = state.find_by(subject, |last| last.through().seq >= sequence).await? else {
        return Ok(Err(Missing::Unlisted));
    };
    let operations = stored.operations(state)?;
    let follows_gap = operations.first().is_some_and(|first| first.seq() > OpSeq(0) && first.first().seq > sequence);
    for operation in operations {
        if let Ok(index) = operation.records().binary_search_by_key(&sequence, |entry| entry.position.seq) {
            return Ok(Ok(Found { operation, index, commit: stored.seq }));
        }
    }
    let is_pruned = follows_gap && state.first(subject, 1).await?.is_some_and(|oldest| oldest.seq >= stored.seq);
    Ok(Err(if is_pruned { Missing::Pruned } else { Missing::Unlisted }))
}

/// Finds a catalog's newest entry for a key. There is no index, so it reads growing windows from the end.
pub async fn entry(state: &StateStore, subject: &LogSubject, key: &ObjectKey) -> Result<Option<Found>, StateError> {
    let Some(last) = state.last(subject).await? else { return Ok(None) };
    let mut from = last.operations(state)?.last().map_or(0, |operation| operation.seq().0);
    let mut end = last.seq + 1;
    let mut window = FIRST_WINDOW;
    loop {
        from = from.saturating_sub(window);
        let Some(start) = state.find(subject, OpSeq(from)).await? else { return Ok(None) };
        let mut reader = state.read(subject, start.seq).await?;
        let mut found = None;
        while let Some(stored) = reader.next().await?.filter(|stored| stored.seq < end) {
            for operation in stored.operations(state)? {
                if let Some(index) = operation.entries().iter().rposition(|entry| entry.key() == Some(key)) {
                    found = Some(Found { operation, index, commit: stored.seq });
                }
            }
        }
        if found.is_some() || from == 0 {
            return Ok(found);
        }
        (end, window) = (start.seq, window.saturating_mul(4));
    }
}

/// The `count` operations right after the one that was found; fewer if the stored log ends or has a gap.
pub async fn following(
    state: &StateStore,
    subject: &LogSubject,
    found: &Found,
    count: usize,
) -> Result<Vec<Operation>, StateError> {
    let mut following = Vec::new();
    let mut from = found.commit;
    while following.len() < count {
        let Some(stored) = state.first(subject, from).await? else { break };
        for operation in stored.operations(state)?.into_iter().filter(|of| of.seq() > found.operation.seq()) {
            let previous = following.last().unwrap_or(&found.operation).hash();
            if following.len() == count || operation.backlink() != Some(previous) {
                return Ok(following);
            }
            following.push(operation);
        }
        from = stored.seq + 1;
    }
    Ok(following)
}
