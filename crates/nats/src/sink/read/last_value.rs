//! Reads the last message of subjects in a destination stream, and identifies who wrote it. Where several authors
//! (publishing nodes) and local applications write the same keys, as in a KV bucket, that decides which value wins.

use std::collections::HashMap;

use rhio_core::headers;
use rhio_core::id::{LocalSeq, PublicKey};
use rhio_core::jetstream::last_value::{LastValue, ValueVersion};

use crate::jetstream::wire::{Lookup, StoredMessage};
use crate::read::ReadError;
use crate::read::single::look_up;
use crate::sink::destination::Destination;
use crate::sink::error::SinkError;

/// Requests that are pipelined.
const MAX_IN_FLIGHT: usize = 64;

/// Whether a request can name exactly this subject: JSON needs UTF-8, and a wildcard token would match other subjects.
pub fn is_queryable(subject: &[u8]) -> bool {
    std::str::from_utf8(subject).is_ok_and(|subject| !subject.split('.').any(|token| matches!(token, "*" | ">")))
}

/// The sequence and origin of each queryable subject's last message.
pub(super) async fn read<'a>(
    destination: &Destination,
    subjects: impl IntoIterator<Item = &'a [u8]>,
    local_node: PublicKey,
) -> Result<HashMap<&'a [u8], (LocalSeq, LastValue)>, SinkError> {
    let subjects = subjects.into_iter().filter(|subject| is_queryable(subject));
    let subjects: Vec<&'a str> = subjects.filter_map(|subject| std::str::from_utf8(subject).ok()).collect();
    let mut found = HashMap::new();
    for subjects in subjects.chunks(MAX_IN_FLIGHT) {
        let lookups: Vec<Lookup<'a>> = subjects.iter().copied().map(Lookup::Last).collect();
        let messages = look_up(&destination.client, destination.name(), &lookups).await.map_err(sink_error)?;
        for (subject, last) in subjects.iter().copied().zip(messages) {
            let value = match last {
                Some(last) => (LocalSeq(last.seq), origin(&last, destination.author, local_node)),
                None => (LocalSeq(0), LastValue::Nothing),
            };
            found.insert(subject.as_bytes(), value);
        }
    }
    Ok(found)
}

fn sink_error(error: ReadError) -> SinkError {
    match error {
        ReadError::Request(error) => error.into(),
        error => error.into(),
    }
}

/// Classifies a message by its writer. It is `Own` if it came from `sink_author`, whose messages are being written, and
/// `Others` if from another author or an application at `local_node`. `End` marks an expired value.
fn origin(message: &StoredMessage, sink_author: PublicKey, local_node: PublicKey) -> LastValue {
    if is_expiry_marker(message) {
        return LastValue::End;
    }
    let author = headers::get(&message.headers, headers::PUBLIC_KEY);
    let author = author.and_then(|author| std::str::from_utf8(author).ok()?.parse::<PublicKey>().ok());
    let source = headers::get(&message.headers, headers::SOURCE).and_then(headers::read_source);
    match (author, source) {
        (Some(author), Some((_, position))) if author == sink_author => LastValue::Own(position),
        (Some(author), Some((_, position))) => LastValue::Others(ValueVersion { time: position.time, author }),
        _ => LastValue::Others(ValueVersion { time: message.time, author: local_node }),
    }
}

/// Whether it is the marker that a server, here or at the source, leaves when a value reaches `max_age`.
fn is_expiry_marker(message: &StoredMessage) -> bool {
    let source_headers = headers::restore(&message.headers).map(|(block, _)| block);
    headers::is_max_age_marker(source_headers.as_ref().unwrap_or(&message.headers), &message.payload)
}
