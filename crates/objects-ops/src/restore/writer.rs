//! The task that copies a subscription's catalogs from the state stream into its [journal](super::journal). With
//! `mirror`, it copies this node's own catalog of the bucket too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use rhio_core::id::LogId;
use rhio_core::log::commit::MAX_OPERATIONS;
use rhio_core::log::operation::Operation;
use rhio_objects_proto::publisher::resume::Commits;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::runtime::supervisor::BoxedTask;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::journal::{Journal, TARGET_LEN};
use rhio_objects::catalog_reader::{self, CatalogReader, LogSubject};
use rhio_objects::context::Context;
use rhio_objects::publication::CatalogEnd;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::writer::same_bucket;

const NOTICE: &str = "backup_prefix";
/// Changes collect for this long, so that a busy bucket costs few requests.
const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long writing may fail before the status shows it.
const NOTICE_DELAY: Duration = Duration::from_secs(30);
/// How often an epoch is checked for segments that a lifecycle rule has expired.
const CHECK_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// A superseded epoch that began longer ago is written again, so that its start expires no earlier than its backups.
const MAX_AGE_MS: u64 = 86_400_000;

pub fn run(cx: Arc<Context>, subscription: Arc<BucketSubscription>) -> BoxedTask {
    Box::pin(async move {
        let Some(prefix) = &subscription.keys.backup_prefix else { return };
        let writer = Writer { cx: &cx, subscription: &subscription, prefix, cursors: BTreeMap::new() };
        subscription.stop.run_until_cancelled(Box::pin(writer.run())).await;
    })
}

/// The end of this node's catalog of a bucket with `mirror`.
pub(super) fn own_catalog(cx: &Context, subscription: &BucketSubscription) -> Option<CatalogEnd> {
    let publication = cx.registry.publication(subscription.bucket.name()).filter(|_| subscription.mirror.is_some())?;
    publication.view().borrow().clone()
}

/// An epoch in the state stream.
#[derive(Clone, Copy)]
struct Source<'a> {
    epoch: u64,
    subject: &'a LogSubject,
}

/// The end of an epoch in the journal.
#[derive(Clone, Copy)]
struct Cursor {
    next: u64,
    /// The state stream's sequence of the last operation, or 0 if it is not known.
    state_seq: u64,
    /// When its oldest segment was written, in milliseconds.
    oldest: u64,
    checked: Instant,
}

impl Cursor {
    fn start() -> Self {
        Self { next: 0, state_seq: 0, oldest: now_millis(), checked: Instant::now() }
    }
}

struct Writer<'a> {
    cx: &'a Context,
    subscription: &'a BucketSubscription,
    prefix: &'a str,
    cursors: BTreeMap<LogId, Cursor>,
}

