//! Checks the source and destination streams. They are opened as the daemon opens them, which creates nothing.

use std::time::Duration;

use p2panda_core::SigningKey;
use rhio_config::{Publish, PublishSubject, SubscribeSubject};
use rhio_core::settings::patterns::{NODE_VARIABLE, matches};
use rhio_core::shell::quoted;
use rhio_core::subject::Filter;
use rhio_nats::client::Client;
use rhio_nats::client::inspector::AccountInspector;
use rhio_nats::jetstream::facts::{Retention, StreamFacts};
use rhio_nats::jetstream::limits;
use rhio_nats::read::needs_direct_get;
use rhio_nats::sink::{Sink, SinkError};
use rhio_nats::source::{SourceError, SourceStream};
use rhio_router::{Diagnostic, ErrorCode};
use tokio::time::timeout;

use super::environment::Environment;
use super::guarantees::Destination;
use super::nats::{NO_NATS, REQUEST_TIMEOUT};
use super::queue_storage;
use super::{CheckResult, Item, Plan};
use crate::cli::render::numbers::{bytes, counted, duration};

/// How long opening a stream may take, with a connection of its own.
const OPEN_TIMEOUT: Duration = Duration::from_secs(6);
/// The JetStream API level of NATS 2.14.
const CONSUMER_RESET_LEVEL: u32 = 4;

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    for entry in env.config.publish.nats_subjects.clone() {
        let item = Item::named("publish_stream", "stream", &entry.stream);
        plan.add(item, |env| async move { published(&env, &entry).await });
    }
    for entry in env.config.subscribe.nats_subjects.clone() {
        let item = Item::named("subscribe_stream", "stream", &entry.stream);
        plan.add(item, |env| async move { subscribed(&env, &entry).await });
    }
    overlaps(plan, &env.config.publish);
}

/// Reports publications that may both match one message.
fn overlaps(plan: &mut Plan, publish: &Publish) {
    let entries = &publish.nats_subjects;
    for (i, entry) in entries.iter().enumerate() {
        for other in entries.iter().take(i) {
            // On one stream, a filter inside another is sent once, and any other overlap is a configuration error.
            if other.stream != entry.stream && other.subject.overlaps(&entry.subject) {
                let item = Item::named("overlap", "publications of", entry.subject.as_str());
                let result = CheckResult::warn(
                    format!(
                        "'{}' of stream '{}' and '{}' of stream '{}' overlap: if both streams hold the same messages \
                         (one sources the other), a subscriber of both gets them twice",
                        other.subject, other.stream, entry.subject, entry.stream
                    ),
                    "publish each message from one stream only",
                );
                plan.known(item, result);
            }
        }
    }
}

async fn published(env: &Environment, entry: &PublishSubject) -> CheckResult {
    let Ok(client) = env.nats().await else { return CheckResult::skipped(NO_NATS) };
    let about = format!("{}publishes '{}'", named(entry.name.as_deref()), entry.subject);
    match timeout(OPEN_TIMEOUT, SourceStream::open(client, &entry.stream, &entry.subject)).await {
        Ok(Ok(source)) => {
            let stream = source.info();
            if let Some(conflict) = Diagnostic::consumers_on_queue(&stream).filter(|_| !entry.consumers.is_empty()) {
                return CheckResult::fail(format!("{about}: {conflict}"), conflict.remedy());
            }
            let inspector = AccountInspector::new(client, REQUEST_TIMEOUT);
            let storage = queue_storage::check(&inspector, &env.config.nats, &stream).await;
            storage
                .into_iter()
                .chain(direct_get(client, &stream))
                .fold(source_remarks(&about, &stream), CheckResult::and)
        }
        Ok(Err(SourceError::Missing(_))) if is_created(env, &entry.stream) => {
            CheckResult::ok(format!("{about}: will be created by a subscription"))
        }
        Ok(Err(SourceError::Missing(_))) => missing(&about, &entry.stream, &entry.subject),
        Ok(Err(SourceError::NotCaptured { subjects, .. })) => {
            not_captured(&about, &entry.stream, &entry.subject, &subjects)
        }
        Ok(Err(error)) => CheckResult::fail(format!("{about}: {error}"), ErrorCode::from(&error).remedy()),
        Err(_) => CheckResult::fail(format!("{about}: JetStream request timed out"), "see the JetStream check"),
    }
}

