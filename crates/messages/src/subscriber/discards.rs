//! Warns when a destination stream can discard messages that come from a queue.
//!
//! The source deletes such a message once it is replicated, so the destination has the only copy. While a subscription
//! replicates a queue, this task polls the destination. The finding degrades health, unless that stream is an archive.

use std::time::Duration;

use rhio_core::subject::Filter;
use rhio_core::wire::LogState;
use rhio_nats::client::inspector::AccountInspector;
use rhio_nats::consumers::{self, ConsumerSnapshot};
use rhio_nats::jetstream::facts::{Retention, StreamFacts};
use rhio_nats::jetstream::limits;
use rhio_nats::jetstream::limits::Eviction;
use rhio_replication::runtime::poll_timer::PollTimer;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use serde_json::Value;
use tokio::sync::watch;

use crate::{Context, Subscription, describe};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the subscription's diagnostic up to date. `logs` lists the peer's signed logs; those of queues are `consumed`.
pub(super) async fn watch(cx: &Context, subscription: &Subscription, mut logs: watch::Receiver<Vec<LogState>>) -> ! {
    let inspector = AccountInspector::new(&cx.client, REQUEST_TIMEOUT);
    let mut timer = PollTimer::new(&cx.client, POLL_INTERVAL);
    let mut inspected = None;
    loop {
        let subjects = queue_subjects(subscription, &logs.borrow_and_update());
        if subjects.is_empty() {
            subscription.set_discards(None, false);
            inspected = None;
            if logs.changed().await.is_err() {
                std::future::pending::<!>().await;
            }
            continue;
        }
        timer.tick().await;
        // The replication sessions already report a destination that does not respond.
        let Ok(stream) = inspector.stream(&subscription.stream).await else { continue };
        let state = (StreamFacts { messages: 0, bytes: 0, ..stream.clone() }, subjects.clone());
        // The remedy may be at the source or in a consumer's filter, which the stream's state does not show.
        if inspected.as_ref() != Some(&state) || subscription.discards().is_some_and(|found| found.degrades_health) {
            let finding = Box::pin(inspect(cx, subscription, &stream, &subjects)).await;
            subscription.set_discards(finding, !is_archive(&stream));
            inspected = Some(state);
        }
    }
}

/// The local subjects whose messages come from a queue.
fn queue_subjects(subscription: &Subscription, logs: &[LogState]) -> Vec<Filter> {
    let queues = logs.iter().filter(|log| log.consumed && !log.closed);
    queues.map(|log| subscription.local_filter_of(&log.descriptor)).collect()
}

/// Whether it is an archive: its limits are long enough to be a retention period, and no risk to unprocessed messages.
fn is_archive(stream: &StreamFacts) -> bool {
    stream.retention == Retention::Limits && !stream.has_short_retention() && stream.max_messages_per_subject.is_none()
}

/// Finds limits that remove messages, or subjects without a consumer. A `max_age` that the source matches is harmless.
async fn inspect(
    cx: &Context,
    subscription: &Subscription,
    stream: &StreamFacts,
    subjects: &[Filter],
) -> Option<Diagnostic> {
    let mut evictions = stream.evictions();
    if let Some(age) = stream.max_age
        && expires_within(cx, subscription, age).await
    {
        evictions.retain(|eviction| *eviction != Eviction::Age(age));
    }
    let reason = if evictions.is_empty() {
        let subject = without_interest(cx, subscription, stream, subjects).await?;
        format!("it has interest retention, and no consumer's filter covers '{subject}'")
    } else {
        format!("it has {}", limits::list(&evictions))
    };
    let message =
        format!("destination stream '{}' discards messages that rhio takes from a queue: {reason}", stream.name);
    Some(Diagnostic::new(ErrorCode::StreamDiscardsJobs, message))
}

/// Whether the source is known to expire its messages within `age` too.
async fn expires_within(cx: &Context, subscription: &Subscription, age: Duration) -> bool {
    let Ok(description) = describe::fetch(cx, subscription, describe::Consumers::Omitted).await else { return false };
    description.streams.iter().all(|source| {
        let max_age = source.config.get("max_age").and_then(Value::as_u64);
        max_age.is_some_and(|nanos| nanos > 0 && Duration::from_nanos(nanos) <= age)
    })
}

/// A part of `subjects` that an interest stream captures, and that none of its consumers covers.
async fn without_interest(
    cx: &Context,
    subscription: &Subscription,
    stream: &StreamFacts,
    subjects: &[Filter],
) -> Option<Filter> {
    // `lacks_interest` means that it has no consumer at all, in which case replication refuses to write to it.
    if stream.retention != Retention::Interest || stream.lacks_interest() {
        return None;
    }
    let durable = match consumers::listing(&cx.client, &stream.name).await {
        Ok(listing) => listing.durable,
        Err(error) => {
            let message = format!("cannot check which subjects interest stream '{}' keeps: {error}", stream.name);
            subscription.status.report_error(&Diagnostic::new(ErrorCode::StreamRefuses, message));
            return None;
        }
    };
    // Only the filters of durable consumers are known here, and one of the other consumers may cover the subject.
    if (durable.len() as u64) < stream.consumers {
        return None;
    }
    let captured: Vec<Filter> = stream.subjects.iter().filter_map(|subject| Filter::parse(subject).ok()).collect();
    let mut written =
        subjects.iter().flat_map(|subject| captured.iter().filter_map(move |of| of.intersection(subject)));
    written.find(|subject| !durable.iter().any(|consumer| covers(consumer, subject)))
}

fn covers(consumer: &ConsumerSnapshot, subject: &Filter) -> bool {
    consumers::filters(&consumer.config).is_some_and(|own| own.is_empty() || own.iter().any(|of| of.covers(subject)))
}
