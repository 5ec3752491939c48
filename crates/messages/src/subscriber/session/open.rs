//! Opens and runs the session that replicates one of an author's signed logs into a destination stream.
//!
//! [`fence`] waits until no earlier connection can write, [`recover`] finds the checkpoint and what the destination
//! already has, and [`pull`] requests the rest from the provider.

use std::collections::VecDeque;

use rhio_core::peers::grant::RetainedRange;
use rhio_core::wire::LogState;
use rhio_core::wire::violation::Violation;
use rhio_messages_proto::subscriber::applier::Cursor;
use rhio_messages_proto::subscriber::dedup::Recheck;
use rhio_nats::sink::Server;
use rhio_replication::runtime::timeouts::{PeerTimeout, RESPONSE_TIMEOUT};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::fence::{Fenced, connect, fence};
use super::primaries::Primaries;
use super::pull::{Pulling, pull};
use super::recover::{Recovered, Resumption, recover};
use super::{Assignment, Opening, Session};
use crate::subscriber::error::ApplyError;
use crate::subscriber::recovery::original;
use crate::subscriber::recovery::retry::RetryState;
use crate::subscriber::writer::{Purpose, StreamWriter};
use crate::{Context, Subscription};

/// From this many messages, speed matters more than a connection that outlives the stream's leader.
const LARGE_BACKLOG: u64 = 10_000;

/// Whether a log is far ahead of its checkpoint. A new one may be, while its author has not counted its unsigned messages.
fn has_large_backlog(subscription: &Subscription, log: &LogState) -> bool {
    let replica = subscription.replicas.find(log.descriptor.id());
    let applied = replica.map_or(0, |replica| replica.end().borrow().total.items);
    let backlog = log.total.items.saturating_sub(applied).saturating_add(log.pending.unwrap_or(0));
    backlog >= LARGE_BACKLOG || applied == 0 && log.pending.is_none()
}

/// Replicates a log until it is closed and complete, and returns its checkpoint. `preempted` is cancelled when another
/// subscription needs the destination alone. `retry` and `recheck` carry what failed attempts have learnt.
pub async fn run(
    cx: &Context,
    subscription: &Subscription,
    assignment: &Assignment,
    retry: &mut RetryState,
    recheck: Recheck,
    preempted: CancellationToken,
) -> Result<Cursor, ApplyError> {
    let Assignment { log: assigned, provider, destination, .. } = assignment;
    let descriptor = &assigned.descriptor;
    let log = descriptor.id();
    let id = &subscription.checkpoint_id(destination.id);
    let filter =
        descriptor.filter().cloned().ok_or(Violation::Frame("a non-message log for a subject subscription"))?;
    Box::pin(retry.rejections.flush(&cx.state)).await;
    let starting = cx.budgets.starts.acquire(&subscription.status).await;
    let server = if has_large_backlog(subscription, assigned) { Server::Leader } else { Server::Any };
    let is_metered = provider.connection.is_metered();
    let sink = connect(cx, subscription, descriptor, *destination, retry, is_metered, server).await?;
    // The source is a queue that deletes what is replicated, and an interest stream without consumers would store none.
    if assigned.consumed && sink.info().lacks_interest() {
        return Err(ApplyError::NoInterest(subscription.stream.clone()));
    }
    // Nothing may be written while the author recovers its log from this node.
    let entering = tokio::time::timeout(RESPONSE_TIMEOUT, cx.replication.recovery.read(subscription.author)).await;
    let (recalled, _permit) = entering.map_err(|_| PeerTimeout)?;
    let halt = &recalled.child_token();
    let _preemption = cancel_with(halt.clone(), preempted);

    let opening = Opening { cx, subscription, assignment, descriptor, id, halt };
    let fenced = fence(opening, sink).await?;
    let state =
        assignment.logs.borrow().iter().find(|state| state.descriptor == *descriptor).unwrap_or(assigned).clone();
    let resumption = match recover(opening, &fenced, &state, filter, retry, recheck).await? {
        Recovered::Complete(end) => return Ok(end),
        Recovered::Incomplete(resumption) => resumption,
    };
    drop(starting);
    let Pulling { reader, acks, logs, subject, replica } = pull(opening, &fenced.sink, &state, &resumption).await?;

    let Fenced { sink, exclusive, .. } = fenced;
    let Resumption { checkpoint, state_seq, applier, tracker, absence, transformed, guard, unwanted, loss_bounds } =
        *resumption;
    let pieces = retry.partial_batches.take_if(|(of, _)| *of == log).map(|(_, pieces)| pieces).unwrap_or_default();
    let purpose = Purpose::Replicate(checkpoint.local);
    let mut session = Session {
        cx,
        subscription,
        provider,
        log,
        id,
        subject,
        replica,
        applier: applier.with_pieces(pieces),
        writer: StreamWriter::new(cx, subscription, &state, sink, exclusive, retry, purpose),
        acks,
        tracker,
        absence,
        // `ALL` counts whatever a forwarding node lacks as lost. `missing: skip` sets it while the author is offline.
        skips_missing: loss_bounds.is_some_and(|bounds| bounds.trimmed == RetainedRange::ALL),
        transformed,
        guard,
        // Used to skip the messages that the original rhio, which this one replaces, delivered before a migration.
        original: original::Target {
            cx,
            subscription,
            log: descriptor,
            is_from_queue: state.consumed,
            connection: &provider.connection,
            destination: destination.id,
            watermarks: unwanted,
            is_resync: false,
        },
        accepted: checkpoint.through,
        pending: VecDeque::new(),
        gap: None,
        state_seq,
        last_prune_seq: state_seq,
        commit_started_at: Instant::now(),
        committed_at: Instant::now(),
        is_commit_refused: false,
        pause: None,
    };
    // Each batch waits for the `Primaries`: overlapping subscriptions that write some of this one's messages for it.
    session.complete(reader, logs, Primaries::of(cx, subscription, descriptor), halt).await?;
    Ok(session.applier.durable())
}

/// Cancels `token` when `reason` is cancelled, as long as the handle is held.
fn cancel_with(token: CancellationToken, reason: CancellationToken) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        reason.cancelled().await;
        token.cancel();
    }))
}
