//! `rhio restore`: writes a subscription's objects as the author had published them at a time. It needs only the
//! destination bucket: the [`journal`] says which versions those were, and the copies and backups have their content.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::anyhow;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_api::CommandError;
use rhio_api::model::{Restored, Unrestored};
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::history::{Incomplete, Replay, Version};
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::runtime::progress::Progress;
use tokio::time::timeout;

use journal::Journal;
use object::{Outcome, Restorer};
use replay::Reader;
use rhio_objects::context::Context;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::writer::backup;
use rhio_objects::writer::only_copies::MoveRecord;
use unlisted::{Search, Unlisted};

mod journal;
mod object;
mod replay;
mod unlisted;
pub mod writer;

/// The memory for versions. The journal is read once for each such page.
const MAX_PAGE_BYTES: usize = 32 << 20;
const MAX_CONCURRENT: usize = 8;
const MAX_NAMED: usize = 100;
/// How far the caller's clock may be ahead.
const MAX_SKEW_MICROS: u64 = 2_000_000;
const AT_OTHER_SITE: &str = "this site wrote it, so its backups are at the other site: run 'rhio restore' there";
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// In microseconds since the Unix epoch.
    pub at: u64,
    pub bucket: String,
    /// Precedes each of the author's keys there.
    pub folder: String,
    /// Only the author's keys that start with it are restored.
    pub prefix: String,
    pub is_dry_run: bool,
}

pub fn run<'a>(
    cx: &'a Context,
    subscription: &'a BucketSubscription,
    request: &'a Request,
    progress: &'a Progress,
) -> BoxFuture<'a, Result<Restored, CommandError>> {
    Box::pin(async move {
        let no_backups = || CommandError::conflict("it has no 'backup_prefix', so it keeps no earlier versions");
        let backup_prefix = subscription.keys.backup_prefix.as_deref().ok_or_else(no_backups)?;
        let now = now_millis().saturating_mul(1000);
        if request.at > now.saturating_add(MAX_SKEW_MICROS) {
            let reason = format!("that time is in the future; it is {} at this node", describe_time(now));
            return Err(CommandError::conflict(reason));
        }
        let restorer = restorer(cx, subscription, backup_prefix, request).await?;
        let scopes = cx.store.buckets().exclusive();
        let _exclusive = subscription.exclusive.then(|| scopes.add_restore(&request.bucket, &request.folder));
        let journal = Journal::new(cx, subscription, backup_prefix).map_err(unavailable)?;
        let known_end = catalog_end(subscription);
        let own_end =
            writer::own_catalog(cx, subscription).and_then(|end| Some((end.descriptor.epoch, end.head?.seq.0 + 1)));
        flush(subscription).await;
        let report = Restored {
            subscription: subscription.status.label().unwrap_or_else(|| subscription.status.id().to_owned()),
            dry_run: request.is_dry_run,
            ..Restored::default()
        };
        let mut restore = Restore { restorer, request, progress, report, last_change: 0 };
        let mut others = restore.replay(&journal, known_end).await?;
        if others.as_ref().is_err_and(|refusal| refusal.incomplete == Incomplete::TooEarly)
            && let Some(former) = restore.former_author(&journal).await?
        {
            others = restore.replay(&former, (0, 0)).await?;
            restore.report.subscription += &format!(" (from the journal of the former key {})", former.author);
        }
        let is_two_way = subscription.mirror.is_some() && cx.registry.publication(subscription.bucket.name()).is_some();
        let own = match is_two_way {
            true => Some(restore.replay(&journal.own(), own_end.unwrap_or_default()).await?),
            false => None,
        };
        match (others, own) {
            (Ok(()), None | Some(Ok(()))) => {}
            (Err(Refusal { reason, .. }), None | Some(Err(_))) => {
                return Err(CommandError::conflict(format!("{reason}; nothing was restored")));
            }
            (Err(Refusal { reason, .. }), Some(Ok(()))) => {
                add_missing(&mut restore.report, "*", format!("what the other site wrote: {reason}"))
            }
            (Ok(()), Some(Err(Refusal { reason, .. }))) => {
                add_missing(&mut restore.report, "*", format!("what this site wrote: {reason}"))
            }
        }
        let report = Restored { last_change: describe_time(restore.last_change), ..restore.report };
        match report.objects + report.existing + report.missing {
            0 if !request.prefix.is_empty() => Err(CommandError::not_found("no key had that prefix at that time")),
            _ => Ok(report),
        }
    })
}

/// Why a journal lacks the time.
struct Refusal {
    incomplete: Incomplete,
    reason: String,
}

struct Restore<'a> {
    restorer: Restorer<'a>,
    request: &'a Request,
    progress: &'a Progress,
    report: Restored,
    /// In microseconds.
    last_change: u64,
}

