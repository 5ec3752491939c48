//! What becomes of a message's block of headers where it arrives, and how the block at the source is got back from
//! that.
//!
//! Behind the block's first line come three of rhio's own: [`PUBLIC_KEY`], [`OPERATION`] and [`SOURCE`]. What steered
//! JetStream at the source must not steer it again: such a line, and any that looks like one of rhio's own, gets
//! [`PREFIX`] put before it, and `Nats-Msg-Id:` becomes `X-Rhio-Msg-Id:`. All else stays as it is, byte for byte.
//! `Nats-TTL` and `Nats-Rollup: sub` stay too, where the destination is to apply them. [`MQTT_QOS`] gets the prefix as well.
//!
//! Where a record may only follow what was last under its subject, [`EXPECTED`] comes behind ours. It is a condition for the
//! server, which keeps it in the message. No line of the source has that name here, so it is told apart.
//!
//! Lines are told apart as a server does it: anything between two `CR LF`, wherever in the block. A server finds a
//! header by its name and colon behind a `CR LF`, and does not stop at the empty line.
//!
//! The order of rhio's lines tells how the block at the source began, so that it is got back to the byte:
//!
//! | order | the source's block |
//! | --- | --- |
//! | key, operation, source | has a first line: ours are put behind it |
//! | key, source, operation | none: the message has no headers, and all of the block is ours |
//! | source, key, operation | has no `CR LF` at all: everything from the first one on is ours |

#![expect(clippy::indexing_slicing, reason = "cut where something was found")]

use std::cell::LazyCell;

use super::{CRLF, Line, MSG_ID, Marks, OPERATION, PREFIX, PUBLIC_KEY, SOURCE, VERSION, split_line};
use crate::codec::{decimal, put_decimal};
use crate::id::{LocalSeq, OpHash, PublicKey, SourceSeq};
use crate::log::record::{MAX_HEADERS_LEN, Position};

/// `Nats-` headers that only inform, so that they travel unchanged. Every other one may steer a server, today's or a
/// later one.
const HARMLESS: [&str; 10] = [
    // Why a server put an end to a key. What it says is what makes the message an end rather than an empty value.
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

/// The number that the last message under the subject must have, for the server to store this one.
const EXPECTED: &str = "Nats-Expected-Last-Subject-Sequence";

/// The header with which a message removes earlier ones.
const ROLLUP: &str = "Nats-Rollup";

/// The QoS of an MQTT publish. Above 0, a server withholds the message from MQTT subscribers with QoS 1 or 2, because they get
/// it from the server's own MQTT stream. Only the source has it there.
const MQTT_QOS: &[u8] = b"Nmqtt-Pub:";

/// How the source's block begins.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// A first line, and more.
    Lines,
    /// There is no block.
    None,
    /// A block without an end of a line.
    Unended,
}

impl Shape {
    fn of(block: &[u8]) -> Self {
        if block.is_empty() {
            Self::None
        } else if memchr::memmem::find(block, CRLF).is_some() {
            Self::Lines
        } else {
            Self::Unended
        }
    }

    fn order(self) -> [&'static str; 3] {
        match self {
            Self::Lines => [PUBLIC_KEY, OPERATION, SOURCE],
            Self::None => [PUBLIC_KEY, SOURCE, OPERATION],
            Self::Unended => [SOURCE, PUBLIC_KEY, OPERATION],
        }
    }
}

/// Which records keep the lifetime that they have of their own (`Nats-TTL`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetimes {
    /// None: the local stream takes no lifetimes (`allow_msg_ttl`).
    None,
    /// Values. The end of a key stays: at its source what it ends is gone; at the destination that is still there below, and
    /// would be the newest again as soon as the end had expired. One whose rollup is applied has nothing below it, and expires.
    OfValues,
    /// All: the local stream keeps one message of each subject, so nothing is below an end.
    OfAll,
}

/// What the headers that rhio adds to an operation's records have in common.
#[derive(Clone, Debug)]
pub struct Stamp {
    author: String,
    operation: String,
    life: String,
    /// Sorted indexes of the records that keep `Nats-Rollup: sub`.
    rollups: Vec<usize>,
}

