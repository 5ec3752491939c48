//! Distinguishes the messages that a destination stream has replaced by design, through a per-subject limit or a rollup,
//! from those that it has lost. `rhio verify` and `rhio resync` use it.

use rhio_core::headers;
use rhio_core::headers::HeaderFlags;
use rhio_core::headers::markers::is_server_marker;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_messages_proto::verify::content::is_versioned;
use rhio_nats::jetstream::facts::StreamFacts;
use rhio_nats::read::ScannedMessage;
use rhio_nats::sink::{SinkError, is_queryable};

use crate::context::Context;
use crate::provenance::{is_from, source_header};

/// The filter that matches only this subject; `None` if the subject is not UTF-8 or has a wildcard token.
pub fn literal_filter(subject: &[u8]) -> Option<Filter> {
    Filter::parse(std::str::from_utf8(subject).ok()?).ok().filter(|_| is_queryable(subject))
}

/// Whether an application, not rhio or the server, wrote the message to a subject that this node only subscribes to.
pub fn is_local_write(cx: &Context, stream: &str, message: &ScannedMessage) -> bool {
    !HeaderFlags::of(&message.headers).came_through_rhio
        && !is_server_marker(&message.headers)
        && !cx.registry.publications().iter().any(|own| own.stream == stream && own.filter.matches(&message.subject))
}

/// Whether a per-subject limit or a rollup has removed a message. Both remove a subject's oldest messages, so no stored
/// one may precede it. `precedes` tells whether a stored message is older than the missing one.
pub async fn is_evicted(
    cx: &Context,
    stream: &StreamFacts,
    subject: &Filter,
    precedes: &(dyn Fn(&ScannedMessage) -> bool + Sync),
) -> Result<bool, SinkError> {
    let first = cx.client.next_stored(&stream.name, subject, 1).await?;
    let Some(first) = first.filter(|first| !precedes(first)) else { return Ok(false) };
    if headers::get(&first.headers, "Nats-Rollup").is_some() {
        return Ok(true);
    }
    let Some(max) = stream.max_messages_per_subject else { return Ok(false) };
    Ok(cx.client.stored_count(&stream.name, subject.as_str()).await? >= max)
}

/// Whether the destination should hold an absent message, although its subject has a newer one.
pub async fn is_lost(
    cx: &Context,
    stream: &StreamFacts,
    author: &str,
    subject: &[u8],
    position: Position,
) -> Result<bool, SinkError> {
    let Some(filter) = literal_filter(subject).filter(|_| stream.replaces) else { return Ok(true) };
    // For KV keys and object metadata only the newest message counts, unless a local application wrote that.
    if is_versioned(subject) {
        let last = cx.client.last_stored(&stream.name, filter.as_str()).await?;
        return Ok(last.is_some_and(|last| is_local_write(cx, &stream.name, &last)));
    }
    let precedes = |first: &ScannedMessage| {
        is_from(first, author) && source_header(first).is_some_and(|(_, stored)| stored < position)
    };
    Ok(!is_evicted(cx, stream, &filter, &precedes).await?)
}
