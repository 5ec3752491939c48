//! NATS header blocks: `NATS/1.0`, header lines, and an empty line.
//!
//! Servers do not validate a block, so names and values are arbitrary bytes, and data may follow the empty line. This
//! module never re-serializes a received block: each line is copied verbatim or prefixed.

#![expect(clippy::indexing_slicing, reason = "indexes come from searches of the same slice")]

pub mod markers;
mod sendable;
mod transform;

pub use sendable::{Unsendable, check};
pub use transform::{Condition, Stamp, Stamped, TtlPolicy, read_source, restore, ttl_nanos};

/// Names the author: 64 hex digits. A message that carries it came through rhio and is never published again.
pub const PUBLIC_KEY: &str = "X-Rhio-PublicKey";
/// Names the operation: the first 16 hex digits of its hash, `/`, and the record's index in it.
pub const OPERATION: &str = "X-Rhio-Operation";
/// The source position, as `<incarnation>/<sequence>/<timestamp in ns>`; see [`LogDescriptor::incarnation`]. Recovery reads it
/// to find the records that are already written, even from a log that the author has since lost.
///
/// [`LogDescriptor::incarnation`]: crate::log::descriptor::LogDescriptor::incarnation
pub const SOURCE: &str = "X-Rhio-Source";
/// The `Nats-Msg-Id` that the message had at its source.
pub const MSG_ID: &str = "X-Rhio-Msg-Id";
/// The prefix of rhio's own headers. It also escapes other headers, which preserves them but disables their effect.
pub const PREFIX: &str = "X-Rhio-";

/// The publishing application's signature.
pub const SIGNATURE: &str = "P2panda-Header";

/// Announces a blob by its hash, in 64 hex digits. A recipient of the message can request the blob.
pub const BLOB: &str = "Rhio-Blob";

/// The first line of a block.
pub const VERSION: &[u8] = b"NATS/1.0";
/// Terminates each line, and the block.
pub const CRLF: &[u8] = b"\r\n";

/// One line of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Line<'a> {
    /// The whole line, without its terminator.
    pub raw: &'a [u8],
    /// The bytes before the first colon; the whole line if it has none.
    pub name: &'a [u8],
    /// The bytes after the first colon, trimmed of whitespace.
    pub value: &'a [u8],
}

impl<'a> Line<'a> {
    fn read(raw: &'a [u8]) -> Self {
        let (name, value) = memchr::memchr(b':', raw).map_or((raw, &raw[..0]), |at| (&raw[..at], &raw[at + 1..]));
        Self { raw, name, value: value.trim_ascii() }
    }
}

/// The header lines that clients see, in order: those between the version line and the empty line.
pub fn lines(block: &[u8]) -> impl Iterator<Item = Line<'_>> {
    let mut rest = split_line(block).1;
    std::iter::from_fn(move || {
        let (raw, remainder) = split_line(rest);
        rest = remainder;
        (!raw.is_empty()).then(|| Line::read(raw))
    })
}

/// The value of the first header with this name, ignoring case.
pub fn get<'a>(block: &'a [u8], name: &str) -> Option<&'a [u8]> {
    lines(block).find(|line| line.name.eq_ignore_ascii_case(name.as_bytes())).map(|line| line.value)
}

/// The header flags that decide whether a message is replicated. rhio's and the signature's names are matched
/// case-insensitively, because some clients normalize header names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeaderFlags {
    /// rhio replicated the message here, so it is never published again.
    pub came_through_rhio: bool,
    /// The message is a JetStream schedule. It is not replicated, or it would run at both sites; the messages that it
    /// emits are. A server recognizes only the exact name with a value, and stores a schedule only where it runs it, or
    /// as a copy.
    pub is_schedule: bool,
    /// The message has an application signature, not yet verified: see [`signed`](crate::signed).
    pub is_signed: bool,
}

impl HeaderFlags {
    /// Scans a block in one pass.
    pub fn of(block: &[u8]) -> Self {
        let mut marks = Self::default();
        let mut schedule = None;
        for line in lines(block) {
            let is = |name: &str| line.name.eq_ignore_ascii_case(name.as_bytes());
            marks.came_through_rhio |= is(PUBLIC_KEY);
            marks.is_signed |= is(SIGNATURE);
            if line.name == b"Nats-Schedule" {
                // The first one counts.
                schedule = schedule.or(Some(!line.value.is_empty()));
            }
        }
        marks.is_schedule = schedule == Some(true);
        marks
    }
}

