//! Resolves a subscription's `start` setting, such as `new`, to a fixed position, and keeps that in rhio's state stream so
//! that a restart skips no further messages. [`StartPosition`] decides what it skips in each of the author's signed logs.

use rhio_core::id::LocalSeq;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::log::tail::Tail;
use rhio_core::settings::start::StartPosition;
use rhio_nats::sink::{Sink, SinkError};
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};

use crate::provenance::{is_from, source_header};
use crate::publication::open_log_state;
use crate::subscriber::error::ApplyError;
use crate::{Context, Subscription};

fn subject(subscription: &Subscription) -> StateSubject {
    StateSubject::Start(subscription.status.state_key())
}

/// The stored position, also from a former key of this node. Otherwise one is resolved at `now` (Unix nanoseconds),
/// which skips nothing after a message that is already replicated. `id` names the subscription's checkpoints.
pub async fn resolve(
    cx: &Context,
    subscription: &Subscription,
    id: &str,
    sink: &Sink,
    now: u64,
) -> Result<StartPosition, ApplyError> {
    let stored = cx.state.inherited_record::<StartPosition>(&subject(subscription)).await?;
    if let Some(stored) = stored.filter(|stored| stored.setting == subscription.start) {
        return Ok(stored);
    }
    let replicated = match oldest_checkpoint(cx, subscription, id).await? {
        None => first_replicated(subscription, sink).await?,
        checkpoint => checkpoint,
    };
    Ok(StartPosition::resolve(subscription.start, now, replicated))
}

/// The position up to which the stored `start` skips a log's messages. The source must have limits retention.
pub async fn watermark(
    state: &StateStore,
    subscription: &Subscription,
    log: &LogDescriptor,
) -> Result<Option<Position>, StateError> {
    let stored = state.inherited_record::<StartPosition>(&subject(subscription)).await?;
    let log = open_log_state(log, Tail::default());
    Ok(stored.filter(|stored| stored.setting == subscription.start).and_then(|stored| stored.watermark(&log)))
}

/// Stores a position, unless it is stored already.
pub async fn store(
    state: &StateStore,
    subscription: &Subscription,
    position: &StartPosition,
) -> Result<(), StateError> {
    let (record, stored) = state.record::<StartPosition>(&subject(subscription)).await?;
    if stored.as_ref() != Some(position) {
        state.write_record(record, position).await?;
        failpoint::hit("start-stored");
    }
    Ok(())
}

/// The source timestamp of the oldest checkpoint. An author that no subscription names any more may be this one's former key.
async fn oldest_checkpoint(cx: &Context, subscription: &Subscription, id: &str) -> Result<Option<u64>, StateError> {
    let others = cx.registry.subscriptions();
    let is_other = |author| author != subscription.author && others.iter().any(|other| other.author == author);
    let mut times = Vec::new();
    for checkpoint in cx.state.checkpoints(id).await?.iter().filter(|checkpoint| !is_other(checkpoint.author)) {
        times.push(checkpoint.stored.last_operation(&cx.state)?.through().time);
    }
    Ok(times.into_iter().min())
}

/// The source timestamp of the author's first message in the destination. Recovery finds those after it.
async fn first_replicated(subscription: &Subscription, sink: &Sink) -> Result<Option<u64>, SinkError> {
    let author = subscription.author.to_string();
    let mut walk = sink.read_headers(&subscription.local_filter, LocalSeq(1), sink.last_seq_at_open());
    while let Some(message) = walk.next().await? {
        if let Some((_, position)) = source_header(&message).filter(|_| is_from(&message, &author)) {
            return Ok(Some(position.time));
        }
    }
    Ok(None)
}
