//! Reads where a stored message came from, and finds messages by their position at the source.
//!
//! rhio adds two headers to each message that it replicates: its author's public key, and `X-Rhio-Source`, which has
//! the source stream's incarnation and the message's position there.

use rhio_core::headers;
use rhio_core::id::LocalSeq;
use rhio_core::log::record::Position;
use rhio_messages_proto::identity::index::{DestinationIndex, IndexLookup, IndexedMessage};
use rhio_nats::read::range::RangeReader;
use rhio_nats::read::{ReadError, ScannedMessage};

/// The incarnation and position in a replicated message's `X-Rhio-Source` header.
pub fn source_header(message: &ScannedMessage) -> Option<(&[u8], Position)> {
    headers::get(&message.headers, headers::SOURCE).and_then(headers::read_source)
}

/// Whether the message was replicated from the author with this public key.
pub fn is_from(message: &ScannedMessage, author: &str) -> bool {
    headers::get(&message.headers, headers::PUBLIC_KEY) == Some(author.as_bytes())
}

/// The source position of a message that was replicated from this author and incarnation.
pub fn position_in(message: &ScannedMessage, author: &str, incarnation: &str) -> Option<Position> {
    let (stream, position) = source_header(message)?;
    (stream == incarnation.as_bytes() && is_from(message, author)).then_some(position)
}

/// A message's source position. One from a backup or mirror has no header, and keeps its sequence and timestamp.
pub fn source_position(message: &ScannedMessage) -> Position {
    source_header(message).map_or_else(|| message.position(), |(_, position)| position)
}

/// Finds the local message with a source position. The index keeps only a timestamp range for each block of messages
/// until a lookup needs that block, which is then loaded. `read` reads an inclusive range of the stream. `tag` computes
/// an entry's `origin`, a value that the caller can use to check the match, such as a hash of the subject.
pub async fn find_by_position(
    index: &mut DestinationIndex,
    position: Position,
    read: impl Fn(LocalSeq, LocalSeq) -> RangeReader,
    tag: impl Fn(&ScannedMessage) -> usize,
) -> Result<Option<IndexedMessage>, ReadError> {
    loop {
        let mut reader = match index.lookup(position) {
            IndexLookup::Load(first, last) => read(first, last),
            IndexLookup::Found(entry) => return Ok(Some(entry)),
            IndexLookup::Absent => return Ok(None),
        };
        while let Some(message) = reader.next().await? {
            let entry = IndexedMessage { local: LocalSeq(message.seq), origin: tag(&message) };
            index.insert(source_position(&message), entry);
        }
    }
}
