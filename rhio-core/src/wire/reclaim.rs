//! Reclaims from subscribers the operations that an author signed and its state stream lost.

use std::time::Duration;

use bytes::Bytes;

use crate::id::{LogId, OpSeq, PublicKey};
use crate::log::chain::Chain;
use crate::log::commit::Commit;
use crate::log::descriptor::LogDescriptor;
use crate::log::operation::{Head, Operation};
use crate::log::tail::Tail;
use crate::wire::pull::{Pull, Want};

/// Maximum time that a subscriber pauses after a reclaim request, while the author queries the others. Without the
/// pause, an operation could pass between subscribers unseen by the author. An author that takes longer must not rely
/// on any response.
pub const MAX_RECLAIM_PAUSE: Duration = Duration::from_secs(60);

/// A subscriber of the log, over any transport. Implementations must apply a timeout to every response.
pub trait RemoteReplica {
    /// Requests all operations from `pull.next` on. Returns `false` if the request cannot be sent.
    fn ask(&mut self, pull: Pull) -> impl Future<Output = bool>;

    /// The next response; `None` on a timeout or an unexpected frame.
    fn next(&mut self) -> impl Future<Output = Option<ReplicaResponse>>;
}

/// A subscriber's response to a reclaim request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaResponse {
    /// An operation, not verified yet.
    Operation(Bytes),
    /// The subscriber has no further operations.
    End,
}

/// The author's own log in its state stream.
pub trait OwnLog {
    /// A failed or rejected append.
    type Error;

    /// Appends a commit, with compare-and-set on the previous one.
    fn append(&mut self, commit: Commit) -> impl Future<Output = Result<(), Self::Error>>;
}

/// The result of a reclaim from one subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReclaimOutcome {
    /// The response was complete.
    Whole,
    /// The response was missing or incomplete.
    Silent,
    /// An operation failed verification. No honest subscriber sends one, so this subscriber is not waited for.
    Foreign,
    /// An operation did not continue the log, so the subscriber's later operations cannot be reclaimed.
    Astray,
}

impl ReclaimOutcome {
    /// Whether there is nothing left to reclaim from this subscriber.
    pub fn is_conclusive(self) -> bool {
        matches!(self, Self::Whole | Self::Foreign)
    }
}

/// Fetches the operations after `tail` from one subscriber, appends them and advances `tail`. Those of an incomplete
/// response are kept.
///
/// Each operation must have the author's signature and continue the stored chain, so a subscriber cannot inject any.
///
/// # Errors
/// When an append fails. The caller must then reload the log.
pub async fn take_back<H: RemoteReplica, L: OwnLog>(
    descriptor: &LogDescriptor,
    tail: &mut Tail,
    replica: &mut H,
    log: &mut L,
) -> Result<ReclaimOutcome, L::Error> {
    let mut chain = Chain::new(descriptor.author, descriptor.id(), descriptor.kind()).at(tail.head, tail.total);
    let previous = chain.head().map(|head| head.hash);
    let pull = Pull { log: chain.log(), next: chain.next(), previous, want: Want::Settle };
    if !replica.ask(pull).await {
        return Ok(ReclaimOutcome::Silent);
    }
    loop {
        let raw = match replica.next().await {
            Some(ReplicaResponse::Operation(raw)) => raw,
            Some(ReplicaResponse::End) => return Ok(ReclaimOutcome::Whole),
            None => return Ok(ReclaimOutcome::Silent),
        };
        let Ok(operation) = Operation::verify(raw) else { return Ok(ReclaimOutcome::Foreign) };
        if operation.seq() < chain.next() {
            continue;
        }
        if chain.accept(&operation).is_err() {
            return Ok(ReclaimOutcome::Astray);
        }
        log.append(Commit::own(operation.raw().clone())).await?;
        *tail = Tail::after(&operation);
    }
}

/// Asks a subscriber to prove that it has operation `seq`, and returns the head of the operation that it sends. `None`
/// if it sends none, or one that the author has not signed for this log.
pub async fn shown<H: RemoteReplica>(author: PublicKey, log: LogId, seq: OpSeq, replica: &mut H) -> Option<Head> {
    if !replica.ask(Pull { log, next: seq, previous: None, want: Want::Settle }).await {
        return None;
    }
    let Some(ReplicaResponse::Operation(raw)) = replica.next().await else { return None };
    let operation = Operation::verify(raw).ok()?;
    (operation.author() == author && operation.log() == log).then(|| operation.head())
}

#[cfg(test)]
mod tests;
