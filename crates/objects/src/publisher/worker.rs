//! The task that publishes one bucket. The [`Scanner`] detects changes, and the [`CatalogWriter`] signs them into the
//! catalog, the log that subscribers follow. Both outlive a NATS restart or a failed request, if the stored log is still
//! the one in memory. If it has lost entries, the next attempt starts a new epoch (generation) of it. After a failure
//! of the index, the next attempt rebuilds that.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use rhio_nats::state::StateError;
use rhio_objects_proto::index::StoreError;
use rhio_process::reserve::Reserve;
use rhio_replication::runtime::supervisor::{self, BoxedTask, RetryAction, Supervised, Worker, WriteConflicts};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::info;

use super::catalog_writer::{CatalogWriter, PublishError};
use super::scanner::Scanner;
use crate::bucket::leftovers;
use crate::context::Context;
use crate::index::EntryIndex;
use crate::publication::{BucketPublication, Request};

/// How often the metadata rescan advances, the NATS server is checked for a restart, and the catalog for compaction.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// After one write to a full disk, NATS stores nothing until it restarts. So the catalog waits for the mover's reserve.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(250);

pub fn run(cx: Arc<Context>, publication: Arc<BucketPublication>, requests: mpsc::Receiver<Request>) -> BoxedTask {
    let index = cx.store.indexes().entry(publication.status.id()).with_status(&publication.status);
    let bucket = Arc::clone(&publication.bucket);
    let has_moves = publication.filter.has_moves;
    let publisher = BucketPublisher {
        cx,
        publication,
        index,
        requests,
        session: None,
        needs_new_epoch: false,
        is_key_shared: false,
        conflicts: WriteConflicts::default(),
    };
    let publishing: BoxedTask = Box::pin(supervisor::run(publisher));
    Box::pin(async move {
        tokio::select! {
            () = publishing => {}
            never = leftovers::run(&*bucket, || Some(())), if has_moves => match never {},
        }
    })
}

/// A catalog in memory, with its scan.
struct Session {
    cx: Arc<Context>,
    publication: Arc<BucketPublication>,
    catalog: CatalogWriter,
    scanner: Scanner,
    /// The publication was active before the state stream failed.
    was_active: bool,
}

impl Session {
    async fn recover(
        cx: &Arc<Context>,
        publication: &Arc<BucketPublication>,
        index: &EntryIndex,
        needs_new_epoch: bool,
    ) -> Result<Self, PublishError> {
        let (catalog, scheduler) = CatalogWriter::recover(cx, publication, index, needs_new_epoch).await?;
        let scanner = Scanner::new(cx, publication, scheduler);
        let mut session =
            Self { cx: Arc::clone(cx), publication: Arc::clone(publication), catalog, scanner, was_active: false };
        session.load_folder().await?;
        // Makes content validation, in which nodes vote on objects, scan for the objects that need a vote.
        cx.validation.catalog_loaded();
        Ok(session)
    }

    /// A bucket that is a directory has a record of its drives, so that an unmount is not taken for a mass delete.
    async fn load_folder(&mut self) -> Result<(), StateError> {
        let oldest_epoch = self.catalog.oldest_epoch();
        let cx = &self.cx;
        let publication = &self.publication;
        let Some(folder) = cx.store.buckets().folder(publication.bucket.name()) else { return Ok(()) };
        let folder = folder.with_prefix(&publication.filter.prefix);
        publication.folder.load(&cx.state, folder, cx.store.outboards.dir(), oldest_epoch).await?;
        publication.folder.save(&cx.state, &publication.status).await
    }

    fn suspend(&mut self) {
        self.was_active |= !self.publication.status.is_waiting() && self.scanner.pending().is_some();
        self.scanner.suspend();
    }

    async fn reconnect(&mut self, is_key_shared: bool) -> Result<(), PublishError> {
        self.catalog.reconnect(&mut self.scanner.scheduler, is_key_shared).await?;
        self.load_folder().await?;
        if std::mem::take(&mut self.was_active) {
            self.publication.status.set_active();
        }
        self.scanner.resume();
        Ok(())
    }