impl Stamp {
    /// For the records of one operation. `life` is the life of the author's stream.
    pub fn new(author: PublicKey, life: &str, operation: OpHash) -> Self {
        Self { author: author.to_string(), operation: operation.mark(), life: life.to_owned(), rollups: Vec::new() }
    }

    /// The same, where the records with these indexes keep `Nats-Rollup: sub`, so that the destination applies it. Their subjects
    /// must have no wildcard: the server would purge all that it matches.
    #[doc(hidden)]
    #[must_use]
    pub fn applying_rollups(mut self, indexes: &[usize]) -> Self {
        self.rollups = indexes.to_vec();
        self.rollups.sort_unstable();
        self
    }

    /// Appends the block that a record gets at the destination.
    pub fn put(&self, out: &mut Vec<u8>, block: &[u8], index: usize, position: Position, lifetimes: Lifetimes) {
        self.put_behind(out, block, index, position, lifetimes, None);
    }

    /// The same for a record that is stored only if the last message under its subject has the number `last`; 0 for none.
    pub fn put_behind(
        &self,
        out: &mut Vec<u8>,
        block: &[u8],
        index: usize,
        position: Position,
        lifetimes: Lifetimes,
        last: Option<LocalSeq>,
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
                out.extend_from_slice(self.life.as_bytes());
                number(out, position.seq.0);
                number(out, position.time);
            }
            out.extend_from_slice(CRLF);
        }
        if let Some(last) = last {
            out.extend_from_slice(EXPECTED.as_bytes());
            out.extend_from_slice(b": ");
            put_decimal(out, last.0);
            out.extend_from_slice(CRLF);
        }
        if shape != Shape::Lines {
            out.extend_from_slice(CRLF);
            return;
        }
        let rolls_up =
            self.rollups.binary_search(&index).is_ok() && super::lines(block).any(|line| is_subject_rollup(line.raw));
        let expires = match lifetimes {
            Lifetimes::None => false,
            Lifetimes::OfValues => rolls_up || !ends_a_key(block),
            Lifetimes::OfAll => true,
        };
        // An application's signature covers `Nmqtt-Pub`. MQTT clients cannot sign.
        let is_signed = LazyCell::new(|| Marks::of(block).is_signed);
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

    /// Whether NATS takes the block that a record gets at the destination.
    pub fn has_room(&self, block: &[u8], index: usize, position: Position, lifetimes: Lifetimes) -> bool {
        // What is added, and what is put before names that must not steer JetStream again, at most doubles it.
        if block.len() <= MAX_HEADERS_LEN / 3 {
            return true;
        }
        let mut stored = Vec::with_capacity(MAX_HEADERS_LEN);
        self.put(&mut stored, block, index, position, lifetimes);
        stored.len() <= MAX_HEADERS_LEN
    }
}

/// Whether a server reads this line as a rollup of the message's own subject. It refuses a message with an unknown value.
fn is_subject_rollup(line: &[u8]) -> bool {
    let value = line.strip_prefix(ROLLUP.as_bytes()).and_then(|rest| rest.strip_prefix(b":"));
    let value = value.and_then(|value| std::str::from_utf8(value).ok());
    value.is_some_and(|value| value.trim_start_matches(' ').eq_ignore_ascii_case("sub"))
}

/// Whether a record says that what its subject had before is over.
fn ends_a_key(block: &[u8]) -> bool {
    let ends = [ROLLUP, "KV-Operation", "Nats-Marker-Reason"];
    super::lines(block).any(|line| ends.iter().any(|name| line.name.eq_ignore_ascii_case(name.as_bytes())))
}

/// What the headers that rhio added say about a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamped<'a> {
    /// The author's public key, in hex digits.
    pub author: &'a [u8],
    /// What names the operation.
    pub operation: &'a [u8],
    /// The record's index in it.
    pub index: u64,
    /// The life of the author's stream.
    pub life: &'a [u8],
    /// Where and when that stream stored it.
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

/// Reads the value of [`SOURCE`]: the life of the author's stream, and the place there.
pub fn read_source(value: &[u8]) -> Option<(&[u8], Position)> {
    let (life, place) = split_once(value)?;
    let (seq, time) = split_once(place)?;
    Some((life, Position { seq: SourceSeq(decimal(seq)?), time: decimal(time)? }))
}

