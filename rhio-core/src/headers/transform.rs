//! Rewrites a header block for the destination, and restores the source's block from the result.
//!
//! [`PUBLIC_KEY`], [`OPERATION`] and [`SOURCE`] are inserted after the first line. JetStream control headers must not
//! take effect a second time, so they are escaped with [`PREFIX`], as are [`MQTT_QOS`] and any line that resembles one
//! of rhio's. `Nats-Msg-Id:` becomes `X-Rhio-Msg-Id:`. `Nats-TTL` and `Nats-Rollup: sub` are kept where the destination
//! should apply them. Everything else is copied byte for byte.
//!
//! A conditional write adds one of [`CONDITIONS`] after rhio's headers, and the server stores it with the message. It is
//! unambiguous, because a source header of that name is escaped.
//!
//! Lines are split as the server splits them: it searches for a name and colon after any `CR LF`, even past the empty
//! line.
//!
//! The order of rhio's headers encodes the shape of the source block, so that it can be restored exactly:
//!
//! | order | the source's block |
//! | --- | --- |
//! | key, operation, source | has a first line: rhio's headers follow it |
//! | key, source, operation | none: the message has no headers, and rhio wrote the whole block |
//! | source, key, operation | has no `CR LF` at all: rhio wrote everything from the first one on |

#![expect(clippy::indexing_slicing, reason = "indexes come from searches of the same slice")]

use std::cell::LazyCell;

use super::{CRLF, HeaderFlags, Line, MSG_ID, OPERATION, PREFIX, PUBLIC_KEY, SOURCE, VERSION, split_line};
use crate::codec::{decimal, put_decimal};
use crate::id::{LocalSeq, OpHash, PublicKey, SourceSeq};
use crate::log::record::{MAX_HEADERS_LEN, Position};
use crate::notation;

/// Informational `Nats-` headers, which are copied unchanged. Any other may control a current or future server.
const INFORMATIONAL: [&str; 10] = [
    // Distinguishes a server's delete marker from an empty value.
    "Nats-Marker-Reason",
    "Nats-Service-Error",
    "Nats-Service-Error-Code",
    "Nats-Stream",
    "Nats-Subject",
    "Nats-Sequence",
    "Nats-Last-Sequence",
    "Nats-Time-Stamp",
    "Nats-Num-Pending",
    "Nats-Msg-Size",
];

/// Makes a write conditional on the sequence of the subject's last message.
const EXPECTED: &str = "Nats-Expected-Last-Subject-Sequence";

/// Makes a write conditional on the stream's last sequence.
const EXPECTED_IN_STREAM: &str = "Nats-Expected-Last-Sequence";

/// Makes a write conditional on the id being new within the stream's duplicate window.
const ID: &str = "Nats-Msg-Id";

const CONDITIONS: [&str; 3] = [EXPECTED, EXPECTED_IN_STREAM, ID];

/// What must hold for the server to store a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition<'a> {
    /// Its subject's last message has this sequence; 0 requires an empty subject.
    LastOfSubject(LocalSeq),
    /// The stream's last sequence is this one.
    LastOfStream(LocalSeq),
    /// It was not stored under this subject within the duplicate window.
    Unique(&'a [u8]),
}

/// The header with which a message removes earlier ones.
const ROLLUP: &str = "Nats-Rollup";

/// The QoS of an MQTT publish. Above 0, a server withholds the message from MQTT subscribers with QoS 1 or 2, because they get
/// it from the server's own MQTT stream. Only the source has it there.
const MQTT_QOS: &[u8] = b"Nmqtt-Pub:";

/// The shape of the source's header block.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// At least one terminated line.
    Lines,
    /// There is no block.
    None,
    /// A block without any `CR LF`.
    Unterminated,
}

impl Shape {
    fn of(block: &[u8]) -> Self {
        if block.is_empty() {
            Self::None
        } else if memchr::memmem::find(block, CRLF).is_some() {
            Self::Lines
        } else {
            Self::Unterminated
        }
    }

    fn order(self) -> [&'static str; 3] {
        match self {
            Self::Lines => [PUBLIC_KEY, OPERATION, SOURCE],
            Self::None => [PUBLIC_KEY, SOURCE, OPERATION],
            Self::Unterminated => [SOURCE, PUBLIC_KEY, OPERATION],
        }
    }
}

