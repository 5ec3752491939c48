//! `rhio resync --prune`: removes the replicated KV keys that the publishing node (the *author*) no longer has.
//!
//! A key is purged only up to the revision that was read before the author was queried, so a concurrent write survives.
//! No tombstone is written, because a two-way setup would replicate it back. A first pass finds the keys, so that a mass
//! delete can be held for an operator's confirmation before any is removed.

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::BoxFuture;
use rhio_api::CommandError;
use rhio_api::model::Pruned;
use rhio_core::id::LocalSeq;
use rhio_core::object::deletes::is_mass_delete;
use rhio_core::ranges::Ranges;
use rhio_core::shell;
use rhio_messages_proto::verify::wire::MAX_BATCH;
use rhio_nats::read::range::RangeReader;
use rhio_nats::sink::Sink;
use rhio_replication::runtime::progress::Progress;

use super::keys::{self, Revision};
use super::source::{self, Source};
use crate::{Context, Subscription};

/// The maximum number of removed keys that the report lists.
const MAX_LISTED: usize = 100;
const PAUSED: &str = "the subscription is paused; resume it first";

/// Safe to interrupt and to repeat.
pub fn prune<'a>(
    cx: &'a Context,
    subscription: &'a Subscription,
    progress: &'a Progress,
) -> BoxFuture<'a, Result<Pruned, CommandError>> {
    Box::pin(async move {
        let stream = &subscription.stream;
        if !stream.starts_with("KV_") {
            return Err(CommandError::invalid(format!(
                "only KV buckets can be pruned, and stream '{stream}' is not one"
            )));
        }
        let mut report = Pruned { subscription: subscription.display_name(), ..Pruned::default() };
        let outcome = Box::pin(prune_all(cx, subscription, &mut report, progress)).await;
        if report.removed > 0 {
            subscription.journal.request_audit();
        }
        if report.kept > 0 {
            report.notes.push("keys that also have revisions from another writer were kept".to_owned());
        }
        match outcome {
            Ok(()) => Ok(report),
            Err(error) => Err(CommandError::conflict(format!("{error} (keys removed: {})", report.removed))),
        }
    })
}

async fn prune_all(cx: &Context, subscription: &Subscription, report: &mut Pruned, progress: &Progress) -> Result<()> {
    ensure!(!subscription.control.is_paused(), PAUSED);
    progress.phase("comparing keys", None);
    let sources = source::discover(cx, subscription).await?;
    for source in &sources {
        let is_caught_up = source::catch_up(subscription, &source.stream).await;
        ensure!(is_caught_up, "the subscription has not caught up with the author; see 'rhio status'");
    }
    let sink =
        Box::pin(Sink::open(&cx.client, &subscription.stream, &subscription.local_filter, subscription.author)).await?;
    let removable = Box::pin(find_removable(&sources, &sink, report, progress)).await?;

    // The guard subtracts the keys that an earlier run has held and the operator has confirmed since.
    let unconfirmed = subscription.prune_guard.lock().start(sink.created(), &removable);
    if let Some(total) = Box::pin(mass_delete_total(&sources, &sink, unconfirmed)).await? {
        let count = removable.count();
        subscription.prune_guard.lock().hold(removable);
        bail!(
            "held as a mass delete: the source lacks {count} of {total} replicated keys; restore them there, or confirm \
             and repeat this command after: rhio confirm-deletes {}",
            shell::operand(subscription.display_name())
        );
    }
    if removable.is_empty() {
        return Ok(());
    }

    progress.phase("pruning keys", Some(removable.count()));
    for source in &sources {
        let mut revisions = Revisions::new(source, &sink);
        while let Some(mut batch) = revisions.next_batch().await? {
            batch.retain(|revision| removable.contains(revision.local_seq));
            let count = batch.len() as u64;
            Box::pin(prune_batch(source, &sink, batch, report)).await?;
            progress.add(count);
        }
    }
    Ok(())
}

/// Reads the values that the subscription has replicated from one `Source`: the subscribed part of one publication.
struct Revisions<'a> {
    source: &'a Source<'a>,
    walk: RangeReader,
    has_ended: bool,
}

