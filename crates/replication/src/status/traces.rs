//! OpenTelemetry tracing: the path of one batch of messages through the author and its subscribers is one trace.
//!
//! The author signs a batch as an operation, and both sides commit that to rhio's JetStream state stream. Every node
//! derives the same trace id and root span id from the operation's hash, so no context is sent between nodes. The
//! author emits the root span, and other nodes use it as their spans' parent. Applications' W3C `traceparent` headers
//! become links.
//!
//! While tracing is off, each call here costs one branch. See `docs/operations/tracing.md`.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::trace::v1::span::{Link, SpanKind};
use opentelemetry_proto::tonic::trace::v1::{Span, SpanFlags};
use rhio_core::headers;
use rhio_core::id::{OpHash, PublicKey};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::SourceRecord;
use rhio_core::log::tail::SignedBatch;
use rhio_core::settings::traces::{Sample, trace_id};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Count;
use super::metrics::Metrics;

/// The maximum number of message contexts that a batch's span links to.
const MAX_LINKS: usize = 32;
/// The W3C trace flag `sampled`.
const SAMPLED: u32 = 1;
/// Domain separator for the root span's id.
const ROOT: &[u8] = b"rhio trace root";

/// The header's name, which is case-insensitive.
const TRACEPARENT: &str = "traceparent";

/// Records the stages of batches as spans. The default records nothing. Cheap to clone.
#[derive(Clone, Default)]
pub struct Traces(Option<Arc<Tracer>>);

struct Tracer {
    sample: Sample,
    spans: mpsc::Sender<Span>,
    metrics: Arc<Metrics>,
}

/// A batch that a subscriber has verified and not committed yet.
#[derive(Debug)]
pub struct Received {
    hash: OpHash,
    attributes: Vec<KeyValue>,
    arrived: Instant,
    verified: Instant,
    stored: Option<Instant>,
}

impl Traces {
    /// Traces a sample of the batches. An exporter drains the `spans` queue.
    pub fn new(sample: Sample, spans: mpsc::Sender<Span>, metrics: Arc<Metrics>) -> Self {
        Self(Some(Arc::new(Tracer { sample, spans, metrics })))
    }

    /// The tracer, if this operation's batch is sampled.
    fn of(&self, hash: &OpHash) -> Option<&Tracer> {
        self.0.as_deref().filter(|tracer| tracer.sample.takes(hash))
    }

    /// Records that the state stream has acknowledged an operation that was signed at `signed`.
    pub fn signed(&self, log: &LogDescriptor, batch: &SignedBatch, signed: Instant) {
        let Some(tracer) = self.of(&batch.operation.hash()) else { return };
        let operation = &batch.operation;
        let clock = Clock::now();
        let signed = clock.at(signed);
        let end = clock.nanos;
        let (links, dropped) = links(&batch.records);
        let mut attributes = operation_attributes(operation);
        attributes.extend([
            text("rhio.publication", log.source().map_or("", |source| source.filter.as_str())),
            text("rhio.stream", log.source().map_or("", |source| source.stream.as_str())),
            number("rhio.records", batch.records.len() as u64),
            number("rhio.bytes", operation.body().content.amount().bytes),
        ]);
        let hash = operation.hash();
        let root = root_id(&hash);
        // The message's timestamp comes from the NATS server's clock, which may be ahead.
        let whole = span(hash, "rhio.batch", SpanKind::Producer, operation.first().time.min(signed), end);
        tracer.emit(Span { span_id: root.to_vec(), attributes, links, dropped_links_count: dropped, ..whole });
        tracer.emit(child_of(&root, false, span(hash, "rhio.seal", SpanKind::Internal, signed, end)));
    }

    /// Records that an operation was written to a subscriber's connection, starting at `started`.
    pub fn sent(&self, operation: &Operation, peer: &PublicKey, started: Instant, sent: Count) {
        let Some(tracer) = self.of(&operation.hash()) else { return };
        let clock = Clock::now();
        let mut attributes = operation_attributes(operation);
        attributes.push(text("rhio.peer", peer));
        attributes.extend(count_attributes(sent));
        let send = span(operation.hash(), "rhio.send", SpanKind::Internal, clock.at(started), clock.nanos);
        tracer.emit(Span { attributes, ..child_of(&root_id(&operation.hash()), false, send) });
    }