/// Which records keep their per-message TTL (`Nats-TTL`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlPolicy {
    /// None: the destination does not have `allow_msg_ttl`.
    None,
    /// Values, but not tombstones. The destination still holds the deleted value, which would reappear when the
    /// tombstone expired. A tombstone whose rollup is applied hides no value, and keeps its TTL.
    OfValues,
    /// All: the destination keeps one message per subject, so a tombstone hides no value.
    OfAll,
}

/// Adds rhio's headers to the records of one operation.
#[derive(Clone, Debug)]
pub struct Stamp {
    author: String,
    operation: String,
    incarnation: String,
    /// Sorted indexes of the records that keep `Nats-Rollup: sub`.
    rollups: Vec<usize>,
}

impl Stamp {
    /// Creates the stamp for `operation`. `incarnation` identifies the source stream.
    pub fn new(author: PublicKey, incarnation: &str, operation: OpHash) -> Self {
        let incarnation = incarnation.to_owned();
        Self { author: author.to_string(), operation: operation.mark(), incarnation, rollups: Vec::new() }
    }

    fn put_condition(&self, out: &mut Vec<u8>, condition: Condition<'_>, position: Position) {
        let name = match condition {
            Condition::LastOfSubject(_) => EXPECTED,
            Condition::LastOfStream(_) => EXPECTED_IN_STREAM,
            Condition::Unique(_) => ID,
        };
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(b": ");
        match condition {
            Condition::LastOfSubject(last) | Condition::LastOfStream(last) => put_decimal(out, last.0),
            // Two subscriptions may map one source message to different subjects of a stream.
            Condition::Unique(subject) => {
                let mut id = blake3::Hasher::new();
                id.update(self.incarnation.as_bytes());
                id.update(&position.seq.0.to_be_bytes());
                id.update(&position.time.to_be_bytes());
                id.update(subject);
                out.extend_from_slice(&id.finalize().to_hex().as_bytes()[..32]);
            }
        }
        out.extend_from_slice(CRLF);
    }

    /// Appends the block that a record gets at the destination.
    pub fn put(
        &self,
        out: &mut Vec<u8>,
        block: &[u8],
        index: usize,
        position: Position,
        lifetimes: TtlPolicy,
        condition: Option<Condition<'_>>,
    ) {
        let shape = Shape::of(block);
        let (first, rest) = if shape == Shape::None { (VERSION, &b""[..]) } else { split_line(block) };
        out.extend_from_slice(first);
        out.extend_from_slice(CRLF);
        for name in shape.order() {
            out.extend_from_slice(name.as_bytes());
            out.extend_from_slice(b": ");
            let number = |out: &mut Vec<u8>, number: u64| {
                out.push(b'/');
                put_decimal(out, number);
            };
            if name == PUBLIC_KEY {
                out.extend_from_slice(self.author.as_bytes());
            } else if name == OPERATION {
                out.extend_from_slice(self.operation.as_bytes());
                number(out, index as u64);
            } else {
                out.extend_from_slice(self.incarnation.as_bytes());
                number(out, position.seq.0);
                number(out, position.time);
            }
            out.extend_from_slice(CRLF);
        }
        if let Some(condition) = condition {
            self.put_condition(out, condition, position);
        }
        if shape != Shape::Lines {
            out.extend_from_slice(CRLF);
            return;
        }
        let rolls_up =
            self.rollups.binary_search(&index).is_ok() && super::lines(block).any(|line| is_subject_rollup(line.raw));
        let expires = match lifetimes {
            TtlPolicy::None => false,
            TtlPolicy::OfValues => rolls_up || !is_tombstone(block),
            TtlPolicy::OfAll => true,
        };
        // An application's signature covers `Nmqtt-Pub`. MQTT clients cannot sign.
        let is_signed = LazyCell::new(|| HeaderFlags::of(block).is_signed);
        each_line(rest, |line, end| {
            if rolls_up && is_subject_rollup(line) {
                out.extend_from_slice(line);
            } else if line.starts_with(MQTT_QOS) && !*is_signed {
                out.extend_from_slice(PREFIX.as_bytes());
                out.extend_from_slice(line);
            } else {
                put_line(out, line, expires);
            }
            out.extend_from_slice(end);
        });
    }