fn direct_get(client: &Client, stream: &StreamFacts) -> Option<CheckResult> {
    needs_direct_get(client, stream).then(|| {
        CheckResult::warn(
            "across a leaf node link, rhio cannot look up messages in a large backlog of this queue without allow_direct",
            format!("nats stream edit {} --allow-direct", quoted(&stream.name)),
        )
    })
}

/// The start of a sentence about an entry.
fn named(name: Option<&str>) -> String {
    name.map(|name| format!("entry '{name}' ")).unwrap_or_default()
}

fn missing(about: &str, stream: &str, filter: &Filter) -> CheckResult {
    CheckResult::fail(
        format!("{about}: does not exist"),
        format!("nats stream add {} --subjects {} --defaults", quoted(stream), quoted(filter.as_str())),
    )
}

fn is_created(env: &Environment, stream: &str) -> bool {
    let subscribe = &env.config.subscribe;
    let mut creating =
        subscribe.nats_subjects.iter().chain(&subscribe.subject_patterns).filter(|it| it.create.is_some());
    creating.any(|entry| matches(&entry.stream.replace(NODE_VARIABLE, "*"), stream))
        || subscribe.streams.iter().any(|entry| entry.selector.pattern == stream)
}

async fn to_be_created(about: &str, inspector: &AccountInspector, stream: &str) -> CheckResult {
    match inspector.find_denial(format!("STREAM.CREATE.{stream}")).await {
        Some(error) => {
            CheckResult::fail(format!("{about}: cannot be created: {error}"), ErrorCode::from(&error).remedy())
        }
        None => {
            let condition = " (after `rhio resync`, if it was deleted)";
            CheckResult::ok(format!("{about}: will be created from the source{condition}")).aside(condition)
        }
    }
}

/// The limits that remove a destination's messages. Only a running daemon knows whether the source is a queue.
fn evictions(stream: &StreamFacts) -> Option<CheckResult> {
    let evictions = stream.evictions();
    if evictions.is_empty() {
        return None;
    }
    let limits = limits::list(&evictions);
    let remedy = "set discard: new (and discard_new_per_subject), and no max_age below the source's";
    // An age limit on a queue usually repeats its source's.
    let only_expires = matches!(evictions.as_slice(), [limits::Eviction::Age(_)]);
    Some(if stream.retention == Retention::Limits || only_expires {
        CheckResult::advice(format!("discards by {limits}"), format!("if the source is a queue, {remedy}")).all_aside()
    } else {
        CheckResult::warn(format!("discards unprocessed messages by {limits}"), remedy)
    })
}

/// What keeps consumers from following in this destination.
fn consumer_problem(entry: &SubscribeSubject, stream: &StreamFacts) -> Option<CheckResult> {
    if entry.consumers.is_empty() {
        None
    } else if stream.api_level < CONSUMER_RESET_LEVEL {
        Some(CheckResult::fail("'consumers' needs NATS 2.14 or later", "upgrade nats-server, or remove 'consumers'"))
    } else if stream.retention != Retention::Limits {
        Some(CheckResult::fail("'consumers' needs limits retention", "use another stream, or remove 'consumers'"))
    } else {
        None
    }
}

fn not_captured(about: &str, stream: &str, filter: &Filter, subjects: &str) -> CheckResult {
    let mut all: Vec<&str> = subjects.split(", ").filter(|subject| !subject.is_empty()).collect();
    all.push(filter.as_str());
    let found = if subjects.is_empty() { "no subjects" } else { subjects };
    CheckResult::fail(
        format!("{about}: the stream does not capture this subject (it has {found})"),
        format!("nats stream edit {} --subjects {}, or correct 'subject'", quoted(stream), quoted(all.join(","))),
    )
}

