//! The first step in replicating a signed log: connects to the destination stream, and fences earlier writers.
//!
//! Each writing connection (a [`Sink`]) holds a named [claim](rhio_nats::sink) in NATS, which ends when the connection
//! closes. A new session waits until no earlier connection has a claim on the log's messages. Only then does the stream
//! show what is stored.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::wire::CloseCode;
use rhio_messages_proto::subscriber::dedup::{Scopes, StoredScope};
use rhio_nats::fault::ServerFault;
use rhio_nats::sink::{Server, Sink, SinkError};
use rhio_nats::state::LogSubject;
use rhio_net::stream::StreamError;
use rhio_replication::runtime::clock::now_millis;
use tokio::time::Instant;

use super::Opening;
use crate::subscriber::error::ApplyError;
use crate::subscriber::recovery::checkpoint;
use crate::subscriber::recovery::dedup::load_scopes;
use crate::subscriber::recovery::identity::DestinationIdentity;
use crate::subscriber::recovery::retry::RetryState;
use crate::subscriber::writer::exclusive::Exclusive;
use crate::{Context, Subscription};

/// How long after a takeover the previous leader's NATS connections may remain open. Evicting them starts 6 s before
/// the takeover, and takes 10 s.
const EVICTION_GRACE: Duration = Duration::from_secs(7);

/// A connection that is the only writer of a log's messages.
pub(super) struct Fenced {
    pub sink: Sink,
    /// The write-ahead log of writes to a stream that only rhio writes (`exclusive`). `None` for any other stream.
    pub exclusive: Option<Arc<Exclusive>>,
    /// The ids and filters under which checkpoints of the subscription's subjects are stored.
    pub scopes: Scopes,
    /// An earlier connection has just ended, so its writes may still be in flight.
    pub is_interrupted: bool,
}

/// Connects to the destination, unless the cause that blocked the last session persists. `is_metered` describes
/// the link over which the messages would be pulled.
pub async fn connect(
    cx: &Context,
    subscription: &Subscription,
    log: &LogDescriptor,
    destination: DestinationIdentity,
    retry: &mut RetryState,
    is_metered: bool,
    server: Server,
) -> Result<Sink, ApplyError> {
    let mut sink =
        Sink::open_at(server, &cx.client, &subscription.stream, &subscription.local_filter, subscription.author)
            .await?;
    if sink.created() != destination.created {
        return Err(ApplyError::DestinationChanged);
    }
    subscription.stream_subjects.set(&sink.info().subjects);
    if subscription.writes.is_idempotent() && !sink.capabilities().acks {
        let reason = "'exclusive' and 'deduplicate' need acknowledgements, and the stream has no_ack".to_owned();
        let stream = subscription.stream.clone();
        return Err(SinkError::Rejected { stream, fault: ServerFault::Other, reason }.into());
    }
    Box::pin(retry.refusals.check(&sink, is_metered)).await?;
    // Fails if writes would reach the source. `overlap` is a second stream whose subjects stopped the last session.
    let overlap = retry.check_blocked(&subscription.stream)?;
    Box::pin(sink.guard_against_loops(log.source(), overlap)).await?;
    retry.unblock();
    if cx.lease.follows_failure() {
        let since_takeover = Duration::from_millis(now_millis().saturating_sub(cx.started));
        sink.expect_eviction(Instant::now() + EVICTION_GRACE.saturating_sub(since_takeover));
    }
    Ok(sink)
}

/// Takes the claim on a log, named by the subject of its checkpoints. Returns whether another connection had it.
pub async fn claim(cx: &Context, sink: &mut Sink, replica: &LogSubject) -> Result<bool, ApplyError> {
    let waited = sink.claim(replica.as_str()).await?;
    // A claim takes a moment to reach the other NATS servers. If this process still holds the leader lease now, its
    // claim is at least a second older than any of the next leader's, which will therefore see it.
    if cx.lease.is_held() { Ok(waited) } else { Err(ApplyError::Halted) }
}

/// Fences the earlier writers. For an `exclusive` stream, also finds out how much of an interrupted write was stored.
pub(super) async fn fence(opening: Opening<'_>, mut sink: Sink) -> Result<Fenced, ApplyError> {
    let Opening { cx, subscription, assignment, descriptor, halt, .. } = opening;
    let destination = assignment.destination.id;
    let scopes = load_scopes(cx, subscription, destination).await?;
    let mut logs = assignment.logs.clone();
    let is_interrupted = tokio::select! {
        waited = outlive_writers(opening, &scopes.earlier, &mut sink) => waited?,
        () = halt.cancelled() => return Err(ApplyError::Halted),
        // The channel closes when the subscription's worker stops, or loses the peer that sends the log.
        () = async { while logs.changed().await.is_ok() {} } => return Err(StreamError::Closed(CloseCode::Done).into()),
    };
    let resolving = Box::pin(Exclusive::open(cx, subscription, descriptor, destination, &mut sink));
    let exclusive = halt.run_until_cancelled(resolving).await.ok_or(ApplyError::Halted)??;
    Ok(Fenced { sink, exclusive, scopes, is_interrupted })
}

/// Waits for the connections that write this log, under this id or a previous one, or the log before it. Returns
/// whether there was one.
async fn outlive_writers(opening: Opening<'_>, earlier: &[StoredScope], sink: &mut Sink) -> Result<bool, ApplyError> {
    let Opening { cx, subscription, assignment, descriptor, id, .. } = opening;
    let subject = |id: &str| cx.state.copy_subject(subscription.author, descriptor.id(), id);
    let mut has_waited = claim(cx, sink, &subject(id)).await?;
    for StoredScope { id, .. } in earlier {
        has_waited |= sink.wait_for_release(subject(id).as_str()).await?;
    }
    let listed = assignment.logs.borrow().clone();
    Ok(checkpoint::take_over(cx, subscription, descriptor, id, &listed, sink).await? || has_waited)
}
