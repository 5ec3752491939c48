//! Both ends of log recovery. A log is an author's chain of numbered, signed operations. If the author's JetStream has
//! lost the last ones, it must not sign their numbers again, so it pulls them back from its subscribers
//! (`Want::Settle`).
//!
//! Each subscriber pauses its subscriptions to that author until the author has queried all of them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_core::log::operation::{Head, Operation};
use rhio_core::wire::reclaim::{self, MAX_RECLAIM_PAUSE, RemoteReplica, ReplicaResponse};
use rhio_core::wire::{Batch, Frame, LogState, Pull, Want};
use rhio_nats::state::LogSubject;
use rhio_net::{Connection, FrameReader, FrameWriter, Incoming, StreamError, stream};
use tokio::sync::OwnedRwLockWriteGuard;
use tokio::time::Instant;

use super::context::Context;
use super::selection::Selection;
use super::session_error::SessionError;
use crate::runtime::timeouts::{FRAME_TIMEOUT, RESPONSE_TIMEOUT, within};

/// Pauses the subscriptions to an author, so that they store nothing that the recovery misses. `None` on timeout; the
/// author then counts this node as unresponsive. The recoveries of its logs share one pause.
pub async fn pause_subscriptions(cx: &Context, author: PublicKey) -> Option<Arc<OwnedRwLockWriteGuard<()>>> {
    tokio::time::timeout(RESPONSE_TIMEOUT, cx.recovery.write_jointly(author)).await.ok()
}

/// Sends the peer's own log from `next` on. The subscriptions must be [paused](pause_subscriptions).
pub fn serve<'a>(
    cx: &'a Context,
    incoming: &'a mut Incoming,
    replicas: &'a [LogSubject],
    mut next: OpSeq,
) -> BoxFuture<'a, Result<(), SessionError>> {
    Box::pin(async move {
        // Each subscription has its own copy of the log, and any may be the longest.
        for subject in replicas {
            next = serve_replica(cx, incoming, subject, next).await?;
        }
        within(RESPONSE_TIMEOUT, incoming.writer.send(&Frame::End)).await
    })
}

/// Keeps the pause until the author closes the stream. After `MAX_RECLAIM_PAUSE` the author no longer relies on it.
pub async fn wait(incoming: &mut Incoming, requested: Instant) {
    let _ = tokio::time::timeout_at(requested + MAX_RECLAIM_PAUSE, incoming.reader.next()).await;
    failpoint::hit("recall-over");
}

/// Sends one replica from `next` on, and returns the next number. A subscription rolls its replica back when its
/// destination has lost messages. The undone operations count, because they were signed and seen. A rollback leaves
/// duplicates out of order, so the whole replica is read, from sequence 1 of the JetStream stream that stores it.
async fn serve_replica(
    cx: &Context,
    incoming: &mut Incoming,
    subject: &LogSubject,
    mut next: OpSeq,
) -> Result<OpSeq, SessionError> {
    let mut reader = cx.state.read(subject, 1).await?;
    let mut has_started = false;
    while let Some(stored) = reader.next().await? {
        for operation in stored.operations(&cx.state)? {
            // If the start was pruned, the author still has to learn that there is more.
            let follows = operation.seq() == next || (!has_started && operation.seq() > next);
            if follows {
                let frame = Frame::Batch(Batch::bare(operation.raw().clone()));
                within::<_, SessionError>(RESPONSE_TIMEOUT, incoming.writer.send(&frame)).await?;
                next = operation.seq().next();
            }
            has_started = true;
        }
    }
    Ok(next)
}

/// Requests an operation of this node's log that a subscriber claims to have. Returns it only if this node has signed
/// it.
pub async fn request_proof(cx: &Context, connection: &Connection, log: LogId, seq: OpSeq) -> Option<Head> {
    let mut reader = RecoverySource { connection: connection.clone(), stream: None, timeout: FRAME_TIMEOUT };
    reclaim::shown(cx.me, log, seq, &mut reader).await
}

/// Requests an own log's first operation, which has no predecessor (`previous`). `None` if the subscriber returns none.
pub async fn first_operation(cx: &Context, connection: Connection, log: LogId) -> Option<Operation> {
    let mut reader = RecoverySource::new(connection);
    if !reader.ask(Pull { log, next: OpSeq(0), previous: None, want: Want::Settle }).await {
        return None;
    }
    let Some(ReplicaResponse::Operation(raw)) = reader.next().await else { return None };
    Operation::verify(raw).ok().filter(|first| (first.author(), first.log(), first.seq()) == (cx.me, log, OpSeq(0)))
}

/// Asks a subscriber which of this author's logs it has.
pub async fn query_logs(
    connection: &Connection,
    author: PublicKey,
    selection: Selection,
) -> Result<Vec<LogState>, StreamError> {
    let (mut writer, mut reader) = selection.open(connection).await?;
    writer.send(&Frame::Seek { author, interest: selection.interest }).await?;
    loop {
        match reader.next().await? {
            Some(Frame::Logs(logs)) => return Ok(logs),
            // The peer may send forwarding grants first.
            Some(Frame::Charter(_)) => {}
            _ => return Ok(Vec::new()),
        }
    }
}

/// The author's connection to a subscriber that it recovers from.
pub struct RecoverySource {
    connection: Connection,
    stream: Option<(FrameWriter, FrameReader)>,
    timeout: Duration,
}

impl RecoverySource {
    pub fn new(connection: Connection) -> Self {
        Self { connection, stream: None, timeout: RESPONSE_TIMEOUT }
    }
}

impl RemoteReplica for RecoverySource {
    /// Requests all operations from `pull.next` on. Returns `false` if the request cannot be sent.
    async fn ask(&mut self, pull: Pull) -> bool {
        let requesting = async {
            let (mut writer, reader) = stream::open(&self.connection).await?;
            writer.send(&Frame::Pull(pull)).await?;
            Ok::<_, StreamError>((writer, reader))
        };
        self.stream = tokio::time::timeout(RESPONSE_TIMEOUT, requesting).await.ok().and_then(Result::ok);
        self.stream.is_some()
    }

    /// The subscriber's next operation, or the end of its copy. `None` on a timeout, an error or an unexpected frame.
    async fn next(&mut self) -> Option<ReplicaResponse> {
        let (_, reader) = self.stream.as_mut()?;
        match tokio::time::timeout(self.timeout, reader.next()).await {
            Ok(Ok(Some(Frame::Batch(batch)))) => Some(ReplicaResponse::Operation(batch.operation)),
            Ok(Ok(Some(Frame::End))) => Some(ReplicaResponse::End),
            _ => None,
        }
    }
}