fn source_remarks(about: &str, config: &StreamFacts) -> CheckResult {
    if let Some(most) = config.max_consumers.filter(|most| config.consumers >= *most) {
        return CheckResult::warn(
            format!("{about}: the stream is at its limit of {}; rhio needs one", counted(most, "consumer")),
            "unless one is rhio's, raise max_consumers or delete an unused consumer (nats consumer ls)",
        );
    }
    if let Some(diagnostic) = Diagnostic::inactive_threshold(config) {
        return CheckResult::warn(format!("{about}: {diagnostic}"), diagnostic.remedy());
    }
    let held = format!("{about}: captured, {}", counted(config.messages, "message"));
    let (kind, consequence) = match (config.retention, limits(config)) {
        (Retention::Limits, None) => ("no retention limits".to_owned(), ""),
        (Retention::Limits, Some(limits)) => {
            (limits, ": messages discarded before replication are lost to subscribers")
        }
        (Retention::WorkQueue, _) => (
            "a work queue".to_owned(),
            ": messages are removed once a subscriber has them, and no other consumer may filter the same subjects",
        ),
        (Retention::Interest, _) => (
            "an interest stream".to_owned(),
            ": messages published after rhio's first start are kept until a subscriber has them",
        ),
    };
    CheckResult::ok(format!("{held}; {kind}{consequence}")).aside(consequence).aside("captured, ")
}

/// Describes the limits at which a stream discards messages.
fn limits(config: &StreamFacts) -> Option<String> {
    let mut limits: Vec<String> = Vec::new();
    limits.extend(config.max_messages.map(|n| counted(n, "message")));
    limits.extend(config.max_bytes.map(bytes));
    limits.extend(config.max_messages_per_subject.map(|n| format!("{} per subject", counted(n, "message"))));
    limits.extend(config.max_age.map(|age| duration(age.as_secs_f64())));
    (!limits.is_empty()).then(|| format!("keeps at most {}", limits.join(", ")))
}

pub(super) async fn subscribed(env: &Environment, entry: &SubscribeSubject) -> CheckResult {
    let Ok(client) = env.nats().await else { return CheckResult::skipped(NO_NATS) };
    let name = named(entry.name.as_deref());
    let author = env.config.title(&entry.author);
    let mapped = if entry.subjects.is_identity() { String::new() } else { format!(" as '{}'", entry.local_subject()) };
    let about = format!("{name}receives '{}' from {author}{mapped}", entry.subject);
    // Nothing is written, so the author's key does not matter.
    let any_key = SigningKey::from_bytes(&[0; 32]).verifying_key().into();
    let entry = &SubscribeSubject { subject: entry.local_subject(), ..entry.clone() };
    match timeout(OPEN_TIMEOUT, Sink::open(client, &entry.stream, &entry.subject, any_key)).await {
        Ok(Ok(sink)) => {
            let stream = sink.info();
            let publications = || env.config.publish.nats_subjects.iter().filter(|it| it.stream == entry.stream);
            let overlapping = publications().find(|published| published.subject.overlaps(&entry.subject));
            let destination = Destination {
                stream: &stream,
                writes: entry.writes,
                is_published: publications().next().is_some(),
                domain: env.config.nats.domain.as_deref(),
            };
            let capabilities = sink.capabilities();
            if entry.writes.is_idempotent() && !capabilities.acks {
                let detail = format!("{about}: 'exclusive' and 'deduplicate' need acknowledgements");
                return CheckResult::fail(detail, "turn off no_ack on the stream");
            }
            let strategy = capabilities.strategy(entry.writes, sink.allows_batches());
            let writes = format!(" (writes: {strategy}; {capabilities})");
            let remarks = sink_remarks(&format!("{about}{writes}"), entry, &stream, overlapping).aside(writes);
            let remarks = remarks.and(destination.guarantees());
            let problems = [evictions(&stream), consumer_problem(entry, &stream), direct_get(client, &stream)];
            problems.into_iter().flatten().fold(remarks, CheckResult::and)
        }
        Ok(Err(SinkError::Missing(_))) if is_created(env, &entry.stream) => {
            to_be_created(&about, &AccountInspector::new(client, REQUEST_TIMEOUT), &entry.stream).await
        }
        Ok(Err(SinkError::Missing(_))) => missing(&about, &entry.stream, &entry.subject),
        Ok(Err(SinkError::NotCaptured { subjects, .. })) => {
            not_captured(&about, &entry.stream, &entry.subject, &subjects)
        }
        Ok(Err(SinkError::Rejected { reason, .. })) => {
            CheckResult::fail(format!("{about}: {reason}, so it is read-only"), "use another destination stream")
        }
        Ok(Err(error)) => CheckResult::fail(format!("{about}: {error}"), ErrorCode::from(&error).remedy()),
        Err(_) => CheckResult::fail(format!("{about}: JetStream request timed out"), "see the JetStream check"),
    }
}

