//! Prunes the logs that a wildcard's deleted streams leave in the state stream. No worker runs for those.
//!
//! A log is *orphaned* if its local stream was deleted, or replaced by another of the same name. It keeps its descriptor
//! and its last commit, by which a restored stream is recognised. So a stream that only seemed deleted loses nothing: its
//! author signs it again, and a subscriber resumes at its checkpoint.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use rhio_core::id::{LocalSeq, LogId, PublicKey};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::settings::router::DesiredEntries;
use rhio_core::subject::Filter;
use rhio_messages::Context;
use rhio_messages::publisher::pruning;
use rhio_messages::records::{self, Alias};
use rhio_messages::subscriber::recovery::checkpoint;
use rhio_nats::provision::{self, SourceState};
use rhio_nats::sink::PolledState;
use rhio_nats::source::SourceError;
use rhio_nats::state::LogSubject;
use rhio_nats::state::subject::StateSubject;
use tokio::time::sleep;
use tracing::{debug, info};

use crate::reconcile::Reconciler;

/// Longer than the two minutes after which NATS syncs, so that a power cut cannot undo the previous sweep's writes.
const SWEEP_INTERVAL: Duration = Duration::from_secs(300);

/// An own log, or a copy with its subscription's id.
type StoredLog = (LogId, Option<String>);

pub async fn run(cx: Arc<Context>, reconciler: Arc<Reconciler>) {
    let interval = failpoint::setting("RHIO_TEST_PRUNE_SECONDS").map_or(SWEEP_INTERVAL, Duration::from_secs);
    let mut orphaned = HashSet::new();
    loop {
        sleep(interval).await;
        if reconciler.with_configured(DesiredEntries::has_stream_patterns) {
            match Box::pin(sweep(&cx, &reconciler, &orphaned)).await {
                Ok(found) => orphaned = found,
                Err(error) => debug!(%error, "failed to list the logs to prune; retrying at the next sweep"),
            }
        }
    }
}

/// Returns the orphaned logs. It changes only those that the `previous` sweep has found too.
async fn sweep(cx: &Context, reconciler: &Reconciler, previous: &HashSet<StoredLog>) -> Result<HashSet<StoredLog>> {
    let mut by_author = HashMap::<PublicKey, Vec<StoredLog>>::new();
    for subject in cx.state.prunable_logs().await? {
        if let StateSubject::Operations { author, log, subscription } = subject {
            by_author.entry(author).or_default().push((log, subscription));
        }
    }
    let mut orphaned = HashSet::new();
    for (author, logs) in by_author {
        let whole = cx.state.select_descriptors(author, |log| log.filter() == Some(&Filter::all())).await?;
        let whole: HashMap<_, _> = whole.into_iter().map(|log| (log.id(), log)).collect();
        for stored in logs {
            let (id, subscription) = &stored;
            let Some(log) = whole.get(id) else { continue };
            let Some(stream) = log.source().map(|source| source.stream.as_str()) else { continue };
            if !reconciler.with_configured(|entries| is_wildcard_only(entries, stream)) {
                continue;
            }
            let was_orphaned = previous.contains(&stored);
            let outcome = match subscription {
                None => sweep_own(cx, log, stream, was_orphaned).await,
                Some(subscription) => sweep_copy(cx, log, stream, subscription, was_orphaned).await,
            };
            match outcome {
                Ok(is_orphaned) => orphaned.extend(is_orphaned.then_some(stored)),
                Err(error) => debug!(stream, %error, "failed to prune a log; retrying at the next sweep"),
            }
        }
    }
    Ok(orphaned)
}

/// Whether a wildcard selects the stream, and no entry names it.
fn is_wildcard_only(entries: &DesiredEntries, stream: &str) -> bool {
    let DesiredEntries { publish, subscribe, .. } = entries;
    let selectors =
        publish.streams.iter().map(|it| &it.selector).chain(subscribe.streams.iter().map(|it| &it.selector));
    let mut matching = selectors.filter(|selector| selector.selects(stream)).peekable();
    matching.peek().is_some() && matching.all(|selector| !selector.is_exact()) && !entries.lists_stream(stream)
}

/// Retires an orphaned log in one sweep, and prunes it in the next. Returns whether it is orphaned.
async fn sweep_own(cx: &Context, log: &LogDescriptor, stream: &str, was_orphaned: bool) -> Result<bool> {
    // Read first: a publication that starts after the check below then finds the log retired.
    let is_retired = was_orphaned && pruning::is_retired(&cx.state, log).await?;
    let is_orphaned = match cx.registry.publications_of(stream).first() {
        Some(publication) => {
            let logs = publication.logs().borrow().clone();
            logs.live.is_some() && !logs.lineage.has_messages_of(log)
        }
        None => inspect(cx, stream).await?.is_none(),
    };
    if is_orphaned && is_retired {
        keep_last(cx, stream, &cx.state.own_subject(log.id())).await?;
    } else if is_orphaned && was_orphaned {
        pruning::retire(&cx.state, log).await?;
    }
    Ok(is_orphaned)
}

/// While the destination exists, the commits of its remaining messages stay. Returns whether the log is orphaned.
async fn sweep_copy(cx: &Context, log: &LogDescriptor, stream: &str, id: &str, was_orphaned: bool) -> Result<bool> {
    let subject = cx.state.copy_subject(log.author, log.id(), id);
    let has_session = cx.registry.replicas_of(log.id()).iter().any(|(subscription, replica)| {
        replica.subject == subject && subscription.replicas.all().iter().all(|it| it.descriptor.epoch <= log.epoch)
    });
    if has_session {
        return Ok(false);
    }
    let destinations = cx.state.destinations(stream).await?;
    let Some((destination, _)) = destinations.into_iter().find(|(_, other)| other == id) else { return Ok(false) };
    if let Some(local) = inspect(cx, stream).await? {
        let (_, alias) = cx.state.record::<Alias>(&records::destination_alias(stream, local.created)).await?;
        if alias.map_or(local.created, |alias| alias.id) == destination {
            prune_expired(cx, &subject, &local).await?;
            return Ok(false);
        }
        // No subscription has identified the stream yet, so it may be a restore.
        if alias.is_none() {
            return Ok(false);
        }
    }
    if was_orphaned {
        keep_last(cx, stream, &subject).await?;
    }
    Ok(true)
}

/// `None` if the stream does not exist. An offline one is an error.
async fn inspect(cx: &Context, stream: &str) -> Result<Option<SourceState>, SourceError> {
    match provision::inspect(&cx.client, stream).await {
        Err(SourceError::Nats { source, .. }) if source.is_missing() => Ok(None),
        state => state.map(Some),
    }
}

async fn prune_expired(cx: &Context, subject: &LogSubject, local: &SourceState) -> Result<()> {
    let Some(last) = cx.state.last(subject).await? else { return Ok(()) };
    // Without `compacted_messages`, only the first sequence counts.
    let stream = PolledState {
        first: LocalSeq(local.first_seq),
        last: LocalSeq(local.last_seq),
        messages: 0,
        compacted_messages: None,
        is_unchanged: true,
    };
    Ok(checkpoint::prune(&cx.state, stream, subject, last.seq, 0).await?)
}

async fn keep_last(cx: &Context, stream: &str, subject: &LogSubject) -> Result<()> {
    let Some(last) = cx.state.last(subject).await? else { return Ok(()) };
    cx.state.prune(subject, last.seq).await?;
    info!(code = "deleted_stream_pruned", stream, "pruned a log of a deleted stream to its last entry");
    Ok(())
}