    /// Whether the rewritten block stays within [`MAX_HEADERS_LEN`].
    pub fn fits(&self, block: &[u8], index: usize, position: Position, lifetimes: TtlPolicy) -> bool {
        // The added headers and escape prefixes cannot push a block this small over the limit.
        if block.len() <= MAX_HEADERS_LEN / 3 {
            return true;
        }
        let mut stored = Vec::with_capacity(MAX_HEADERS_LEN);
        self.put(&mut stored, block, index, position, lifetimes, None);
        stored.len() <= MAX_HEADERS_LEN
    }

    /// Keeps `Nats-Rollup: sub` on the records at `indexes`, so that the destination applies it. Their subjects must
    /// have no wildcard: the server would purge every match.
    #[must_use]
    pub fn applying_rollups(mut self, indexes: &[usize]) -> Self {
        self.rollups = indexes.to_vec();
        self.rollups.sort_unstable();
        self
    }
}

/// Whether a server reads this line as a rollup of the message's own subject. It refuses a message with an unknown value.
fn is_subject_rollup(line: &[u8]) -> bool {
    let value = line.strip_prefix(ROLLUP.as_bytes()).and_then(|rest| rest.strip_prefix(b":"));
    let value = value.and_then(|value| std::str::from_utf8(value).ok());
    value.is_some_and(|value| value.trim_start_matches(' ').eq_ignore_ascii_case("sub"))
}

/// Whether the record deletes or supersedes its subject's earlier values.
fn is_tombstone(block: &[u8]) -> bool {
    let ends = [ROLLUP, "KV-Operation", "Nats-Marker-Reason"];
    super::lines(block).any(|line| ends.iter().any(|name| line.name.eq_ignore_ascii_case(name.as_bytes())))
}

/// The provenance that rhio's headers record for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamped<'a> {
    /// The author's public key, in hex digits.
    pub author: &'a [u8],
    /// The first 16 hex digits of the operation's hash.
    pub operation: &'a [u8],
    /// The record's index in it.
    pub index: u64,
    /// The source stream's incarnation.
    pub life: &'a [u8],
    /// The record's source position.
    pub position: Position,
}

impl<'a> Stamped<'a> {
    /// Reads the values of [`PUBLIC_KEY`], [`OPERATION`] and [`SOURCE`].
    fn read(author: &'a [u8], operation: &'a [u8], source: &'a [u8]) -> Option<Self> {
        let (operation, index) = split_once(operation)?;
        let (life, position) = read_source(source)?;
        Some(Self { author, operation, index: decimal(index)?, life, position })
    }
}

/// Parses a [`SOURCE`] value into the stream incarnation and the source position.
pub fn read_source(value: &[u8]) -> Option<(&[u8], Position)> {
    let (incarnation, position) = split_once(value)?;
    let (seq, time) = split_once(position)?;
    Some((incarnation, Position { seq: SourceSeq(decimal(seq)?), time: decimal(time)? }))
}

/// Recovers a record's source block and provenance; `None` if rhio did not write this block.
pub fn restore(block: &[u8]) -> Option<(Vec<u8>, Stamped<'_>)> {
    let (first, remainder) = split_line(block);
    let mut rest = remainder;
    let mut added = [Line::read(b""); 3];
    for line in &mut added {
        let (raw, remainder) = split_line(rest);
        (*line, rest) = (Line::read(raw), remainder);
    }
    let (next, remainder) = split_line(rest);
    if CONDITIONS.map(str::as_bytes).contains(&Line::read(next).name) {
        rest = remainder;
    }
    let names = added.map(|line| line.name);
    let shape = [Shape::Lines, Shape::None, Shape::Unterminated];
    let shape = shape.into_iter().find(|shape| shape.order().map(str::as_bytes) == names)?;
    let value = |name: &str| added.iter().find(|line| line.name == name.as_bytes()).map(|line| line.value);
    let origin = Stamped::read(value(PUBLIC_KEY)?, value(OPERATION)?, value(SOURCE)?)?;
    let mut source = Vec::with_capacity(block.len());
    match shape {
        Shape::None => {}
        Shape::Unterminated => source.extend_from_slice(first),
        Shape::Lines => {
            source.extend_from_slice(first);
            source.extend_from_slice(CRLF);
            each_line(rest, |line, end| {
                restore_line(&mut source, line);
                source.extend_from_slice(end);
            });
        }
    }
    Some((source, origin))
}

