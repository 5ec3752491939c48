//! A background task that finds values with a future timestamp in the KV buckets and object stores that several sites
//! write, and notices when they are replaced.
//!
//! Subscriptions report what they write and skip. For the rest, it reads each bucket's headers once after the start, and
//! again after this node's clock has stepped back. It polls only the keys that have a future value.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use rhio_core::headers;
use rhio_core::headers::markers::is_server_marker;
use rhio_core::id::PublicKey;
use rhio_core::jetstream::last_value::ValueVersion;
use rhio_core::subject::Filter;
use rhio_nats::read::range::{BinarySubjects, Range, RangeReader};
use rhio_nats::read::{Content, ReadError, ScannedMessage};
use rhio_nats::sink::is_queryable;
use rhio_replication::runtime::clock::{Step, StepDetector, now_nanos};
use rhio_replication::runtime::supervisor::BoxedTask;
use rhio_replication::status::diagnostic::Diagnostic;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::context::Context;
use super::future_values::StoredValue;
use super::provenance::source_header;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Keys of one stream that are read in each poll.
const KEYS_PER_POLL: usize = 16;
/// The delay before a scan is repeated after an error, or for the values that did not fit.
const RESCAN_DELAY: Duration = Duration::from_secs(60);
/// The subjects on which the latest timestamp wins: KV keys and objects' metadata.
const VERSIONED: [&str; 2] = ["$KV.>", "$O.*.M.>"];

/// A stream and a filter.
type Scope = (String, Filter);

pub fn run(cx: Arc<Context>) -> BoxedTask {
    Box::pin(async move {
        let mut steps = StepDetector::default();
        // When the next scan is due; `None` if none is needed.
        let mut scans: HashMap<Scope, Option<Instant>> = HashMap::new();
        let mut logged = BTreeSet::new();
        loop {
            scans = contested(&cx)
                .into_iter()
                .map(|scope| {
                    let due = scans.get(&scope).copied().unwrap_or_else(|| Some(Instant::now()));
                    (scope, due)
                })
                .collect();
            let streams: BTreeSet<String> = scans.keys().map(|(stream, _)| stream.clone()).collect();
            cx.future_values.set_streams(&streams.iter().map(String::as_str).collect::<Vec<_>>());
            sleep(POLL_INTERVAL).await;
            match steps.check() {
                Some(Step::Back) => scans.values_mut().for_each(|due| *due = Some(Instant::now())),
                Some(Step::Forward(step)) => cx.future_values.on_step_forward(step),
                None => {}
            }
            let overflowed: BTreeSet<_> =
                streams.iter().filter(|stream| cx.future_values.take_overflow(stream)).collect();
            for ((stream, filter), due) in &mut scans {
                if due.is_some_and(|due| due <= Instant::now()) {
                    let scanned = Box::pin(scan(&cx, stream, filter)).await;
                    // The subscriptions report a stream that is missing or does not respond.
                    let error =
                        scanned.inspect_err(|error| debug!(%stream, %error, "failed to read a bucket; retrying")).err();
                    *due = error.map(|_| Instant::now() + RESCAN_DELAY);
                } else if overflowed.contains(stream) {
                    *due = Some(Instant::now() + RESCAN_DELAY);
                }
            }
            for stream in &streams {
                Box::pin(check_keys(&cx, stream)).await;
            }
            let problems = problems(&cx);
            for (stream, diagnostic) in problems.iter().filter(|(stream, _)| !logged.contains(stream)) {
                warn!(code = diagnostic.code(), %stream, remedy = diagnostic.remedy(), "{diagnostic}");
            }
            logged = problems.into_iter().map(|(stream, _)| stream).collect();
        }
    })
}

/// The subscribed keys and object names that have several writers.
fn contested(cx: &Context) -> Vec<Scope> {
    let subscriptions = cx.registry.subscriptions();
    let mut scopes = Vec::new();
    for versioned in VERSIONED.into_iter().filter_map(|filter| Filter::parse(filter).ok()) {
        scopes.extend(subscriptions.iter().filter_map(|subscription| {
            let filter = subscription.local_filter.intersection(&versioned)?;
            let is_store = subscription.source_stream.is_none() || subscription.stream_subjects.captures_any(&filter);
            (is_store && cx.registry.is_contested(subscription)).then(|| (subscription.stream.clone(), filter))
        }));
    }
    scopes
}

async fn scan(cx: &Context, stream: &str, filter: &Filter) -> Result<(), ReadError> {
    let range = Range::new(filter.as_str(), 1..=u64::MAX, BinarySubjects::Skip).with_content(Content::HeadersOnly);
    let mut reader = RangeReader::named(&cx.client, stream, range).await?;
    while let Some(message) = reader.next().await? {
        // No timestamps are compared for a subject that cannot be looked up.
        if let Some(value) = value_of(&message, cx.me).filter(|_| is_queryable(&message.subject)) {
            cx.future_values.on_stored(stream, &message.subject, value, now_nanos());
        }
    }
    Ok(())
}

async fn check_keys(cx: &Context, stream: &str) {
    for (key, seq) in cx.future_values.next_to_check(stream, KEYS_PER_POLL) {
        match cx.client.last_stored(stream, &String::from_utf8_lossy(&key)).await {
            Ok(last) => {
                let last = last.and_then(|last| value_of(&last, cx.me));
                cx.future_values.on_checked(stream, &key, seq, last, now_nanos());
            }
            Err(error) => return debug!(%stream, %error, "failed to read a key; retrying"),
        }
    }
}

/// A message's writer and its timestamp there. `None` for a server's expiry marker, which beats nothing.
fn value_of(message: &ScannedMessage, me: PublicKey) -> Option<StoredValue> {
    let author = headers::get(&message.headers, headers::PUBLIC_KEY);
    let author = author.and_then(|author| std::str::from_utf8(author).ok()?.parse().ok());
    let version = match (author, source_header(message)) {
        (Some(author), Some((_, position))) => ValueVersion { time: position.time, author },
        _ => ValueVersion { time: message.time, author: me },
    };
    (!is_server_marker(&message.headers)).then_some(StoredValue { seq: message.seq, version })
}

/// The problem of each stream that has a future value, with the stream's name.
pub fn problems(cx: &Context) -> Vec<(String, Diagnostic)> {
    let site = |node: &PublicKey| match *node == cx.me {
        true => "this site".to_owned(),
        false => format!("node {}", cx.replication.short_name(node)),
    };
    cx.future_values.problems(now_nanos(), site)
}