    /// Records that an operation which arrived at `arrived` is verified. `None` if it is not sampled.
    pub fn received(
        &self,
        operation: &Operation,
        stream: &str,
        arrived: Instant,
        present: Count,
    ) -> Option<Box<Received>> {
        self.of(&operation.hash())?;
        let mut attributes = operation_attributes(operation);
        attributes.extend([text("rhio.author", operation.author()), text("rhio.stream", stream)]);
        attributes.extend(count_attributes(present));
        let verified = Instant::now();
        Some(Box::new(Received { hash: operation.hash(), attributes, arrived, verified, stored: None }))
    }

    /// Records that the state stream has acknowledged the checkpoint that was started at `committing`.
    pub fn applied(&self, received: Received, committing: Instant) {
        let Some(tracer) = self.of(&received.hash) else { return };
        let Received { hash, attributes, arrived, verified, stored } = received;
        let clock = Clock::now();
        let parent_id = span_id();
        let stored = stored.unwrap_or(committing);
        let parent = span(hash, "rhio.receive", SpanKind::Consumer, clock.at(arrived), clock.nanos);
        tracer.emit(Span { span_id: parent_id.to_vec(), attributes, ..child_of(&root_id(&hash), true, parent) });
        for (name, start, end) in [
            ("rhio.verify", clock.at(arrived), clock.at(verified)),
            ("rhio.apply", clock.at(verified), clock.at(stored)),
            ("rhio.commit", clock.at(committing), clock.nanos),
        ] {
            tracer.emit(child_of(&parent_id, false, span(hash, name, SpanKind::Internal, start, end)));
        }
    }
}

impl Received {
    /// Records that the destination stream has acknowledged every record.
    pub fn stored(&mut self) {
        self.stored = Some(Instant::now());
    }
}

impl Tracer {
    /// Queues a span, or drops it if the queue is full: replication never waits for a collector.
    fn emit(&self, span: Span) {
        if self.spans.try_send(span).is_err() {
            self.metrics.spans.with_label_values(&["dropped"]).inc();
        }
    }
}

/// Converts monotonic instants to Unix time.
struct Clock {
    instant: Instant,
    /// Nanoseconds since the Unix epoch.
    nanos: u64,
}

impl Clock {
    fn now() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { instant: Instant::now(), nanos: u64::try_from(since.as_nanos()).unwrap_or(u64::MAX) }
    }

    fn at(&self, instant: Instant) -> u64 {
        let before = self.instant.saturating_duration_since(instant).as_nanos();
        self.nanos.saturating_sub(u64::try_from(before).unwrap_or(u64::MAX))
    }
}

/// A span of an operation's trace, without a parent. Times are in Unix nanoseconds.
fn span(operation: OpHash, name: &str, kind: SpanKind, start: u64, end: u64) -> Span {
    Span {
        trace_id: trace_id(&operation).to_vec(),
        span_id: span_id().to_vec(),
        flags: SAMPLED | SpanFlags::ContextHasIsRemoteMask as u32,
        name: name.to_owned(),
        kind: kind.into(),
        start_time_unix_nano: start,
        end_time_unix_nano: end,
        ..Span::default()
    }
}

/// Gives a span its parent. `is_remote` means that another node emits the parent.
fn child_of(parent: &[u8; 8], is_remote: bool, span: Span) -> Span {
    let flags = span.flags | if is_remote { SpanFlags::ContextIsRemoteMask as u32 } else { 0 };
    Span { parent_span_id: parent.to_vec(), flags, ..span }
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}

pub fn text(key: &str, value: impl Display) -> KeyValue {
    attribute(key, Value::StringValue(value.to_string()))
}

fn number(key: &str, value: u64) -> KeyValue {
    attribute(key, Value::IntValue(i64::try_from(value).unwrap_or(i64::MAX)))
}

fn operation_attributes(operation: &Operation) -> Vec<KeyValue> {
    vec![text("rhio.log", operation.log()), number("rhio.operation", operation.seq().0)]
}

fn count_attributes(count: Count) -> [KeyValue; 2] {
    [number("rhio.records", count.messages), number("rhio.bytes", count.bytes)]
}