impl Writer<'_> {
    async fn run(mut self) {
        let BucketSubscription { journal, notices, status, .. } = self.subscription;
        let mut succeeded_at = Instant::now();
        loop {
            let outcome = Box::pin(self.round()).await;
            journal.flushed.notify_waiters();
            if let Err(error) = &outcome {
                debug!(parent: status.span(), %error, "failed to write the journal; retrying");
                let diagnostic =
                    Diagnostic::new(ErrorCode::JournalFailed, format!("failed to write the journal: {error:#}"));
                if succeeded_at.elapsed() >= NOTICE_DELAY && notices.record(NOTICE, &diagnostic) {
                    status.report_error(&diagnostic);
                }
                self.cursors.clear();
            } else {
                succeeded_at = Instant::now();
                notices.clear(NOTICE);
            }
            let interval = if outcome.is_ok() { INTERVAL } else { RETRY_INTERVAL };
            // Before a restore, expired or deleted segments are written again.
            if timeout(interval, journal.flush.notified()).await.is_ok() {
                self.cursors.clear();
            }
        }
    }

    async fn round(&mut self) -> Result<()> {
        let subscription = self.subscription;
        let mut logs = subscription.catalog_copies.all();
        logs.sort_by_key(|log| log.descriptor.epoch);
        let own = own_catalog(self.cx, subscription);
        let is_stored =
            |id: &LogId| logs.iter().map(|log| log.log).chain(own.iter().map(|own| own.log)).any(|it| it == *id);
        self.cursors.retain(|id, cursor| is_stored(id) && cursor.checked.elapsed() < CHECK_INTERVAL);
        subscription.journal.closed.lock().retain(is_stored);
        if same_bucket::is_detected(subscription) {
            return Ok(());
        }
        let journal = Journal::new(self.cx, subscription, self.prefix)?;
        for (index, log) in logs.iter().enumerate() {
            if subscription.journal.closed.lock().contains(&log.log) {
                continue;
            }
            let is_superseded = index + 1 < logs.len();
            let end = subscription.catalog_copies.next(log.log).0;
            let known = match self.cursors.get(&log.log) {
                Some(cursor) => *cursor,
                None => self.find_end(&journal, log.descriptor.epoch).await?,
            };
            let is_aging = is_superseded && now_millis().saturating_sub(known.oldest) > MAX_AGE_MS;
            let mut cursor = if is_aging { Cursor::start() } else { known };
            if cursor.next < end {
                let source = Source { epoch: log.descriptor.epoch, subject: &log.subject };
                self.append(&journal, source, &mut cursor).await?;
            }
            self.cursors.insert(log.log, cursor);
            if is_superseded && cursor.next >= end {
                subscription.journal.closed.lock().insert(log.log);
            }
        }
        let Some(own) = own else { return Ok(()) };
        let journal = journal.own();
        let mut cursor = match self.cursors.get(&own.log) {
            Some(cursor) => *cursor,
            None => self.find_end(&journal, own.descriptor.epoch).await?,
        };
        if own.head.is_some_and(|head| head.seq.0 >= cursor.next) {
            let source = Source { epoch: own.descriptor.epoch, subject: &own.subject };
            self.append(&journal, source, &mut cursor).await?;
        }
        self.cursors.insert(own.log, cursor);
        Ok(())
    }

    /// Where the segments that continue from the epoch's start end.
    async fn find_end(&self, journal: &Journal<'_>, epoch: u64) -> Result<Cursor> {
        let mut cursor = Cursor::start();
        let mut listing = journal.list(Some(epoch))?;
        while let Some(segments) = listing.next().await? {
            for segment in segments {
                if segment.operations.contains(&cursor.next) {
                    cursor.next = segment.operations.end;
                    cursor.state_seq = segment.state_seq;
                    cursor.oldest = cursor.oldest.min(segment.object.modified);
                }
            }
        }
        Ok(cursor)
    }

    /// Writes the operations after the cursor. It stops early if the subscription is paused.
    async fn append(&self, journal: &Journal<'_>, log: Source<'_>, cursor: &mut Cursor) -> Result<()> {
        let state = &*self.cx.state;
        // The state stream may have been rebuilt since.
        let head = catalog_reader::head_at(state, log.subject, cursor.state_seq.max(1)).await?;
        let mut reader = match head.filter(|head| head.seq.0 < cursor.next) {
            Some(_) => CatalogReader::after(state, log.subject, cursor.state_seq, Box::new(|_| ())).await?,
            None => CatalogReader::begin(state, log.subject, Box::new(|_| ())).await?,
        };
        let mut pending: Vec<Operation> = Vec::new();
        let mut pending_seq = 0;
        loop {
            let commit = reader.next().await?;
            let count = pending.len() + commit.as_ref().map_or(0, |(_, operations)| operations.len());
            let is_full =
                count > MAX_OPERATIONS || pending.iter().map(|it| it.raw().len()).sum::<usize>() >= TARGET_LEN;
            if let Some(last) = pending.last().filter(|_| is_full || commit.is_none()) {
                let Some(_permit) = self.subscription.control.permit() else { return Ok(()) };
                journal.write(log.epoch, &pending, pending_seq).await?;
                cursor.next = last.seq().0 + 1;
                cursor.state_seq = pending_seq;
                pending.clear();
            }
            let Some((state_seq, operations)) = commit else { return Ok(()) };
            pending.extend(operations.into_iter().filter(|operation| operation.seq().0 >= cursor.next));
            pending_seq = state_seq;
        }
    }
}