impl<'a> Revisions<'a> {
    fn new(source: &'a Source<'a>, sink: &Sink) -> Self {
        let walk = sink.read_headers(&source.local_filter, LocalSeq(1), sink.last_seq_at_open());
        Self { source, walk, has_ended: false }
    }

    async fn next_batch(&mut self) -> Result<Option<Vec<Revision>>> {
        let mut batch = Vec::new();
        while !self.has_ended && batch.len() < MAX_BATCH {
            match self.walk.next().await? {
                Some(message) if writes(self.source.subscription, &message.subject) => {
                    batch.extend(Revision::of(self.source, &message));
                }
                Some(_) => {}
                None => self.has_ended = true,
            }
        }
        Ok((!batch.is_empty()).then_some(batch))
    }
}

/// The destination sequences of the current values whose keys can be removed.
async fn find_removable(
    sources: &[Source<'_>],
    sink: &Sink,
    report: &mut Pruned,
    progress: &Progress,
) -> Result<Ranges> {
    let mut removable = Ranges::default();
    for source in sources {
        let mut revisions = Revisions::new(source, sink);
        while let Some(batch) = revisions.next_batch().await? {
            progress.add(batch.len() as u64);
            for revision in keys::absent(source, batch).await? {
                if !keys::is_current(source, &revision.key, revision.local_seq).await? {
                    continue;
                }
                if has_other_writer(source, &revision).await? {
                    report.kept += 1;
                } else {
                    removable.insert_one(revision.local_seq);
                }
            }
        }
    }
    Ok(removable)
}

/// The number of replicated keys, if removing so many of them is a mass delete. Counts no further than it must.
async fn mass_delete_total(sources: &[Source<'_>], sink: &Sink, deleted: u64) -> Result<Option<usize>> {
    let deleted = usize::try_from(deleted).unwrap_or(usize::MAX);
    let mut total = 0;
    if !is_mass_delete(deleted, total) {
        return Ok(None);
    }
    for source in sources {
        let mut revisions = Revisions::new(source, sink);
        while let Some(batch) = revisions.next_batch().await? {
            for revision in batch {
                total += usize::from(keys::is_current(source, &revision.key, revision.local_seq).await?);
                if !is_mass_delete(deleted, total) {
                    return Ok(None);
                }
            }
        }
    }
    Ok(Some(total))
}

/// Whether this subscription writes a local subject. `primaries` are the filters of those that write it in its place.
fn writes(subscription: &Subscription, subject: &[u8]) -> bool {
    let subject = subscription.subjects.to_source(subject).unwrap_or_default();
    !subscription.scope.primaries.iter().any(|primary| primary.matches(&*subject))
}

/// Queries the author again, since a key may have been restored after the first pass.
async fn prune_batch(source: &Source<'_>, sink: &Sink, batch: Vec<Revision>, report: &mut Pruned) -> Result<()> {
    for revision in keys::absent(source, batch).await? {
        if !keys::is_current(source, &revision.key, revision.local_seq).await? {
            continue;
        }
        let is_replaced = sink.is_replaced().await?;
        ensure!(!is_replaced, "the destination stream was re-created meanwhile");
        let _permit = source.subscription.control.permit().context(PAUSED)?;
        ensure!(source.cx.lease.is_held(), "this instance is no longer the leader");
        ensure!(!source.subscription.stop.is_cancelled(), "the subscription was changed or removed");
        sink.remover().purge(&revision.key, Some(LocalSeq(revision.local_seq))).await?;
        report.removed += 1;
        if report.keys.len() < MAX_LISTED {
            report.keys.push(revision.key.as_str().to_owned());
        }
    }
    Ok(())
}

/// Whether an earlier revision of the key came from anywhere else.
async fn has_other_writer(source: &Source<'_>, revision: &Revision) -> Result<bool> {
    let mut from = 1;
    loop {
        let next = source.cx.client.next_stored(&source.subscription.stream, &revision.key, from).await?;
        match next.filter(|message| message.seq < revision.local_seq) {
            Some(message) if source.owns_value(&message) => from = message.seq + 1,
            other => return Ok(other.is_some()),
        }
    }
}