/// Visits each line with its terminator, which may be empty for the last line.
fn each_line<'a>(mut rest: &'a [u8], mut take: impl FnMut(&'a [u8], &'a [u8])) {
    while !rest.is_empty() {
        let (line, remainder) = split_line(rest);
        let end = &rest[line.len()..rest.len() - remainder.len()];
        take(line, end);
        rest = remainder;
    }
}

fn put_line(out: &mut Vec<u8>, line: &[u8], expires: bool) {
    if let Some(value) = line.strip_prefix(b"Nats-Msg-Id:") {
        out.extend_from_slice(MSG_ID.as_bytes());
        out.push(b':');
        return out.extend_from_slice(value);
    }
    if must_be_prefixed(line, expires) {
        out.extend_from_slice(PREFIX.as_bytes());
    }
    out.extend_from_slice(line);
}

/// Whether a line could control the server or be mistaken for one of rhio's. With `expires`, a valid TTL is exempt.
fn must_be_prefixed(line: &[u8], expires: bool) -> bool {
    if begins_with(line, PREFIX) {
        return true;
    }
    if !begins_with(line, "Nats-") {
        return false;
    }
    let name = Line::read(line).name;
    let is = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
    !(INFORMATIONAL.into_iter().any(is) || expires && is("Nats-TTL") && is_valid_ttl(&line[name.len()..]))
}

/// Whether `value`, starting at the colon, is a valid TTL: `never`, or at least one second. The destination rejects any
/// other, but a source without TTL support stores arbitrary values.
fn is_valid_ttl(value: &[u8]) -> bool {
    let Some(Ok(value)) = value.strip_prefix(b":").map(std::str::from_utf8) else { return false };
    let value = value.trim_start_matches(' ');
    value.eq_ignore_ascii_case("never") || ttl_nanos(value).is_some_and(|time| (1e9..9e18).contains(&time))
}

/// Reads a TTL, which is a number of seconds or a duration.
pub fn ttl_nanos(value: &str) -> Option<f64> {
    match decimal(value.as_bytes()) {
        Some(seconds) => Some(seconds as f64 * 1e9),
        None if has_go_syntax(value) => notation::nanoseconds(value).ok().map(|nanos| nanos as f64),
        None => None,
    }
}

/// Whether a duration keeps to what the server reads: Go's units, no spaces, and no more digits than a float has.
fn has_go_syntax(duration: &str) -> bool {
    const UNITS: [&str; 8] = ["h", "m", "s", "ms", "us", "µs", "μs", "ns"];
    let is_number = |c: char| c.is_ascii_digit() || c == '.';
    let mut units = duration.split(is_number).filter(|unit| !unit.is_empty());
    let mut numbers = duration.split(|c| !is_number(c));
    !duration.ends_with(is_number)
        && units.all(|unit| UNITS.contains(&unit))
        && numbers.all(|number| number.len() <= 15)
}

fn restore_line(out: &mut Vec<u8>, line: &[u8]) {
    let ours = line.strip_prefix(PREFIX.as_bytes());
    match ours.map(|rest| (rest, rest.strip_prefix(b"Msg-Id:"))) {
        Some((_, Some(value))) => {
            out.extend_from_slice(b"Nats-Msg-Id:");
            out.extend_from_slice(value);
        }
        Some((rest, None)) => out.extend_from_slice(rest),
        None => out.extend_from_slice(line),
    }
}

fn begins_with(line: &[u8], prefix: &str) -> bool {
    line.get(..prefix.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(prefix.as_bytes()))
}