/// Links to the distinct spans in which the messages were published, and the number that exceeded [`MAX_LINKS`].
fn links(records: &[SourceRecord]) -> (Vec<Link>, u32) {
    let mut contexts: Vec<Context> = Vec::new();
    let mut dropped = 0;
    let parents = records.iter().filter_map(|source| headers::get(source.record.headers(), TRACEPARENT));
    for context in parents.filter_map(Context::parse) {
        if contexts.contains(&context) {
            continue;
        }
        if contexts.len() < MAX_LINKS { contexts.push(context) } else { dropped += 1 }
    }
    let link = |context: &Context| Link {
        trace_id: context.trace.to_vec(),
        span_id: context.span.to_vec(),
        flags: u32::from(context.flags),
        ..Link::default()
    };
    (contexts.iter().map(link).collect(), dropped)
}

/// The id of the span that the author emits for an operation, which is the parent of other nodes' spans.
fn root_id(operation: &OpHash) -> [u8; 8] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(ROOT).update(operation.as_bytes());
    hasher.finalize().as_bytes().first_chunk().copied().unwrap_or_default()
}

/// A random id for any other span.
fn span_id() -> [u8; 8] {
    // Zero is not a valid id.
    fastrand::u64(1..).to_be_bytes()
}

/// An application's span, from a W3C `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Context {
    trace: [u8; 16],
    span: [u8; 8],
    flags: u8,
}

impl Context {
    /// Parses `version-trace-span-flags`. Later versions may append fields. `None` if it is invalid.
    fn parse(value: &[u8]) -> Option<Self> {
        let (head, rest) = value.split_at_checked(55)?;
        let mut parts = head.split(|byte| *byte == b'-');
        let version = field::<1>(parts.next()?)?;
        let trace = field::<16>(parts.next()?)?;
        let span = field::<8>(parts.next()?)?;
        let [flags] = field::<1>(parts.next()?)?;
        let has_valid_end = match version {
            [0] => rest.is_empty(),
            [0xff] => false,
            _ => rest.first().is_none_or(|byte| *byte == b'-'),
        };
        let has_ids = trace != [0; 16] && span != [0; 8];
        (parts.next().is_none() && has_valid_end && has_ids).then_some(Self { trace, span, flags })
    }
}