impl<'a> Restore<'a> {
    async fn read(&self, journal: &Journal<'_>, replay: Replay) -> Result<Reader<'a>, CommandError> {
        let request = self.request;
        self.progress.phase("reading the journal", None);
        let mut reader = Reader::new(self.restorer.subscription, &request.prefix, request.at, replay);
        reader.read(journal, self.progress).await.map_err(unavailable)?;
        Ok(reader)
    }

    /// Restores the objects of one journal, which should reach `known_end`.
    async fn replay(
        &mut self,
        journal: &Journal<'_>,
        known_end: (u64, u64),
    ) -> Result<Result<(), Refusal>, CommandError> {
        let subscription = self.restorer.subscription;
        let max_bytes = failpoint::setting("RHIO_TEST_RESTORE_BYTES").map_or(MAX_PAGE_BYTES, |bytes| bytes as usize);
        let mut from = None;
        loop {
            let reader = self.read(journal, Replay::new(from, max_bytes)).await?;
            let signed_at = reader.signed_at;
            let is_lagging = reader.end().is_some_and(|end| end < known_end);
            let page = match reader.replay.finish() {
                Ok(_) if is_lagging => return Err(lagging(subscription, Some(&describe_time(signed_at)))),
                Err(Incomplete::TooEarly) if is_lagging => return Err(lagging(subscription, None)),
                Err(incomplete) => {
                    let earliest = Reader::earliest(subscription, journal, self.request.at, self.progress).await;
                    return Ok(Err(refusal(incomplete, earliest.map_err(unavailable)?)));
                }
                Ok(page) => page,
            };
            self.last_change = self.last_change.max(signed_at);
            from = page.next.clone();
            let is_own = journal.author == self.restorer.cx.me;
            self.restore_all(page.into_versions().collect(), from.is_none(), is_own).await;
            if from.is_none() {
                if !is_own {
                    Box::pin(self.restore_unlisted(journal)).await.map_err(unavailable)?;
                }
                return Ok(Ok(()));
            }
        }
    }

    /// Adds the moved objects that the journal lacks, and names those that a rollback has lost.
    async fn restore_unlisted(&mut self, journal: &Journal<'_>) -> anyhow::Result<()> {
        let Restorer { cx, subscription, .. } = self.restorer;
        if !MoveRecord::new(cx, subscription).exists().await? {
            return Ok(());
        }
        if let Some(loss) = subscription.lost_moves() {
            add_missing(&mut self.report, "*", loss.to_string());
        }
        let Request { at, prefix, .. } = self.request;
        let mut search = Search { subscription, journal, prefix, at: *at, progress: self.progress, token: Some(None) };
        while let Some(candidates) = search.next_candidates().await? {
            // Otherwise a copy that has arrived since the command began would be unlisted.
            flush(subscription).await;
            let unlisted = stream::iter(search.unlisted(candidates).await?);
            let describing = unlisted.map(|unlisted| with_attributes(subscription, unlisted));
            let versions = describing.buffered(MAX_CONCURRENT).boxed().try_collect().await?;
            self.restore_all(versions, true, false).await;
        }
        Ok(())
    }

    /// A source that was rebuilt has another key. Of the journals that no subscription writes, this finds the one with
    /// the latest change before the time.
    async fn former_author<'j>(&self, current: &Journal<'j>) -> Result<Option<Journal<'j>>, CommandError> {
        let Restorer { cx, subscription, .. } = &self.restorer;
        let mut authors = current.authors().await.map_err(unavailable)?;
        authors.remove(&cx.me);
        for other in cx.registry.subscriptions().iter().filter(|it| it.bucket.name() == subscription.bucket.name()) {
            authors.remove(&other.author);
        }
        let mut candidates = Vec::new();
        for author in authors {
            let journal = current.of(author, &current.source);
            let reader = self.read(&journal, Replay::new(None, 0)).await?;
            let signed_at = reader.signed_at;
            candidates.extend(reader.replay.finish().is_ok().then_some((signed_at, journal)));
        }
        Ok(candidates.into_iter().max_by_key(|candidate| candidate.0).map(|candidate| candidate.1))
    }

    async fn restore_all(&mut self, versions: Vec<(ObjectKey, Version)>, is_last: bool, is_own: bool) {
        let Self { restorer, progress, report, .. } = self;
        let restorer = &*restorer;
        let earlier = report.objects + report.existing + report.missing;
        let total = is_last.then_some(earlier + versions.len() as u64);
        progress.phase(if report.dry_run { "checking objects" } else { "restoring objects" }, total);
        progress.add(earlier);
        let mut results =
            stream::iter(versions).map(|version| restore_one(restorer, version)).buffered(MAX_CONCURRENT).boxed();
        while let Some((key, outcome)) = results.next().await {
            match outcome {
                Ok((Outcome::Written, size)) => {
                    report.objects += 1;
                    report.bytes = report.bytes.saturating_add(size);
                }
                Ok((Outcome::Existing, _)) => report.existing += 1,
                Ok((Outcome::Deleted, _)) => {}
                Err(error) if is_own => add_missing(report, key.as_str(), format!("{error:#}; {AT_OTHER_SITE}")),
                Err(error) => add_missing(report, key.as_str(), format!("{error:#}")),
            }
            progress.add(1);
        }
    }
}

