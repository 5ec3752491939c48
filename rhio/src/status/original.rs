//! Translates the status into the `/health` format and the two counters of the original rhio, the project that this one
//! replaces. No IO.

use prometheus::proto::MetricFamily;
use prometheus::{IntCounterVec, Opts, Registry};
use rhio_api::model::original::{
    OriginalEntryState, OriginalEntryStatus, OriginalHealth, OriginalPublishedStore, OriginalPublishedStream,
    OriginalStatus, OriginalStores, OriginalStreams, OriginalSubscribedStore, OriginalSubscribedStream,
};
use rhio_api::model::{Check, CheckState, EntryState, Health, Kind, Publication, Subscription, Verdict};
use rhio_api::times::epoch_millis;
use rhio_router::Status;

use super::collection_status::is_delta_stream;

/// The entries of collections are left out, because no configuration of the original has them.
pub fn health(health: &Health, publications: &[Publication], subscriptions: &[Subscription]) -> OriginalHealth {
    let mut streams = OriginalStreams::default();
    let mut stores = OriginalStores::default();
    for entry in publications {
        let local = entry.stream.as_ref().or(entry.bucket.as_ref()).cloned().unwrap_or_default();
        let state = state(entry.state, entry.blocker.waits_for.as_deref(), check(health, entry.kind, &local));
        match entry.kind {
            Kind::Subject if is_delta_stream(&local) => {}
            Kind::Subject => {
                streams.published.push(OriginalPublishedStream { stream: local, subject: entry.name.clone(), state });
            }
            Kind::Bucket => stores.published.push(OriginalPublishedStore { bucket: local, state }),
        }
    }
    for entry in subscriptions {
        let local = entry.stream.as_ref().or(entry.bucket.as_ref()).cloned().unwrap_or_default();
        let state = state(entry.state, entry.blocker.waits_for.as_deref(), check(health, entry.kind, &local));
        let source = entry.author.clone();
        let name = entry.name.clone();
        match entry.kind {
            Kind::Subject if is_delta_stream(&local) => {}
            Kind::Subject => {
                streams.subscribed.push(OriginalSubscribedStream { source, stream: local, subject: name, state });
            }
            Kind::Bucket => {
                let entry = OriginalSubscribedStore { source, remote_bucket: name, local_bucket: local, state };
                stores.subscribed.push(entry);
            }
        }
    }
    let status = if health.status == Verdict::Error { OriginalStatus::Error } else { OriginalStatus::Running };
    let msg = health.problems.first().map(|first| format!("{}: {}", first.what, first.problem));
    OriginalHealth { status, msg, streams, stores }
}

fn check<'a>(health: &'a Health, kind: Kind, local: &str) -> Option<&'a Check> {
    let checks = if kind == Kind::Subject { &health.streams } else { &health.buckets };
    checks.iter().find(|check| check.name == local)
}

fn state(state: EntryState, waits_for: Option<&str>, check: Option<&Check>) -> OriginalEntryState {
    let failing = check.filter(|check| check.state == CheckState::Failing);
    let (status, error) = match (state, failing) {
        (EntryState::Paused, _) => (OriginalEntryStatus::Inactive, Some("the subscription is paused")),
        (EntryState::Waiting, _) => (OriginalEntryStatus::Inactive, waits_for),
        (_, Some(check)) => (OriginalEntryStatus::Inactive, check.last_error.as_deref()),
        (EntryState::Starting, None) => (OriginalEntryStatus::New, None),
        (EntryState::Active, None) => (OriginalEntryStatus::Active, None),
    };
    let last_check_time = check.and_then(|check| epoch_millis(check.last_checked.as_deref()?));
    OriginalEntryState { status, last_error: error.map(str::to_owned), last_check_time }
}

/// The original's counters, derived from the entries' own. The original labels a message with its subject. Here
/// `subject` is the entry's filter, which bounds the series. Entries with equal labels are summed.
pub fn metrics(status: &Status) -> prometheus::Result<Vec<MetricFamily>> {
    let registry = Registry::new();
    let counter = |name: &str, help: &str, labels: &[&str]| {
        let counter = IntCounterVec::new(Opts::new(name, help), labels)?;
        registry.register(Box::new(counter.clone())).map(|()| counter)
    };
    let received = counter(
        "message_receive_total",
        "Messages read from NATS, and messages and object announcements received from peers",
        &["source", "msg_type", "subject", "remote_bucket"],
    )?;
    let downloads = counter(
        "blobs_download_total",
        "Objects written by subscriptions, and failed attempts",
        &["msg_type", "local_bucket", "remote_bucket"],
    )?;
    for entry in &status.publications {
        if entry.stream.as_deref().is_some_and(|stream| !is_delta_stream(stream)) {
            received.with_label_values(&["nats", "", &entry.name, ""]).inc_by(entry.sealed.messages);
        }
    }
    for entry in &status.subscriptions {
        let source = entry.name.as_str();
        let local = entry.stream.as_deref().or(entry.bucket.as_deref()).unwrap_or_default();
        match entry.kind {
            Kind::Subject if is_delta_stream(local) => {}
            Kind::Subject => {
                received.with_label_values(&["network", "nats_message", source, ""]).inc_by(entry.applied.messages)
            }
            Kind::Bucket => {
                let stats = status.buckets.get(&entry.id).copied().unwrap_or_default();
                received.with_label_values(&["network", "blob_announcement", "", source]).inc_by(stats.announced);
                downloads.with_label_values(&["done", local, source]).inc_by(stats.writes);
                downloads.with_label_values(&["error", local, source]).inc_by(stats.failed_writes);
            }
        }
    }
    // The series of one counter have different label sets.
    let mut families = registry.gather();
    for metric in families.iter_mut().flat_map(|family| family.mut_metric()) {
        let labels = metric.take_label().into_iter().filter(|label| !label.value().is_empty()).collect();
        metric.set_label(labels);
    }
    Ok(families)
}
