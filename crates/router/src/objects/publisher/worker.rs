//! The task that publishes one bucket. The [`Scanner`] detects changes, and the [`CatalogWriter`] signs them into the
//! catalog, the log that subscribers follow. The supervisor restarts both after a failure. If the stored log may have
//! lost entries, the next attempt starts a new epoch (generation) of it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use rhio_nats::state::StateError;
use tokio::sync::mpsc;
use tracing::info;

use super::catalog_writer::{CatalogWriter, PublishError};
use super::scanner::Scanner;
use crate::objects::context::Context;
use crate::objects::publication::{BucketPublication, Request};
use crate::runtime::supervisor::{self, BoxedTask, RetryAction, Supervised, Worker, WriteConflicts};
use crate::status::diagnostic::{Diagnostic, ErrorCode};

/// How often the metadata rescan advances, and the NATS server is checked for a restart, which may lose entries.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

pub fn run(cx: Arc<Context>, publication: Arc<BucketPublication>, requests: mpsc::Receiver<Request>) -> BoxedTask {
    let conflicts = WriteConflicts::default();
    Box::pin(supervisor::run(BucketPublisher { cx, publication, requests, needs_new_epoch: false, conflicts }))
}

struct BucketPublisher {
    cx: Arc<Context>,
    publication: Arc<BucketPublication>,
    requests: mpsc::Receiver<Request>,
    /// The next attempt must not continue the stored catalog.
    needs_new_epoch: bool,
    conflicts: WriteConflicts,
}

impl Worker for BucketPublisher {
    type Failure = PublishError;

    fn entry(&self) -> &dyn Supervised {
        &*self.publication
    }

    async fn attempt(&mut self) -> Result<Infallible, PublishError> {
        let cx = &self.cx;
        let publication = &self.publication;
        let (mut catalog, scheduler) = CatalogWriter::recover(cx, publication, self.needs_new_epoch).await?;
        // A bucket that is a directory has a record of its drives, so that an unmount is not taken for a mass delete.
        if let Some(folder) = cx.store.buckets().folder(publication.bucket.name()) {
            let folder = folder.with_prefix(&publication.filter.prefix);
            publication.folder.load(&cx.state, folder, cx.store.outboards.dir(), catalog.oldest_epoch()).await?;
        }
        // Makes content validation, in which nodes vote on objects, scan for the objects that need a vote.
        cx.validation.catalog_loaded();
        let mut scanner = Scanner::new(cx, publication, scheduler);
        let mut tick = tokio::time::interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            publication.folder.save(&cx.state, &publication.status).await?;
            catalog.update_view(scanner.pending());
            scanner.start_reads();
            catalog.flush(&mut scanner.scheduler);
            scanner.start_listing().await;
            tokio::select! {
                biased;
                appended = catalog.appended() => catalog.commit(appended, &mut scanner.scheduler).await?,
                () = publication.log_lost.notified() => {
                    return Err(PublishError::LogUncertain("a subscriber has catalog entries that this node has lost"));
                }
                // A hint is a key that an S3 event notification has reported as changed. The scanner checks it.
                () = publication.hinted.notified() => scanner.hint(publication.take_hints()),
                Some(request) = self.requests.recv() => match request {
                    Request::Announce(put, done) => catalog.announce(&mut scanner.scheduler, put, done),
                    Request::List => scanner.listings.list_now(),
                    Request::Check(keys) => scanner.hint(keys),
                    Request::Rehash(key) => scanner.scheduler.rehash(&publication.inventory(), &key),
                },
                () = scanner.advance() => {}
                _ = tick.tick() => {
                    catalog.check_server()?;
                    cx.store.content_cache.sweep();
                    scanner.on_tick();
                }
            }
        }
    }

    /// Runs between attempts. Clears the view, the catalog's durable end, so that nothing is served until recovery.
    fn suspend(&self) {
        self.publication.clear_view();
    }

    fn classify_error(&mut self, failure: &PublishError) -> RetryAction {
        self.needs_new_epoch = false;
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
            PublishError::State(StateError::Conflict { .. }) => self.conflicts.classify_error(Diagnostic::new(
                ErrorCode::PrivateKeyInUse,
                "another process with the same private key is writing this catalog; backing off",
            )),
            PublishError::State(_) => RetryAction::Backoff(failure.into()),
        }
    }
}