fn add_missing(report: &mut Restored, key: &str, reason: String) {
    report.missing += 1;
    let named = Unrestored { key: key.to_owned(), reason };
    report.missing_objects.extend((report.missing_objects.len() < MAX_NAMED).then_some(named));
}

async fn restorer<'a>(
    cx: &'a Context,
    subscription: &'a BucketSubscription,
    backup_prefix: &'a str,
    request: &'a Request,
) -> Result<Restorer<'a>, CommandError> {
    let find = |name: &str| cx.store.find_bucket(name).map_err(|error| CommandError::invalid(error.to_string()));
    let source = find(subscription.bucket.name())?;
    let target = find(&request.bucket)?;
    let unusable = |error| CommandError::conflict(format!("cannot restore to bucket '{}': {error}", request.bucket));
    target.check().await.map_err(unusable)?;
    let is_dry_run = request.is_dry_run;
    Ok(Restorer { cx, subscription, backup_prefix, source, target, target_prefix: &request.folder, is_dry_run })
}

/// Lets the journal catch up. A round that is running may have missed the last changes, so it awaits two.
async fn flush(subscription: &BucketSubscription) {
    for _ in 0..2 {
        let flushed = subscription.journal.flushed.notified();
        subscription.journal.flush.notify_one();
        // An earlier time does not need it, and a later one is refused.
        let _ = timeout(FLUSH_TIMEOUT, flushed).await;
    }
}

/// The newest epoch that the subscription has operations of, and their number.
fn catalog_end(subscription: &BucketSubscription) -> (u64, u64) {
    let copies = &subscription.catalog_copies;
    let ends = copies.all().into_iter().map(|log| (log.descriptor.epoch, copies.next(log.log).0));
    ends.filter(|(_, end)| *end > 0).max().unwrap_or_default()
}

fn lagging(subscription: &BucketSubscription, last_change: Option<&String>) -> CommandError {
    let cause = if subscription.control.permit().is_none() { "it is paused" } else { "see `rhio status`" };
    let earlier = last_change.map(|time| format!(", or choose a time up to {time}")).unwrap_or_default();
    CommandError::unavailable(format!("the journal lacks the author's latest changes ({cause}); retry{earlier}"))
}

async fn with_attributes(
    subscription: &BucketSubscription,
    unlisted: Unlisted,
) -> anyhow::Result<(ObjectKey, Version)> {
    let Unlisted { local, put } = unlisted;
    let attributes = match subscription.bucket.head(&local).await? {
        Some(object) => backup::attributes(&*subscription.bucket, &local, &object).await?,
        None => put.attributes.clone(),
    };
    Ok((put.key.clone(), Version::Known(Put { attributes, ..put })))
}

async fn restore_one(
    restorer: &Restorer<'_>,
    (key, version): (ObjectKey, Version),
) -> (ObjectKey, anyhow::Result<(Outcome, u64)>) {
    let outcome = match &version {
        Version::Known(put) => restorer.restore(put).await.map(|outcome| (outcome, put.size)),
        Version::Vanished(put) => restorer.restore_if_stored(put).await.map(|outcome| (outcome, put.size)),
        Version::Unreadable(reason) => Err(anyhow!("the author could not read it: {reason}")),
    };
    (key, outcome)
}

fn unavailable(error: anyhow::Error) -> CommandError {
    CommandError::unavailable(format!("{error:#}"))
}

fn refusal(incomplete: Incomplete, earliest: Option<u64>) -> Refusal {
    let cause = match incomplete {
        Incomplete::TooEarly => "begins after that time",
        Incomplete::Gap => "has expired or is damaged at that time",
    };
    let later = earliest.map(|time| format!("; the earliest time after it is {}", describe_time(time)));
    Refusal { incomplete, reason: format!("the journal under 'backup_prefix' {cause}{}", later.unwrap_or_default()) }
}

fn describe_time(micros: u64) -> String {
    rhio_dates::rfc3339(UNIX_EPOCH + Duration::from_micros(micros))
}