/// The block that a record had at its source, and what rhio had added; `None` for a block that rhio has not written.
pub fn restore(block: &[u8]) -> Option<(Vec<u8>, Stamped<'_>)> {
    let (first, behind) = split_line(block);
    let mut rest = behind;
    let mut added = [Line::read(b""); 3];
    for line in &mut added {
        let (raw, behind) = split_line(rest);
        (*line, rest) = (Line::read(raw), behind);
    }
    let (next, behind) = split_line(rest);
    if Line::read(next).name == EXPECTED.as_bytes() {
        rest = behind;
    }
    let names = added.map(|line| line.name);
    let shape = [Shape::Lines, Shape::None, Shape::Unended];
    let shape = shape.into_iter().find(|shape| shape.order().map(str::as_bytes) == names)?;
    let value = |name: &str| added.iter().find(|line| line.name == name.as_bytes()).map(|line| line.value);
    let origin = Stamped::read(value(PUBLIC_KEY)?, value(OPERATION)?, value(SOURCE)?)?;
    let mut source = Vec::with_capacity(block.len());
    match shape {
        Shape::None => {}
        Shape::Unended => source.extend_from_slice(first),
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

/// Gives each line and its end; the last one may have none.
fn each_line<'a>(mut rest: &'a [u8], mut take: impl FnMut(&'a [u8], &'a [u8])) {
    while !rest.is_empty() {
        let (line, behind) = split_line(rest);
        let end = &rest[line.len()..rest.len() - behind.len()];
        take(line, end);
        rest = behind;
    }
}

fn put_line(out: &mut Vec<u8>, line: &[u8], expires: bool) {
    match line.strip_prefix(b"Nats-Msg-Id:") {
        Some(value) => {
            out.extend_from_slice(MSG_ID.as_bytes());
            out.push(b':');
            out.extend_from_slice(value);
        }
        None => {
            if must_be_prefixed(line, expires) {
                out.extend_from_slice(PREFIX.as_bytes());
            }
            out.extend_from_slice(line);
        }
    }
}

/// Whether a line could steer a server, or be taken for one of rhio's own. A record that `expires` keeps its lifetime.
fn must_be_prefixed(line: &[u8], expires: bool) -> bool {
    if begins_with(line, PREFIX) {
        return true;
    }
    if !begins_with(line, "Nats-") {
        return false;
    }
    let name = Line::read(line).name;
    let is = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
    !(HARMLESS.into_iter().any(is) || expires && is("Nats-TTL") && is_lifetime(&line[name.len()..]))
}

/// Whether a server takes this, from the colon on, for the lifetime of a message: `never`, or a second at least. With any other
/// it refuses the message; but one that knows no lifetimes has stored whatever an app wrote there.
fn is_lifetime(value: &[u8]) -> bool {
    let Some(Ok(value)) = value.strip_prefix(b":").map(std::str::from_utf8) else { return false };
    let value = value.trim_start_matches(' ');
    let nanoseconds = match decimal(value.as_bytes()) {
        Some(seconds) => Some(seconds as f64 * 1e9),
        None => nanoseconds(value),
    };
    value.eq_ignore_ascii_case("never") || nanoseconds.is_some_and(|time| (1e9..9e18).contains(&time))
}

/// Reads a duration as Go writes it, such as `1h30m` or `1.5s`. `None` also for one with more digits than a float has.
fn nanoseconds(duration: &str) -> Option<f64> {
    let is_number = |c: char| c.is_ascii_digit() || c == '.';
    let (mut rest, mut sum) = (duration, 0.0);
    while !rest.is_empty() {
        let (number, behind) = rest.split_at(rest.find(|c: char| !is_number(c)).filter(|len| *len <= 15)?);
        let (unit, behind) = behind.split_at(behind.find(is_number).unwrap_or(behind.len()));
        let unit = match unit {
            "h" => 3.6e12,
            "m" => 6e10,
            "s" => 1e9,
            "ms" => 1e6,
            "us" | "µs" | "μs" => 1e3,
            "ns" => 1.0,
            _ => return None,
        };
        sum += (number.parse::<f64>().ok()? * unit).floor();
        rest = behind;
    }
    Some(sum)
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

    const LIFE: &str = "0123456789abcdef";
    const POSITION: Position = Position { seq: SourceSeq(17), time: 1_790_000_000_000_000_001 };

    fn author() -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into()
    }

    fn stamp() -> Stamp {
        Stamp::new(author(), LIFE, OpHash::from_bytes([0xab; 32]))
    }

    fn there(block: &[u8], lifetimes: Lifetimes) -> Vec<u8> {
        let mut out = Vec::new();
        stamp().put(&mut out, block, 3, POSITION, lifetimes);
        out
    }

    fn added(order: Shape) -> String {
        let key = format!("X-Rhio-PublicKey: {}\r\n", author());
        let operation = "X-Rhio-Operation: abababababababab/3\r\n";
        let source = "X-Rhio-Source: 0123456789abcdef/17/1790000000000000001\r\n";
        match order {
            Shape::Lines => format!("{key}{operation}{source}"),
            Shape::None => format!("{key}{source}{operation}"),
            Shape::Unended => format!("{source}{key}{operation}"),
        }
    }

    #[test]
    fn the_blocks_are_the_ones_that_were_agreed() {
        let text = |block: &[u8]| String::from_utf8(there(block, Lifetimes::None)).unwrap();
        let lines = added(Shape::Lines);
        assert_eq!(
            text(b"NATS/1.0\r\nb: 2\r\nA:1\r\nb: 3\r\nnats-msg-id: x\r\nNats-Msg-Id:y\r\n\r\n"),
            format!("NATS/1.0\r\n{lines}b: 2\r\nA:1\r\nb: 3\r\nX-Rhio-nats-msg-id: x\r\nX-Rhio-Msg-Id:y\r\n\r\n")
        );
        assert_eq!(text(b""), format!("NATS/1.0\r\n{}\r\n", added(Shape::None)));
        assert_eq!(text(b"NATS/1.0\r\n\r\n"), format!("NATS/1.0\r\n{lines}\r\n"));
        assert_eq!(text(b"odd"), format!("odd\r\n{}\r\n", added(Shape::Unended)));
    }

    #[test]
    fn at_most_190_bytes_are_added() {
        let position = Position { seq: SourceSeq(99_999_999_999), time: 9_999_999_999_999_999_999 };
        let mut out = Vec::new();
        let block = b"NATS/1.0\r\nA: 1\r\n\r\n";
        stamp().put(&mut out, block, 1023, position, Lifetimes::None);
        assert!(out.len() <= block.len() + 190, "{} bytes are added", out.len() - block.len());
    }

    #[test]
    fn a_condition_is_no_part_of_what_the_source_had() {
        for block in
            [&b"NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: 3\r\nA: 1\r\n\r\n"[..], b"", b"odd", b"odd\r\n"]
        {
            let mut out = Vec::new();
            stamp().put_behind(&mut out, block, 3, POSITION, Lifetimes::None, Some(LocalSeq(17)));
            let text = String::from_utf8_lossy(&out);
            assert_eq!(text.matches("\r\nNats-Expected-Last-Subject-Sequence: 17\r\n").count(), 1, "{text}");
            assert_eq!(text.matches("\r\nNats-").count(), 1, "{text}");
            assert_eq!(restore(&out).expect("rhio's").0, block);
        }
    }

    #[test]
    fn headers_that_leave_no_room_for_more_are_known() {
        let has_room = |len: usize| {
            let block = format!("NATS/1.0\r\nA: {}\r\n\r\n", "v".repeat(len));
            stamp().has_room(block.as_bytes(), 1023, POSITION, Lifetimes::None)
        };
        assert!(has_room(1) && has_room(65_000) && !has_room(65_400));
    }

    #[test]
    fn what_steers_jetstream_is_kept_without_its_effect() {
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
        assert_eq!(there(block, Lifetimes::None), stored("X-Rhio-Nmqtt-Pub"));
        for name in ["X-Rhio-Nmqtt-Pub", "Nmqtt-Pub"] {
            assert_eq!(restore(&stored(name)).unwrap().0, block);
        }
        let signed = there(b"NATS/1.0\r\nP2panda-Header: x\r\nNmqtt-Pub:1\r\n\r\n", Lifetimes::None);
        assert!(signed.ends_with(b"\r\nNmqtt-Pub:1\r\n\r\n"));
    }

    #[test]
    fn a_lifetime_is_what_a_server_takes_for_one() {
        let takes = "5,never,NEVER,1s,1h30m,1.5s,1000ms,1m0.5s,0.5h,1000000µs,900ms100ms";
        let refuses =
            ",0,-1,+5,5 ,1e3,500ms,0.9999999999s0.1ns,5x,1s5,1.2.3s,.s,s,-5s,999999999.99999999999ns,9999999h";
        for (values, is_taken) in [(takes, true), (refuses, false)] {
            for value in values.split(',') {
                assert_eq!(is_lifetime(format!(":  {value}").as_bytes()), is_taken, "{value:?}");
            }
        }
        assert!(!is_lifetime(b"") && !is_lifetime(b": \xE9"));
    }

    #[test]
    fn the_end_of_a_key_does_not_expire_before_what_it_ends() {
        for (header, is_kept) in [
            ("Unit: kWh", true),
            ("KV-Operation: PURGE\r\nNats-Rollup: sub", false),
            ("kv-operation: DEL", false),
            ("Nats-Marker-Reason: MaxAge", false),
        ] {
            let block = format!("NATS/1.0\r\nNats-TTL: 2s\r\n{header}\r\n\r\n");
            // Where one message of each subject is kept, nothing is left that it ends.
            for (lifetimes, is_kept) in [(Lifetimes::OfValues, is_kept), (Lifetimes::OfAll, true)] {
                let stored = String::from_utf8(there(block.as_bytes(), lifetimes)).unwrap();
                assert_eq!(stored.contains("\r\nNats-TTL: 2s"), is_kept, "{stored}");
                assert_eq!(restore(stored.as_bytes()).unwrap().0, block.as_bytes());
            }
        }
    }

    #[test]
    fn only_the_subject_rollups_of_chosen_records_are_applied() {
        let stored = |index: usize, lines: &str| {
            let (block, mut out) = (format!("NATS/1.0\r\n{lines}\r\nNats-TTL: 2s\r\n\r\n"), Vec::new());
            stamp().applying_rollups(&[7, 3]).put(&mut out, block.as_bytes(), index, POSITION, Lifetimes::OfValues);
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
    fn a_header_behind_the_empty_line_steers_nothing_either() {
        let block = there(b"NATS/1.0\r\n\r\nNats-Rollup: all\r\n", Lifetimes::None);
        assert!(block.ends_with(b"\r\n\r\nX-Rhio-Nats-Rollup: all\r\n"));
    }

    #[test]
    fn a_block_that_rhio_has_not_written_is_not_restored() {
        let good = there(b"NATS/1.0\r\nA: 1\r\n\r\n", Lifetimes::None);
        assert!(restore(&good).is_some());
        assert_eq!(restore(b""), None);
        assert_eq!(restore(b"NATS/1.0\r\nA: 1\r\n\r\n"), None);
        let text = String::from_utf8(good).unwrap();
        assert_eq!(restore(text.replace("/17/", "/x/").as_bytes()), None);
        assert_eq!(restore(text.replace("X-Rhio-Source", "X-Rhio-source").as_bytes()), None);
    }

    /// Blocks made of what a server or rhio looks for, in every spelling, with anything between.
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
        fn whatever_a_block_is_the_stored_one_gives_it_back(block in blocks(), expires in any::<bool>()) {
            let stored = there(&block, if expires { Lifetimes::OfAll } else { Lifetimes::None });
            let (source, origin) = restore(&stored).unwrap();
            prop_assert_eq!(source, block);
            let author = author().to_string();
            prop_assert_eq!(origin.author, author.as_bytes());
            prop_assert_eq!((origin.operation, origin.index), (&b"abababababababab"[..], 3));
            prop_assert_eq!((origin.life, origin.position), (LIFE.as_bytes(), POSITION));
        }

        #[test]
        fn nothing_steers_the_local_jetstream(block in blocks()) {
            let stored = there(&block, Lifetimes::None);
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
