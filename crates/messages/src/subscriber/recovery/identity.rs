//! Recognises a destination stream whose `Created` time has changed, as after a restore, so that its checkpoints still apply.
//!
//! When a subscription starts, the stream's content is compared with the furthest checkpoint. The result is stored as an
//! *alias* from the new `Created` time to the stream's id. A stream that is not recognised is filled from the start.

use std::collections::BTreeMap;

use rhio_core::id::PublicKey;
use rhio_core::log::record::Position;
use rhio_messages_proto::identity::destination::DestinationEvidence;
use rhio_nats::read::ScannedMessage;
use rhio_nats::sink::Sink;
use rhio_nats::state::Checkpoint;
use rhio_replication::runtime::clock::now_nanos;
use tracing::info;

use crate::provenance::{is_from, source_header};
use crate::records::{self, Alias};
use crate::subscriber::error::ApplyError;
use crate::{Context, Subscription};

/// The maximum number of subscriptions per stream id whose checkpoints are read.
const MAX_SUBSCRIPTIONS: usize = 32;

#[derive(Clone, Copy, Debug)]
pub struct DestinationIdentity {
    /// The `Created` time that NATS reports.
    pub created: u64,
    /// The first `Created` time under which it was seen. Checkpoints are stored under this id.
    pub id: u64,
    /// When it was recognised under a changed `Created` time, in nanoseconds since the Unix epoch; else 0.
    pub since: u64,
}

/// Finds the id under which the checkpoints of a subscription's stream are stored.
pub async fn resolve(
    cx: &Context,
    subscription: &Subscription,
    sink: &Sink,
) -> Result<DestinationIdentity, ApplyError> {
    let stream = &subscription.stream;
    let created = sink.created();
    let known = cx.state.destinations(stream).await?;
    if known.iter().all(|(id, _)| *id == created) {
        return Ok(DestinationIdentity { created, id: created, since: 0 });
    }
    let subject = records::destination_alias(stream, created);
    let Alias { id, since } = match cx.state.record::<Alias>(&subject).await? {
        (_, Some(alias)) => alias,
        (record, None) => {
            let alias = match recognise(cx, sink, known).await? {
                Some(id) => {
                    info!(
                        parent: subscription.status.span(),
                        code = "destination_stream_recognized",
                        "destination stream has a new creation time, but its content matches the checkpoint; \
                         resuming"
                    );
                    Alias { id, since: now_nanos() }
                }
                None => Alias { id: created, since: 0 },
            };
            // Stored either way: all subscriptions of the stream must agree, also after one has begun to write.
            alias.store(&cx.state, &subject, record).await?
        }
    };
    Ok(DestinationIdentity { created, id, since })
}

/// The stream's earlier id, if it has one. `known` pairs each id of a stream of this name with a subscription's id.
async fn recognise(cx: &Context, sink: &Sink, known: Vec<(u64, String)>) -> Result<Option<u64>, ApplyError> {
    let mut by_id: BTreeMap<u64, (usize, Vec<Checkpoint>)> = BTreeMap::new();
    for (id, subscription) in known {
        let (read, checkpoints) = by_id.entry(id).or_default();
        if *read < MAX_SUBSCRIPTIONS {
            let found = cx.state.checkpoints(&subscription).await?;
            *read += usize::from(!found.is_empty());
            checkpoints.extend(found);
        }
    }
    // A stream with checkpoints under its current `Created` time keeps that id. Otherwise try the id used last.
    if by_id.get(&sink.created()).is_some_and(|(read, _)| *read > 0) {
        return Ok(None);
    }
    let last_commit =
        |checkpoints: &[Checkpoint]| checkpoints.iter().map(|checkpoint| checkpoint.stored.first_seq).max();
    let Some((id, (_, checkpoints))) = by_id.into_iter().max_by_key(|(_, (_, found))| last_commit(found)) else {
        return Ok(None);
    };
    let Some(furthest) = checkpoints.iter().max_by_key(|found| found.stored.commit.local) else { return Ok(None) };
    let checkpoint = furthest.stored.commit.local;
    let last = sink.last_seq_at_open();
    let message = if (1..=last.0).contains(&checkpoint.0) { sink.message(checkpoint).await? } else { None };
    let through = furthest.stored.last_operation(&cx.state)?.through();
    let is_authors = message.map(|message| is_covered(&message, furthest.author, through));
    let committed = furthest.stored.time;
    let oldest = sink.oldest();
    let first_ever = sink.configured_first_seq();
    // The message at the checkpoint decides. Without one, the stream's bounds must show that it is not a new one.
    let evidence = DestinationEvidence { checkpoint, committed, is_authors, oldest, first_ever, last };
    Ok(evidence.is_same_stream().then_some(id))
}

/// Whether a message is this author's and not after the checkpoint. A later one may have been written to a new stream.
fn is_covered(message: &ScannedMessage, author: PublicKey, through: Position) -> bool {
    is_from(message, &author.to_string())
        && source_header(message).is_some_and(|(_, at)| at.seq <= through.seq || at.time <= through.time)
}
