//! Reads the records that a destination has beyond a checkpoint.

use rhio_core::id::LocalSeq;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_core::wire::Watermark;
use rhio_messages_proto::subscriber::applier::FoundRecords;
use rhio_nats::sink::{Sink, SinkError};

/// What [`Sink::find_records`] finds, and the source position of the first.
pub async fn find_records(
    sink: &Sink,
    filter: &Filter,
    covered: &Filter,
    incarnation: &str,
    after: LocalSeq,
    watermarks: &[Watermark],
) -> Result<(FoundRecords, Option<Position>), SinkError> {
    let mut found = FoundRecords::default();
    let mut first = None;
    sink.find_records(filter, covered, incarnation, after, watermarks, |message, position| {
        found.push_stored(&message.subject, &message.headers, position, LocalSeq(message.seq));
        first = first.or(Some(position));
    })
    .await?;
    // A per-subject limit explains records that are missing.
    if let Some(limit) = sink.subject_limit() {
        found = found.with_subject_limit(limit);
    }
    Ok((found, first))
}