/// Whether the message is a server's marker for a key whose last value exceeded `max_age`. The marker applies to that
/// value only, and not to a later one from another writer. `block` is the source's header block.
///
/// A marker must also have a TTL and no payload, because applications may copy its headers to other messages.
pub fn is_max_age_marker(block: &[u8], payload: &[u8]) -> bool {
    payload.is_empty() && get(block, "Nats-Marker-Reason") == Some(b"MaxAge") && get(block, "Nats-TTL").is_some()
}

/// Encodes a header block; empty if there are no headers. Names and values must not contain line breaks.
pub fn block<'a>(headers: impl IntoIterator<Item = (&'a str, &'a str)>) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in headers {
        if block.is_empty() {
            block.extend_from_slice(b"NATS/1.0\r\n");
        }
        block.extend_from_slice(format!("{name}: {value}\r\n").as_bytes());
    }
    if !block.is_empty() {
        block.extend_from_slice(CRLF);
    }
    block
}

/// Splits off the first line, dropping its terminator.
fn split_line(block: &[u8]) -> (&[u8], &[u8]) {
    memchr::memmem::find(block, CRLF).map_or((block, &block[block.len()..]), |at| (&block[..at], &block[at + 2..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_preserve_raw_names_and_values() {
        let block = b"NATS/1.0\r\ntest header: a\r\nA:\xE9\r\na:  2 \r\nodd\r\n\r\nX: behind the end\r\n";
        let found: Vec<_> = lines(block).map(|line| (line.name, line.value)).collect();
        let expected: [(&[u8], &[u8]); 4] = [(b"test header", b"a"), (b"A", b"\xE9"), (b"a", b"2"), (b"odd", b"")];
        assert_eq!(found, expected);
        assert_eq!(get(block, "a"), Some(&b"\xE9"[..]));
        assert_eq!(get(block, "X"), None);
        assert_eq!(lines(b"").count(), 0);
        assert_eq!(lines(b"NATS/1.0\r\n\r\n").count(), 0);
    }

    #[test]
    fn flags_detect_replicated_scheduled_and_signed_messages() {
        let marks =
            |came_through_rhio, is_schedule, is_signed| HeaderFlags { came_through_rhio, is_schedule, is_signed };
        assert_eq!(HeaderFlags::of(b"NATS/1.0\r\nA: 1\r\nx-rhio-publickey: 0\r\n\r\n"), marks(true, false, false));
        assert_eq!(
            HeaderFlags::of(b"NATS/1.0\r\nNats-Schedule: @daily\r\np2panda-header\r\n\r\n"),
            marks(false, true, true)
        );
        for plain in ["nats-schedule: @daily", "Nats-Schedule:", "Nats-Schedule", "Nats-Schedule-Target: a"] {
            let block = format!("NATS/1.0\r\n{plain}\r\n\r\n");
            assert_eq!(
                HeaderFlags::of(block.as_bytes()),
                HeaderFlags::default(),
                "a server does not treat {plain} as a schedule"
            );
        }
        assert_eq!(HeaderFlags::of(b"NATS/1.0\r\nA: X-Rhio-PublicKey: 0\r\n\r\n"), HeaderFlags::default());
        assert_eq!(HeaderFlags::of(b""), HeaderFlags::default());
    }

    #[test]
    fn expiry_marker_is_distinguished_from_explicit_deletes() {
        let end = "NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\nNats-TTL: 1s\r\nNats-Rollup: sub\r\n\r\n";
        assert!(is_max_age_marker(end.as_bytes(), b""));
        assert!(!is_max_age_marker(end.as_bytes(), b"an order"), "an application copied the headers");
        let others = [end.replace("MaxAge", "Purge"), end.replace("MaxAge", "Remove"), end.replace("Nats-TTL", "A")];
        for other in others.iter().map(String::as_str).chain(["", "NATS/1.0\r\nKV-Operation: DEL\r\n\r\n"]) {
            assert!(!is_max_age_marker(other.as_bytes(), b""), "{other}");
        }
    }

    #[test]
    fn block_uses_the_nats_format() {
        assert_eq!(block([("A", "1"), ("b", "x y")]), b"NATS/1.0\r\nA: 1\r\nb: x y\r\n\r\n");
        assert_eq!(block([]), b"");
    }
}
