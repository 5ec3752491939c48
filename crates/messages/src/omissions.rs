//! Signs [omissions](rhio_core::log::omission) when a replica requests them. Each lists the records of one operation
//! that this node's source stream does not hold under a filter.
//!
//! Subscribers do not trust a forwarder, so it needs one to skip a message that it lacks, such as an overwritten KV value.

use std::collections::BTreeSet;

use bytes::Bytes;
use rhio_core::id::{LogId, SourceSeq};
use rhio_core::log::omission::SignedOmission;
use rhio_core::log::operation::Operation;
use rhio_core::log::query::{SourceGaps, encode_list};
use rhio_core::subject::Filter;
use rhio_nats::read::Content;
use rhio_nats::read::scan::Scan;
use rhio_nats::source::{SourceError, SourceStream};
use tracing::debug;

use super::context::Context;
use super::publication::Publication;

/// The encoded omissions for these operations of `log`. `None` if one is not this node's, or the source cannot prove
/// the gaps.
pub async fn sign(
    cx: &Context,
    publication: &Publication,
    log: LogId,
    filter: Filter,
    operations: Vec<Bytes>,
) -> Option<Bytes> {
    let (source, log_filter) = source_of(publication, log)?;
    let is_own = |operation: &Operation| operation.author() == cx.me && operation.log() == log;
    let operations = operations.into_iter().map(|raw| Operation::verify(raw).ok().filter(is_own));
    let operations: Vec<_> = operations.collect::<Option<_>>()?;
    let wanted = filter.intersection(&log_filter)?;
    let reading = async {
        let absent = find_absent(cx, &publication.stream, &wanted, &operations).await?;
        // Read last, so that a message trimmed during the scan is not mistaken for a deleted one.
        Ok::<_, SourceError>((absent, source.bounds().await?))
    };
    let span = publication.status.span();
    let failed = |error: &SourceError| debug!(parent: span, %error, "failed to read the source for omissions");
    let (absent, bounds) = reading.await.inspect_err(failed).ok()?;
    // Absence proves nothing if the stream was re-created, its retention changed, or another process is now the leader.
    if bounds.created != source.created() || bounds.is_retention_changed || !cx.lease.is_held() {
        return None;
    }
    let covers_log = filter.covers(&log_filter);
    let replaces = source.info().replaces;
    let gaps = SourceGaps { filter, covers_log, absent, first: bounds.first, last: bounds.last, replaces };
    let omissions = operations.iter().filter_map(|operation| gaps.omission(operation));
    let signed: Vec<Bytes> = omissions.map(|omission| SignedOmission::sign(&cx.key, omission).raw().clone()).collect();
    Some(encode_list(&signed))
}

/// The stream that holds a log's messages at their original sequences, and the log's filter. `None` for a work-queue or
/// interest stream, whose messages leave once any subscriber has them. Also `None` for an earlier log whose stream was
/// deleted, or whose messages were copied back (`returned_in`) from a subscriber.
fn source_of(publication: &Publication, log: LogId) -> Option<(SourceStream, Filter)> {
    let logs = publication.logs().borrow().clone();
    let live = logs.live.as_ref().filter(|live| !live.source.is_queue())?;
    if live.log == log {
        return Some((live.source.clone(), publication.filter.clone()));
    }
    let closed = &logs.closed.iter().find(|closed| closed.descriptor.id() == log)?.descriptor;
    let about = closed.source()?;
    let is_in_place = about.created == live.source.id() && logs.lineage.returned_in(closed).is_none();
    is_in_place.then(|| (live.source.clone(), about.filter.clone()))
}

/// The operations' sequences at which the stream has no message under `filter`.
async fn find_absent(
    cx: &Context,
    stream: &str,
    filter: &Filter,
    operations: &[Operation],
) -> Result<BTreeSet<SourceSeq>, SourceError> {
    let mut absent: BTreeSet<_> = operations.iter().flat_map(Operation::records).map(|it| it.position.seq).collect();
    let (Some(SourceSeq(mut next)), Some(SourceSeq(last))) = (absent.first().copied(), absent.last().copied()) else {
        return Ok(absent);
    };
    loop {
        let from = next;
        let mut scan = Box::pin(Scan::named(&cx.client, stream, filter.as_str(), from, Content::HeadersOnly)).await?;
        while next <= last
            && let Some(message) = scan.next().await?
        {
            absent.remove(&SourceSeq(message.seq));
            next = message.seq + 1;
        }
        // A scan ends by a pending count that concurrent deletes change, so an empty one has to confirm the end.
        if next > last || next == from {
            return Ok(absent);
        }
    }
}
