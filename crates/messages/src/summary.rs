//! Reads the [`Summary`] of a local stream.

use anyhow::Result;
use rhio_core::readiness::contents::Contents;
use rhio_core::subject::Filter;
use rhio_nats::listing;
use rhio_nats::source::SourceStream;

use super::context::Context;
use super::description::Summary;
use super::provenance::source_position;

/// For a reader of some of the stream's subjects.
pub async fn of_subjects(cx: &Context, stream: &str) -> Result<Summary> {
    let mut settings = listing::settings(&cx.client, stream).await?;
    settings.restrict_to_subjects();
    Ok(Summary { settings, contents: None })
}

pub async fn of_whole_stream(cx: &Context, name: &str) -> Result<Summary> {
    let mut settings = listing::settings(&cx.client, name).await?;
    let writers = cx.registry.subscriptions().into_iter().filter(|entry| entry.stream == name);
    writers.filter_map(|entry| entry.create()).for_each(|create| settings.mark_overridden(&create));
    let stream = SourceStream::open(&cx.client, name, &Filter::all()).await?;
    let extent = stream.extent();
    let is_empty = extent.messages == 0;
    let contents = Contents {
        created: extent.created,
        messages: extent.messages,
        bytes: stream.info().bytes,
        subjects: stream.subject_count(),
        last_seq: extent.last,
        has_holes: extent.holes() > 0,
        first_time: if is_empty { None } else { origin_time(cx, name, extent.first).await? },
        last_time: if is_empty { None } else { origin_time(cx, name, extent.last).await? },
    };
    Ok(Summary { settings, contents: Some(contents) })
}

/// The origin time of the first message from this sequence on.
pub async fn origin_time(cx: &Context, stream: &str, seq: u64) -> Result<Option<u64>> {
    let message = cx.client.next_stored(stream, &Filter::all(), seq.max(1)).await?;
    Ok(message.map(|message| source_position(&message).time))
}
