//! Translates health and entries into the `/health` format of the original rhio, the project that this one replaces. No IO.

use rhio_api::model::original::{
    OriginalEntryState, OriginalEntryStatus, OriginalHealth, OriginalPublishedStore, OriginalPublishedStream,
    OriginalStatus, OriginalStores, OriginalStreams, OriginalSubscribedStore, OriginalSubscribedStream,
};
use rhio_api::model::{Check, CheckState, EntryState, Health, Kind, Publication, Subscription, Verdict};
use rhio_api::times::epoch_millis;

use super::collection_status::is_delta_stream;

/// The entries of collections are left out, because no configuration of the original has them.
pub fn translate(health: &Health, publications: &[Publication], subscriptions: &[Subscription]) -> OriginalHealth {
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
