//! Waits until a copy has all messages of the subjects that its source has dropped, so that it can release them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::subject::Filter;
use rhio_messages::{Context, Subscription, describe};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// How long one description of the source is awaited. Its logs may have been replaced since.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// One task for each copy, with the subjects that it keeps.
#[derive(Default)]
pub struct Drains(BTreeMap<(String, Vec<Filter>), JoinSet<bool>>);

impl Drains {
    /// Returns those of `releases` that may be applied now, and starts or repeats the check of the others.
    pub fn poll(&mut self, cx: &Arc<Context>, releases: &BTreeMap<String, Vec<Filter>>) -> Vec<(String, Vec<Filter>)> {
        self.0.retain(|(stream, kept), _| releases.get(stream) == Some(kept));
        let mut drained = Vec::new();
        for (stream, kept) in releases {
            let task = self.0.entry((stream.clone(), kept.clone())).or_default();
            if matches!(task.try_join_next(), Some(Ok(true))) {
                drained.push((stream.clone(), kept.clone()));
            } else if task.is_empty()
                && let Some(subscription) = cx.registry.subscriptions().into_iter().find(|it| it.stream == *stream)
            {
                task.spawn(drain(Arc::clone(cx), subscription, kept.clone()));
            }
        }
        drained
    }
}

/// Whether the copy has everything that its source held at a moment when that captured only subjects in `kept`.
async fn drain(cx: Arc<Context>, subscription: Arc<Subscription>, kept: Vec<Filter>) -> bool {
    let is_replicating = || {
        let requests = subscription.control.requests();
        !requests.paused && requests.resync.is_none() && !subscription.status.is_waiting()
    };
    if !is_replicating() {
        return false;
    }
    let Ok(description) = describe::fetch(&cx, &subscription, describe::Consumers::Omitted).await else { return false };
    let is_kept =
        |subject: &String| Filter::parse(subject).is_ok_and(|subject| kept.iter().any(|it| it.covers(&subject)));
    let has_dropped = description.streams.iter().all(|source| source.subjects.iter().all(is_kept));
    has_dropped
        && describe::wait_until_applied(&subscription, &description, Instant::now() + DRAIN_TIMEOUT).await
        && is_replicating()
}
