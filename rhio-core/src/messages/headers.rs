//! Blocks of headers: `NATS/1.0`, lines, an empty line. No server checks them, so anything may be in there, also behind
//! the empty line, and names and values are bytes. They are looked into here and never written anew: a line is taken
//! over as it is, or gets something put before it.

#![expect(clippy::indexing_slicing, reason = "cut where something was found")]

mod sendable;
mod transform;

pub use sendable::{Unsendable, check};
pub use transform::{Lifetimes, Stamp, Stamped, read_source, restore};

/// Names the author: 64 hex digits. A message that carries it came through rhio and is never published again.
pub const PUBLIC_KEY: &str = "X-Rhio-PublicKey";
/// Names the operation: the first 16 hex digits of its hash, `/`, and the record's index in it.
pub const OPERATION: &str = "X-Rhio-Operation";
/// Names the place at the author: the life of the author's stream ([`LogDescriptor::life`]), `/`, the sequence number
/// there, `/`, and the time there in nanoseconds. This is what a restart reads back to learn what has been written
/// already, also under a log that the author has forgotten since.
///
/// [`LogDescriptor::life`]: crate::log::descriptor::LogDescriptor::life
pub const SOURCE: &str = "X-Rhio-Source";
/// The `Nats-Msg-Id` that the message had at its source.
pub const MSG_ID: &str = "X-Rhio-Msg-Id";
/// What the names of rhio's own headers begin with, and what is put before others to keep them without their effect.
pub const PREFIX: &str = "X-Rhio-";

/// The signature of the app that has sent a message.
pub const SIGNATURE: &str = "P2panda-Header";

/// Names a blob: 64 hex digits. Whoever hears the message can have it brought.
pub const BLOB: &str = "Rhio-Blob";

/// What a block begins with.
pub const VERSION: &[u8] = b"NATS/1.0";
/// What ends a line, and the block.
pub const CRLF: &[u8] = b"\r\n";

/// One line of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Line<'a> {
    /// All of it, without its end.
    pub raw: &'a [u8],
    /// What is before the colon; the whole line when it has none.
    pub name: &'a [u8],
    /// What is behind the colon, without white space around it.
    pub value: &'a [u8],
}

impl<'a> Line<'a> {
    fn read(raw: &'a [u8]) -> Self {
        let (name, value) = memchr::memchr(b':', raw).map_or((raw, &raw[..0]), |at| (&raw[..at], &raw[at + 1..]));
        Self { raw, name, value: value.trim_ascii() }
    }
}

/// The lines of a block in their order, without its first one, up to the empty line: those that clients see.
pub fn lines(block: &[u8]) -> impl Iterator<Item = Line<'_>> {
    let mut rest = split_line(block).1;
    std::iter::from_fn(move || {
        let (raw, behind) = split_line(rest);
        rest = behind;
        (!raw.is_empty()).then(|| Line::read(raw))
    })
}

/// The value of the first line with this name, in whatever case.
pub fn get<'a>(block: &'a [u8], name: &str) -> Option<&'a [u8]> {
    lines(block).find(|line| line.name.eq_ignore_ascii_case(name.as_bytes())).map(|line| line.value)
}

/// What headers say that decides whether a message is published to others. What rhio and apps look for counts in whatever case:
/// some clients write names their own way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// It came through rhio, so it is never published again.
    pub came_through_rhio: bool,
    /// It is an instruction to JetStream to send others at some time. Those are messages of their own; the instruction
    /// stays where it is, for at two places it would be carried out twice. A server takes only the exact name with a value for
    /// one, and stores it only where it carries it out, or as a copy.
    pub is_schedule: bool,
    /// An app has signed it, or somebody says so: see [`signed`](crate::messages::signed).
    pub is_signed: bool,
}

impl Marks {
    /// Looks through a block once.
    pub fn of(block: &[u8]) -> Self {
        let (mut marks, mut schedule) = (Self::default(), None);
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

/// Whether a server wrote this message by itself, to put an end to a key whose last value had become too old. It is about that
/// value, and about none that somebody else has written since. `block` is as the message had it at its source.
///
/// Such a message has a lifetime and no payload. Apps pass on headers as they found them, and a header alone makes no end.
pub fn ends_by_age(block: &[u8], payload: &[u8]) -> bool {
    payload.is_empty() && get(block, "Nats-Marker-Reason") == Some(b"MaxAge") && get(block, "Nats-TTL").is_some()
}

/// The block of a message with these headers; empty for none. What ends a line must not be in them.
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

/// A line without its end, and what is behind it.
fn split_line(block: &[u8]) -> (&[u8], &[u8]) {
    memchr::memmem::find(block, CRLF).map_or((block, &block[block.len()..]), |at| (&block[..at], &block[at + 2..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_given_as_they_are() {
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
    fn what_decides_about_publishing_is_known() {
        let marks = |came_through_rhio, is_schedule, is_signed| Marks { came_through_rhio, is_schedule, is_signed };
        assert_eq!(Marks::of(b"NATS/1.0\r\nA: 1\r\nx-rhio-publickey: 0\r\n\r\n"), marks(true, false, false));
        assert_eq!(Marks::of(b"NATS/1.0\r\nNats-Schedule: @daily\r\np2panda-header\r\n\r\n"), marks(false, true, true));
        for plain in ["nats-schedule: @daily", "Nats-Schedule:", "Nats-Schedule", "Nats-Schedule-Target: a"] {
            let block = format!("NATS/1.0\r\n{plain}\r\n\r\n");
            assert_eq!(Marks::of(block.as_bytes()), Marks::default(), "to a server {plain} means nothing");
        }
        assert_eq!(Marks::of(b"NATS/1.0\r\nA: X-Rhio-PublicKey: 0\r\n\r\n"), Marks::default());
        assert_eq!(Marks::of(b""), Marks::default());
    }

    #[test]
    fn an_end_by_age_is_told_from_one_that_somebody_wanted() {
        let end = "NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\nNats-TTL: 1s\r\nNats-Rollup: sub\r\n\r\n";
        assert!(ends_by_age(end.as_bytes(), b""));
        assert!(!ends_by_age(end.as_bytes(), b"an order"), "an app has passed on the headers");
        let others = [end.replace("MaxAge", "Purge"), end.replace("MaxAge", "Remove"), end.replace("Nats-TTL", "A")];
        for other in others.iter().map(String::as_str).chain(["", "NATS/1.0\r\nKV-Operation: DEL\r\n\r\n"]) {
            assert!(!ends_by_age(other.as_bytes(), b""), "{other}");
        }
    }

    #[test]
    fn a_block_is_written_as_nats_has_it() {
        assert_eq!(block([("A", "1"), ("b", "x y")]), b"NATS/1.0\r\nA: 1\r\nb: x y\r\n\r\n");
        assert_eq!(block([]), b"");
    }
}