    /// Publishes changes until the NATS server has restarted.
    async fn run(&mut self, requests: &mut mpsc::Receiver<Request>) -> Result<(), PublishError> {
        let Self { cx, publication, catalog, scanner, .. } = self;
        let mut tick = tokio::time::interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let reserve = publication.filter.has_moves.then(|| Reserve::in_dir(cx.store.outboards.dir()));
        loop {
            publication.folder.save(&cx.state, &publication.status).await?;
            publication.trim_inventory();
            catalog.check_index(&scanner.scheduler)?;
            catalog.update_view(scanner.pending());
            scanner.start_reads();
            let spaced_until = if reserve.as_ref().is_some_and(Reserve::is_needed) {
                Some(Instant::now() + FULL_DISK_PAUSE)
            } else {
                catalog.start_compaction().await?;
                catalog.spaced_until().filter(|_| scanner.has_backlog())
            };
            if spaced_until.is_none() {
                catalog.flush(&mut scanner.scheduler)?;
            }
            scanner.start_listing().await;
            tokio::select! {
                biased;
                // First, so that a busy bucket does not postpone its compaction.
                _ = tick.tick() => {
                    if catalog.has_server_changed() {
                        return Ok(());
                    }
                    catalog.on_tick();
                    cx.store.content_cache.sweep();
                    publication.recent.expire(Instant::now());
                    scanner.on_tick();
                }
                appended = catalog.appended() => match appended {
                    // A server that has lost the end of the log rejects the append too.
                    Err(StateError::Conflict { .. }) if catalog.has_server_changed() => return Ok(()),
                    appended => catalog.commit(appended?, &mut scanner.scheduler).await?,
                },
                () = publication.log_lost.notified() => {
                    return Err(PublishError::LogUncertain("a subscriber has catalog entries that this node has lost"));
                }
                () = publication.log_superseded.notified() => return Err(PublishError::Superseded),
                Some(request) = requests.recv() => match request {
                    Request::Announce(put, done) => catalog.announce(&mut scanner.scheduler, put, done),
                    Request::Release(puts, respond) => drop(respond.send(catalog.release(&mut scanner.scheduler, puts))),
                    Request::List => scanner.listings.list_now(),
                    Request::PollListing(ticket, respond) => drop(respond.send(scanner.poll_listing(ticket))),
                    Request::Check(keys) => scanner.hint(keys),
                    Request::Rehash(key) => scanner.scheduler.rehash(&publication.inventory(), &key),
                },
                () = scanner.advance() => {}
                // `start_reads` takes the keys that bucket notifications have reported.
                () = publication.notified.added() => {}
                () = publication.index_failed.notified() => {}
                Some(()) = OptionFuture::from(spaced_until.map(tokio::time::sleep_until)) => {}
                () = tokio::task::yield_now(), if spaced_until.is_none() && catalog.needs_flush() => {}
            }
        }
    }
}

struct BucketPublisher {
    cx: Arc<Context>,
    publication: Arc<BucketPublication>,
    index: EntryIndex,
    requests: mpsc::Receiver<Request>,
    /// `None` if the next attempt has to load the catalog.
    session: Option<Session>,
    /// That attempt must not continue the stored catalog.
    needs_new_epoch: bool,
    /// Another process has written to the catalog.
    is_key_shared: bool,
    conflicts: WriteConflicts,
}

impl Worker for BucketPublisher {
    type Failure = PublishError;

    fn entry(&self) -> &dyn Supervised {
        &*self.publication
    }

    async fn attempt(&mut self) -> Result<!, PublishError> {
        loop {
            let session = match &mut self.session {
                Some(session) => {
                    session.reconnect(self.is_key_shared).await?;
                    session
                }
                none => {
                    none.insert(Session::recover(&self.cx, &self.publication, &self.index, self.needs_new_epoch).await?)
                }
            };
            self.needs_new_epoch = false;
            let result = session.run(&mut self.requests).await;
            if let Err(PublishError::Index(_)) = result {
                self.publication.clear_view();
                session.catalog.drain().await;
            }
            result?;
        }
    }

    /// Runs between attempts. Clears the view, the catalog's durable end, so that nothing is served until recovery.
    fn suspend(&self) {
        self.publication.clear_view();
    }

    fn classify_error(&mut self, failure: &PublishError) -> RetryAction {
        match (failure, &mut self.session) {
            (PublishError::State(_), Some(session)) => session.suspend(),
            (_, session) => *session = None,
        }
        match failure {
            PublishError::LogUncertain(reason) => {
                info!(
                    parent: self.publication.status.span(),
                    code = "catalog_restarting",
                    reason,
                    "stored catalog may be incomplete; starting a new catalog epoch; no action needed"
                );
                self.needs_new_epoch = true;
                RetryAction::Immediately
            }
            PublishError::Index(error) => {
                // It may have failed during its first load, when there is no writer to drop.
                self.publication.drop_inventory();
                self.index.report(error);
                match error {
                    StoreError::TooLarge(_) => RetryAction::Backoff(failure.into()),
                    // The next load rebuilds the index, on disk or else in memory.
                    _ => RetryAction::Transient(failure.into()),
                }
            }
            PublishError::Superseded => {
                self.is_key_shared = true;
                RetryAction::Soon
            }
            PublishError::State(StateError::Conflict { .. }) => self.conflicts.classify_error(Diagnostic::new(
                ErrorCode::PrivateKeyInUse,
                "another process with the same private key is writing this catalog; backing off",
            )),
            PublishError::State(_) => RetryAction::Backoff(failure.into()),
        }
    }
}