/// Decodes exactly `2 * N` lowercase hex digits.
fn field<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    let lower = text.iter().all(|byte| !byte.is_ascii_uppercase());
    (lower && hex::decode_to_slice(text, &mut bytes).is_ok()).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rhio_core::id::SourceSeq;
    use rhio_core::log::record::{CanonicalRecord, Position};

    use super::*;

    fn record(headers: &[(&str, &str)]) -> SourceRecord {
        let block = headers::block(headers.iter().copied());
        let record = CanonicalRecord::encode("a.b", &block, b"payload").unwrap();
        SourceRecord { position: Position { seq: SourceSeq(1), time: 1 }, record }
    }

    fn traceparent(number: usize) -> String {
        format!("00-{:032x}-{number:016x}-01", number + 1)
    }

    #[test]
    fn a_batch_links_to_each_context_once_and_to_a_bounded_number() {
        assert_eq!(links(&[record(&[]), record(&[("traceparent", "nonsense"), ("b", "c")])]), (Vec::new(), 0));
        let headers: Vec<String> = (1..=MAX_LINKS + 3).map(traceparent).collect();
        let mut records: Vec<SourceRecord> = headers.iter().map(|text| record(&[("Traceparent", text)])).collect();
        records.push(record(&[("a", "b"), ("traceparent", &headers[0])]));
        let (links, dropped) = links(&records);
        assert_eq!((links.len(), dropped), (MAX_LINKS, 3));
        assert_eq!(
            (hex::encode(&links[0].trace_id), hex::encode(&links[0].span_id)),
            (format!("{:032x}", 2), format!("{:016x}", 1))
        );
        assert_eq!(links[0].flags, 1);
    }

    #[test]
    fn spans_are_dropped_and_counted_when_the_queue_is_full() {
        let metrics = Arc::new(Metrics::new().unwrap());
        let (spans, _queue) = mpsc::channel(2);
        let tracer = Tracer { sample: Sample::ALL, spans, metrics: Arc::clone(&metrics) };
        (0..5).for_each(|_| tracer.emit(Span::default()));
        assert_eq!(metrics.spans.with_label_values(&["dropped"]).get(), 3);
    }

    #[test]
    fn instants_convert_to_unix_time() {
        let clock = Clock::now();
        let earlier = clock.instant - Duration::from_millis(5);
        assert_eq!((clock.nanos - clock.at(earlier), clock.at(clock.instant)), (5_000_000, clock.nanos));
        assert_eq!(clock.at(clock.instant + Duration::from_secs(1)), clock.nanos, "future instants are clamped");
    }

    fn hash(byte: u8) -> OpHash {
        OpHash::from_bytes([byte; 32])
    }

    /// Other nodes derive the same values, so they must never change. The roots were computed with b3sum.
    #[test]
    fn ids_of_known_hashes() {
        let hash = OpHash::from_bytes(std::array::from_fn(|i| i as u8));
        assert_eq!(hex::encode(trace_id(&hash)), "000102030405060708090a0b0c0d0e0f");
        assert_eq!(hex::encode(root_id(&hash)), "6d7eaf589a92a910");
        assert_eq!(hex::encode(root_id(&self::hash(0xff))), "6cbaa594cb01dfd2");
    }

    #[test]
    fn span_ids_differ() {
        assert_ne!(span_id(), span_id());
    }

    #[test]
    fn sampling_is_proportional_and_nested() {
        let ratio = |ratio| Sample::of(ratio).unwrap();
        let hashes: Vec<OpHash> =
            (0..10_000u32).map(|i| OpHash::from_bytes(*blake3::hash(&i.to_be_bytes()).as_bytes())).collect();
        let sampled = |sample: Sample| hashes.iter().filter(|hash| sample.takes(hash)).count();
        assert_eq!((sampled(ratio(0.0)), sampled(ratio(1.0)), sampled(Sample::ALL)), (0, 10_000, 10_000));
        assert!((900..1100).contains(&sampled(ratio(0.1))), "{}", sampled(ratio(0.1)));
        let less = ratio(0.1);
        let more = ratio(0.4);
        assert!(hashes.iter().all(|hash| !less.takes(hash) || more.takes(hash)));
        // The largest and the smallest trace id.
        assert!(Sample::ALL.takes(&hash(0xff)) && !ratio(0.999).takes(&hash(0xff)) && ratio(0.001).takes(&hash(0)));
    }

    #[test]
    fn sample_ratio_must_be_between_0_and_1() {
        for text in ["0", "1", "1.0", "0.25", "1e-3"] {
            assert!(text.parse::<Sample>().is_ok(), "{text}");
        }
        for text in ["", "-0.1", "1.01", "NaN", "inf", "half", "50%"] {
            assert!(text.parse::<Sample>().is_err(), "{text}");
        }
        assert_eq!(format!("{:?}", Sample::of(0.25)), "Some(Sample(0.25))");
    }

    #[test]
    fn traceparent_is_parsed_as_specified() {
        let good = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let context = Context::parse(good.as_bytes()).unwrap();
        assert_eq!(hex::encode(context.trace), "0af7651916cd43dd8448eb211c80319c");
        assert_eq!((hex::encode(context.span).as_str(), context.flags), ("b7ad6b7169203331", 1));
        assert!(Context::parse(format!("cc{}-what-comes", &good[2..]).as_bytes()).is_some(), "a later version");
        for bad in [
            "",
            "00",
            &good[..54],
            &format!("{good}-more"),
            &format!("{good}x"),
            &good.to_uppercase(),
            &good.replace("00-", "ff-"),
            &format!("cc{}x", &good[2..]),
            &good.replace("b7ad6b7169203331", "0000000000000000"),
            &good.replace("0af7651916cd43dd8448eb211c80319c", "00000000000000000000000000000000"),
            &good.replace('-', "_"),
            "00-0af7651916cd43dd8448eb211c80319cb7-ad6b7169203331-01",
            "00-0af7651916cd43dd8448eb211c80319ü-b7ad6b7169203331-1",
        ] {
            assert_eq!(Context::parse(bad.as_bytes()), None, "{bad}");
        }
    }
}