fn sink_remarks(
    about: &str,
    entry: &SubscribeSubject,
    config: &StreamFacts,
    overlapping: Option<&PublishSubject>,
) -> CheckResult {
    let name = quoted(&config.name);
    let subjects = config.subjects.join(", ");
    let covered = config.subjects.iter().filter_map(|s| Filter::parse(s).ok()).any(|s| s.covers(&entry.subject));
    if !covered && config.subjects.len() < 2 {
        // A stream's subjects must not overlap, so a narrower one is replaced by the filter that covers it.
        let replaceable = config.subjects.iter().all(|s| Filter::parse(s).is_ok_and(|s| entry.subject.covers(&s)));
        let remedy = if replaceable {
            let subject = quoted(entry.subject.as_str());
            format!("nats stream edit {name} --subjects {subject}, or narrow the subscription")
        } else {
            "add the missing subjects to the stream, or narrow the subscription".to_owned()
        };
        return CheckResult::warn(
            format!(
                "{about}: captures only a part of the filter ({subjects}); any other subject blocks the subscription"
            ),
            remedy,
        );
    }
    let queue = !matches!(config.retention, Retention::Limits);
    if let (true, Some(published)) = (queue, overlapping) {
        return CheckResult::warn(
            format!(
                "{about}: this queue stream is also the source of publication '{}', so replicated messages are \
                 never acknowledged",
                published.subject
            ),
            "use separate source and destination streams",
        );
    }
    if matches!(config.retention, Retention::Interest) && config.consumers == 0 {
        return CheckResult::warn(
            format!("{about}: captured, but an interest stream without consumers keeps nothing"),
            "create the consumers first",
        );
    }
    if queue {
        return CheckResult::ok(format!("{about}: captured, queue retention")).aside("captured, ");
    }
    if let Some(most) = config.max_message_size {
        return CheckResult::warn(
            format!(
                "{about}: captured, but max_msg_size is {}; larger messages are eventually skipped and counted as lost, \
                 or block the subscription if the source is a queue",
                bytes(most)
            ),
            format!("nats stream edit {name} --max-msg-size -1"),
        );
    }
    let refuses = config.discards_new
        && (config.max_messages.is_some() || config.max_bytes.is_some() || config.discards_new_per_subject);
    if refuses {
        return CheckResult::warn(
            format!("{about}: captured, but it rejects new messages when full (discard: new)"),
            format!(
                "make sure it never fills, or, unless the source is a queue, run nats stream edit {name} --discard old"
            ),
        );
    }
    let partly = if covered { "" } else { " by several subjects" };
    let memory = if config.in_memory { ", in memory" } else { "" };
    let messages = counted(config.messages, "message");
    CheckResult::ok(format!("{about}: captured{partly}, {messages}{memory} (write not tested)")).aside("captured, ")
}

#[cfg(test)]
mod tests {
    use rhio_config::{OnMissingMessage, PeerRef};

    use super::super::{Finding, Outcome};
    use super::*;

    fn stream() -> StreamFacts {
        StreamFacts { name: "S".into(), subjects: vec!["s.>".into()], replicas: 1, messages: 3, ..Default::default() }
    }

    fn entry(subject: &str) -> SubscribeSubject {
        let author = p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into();
        let subject = Filter::parse(subject).unwrap();
        let missing = OnMissingMessage::default();
        SubscribeSubject {
            subject,
            stream: "S".into(),
            author: PeerRef::Key(author),
            missing,
            source_stream: None,
            name: None,
            pattern: None,
            start: Default::default(),
            subjects: Default::default(),
            writes: Default::default(),
            create: None,
            consumers: Default::default(),
            paused: false,
        }
    }

    #[test]
    fn consumers_need_a_recent_server_and_limits_retention() {
        let mut entry = entry("s.>");
        assert_eq!(consumer_problem(&entry, &stream()), None);
        entry.consumers.0.push("*".into());
        assert!(consumer_problem(&entry, &stream()).unwrap().detail.contains("2.14"));
        let recent = StreamFacts { api_level: 4, ..stream() };
        assert_eq!(consumer_problem(&entry, &recent), None);
        let queue = StreamFacts { retention: Retention::WorkQueue, ..recent };
        assert!(consumer_problem(&entry, &queue).unwrap().detail.contains("limits"));
    }

