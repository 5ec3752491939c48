//! Checks a subscriber's *receipt*, its signed list of the source sequences it stores (*covers*), against the source.
//!
//! It runs when the publishing node waits for replication, if newer messages replace older ones in the destination. The
//! destination's state cannot distinguish a replaced message from a lost one, but the source still holds a lost one.

use anyhow::Result;
use rhio_messages_proto::verify::content::Fingerprinter;
use rhio_messages_proto::verify::matches::MatchedSequences;
use rhio_nats::read::Content;
use rhio_nats::source::SourceStream;

use super::source::{self, Source};
use crate::provenance::source_position;
use crate::{Context, Subscription};

/// Whether the destination lacks a covered message that the source holds. `is_covered` takes a source stream's id (its
/// incarnation) and a sequence. Returns `false` if the publishing node cannot list its messages: it is offline, or its
/// stream is a work-queue or interest stream, which removes the messages that were replicated.
pub async fn lacks_covered(
    cx: &Context,
    subscription: &Subscription,
    destination: &SourceStream,
    is_covered: &(dyn Fn(&str, u64) -> bool + Sync),
) -> Result<bool> {
    let is_offline = cx.replication.links.get(&subscription.author).is_none();
    if is_offline || source::streams(cx, subscription).await?.iter().any(|it| it.is_queue()) {
        return Ok(false);
    }
    for source in source::discover(cx, subscription).await? {
        // Read the destination first: a message that was replaced there is then gone from the source's list too.
        let stored = stored_sequences(&source, destination).await?;
        let mut after = source.stream.first_seq.saturating_sub(1);
        while after < source.stream.last_seq {
            let (through, page) = source.list(after, Fingerprinter { salt: 0, deep: false }).await?;
            let mut sequences = page.iter().map(|listed| listed.position.seq.0);
            if sequences.any(|seq| !stored.contains(seq) && is_covered(&source.stream.incarnation, seq)) {
                return Ok(true);
            }
            after = through;
        }
    }
    Ok(false)
}

/// The source sequences of the destination's messages from `source`.
async fn stored_sequences(source: &Source<'_>, destination: &SourceStream) -> Result<MatchedSequences> {
    let mut stored = MatchedSequences::default();
    let mut walk = destination.read_range(&source.local_filter, 1..=destination.extent().last, Content::HeadersOnly);
    while let Some(message) = walk.next().await? {
        if source.is_origin_of(&message) {
            stored.insert(source_position(&message).seq.0)?;
        }
    }
    Ok(stored)
}
