//! The last step before a signed log is replicated: opens a pull for its operations after the checkpoint.
//!
//! A pull from a replica waits until that lists more than the checkpoint. The applier, which will verify the batches,
//! builds the request.

use std::sync::Arc;

use rhio_core::wire::{CloseCode, LogState};
use rhio_messages_proto::subscriber::applier::Cursor;
use rhio_nats::sink::Sink;
use rhio_nats::state::LogSubject;
use rhio_net::stream::{FrameReader, FrameWriter, StreamError};
use rhio_replication::client;
use rhio_replication::logs::replica::LogReplica;
use tracing::debug;

use super::recover::Resumption;
use super::{LogList, Opening, end_of, replica_may_lag, watchdog};
use crate::subscriber::error::{ApplyError, STALL_TIMEOUT};
use crate::subscriber::skipped;
use crate::subscription::Subscription;

pub(super) struct Pulling {
    pub reader: FrameReader,
    /// Acknowledges commits to the provider.
    pub acks: FrameWriter,
    pub logs: LogList,
    /// The state stream subject of the log's commits.
    pub subject: LogSubject,
    /// This node's replica of the log, for forwarding.
    pub replica: Arc<LogReplica>,
}

/// `state` is the log as the provider lists it.
pub(super) async fn pull(
    opening: Opening<'_>,
    sink: &Sink,
    state: &LogState,
    resumption: &Resumption,
) -> Result<Pulling, ApplyError> {
    let Opening { cx, subscription, assignment, descriptor, id, .. } = opening;
    let Resumption { checkpoint, applier, loss_bounds, .. } = resumption;
    let connection = &assignment.provider.connection;
    let log = descriptor.id();
    let subject = cx.state.copy_subject(subscription.author, log, id);
    let replica = subscription.replicas.register(descriptor, &subject, end_of(checkpoint));
    let mut logs = assignment.logs.clone();
    // `loss_bounds`, the limits on what the provider may report as lost, is set exactly if the provider is a replica.
    if loss_bounds.is_some() {
        tokio::select! {
            more = wait_for_more(opening, &mut logs, checkpoint) => more?,
            never = show_heartbeats(subscription) => match never {},
            Err(error) = watchdog::watch_destination(&cx.client, sink, &subscription.journal) => return Err(error),
        }
    }
    // With `None`, the request does not acknowledge the checkpoint's last operation, its `head`. That follows below.
    let (mut acks, reader) =
        client::resume_pull::<ApplyError>(connection, applier.pull(), None, &replica.interrupted).await?;
    // A work-queue or interest source must learn of skipped messages before it gets an acknowledgement.
    if state.consumed {
        Box::pin(skipped::notify(&cx.state, descriptor, &subscription.filter, &mut acks)).await?;
    }
    if let Some(head) = checkpoint.head {
        client::acknowledge::<ApplyError>(&mut acks, head).await?;
    }
    debug!(parent: subscription.status.span(), log = %log.short(), from = checkpoint.next().0, "pulling log");
    Ok(Pulling { reader, acks, logs, subject, replica })
}

/// Shows a subscription with nothing to pull as active, while the author's heartbeats arrive through another node.
async fn show_heartbeats(subscription: &Subscription) -> ! {
    loop {
        if subscription.replicas.reaches_author() {
            subscription.status.set_active();
        }
        subscription.replicas.next_heartbeat().await;
    }
}

/// Waits until the provider, a replica, has operations after the checkpoint. At each timeout it gives up on that
/// replica if the author advertises more, or sends neither advertisements nor heartbeats.
async fn wait_for_more(opening: Opening<'_>, logs: &mut LogList, checkpoint: &Cursor) -> Result<(), ApplyError> {
    let Opening { cx, subscription, assignment, descriptor, halt, .. } = opening;
    let provider = &assignment.provider;
    let log = descriptor.id();
    let has_more = |logs: &Vec<LogState>| {
        let state = logs.iter().find(|state| state.descriptor.id() == log);
        state.and_then(|state| state.head).is_some_and(|head| head.seq >= checkpoint.next())
    };
    loop {
        let waiting = async { logs.wait_for(has_more).await.map(|_| ()) };
        tokio::select! {
            outcome = tokio::time::timeout(provider.idle_timeout().unwrap_or(STALL_TIMEOUT), waiting) => match outcome {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(_)) => return Err(StreamError::Closed(CloseCode::Done).into()),
                Err(_) if replica_may_lag(cx, provider, subscription, log, checkpoint.total) => {
                    return Err(ApplyError::ReplicaExhausted(provider.peer));
                }
                Err(_) => {}
            },
            () = halt.cancelled() => return Err(ApplyError::Halted),
        }
    }
}
