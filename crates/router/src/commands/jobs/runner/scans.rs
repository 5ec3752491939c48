//! Runs `verify` and `resync --prune`, which read a whole destination, on one subscription at a time.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use rhio_api::CommandError;
use rhio_api::model::{Job, Pruned, Restored, Verification};
use rhio_messages::consumers;
use rhio_messages::subscription::{ResyncReport, Subscription};
use rhio_replication::runtime::progress::Progress;
use rhio_replication::status::State;
use rhio_replication::status::text::counted;
use rhio_replication::verify::Depth;
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use super::Runner;
use crate::commands::jobs::JobKind;
use crate::commands::jobs::scope::{Scope, inapplicable};
use crate::commands::resync::{describe_unrestored, request_resync, resync_result};
use crate::commands::selection::Target;
use crate::contexts::Contexts;
use crate::notices::{annotate, bucket_scope, stream_scope};

/// How long a prune waits for its resync.
const RESYNC_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long the subscription may be blocked meanwhile.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(10);

enum Output {
    Verified(Verification),
    Pruned(Pruned),
    Restored(Restored),
}

impl Runner {
    pub(super) async fn scan_each(&self, name: &str, scope: &mut Scope) -> Job {
        let mut running: Vec<BoxFuture<'_, Result<Output, String>>> = Vec::new();
        for (target, part) in scope.targets.iter().zip(&self.entry.parts) {
            running.push(Box::pin(self.run_part(part, self.scan(target, &part.progress))));
        }
        let mut job = Job::default();
        for result in join_all(running).await {
            match result {
                Ok(Output::Verified(verification)) => job.verifications.push(verification),
                Ok(Output::Pruned(pruned)) => job.pruned.push(pruned),
                Ok(Output::Restored(restored)) => job.restored.push(restored),
                Err(error) => job.errors.push(error),
            }
        }
        if job.errors.is_empty() {
            self.collect_gaps(name, scope).await;
        }
        job
    }

    /// Verifies, prunes or restores one subscription. `annotate` adds warnings about items that the author does not publish.
    async fn scan(&self, target: &Target, progress: &Progress) -> Result<Output, CommandError> {
        self.await_start(target, progress).await;
        let cx = &*self.contexts.messages;
        match (&self.entry.kind, target) {
            (&JobKind::Verify { deep }, Target::Stream(entry)) => {
                let _guard = self.lock_scans(progress).await;
                let verification =
                    rhio_messages::verify::run(cx, entry, Depth::from_flag(deep), self.empty, progress).await;
                let verification = Box::pin(consumers::verify_backlog(cx, entry, verification, progress)).await;
                let annotating = Box::pin(annotate(&self.contexts, entry.author, stream_scope(entry), verification));
                Ok(Output::Verified(annotating.await))
            }
            (&JobKind::Verify { deep }, Target::Bucket(entry)) => {
                let _guard = self.lock_scans(progress).await;
                let verification = rhio_objects_ops::verify::run(
                    &self.contexts.objects,
                    entry,
                    Depth::from_flag(deep),
                    self.empty,
                    progress,
                )
                .await;
                let annotating = Box::pin(annotate(&self.contexts, entry.author, bucket_scope(entry), verification));
                Ok(Output::Verified(annotating.await))
            }
            (JobKind::Verify { .. }, Target::Mirror(mirror)) => {
                let _guard = self.lock_scans(progress).await;
                Ok(Output::Verified(rhio_mirrors::verify::run(&self.contexts.mirrors, mirror, progress).await))
            }
            (JobKind::Prune, Target::Stream(entry)) => {
                progress.phase("restoring missing messages", None);
                let report = resync(&self.contexts, entry).await?;
                let _guard = self.lock_scans(progress).await;
                let mut pruned = rhio_messages::verify::prune(cx, entry, progress).await?;
                if report.restored > 0 {
                    pruned.notes.push(format!("restored {}", counted(report.restored, "missing message")));
                }
                pruned.notes.extend(describe_unrestored(report));
                Ok(Output::Pruned(pruned))
            }
            (JobKind::Restore(request), Target::Bucket(entry)) => {
                rhio_objects_ops::restore::run(&self.contexts.objects, entry, request, progress)
                    .await
                    .map(Output::Restored)
            }
            (kind, _) => Err(inapplicable(kind)),
        }
    }

    async fn lock_scans(&self, progress: &Progress) -> MutexGuard<'_, ()> {
        progress.phase("waiting for another verify or prune", None);
        let guard = self.scan_lock.lock().await;
        progress.phase("starting", None);
        guard
    }
}

async fn resync(contexts: &Contexts, subscription: &Subscription) -> Result<ResyncReport, CommandError> {
    let refuse = |reason: &str| CommandError::conflict(format!("nothing was pruned: {reason}"));
    if subscription.control.is_paused() {
        return Err(refuse("the subscription is paused"));
    }
    let require_author = || match contexts.replication.links.get(&subscription.author) {
        Some(_) => Ok(()),
        None => Err(refuse("pruning needs a direct connection to the author, which is not connected")),
    };
    require_author()?;
    let id = request_resync(contexts, subscription, async {}).await?;
    let started = Instant::now();
    let mut unblocked = Instant::now();
    while started.elapsed() < RESYNC_TIMEOUT && !subscription.control.is_paused() {
        // `resync_result` waits for the outcome and returns `None` after a timeout, which paces this loop.
        if let Some(result) = resync_result(subscription, id).await {
            return result.map_err(|failure| refuse(&format!("the resync failed: {failure}")));
        }
        require_author()?;
        match subscription.status.report().state {
            State::Waiting(diagnostic) if unblocked.elapsed() >= BLOCKED_TIMEOUT => {
                return Err(refuse(&format!("the resync is queued but blocked: {diagnostic}")));
            }
            State::Waiting(_) => {}
            _ => unblocked = Instant::now(),
        }
    }
    Err(refuse("the resync is paused or still running; repeat the command later"))
}
