//! The two counters of the original rhio, derived from the entries' own.
//!
//! The original labels a message with its subject. Here `subject` is the entry's filter, which bounds the series.

use prometheus::proto::MetricFamily;
use prometheus::{IntCounterVec, Opts, Registry};
use rhio_api::model::Kind;
use rhio_router::Status;

use super::collection_status::is_delta_stream;

/// Entries with equal labels are summed.
pub fn gather(status: &Status) -> prometheus::Result<Vec<MetricFamily>> {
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