fn split_once(text: &[u8]) -> Option<(&[u8], &[u8])> {
    memchr::memchr(b'/', text).map(|at| (&text[..at], &text[at + 1..]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const INCARNATION: &str = "0123456789abcdef";
    const POSITION: Position = Position { seq: SourceSeq(17), time: 1_790_000_000_000_000_001 };

    fn author() -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into()
    }

    fn stamp() -> Stamp {
        Stamp::new(author(), INCARNATION, OpHash::from_bytes([0xab; 32]))
    }

    fn rewritten(block: &[u8], lifetimes: TtlPolicy) -> Vec<u8> {
        let mut out = Vec::new();
        stamp().put(&mut out, block, 3, POSITION, lifetimes, None);
        out
    }

    fn added(order: Shape) -> String {
        let key = format!("X-Rhio-PublicKey: {}\r\n", author());
        let operation = "X-Rhio-Operation: abababababababab/3\r\n";
        let source = "X-Rhio-Source: 0123456789abcdef/17/1790000000000000001\r\n";
        match order {
            Shape::Lines => format!("{key}{operation}{source}"),
            Shape::None => format!("{key}{source}{operation}"),
            Shape::Unterminated => format!("{source}{key}{operation}"),
        }
    }

    #[test]
    fn rewritten_blocks_match_test_vectors() {
        let text = |block: &[u8]| String::from_utf8(rewritten(block, TtlPolicy::None)).unwrap();
        let lines = added(Shape::Lines);
        assert_eq!(
            text(b"NATS/1.0\r\nb: 2\r\nA:1\r\nb: 3\r\nnats-msg-id: x\r\nNats-Msg-Id:y\r\n\r\n"),
            format!("NATS/1.0\r\n{lines}b: 2\r\nA:1\r\nb: 3\r\nX-Rhio-nats-msg-id: x\r\nX-Rhio-Msg-Id:y\r\n\r\n")
        );
        assert_eq!(text(b""), format!("NATS/1.0\r\n{}\r\n", added(Shape::None)));
        assert_eq!(text(b"NATS/1.0\r\n\r\n"), format!("NATS/1.0\r\n{lines}\r\n"));
        assert_eq!(text(b"odd"), format!("odd\r\n{}\r\n", added(Shape::Unterminated)));
    }

    #[test]
    fn at_most_190_bytes_are_added() {
        let position = Position { seq: SourceSeq(99_999_999_999), time: 9_999_999_999_999_999_999 };
        let mut out = Vec::new();
        let block = b"NATS/1.0\r\nA: 1\r\n\r\n";
        stamp().put(&mut out, block, 1023, position, TtlPolicy::None, None);
        assert!(out.len() <= block.len() + 190, "{} bytes are added", out.len() - block.len());
    }

    #[test]
    fn restore_strips_the_write_condition() {
        for block in
            [&b"NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: 3\r\nA: 1\r\n\r\n"[..], b"", b"odd", b"odd\r\n"]
        {
            let mut out = Vec::new();
            stamp().put(&mut out, block, 3, POSITION, TtlPolicy::None, Some(Condition::LastOfSubject(LocalSeq(17))));
            let text = String::from_utf8_lossy(&out);
            assert_eq!(text.matches("\r\nNats-Expected-Last-Subject-Sequence: 17\r\n").count(), 1, "{text}");
            assert_eq!(text.matches("\r\nNats-").count(), 1, "{text}");
            assert_eq!(restore(&out).expect("rhio wrote the block").0, block);
        }
    }

    #[test]
    fn block_near_the_size_limit_does_not_fit() {
        let fits = |len: usize| {
            let block = format!("NATS/1.0\r\nA: {}\r\n\r\n", "v".repeat(len));
            stamp().fits(block.as_bytes(), 1023, POSITION, TtlPolicy::None)
        };
        assert!(fits(1) && fits(65_000) && !fits(65_400));
    }

    #[test]
    fn jetstream_control_headers_are_escaped() {
        let line = |line: &str, expires: bool| {
            let mut out = Vec::new();
            put_line(&mut out, line.as_bytes(), expires);
            String::from_utf8(out).unwrap()
        };
        for (source, destination) in [
            ("Content-Type: a", "Content-Type: a"),
            ("traceparent: a", "traceparent: a"),
            ("Nats-Msg-Id: a", "X-Rhio-Msg-Id: a"),
            ("nats-msg-id: a", "X-Rhio-nats-msg-id: a"),
            ("Nats-Msg-Id : a", "X-Rhio-Nats-Msg-Id : a"),
            ("Nats-Rollup: a", "X-Rhio-Nats-Rollup: a"),
            ("Nats-Expected-Stream: a", "X-Rhio-Nats-Expected-Stream: a"),
            ("Nats-Batch-Id: a", "X-Rhio-Nats-Batch-Id: a"),
            ("Nats-Schedule-Target: a", "X-Rhio-Nats-Schedule-Target: a"),
            ("Nats-Incr: a", "X-Rhio-Nats-Incr: a"),
            ("Nats-Stream-Source: a", "X-Rhio-Nats-Stream-Source: a"),
            ("Nats-TTL: 5s", "X-Rhio-Nats-TTL: 5s"),
            ("Nats-Something-Of-Tomorrow: a", "X-Rhio-Nats-Something-Of-Tomorrow: a"),
            ("Nats-Service-Error: a", "Nats-Service-Error: a"),
            ("Nats-Marker", "X-Rhio-Nats-Marker"),
            ("Nats-Marker-Reason: MaxAge", "Nats-Marker-Reason: MaxAge"),
            ("X-Rhio-Source: a", "X-Rhio-X-Rhio-Source: a"),
            ("x-rhio-anything: a", "X-Rhio-x-rhio-anything: a"),
        ] {
            assert_eq!(line(source, false), destination);
        }
        assert_eq!(line("Nats-TTL: 5s", true), "Nats-TTL: 5s");
        assert_eq!(line("Nats-TTL: 500ms", true), "X-Rhio-Nats-TTL: 500ms");
    }

    #[test]
    fn the_mqtt_qos_is_renamed_unless_signed_and_restored_from_either_name() {
        let block = b"NATS/1.0\r\nNmqtt-Pub:1\r\n\r\n";
        let stored = |name: &str| format!("NATS/1.0\r\n{}{name}:1\r\n\r\n", added(Shape::Lines)).into_bytes();
        assert_eq!(rewritten(block, TtlPolicy::None), stored("X-Rhio-Nmqtt-Pub"));
        for name in ["X-Rhio-Nmqtt-Pub", "Nmqtt-Pub"] {
            assert_eq!(restore(&stored(name)).unwrap().0, block);
        }
        let signed = rewritten(b"NATS/1.0\r\nP2panda-Header: x\r\nNmqtt-Pub:1\r\n\r\n", TtlPolicy::None);
        assert!(signed.ends_with(b"\r\nNmqtt-Pub:1\r\n\r\n"));
    }

    #[test]
    fn ttl_validation_matches_the_server() {
        let valid = "5,never,NEVER,1s,1h30m,1.5s,1000ms,1m0.5s,0.5h,1000000µs,900ms100ms";
        let invalid = ",0,-1,+5,5 ,1e3,500ms,0.9999999999s0.1ns,5x,1s5,1.2.3s,.s,s,-5s,999999999.99999999999ns,9999999h,1d,1m 5s,5.0";
        for (values, is_valid) in [(valid, true), (invalid, false)] {
            for value in values.split(',') {
                assert_eq!(is_valid_ttl(format!(":  {value}").as_bytes()), is_valid, "{value:?}");
            }
        }
        assert!(!is_valid_ttl(b"") && !is_valid_ttl(b": \xE9"));
    }

    #[test]
    fn tombstone_does_not_expire_before_the_deleted_value() {
        for (header, is_kept) in [
            ("Unit: kWh", true),
            ("KV-Operation: PURGE\r\nNats-Rollup: sub", false),
            ("kv-operation: DEL", false),
            ("Nats-Marker-Reason: MaxAge", false),
        ] {
            let block = format!("NATS/1.0\r\nNats-TTL: 2s\r\n{header}\r\n\r\n");
            // With one message per subject, a tombstone hides no value.
            for (lifetimes, is_kept) in [(TtlPolicy::OfValues, is_kept), (TtlPolicy::OfAll, true)] {
                let stored = String::from_utf8(rewritten(block.as_bytes(), lifetimes)).unwrap();
                assert_eq!(stored.contains("\r\nNats-TTL: 2s"), is_kept, "{stored}");
                assert_eq!(restore(stored.as_bytes()).unwrap().0, block.as_bytes());
            }
        }
    }

    #[test]
    fn only_the_subject_rollups_of_chosen_records_are_applied() {
        let stored = |index: usize, lines: &str| {
            let (block, mut out) = (format!("NATS/1.0\r\n{lines}\r\nNats-TTL: 2s\r\n\r\n"), Vec::new());
            stamp().applying_rollups(&[7, 3]).put(
                &mut out,
                block.as_bytes(),
                index,
                POSITION,
                TtlPolicy::OfValues,
                None,
            );
            assert_eq!(restore(&out).unwrap().0, block.as_bytes());
            let text = String::from_utf8(out).unwrap();
            text.lines().filter(|line| line.starts_with("Nats-")).collect::<Vec<_>>().join(", ")
        };
        assert_eq!(stored(3, "Nats-Rollup: sub"), "Nats-Rollup: sub, Nats-TTL: 2s");
        assert_eq!(stored(7, "Nats-Rollup: all\r\nNats-Rollup:SUB"), "Nats-Rollup:SUB, Nats-TTL: 2s");
        assert_eq!(stored(4, "Nats-Rollup: sub"), "");
        for other in ["Nats-Rollup: all", "Nats-Rollup: sub ", "Nats-Rollup: sub,all", "nats-rollup: sub"] {
            assert_eq!(stored(3, other), "", "{other}");
        }
    }

    #[test]
    fn control_header_after_the_empty_line_is_escaped() {
        let block = rewritten(b"NATS/1.0\r\n\r\nNats-Rollup: all\r\n", TtlPolicy::None);
        assert!(block.ends_with(b"\r\n\r\nX-Rhio-Nats-Rollup: all\r\n"));
    }

    #[test]
    fn a_block_that_rhio_has_not_written_is_not_restored() {
        let good = rewritten(b"NATS/1.0\r\nA: 1\r\n\r\n", TtlPolicy::None);
        assert!(restore(&good).is_some());
        assert_eq!(restore(b""), None);
        assert_eq!(restore(b"NATS/1.0\r\nA: 1\r\n\r\n"), None);
        let text = String::from_utf8(good).unwrap();
        assert_eq!(restore(text.replace("/17/", "/x/").as_bytes()), None);
        assert_eq!(restore(text.replace("X-Rhio-Source", "X-Rhio-source").as_bytes()), None);
    }

    /// Blocks that mix server and rhio header names, in any case, with separators and stray bytes.
    fn blocks() -> impl Strategy<Value = Vec<u8>> {
        let piece = prop_oneof![
            3 => Just(b"\r\n".to_vec()),
            1 => Just(b"NATS/1.0".to_vec()),
            2 => "(?i)(Nats-(Msg-Id|TTL|Rollup|Subject|X)|X-Rhio-(Msg-Id|PublicKey|Source|Operation|Nats-Msg-Id|Z)|A|)"
                .prop_map(String::into_bytes),
            2 => prop::sample::select(vec![&b":"[..], b": ", b" ", b"\r", b"\n", b"\xE9", b"\0", b"v", b"/1/2"])
                .prop_map(<[u8]>::to_vec),
        ];
        prop::collection::vec(piece, 0..24).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn any_block_round_trips(block in blocks(), expires in any::<bool>()) {
            let stored = rewritten(&block, if expires { TtlPolicy::OfAll } else { TtlPolicy::None });
            let (source, origin) = restore(&stored).unwrap();
            prop_assert_eq!(source, block);
            let author = author().to_string();
            prop_assert_eq!(origin.author, author.as_bytes());
            prop_assert_eq!((origin.operation, origin.index), (&b"abababababababab"[..], 3));
            prop_assert_eq!((origin.life, origin.position), (INCARNATION.as_bytes(), POSITION));
        }

        #[test]
        fn any_block_round_trips_with_a_condition(block in blocks()) {
            for condition in [Condition::LastOfStream(LocalSeq(7)), Condition::Unique(b"s.x")] {
                let mut stored = Vec::new();
                stamp().put(&mut stored, &block, 3, POSITION, TtlPolicy::None, Some(condition));
                prop_assert_eq!(&restore(&stored).unwrap().0, &block);
            }
        }

        #[test]
        fn no_control_header_reaches_the_destination(block in blocks()) {
            let stored = rewritten(&block, TtlPolicy::None);
            for at in (2..stored.len()).filter(|at| stored[..*at].ends_with(CRLF)) {
                let line = String::from_utf8_lossy(&stored[at..]).to_ascii_lowercase();
                prop_assert!(!line.starts_with("nats-") || line.starts_with("nats-subject"), "{line}");
            }
        }

        #[test]
        fn garbage_never_panics(block in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = restore(&block);
        }
    }
}
