//! `rhio restore`: writes a subscription's objects as the author had published them at a time. It needs only the
//! destination bucket: the [`journal`] says which versions those were, and the copies and backups have their content.

use std::time::Duration;

use anyhow::anyhow;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use rhio_api::CommandError;
use rhio_api::model::{Restored, Unrestored};
use rhio_core::object::ObjectKey;
use rhio_core::objects::history::{Incomplete, Page, Replay, Version};
use rhio_replication::runtime::progress::Progress;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::timeout;

use journal::Journal;
use object::{Outcome, Restorer};
use replay::Reader;
use rhio_objects::context::Context;
use rhio_objects::subscription::BucketSubscription;

mod journal;
mod object;
mod replay;
pub mod writer;

/// The memory for versions. The journal is read once for each such page.
const MAX_PAGE_BYTES: usize = 32 << 20;
const MAX_CONCURRENT: usize = 8;
const MAX_NAMED: usize = 100;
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
        let restorer = restorer(cx, subscription, backup_prefix, request).await?;
        let journal = Journal::new(cx, subscription, backup_prefix).map_err(unavailable)?;
        let known_end = catalog_end(subscription);
        flush(subscription).await;
        let mut report = Restored {
            subscription: subscription.status.label().unwrap_or_else(|| subscription.status.id().to_owned()),
            dry_run: request.is_dry_run,
            ..Restored::default()
        };
        let max_bytes = failpoint::setting("RHIO_TEST_RESTORE_BYTES").map_or(MAX_PAGE_BYTES, |bytes| bytes as usize);
        let mut from = None;
        loop {
            progress.phase("reading the journal", None);
            let mut reader = Reader::new(subscription, &request.prefix, request.at, Replay::new(from, max_bytes));
            reader.read(&journal, progress).await.map_err(unavailable)?;
            report.last_change = describe_time(reader.signed_at);
            let is_lagging = reader.end().is_some_and(|end| end < known_end);
            let page = match reader.replay.finish() {
                Ok(_) if is_lagging => return Err(lagging(subscription, Some(&report.last_change))),
                Err(Incomplete::TooEarly) if is_lagging => return Err(lagging(subscription, None)),
                page => page.map_err(refusal)?,
            };
            from = page.next.clone();
            restore_all(&restorer, page, &mut report, progress).await;
            if from.is_none() {
                break;
            }
        }
        match report.objects + report.existing + report.missing {
            0 if !request.prefix.is_empty() => Err(CommandError::not_found("no key had that prefix at that time")),
            _ => Ok(report),
        }
    })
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

async fn restore_all(restorer: &Restorer<'_>, page: Page, report: &mut Restored, progress: &Progress) {
    let is_last = page.next.is_none();
    let versions = page.into_versions();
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
            Err(error) => {
                report.missing += 1;
                let named = Unrestored { key: key.to_string(), reason: format!("{error:#}") };
                report.missing_objects.extend((report.missing_objects.len() < MAX_NAMED).then_some(named));
            }
        }
        progress.add(1);
    }
}

async fn restore_one(
    restorer: &Restorer<'_>,
    (key, version): (ObjectKey, Version),
) -> (ObjectKey, anyhow::Result<(Outcome, u64)>) {
    let outcome = match &version {
        Version::Known(put) => restorer.restore(put).await.map(|outcome| (outcome, put.size)),
        Version::Unreadable(reason) => Err(anyhow!("the author could not read it: {reason}")),
    };
    (key, outcome)
}

fn unavailable(error: anyhow::Error) -> CommandError {
    CommandError::unavailable(format!("{error:#}"))
}

fn refusal(incomplete: Incomplete) -> CommandError {
    CommandError::conflict(match incomplete {
        Incomplete::TooEarly => "the journal under 'backup_prefix' begins after that time; nothing was restored",
        Incomplete::Gap => "the journal under 'backup_prefix' has expired or is damaged at that time; try another time",
    })
}

fn describe_time(micros: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(micros) * 1000).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}