    #[test]
    fn source_settings_are_reported() {
        let detail_of = |config| source_remarks("x", &config).detail;
        assert_eq!(detail_of(stream()), "x: captured, 3 messages; no retention limits");
        let limited =
            detail_of(StreamFacts { max_messages: Some(1000), max_age: Some(Duration::from_secs(3600)), ..stream() });
        assert!(limited.contains("keeps at most 1,000 messages, 1 h: "), "{limited}");
        assert!(detail_of(StreamFacts { retention: Retention::WorkQueue, ..stream() }).contains("a work queue"));
        assert!(detail_of(StreamFacts { max_consumers: Some(2), consumers: 2, ..stream() }).contains("at its limit"));
        assert!(!detail_of(StreamFacts { max_consumers: Some(2), consumers: 1, ..stream() }).contains("at its limit"));
        assert!(detail_of(StreamFacts { retention: Retention::Interest, ..stream() }).contains("an interest stream"));
    }

    #[test]
    fn destination_settings_are_reported() {
        let result = |subject: &str, config, published| sink_remarks("x", &entry(subject), &config, published);
        let fine = result("s.a", stream(), None);
        assert_eq!((fine.outcome, fine.detail.as_str()), (Outcome::Ok, "x: captured, 3 messages (write not tested)"));
        let part = result("s.>", StreamFacts { subjects: vec!["s.a".into()], ..stream() }, None);
        assert!(part.outcome == Outcome::Warn && part.detail.contains("only a part"), "{part:?}");
        let full = result("s.>", StreamFacts { discards_new: true, max_messages: Some(5), ..stream() }, None);
        assert!(full.outcome == Outcome::Warn && full.detail.contains("discard: new"), "{full:?}");
        let subject = StreamFacts { discards_new: true, discards_new_per_subject: true, ..stream() };
        assert_eq!(result("s.>", subject, None).outcome, Outcome::Warn);
        let small = result("s.>", StreamFacts { max_message_size: Some(1000), ..stream() }, None);
        assert!(small.outcome == Outcome::Warn && small.detail.contains("max_msg_size"), "{small:?}");
        let idle = result("s.>", StreamFacts { retention: Retention::Interest, ..stream() }, None);
        assert!(idle.outcome == Outcome::Warn && idle.detail.contains("keeps nothing"), "{idle:?}");
        let queue = result("s.>", StreamFacts { retention: Retention::WorkQueue, ..stream() }, None);
        assert_eq!(queue.outcome, Outcome::Ok);
        let published = PublishSubject {
            name: None,
            pattern: None,
            subject: Filter::parse("s.a").unwrap(),
            stream: "S".into(),
            allow: None,
            max_direct: 8,
            signatures: Default::default(),
            consumers: Default::default(),
        };
        let overlapping = result("s.>", StreamFacts { retention: Retention::WorkQueue, ..stream() }, Some(&published));
        assert!(
            overlapping.outcome == Outcome::Warn && overlapping.detail.contains("never acknowledged"),
            "{overlapping:?}"
        );
    }

    #[test]
    fn the_remedy_can_be_pasted() {
        let filter = Filter::parse("workload.>").unwrap();
        let result = not_captured("publishes 'workload.>'", "workload", &filter, "a.>, b");
        assert_eq!(
            Finding::new(Item::named("publish_stream", "stream", "workload"), result).line(17, false),
            "FAIL stream 'workload'  publishes 'workload.>': the stream does not capture this subject (it has a.>, b)  \
             → nats stream edit 'workload' --subjects 'a.>,b,workload.>', or correct 'subject'"
        );
    }

    #[test]
    fn publications_of_two_streams_that_overlap() {
        let entry = |subject: &str, stream: &str| PublishSubject {
            name: None,
            pattern: None,
            subject: Filter::parse(subject).unwrap(),
            stream: stream.into(),
            allow: None,
            max_direct: 8,
            signatures: Default::default(),
            consumers: Default::default(),
        };
        let warnings = |entries: Vec<PublishSubject>| {
            let mut plan = Plan::default();
            overlaps(&mut plan, &Publish { nats_subjects: entries, ..Publish::default() });
            plan.0.len()
        };
        assert_eq!(warnings(vec![entry("a.>", "A"), entry("a.b", "A"), entry("b.>", "B")]), 0);
        assert_eq!(warnings(vec![entry("a.>", "A"), entry("a.b", "B")]), 1);
    }
}
