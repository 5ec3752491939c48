//! Finds the copies that have vanished from a bucket with `mirror`. A standby fetches them again. Any other site has the
//! author delete the originals.
//!
//! The bucket's publication lists it anyway, so this compares the plan with that inventory, and confirms with a HEAD.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_core::id::LogId;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::publisher::inventory::Inventory;
use rhio_objects_proto::subscriber::transfer_plan::SettledCopy;
use rhio_objects_proto::succession::SiteRole;
use rhio_replication::services::Service;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::integrity::{EntrySet, query_with_log};
use crate::publication::BucketPublication;
use crate::stamping;
use crate::subscriber::sampler::Sampler;
use crate::subscription::mirror::{CatalogCut, CopiesDeleted, DeletesRequest, DeletesResponse, MAX_DELETES, Original};
use crate::writer::claims;
use crate::writer::destination::Destination;

const NOTICE: &str = "mirror";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(120);
/// A pass that finds nothing is followed by a pause of this many times its duration.
const PAUSE_FACTOR: u32 = 10;
/// How long deletes may stay undelivered before the status shows it.
const NOTICE_DELAY: Duration = Duration::from_secs(60);
const PAGE_LEN: usize = 1000;
const MAX_CONCURRENT: usize = 16;

/// Changes whenever a copy may have vanished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Fingerprint {
    role: SiteRole,
    replicas_removed: u64,
    own_entries: u64,
    writes: u64,
    stored: u64,
}

/// The vanished copies, by their entries in one of the author's catalogs.
#[derive(Default)]
struct Vanished {
    log: Option<LogId>,
    found: EntrySet,
    delivered: EntrySet,
    /// `None` once another one is found.
    cut: Option<CatalogCut>,
    /// The keys of the last request, if the author has deleted none of them. It may hold those deletes.
    put_off: BTreeSet<ObjectKey>,
}

struct Pass<'a> {
    destination: &'a Destination,
    publication: &'a BucketPublication,
    vanished: &'a mut Vanished,
}

pub async fn run(destination: &Destination, sampler: &Sampler<'_>) -> ! {
    let subscription = &destination.subscription;
    let mut vanished = Vanished::default();
    let mut examined = None;
    let mut succeeded_at = Instant::now();
    let mut backlog = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let Some((publication, fingerprint)) = observe(destination, sampler, &mut backlog) else {
            succeeded_at = Instant::now();
            examined = None;
            continue;
        };
        let started = Instant::now();
        if examined != Some(fingerprint) {
            let pass = Pass { destination, publication: &publication, vanished: &mut vanished };
            let result = Box::pin(pass.run(fingerprint.role)).await;
            let pause = (started.elapsed() * PAUSE_FACTOR).min(MAX_RETRY_INTERVAL);
            examined = result.is_ok().then_some(fingerprint);
            match result {
                Ok(0) => sleep(pause).await,
                Ok(_) => {}
                Err(error) => {
                    report(destination, &error, succeeded_at.elapsed());
                    sleep(pause.min(succeeded_at.elapsed()).max(RETRY_INTERVAL)).await;
                    continue;
                }
            }
        }
        succeeded_at = Instant::now();
        subscription.notices.clear(NOTICE);
    }
}

/// `None` while an absent copy proves nothing. `backlog` is the publication's at the previous call.
fn observe(
    destination: &Destination,
    sampler: &Sampler<'_>,
    backlog: &mut Option<u64>,
) -> Option<(Arc<BucketPublication>, Fingerprint)> {
    let Destination { cx, subscription, .. } = destination;
    let role = cx.registry.role();
    let publication = cx.registry.publication(subscription.bucket.name())?;
    let (own_entries, pending) = publication.view().borrow().as_ref().map(|end| (end.total.items, end.pending))?;
    // After a start, the inventory learns of the replicas one by one.
    let is_catching_up = std::mem::replace(backlog, pending).zip(pending).is_none_or(|(before, now)| now < before);
    let is_trusted = sampler.is_watched() && !*subscription.awaits_rechecks.borrow() && !is_catching_up;
    let is_trusted = is_trusted && publication.stamp.rollback().is_none();
    let has_work = role == SiteRole::Standby || role.sends_successors();
    // A resync fetches the absent copies again.
    if !is_trusted || !has_work || subscription.control.is_paused() || subscription.resync.is_pending() {
        return None;
    }
    let replicas_removed = publication.read_inventory(|inventory| inventory.replicas_removed())?;
    let writes = subscription.status.report().writes;
    let stored = subscription.stored().messages;
    Some((publication, Fingerprint { role, replicas_removed, own_entries, writes, stored }))
}

fn report(destination: &Destination, error: &anyhow::Error, age: Duration) {
    let subscription = &destination.subscription;
    debug!(parent: subscription.status.span(), %error, "deleted copies are not handled yet; retrying");
    let message = format!("copies were deleted here, and their originals are not: {error}");
    let diagnostic = Diagnostic::new(ErrorCode::DeletesPending, message);
    if age >= NOTICE_DELAY && subscription.notices.record(NOTICE, &diagnostic) {
        subscription.status.report_error(&diagnostic);
    }
}

impl Pass<'_> {
    /// Returns how many vanished copies it has dealt with.
    async fn run(mut self, role: SiteRole) -> Result<usize> {
        if role == SiteRole::Standby {
            return self.restore().await;
        }
        let count = self.count().await?;
        if count > 0 {
            self.deliver().await?;
        } else if !self.vanished.put_off.is_empty() {
            self.release(&[]).await?;
            // Without this request, the author's hold ends after a timeout.
            let _ = self.send(Vec::new(), 0).await;
        }
        Ok(count)
    }

    /// The copies of one page that the inventory lacks. It leaves out folder markers, which some servers do not keep.
    async fn candidates(&mut self, cursor: &mut Option<usize>) -> Result<Option<Vec<SettledCopy>>> {
        let Some(from) = *cursor else { return Ok(None) };
        let subscription = &self.destination.subscription;
        let (log, (mut copies, next)) =
            query_with_log(subscription, move |plan| plan.settled_copies(from, PAGE_LEN)).await?;
        if log != self.vanished.log {
            *self.vanished =
                Vanished { log, put_off: std::mem::take(&mut self.vanished.put_off), ..Vanished::default() };
            ensure!(from == 0, "the author has started a new catalog");
        }
        *cursor = next;
        let Self { publication, vanished, .. } = self;
        copies.retain(|it| publication.filter.admits(it.key.as_str()) && !it.key.as_str().ends_with('/'));
        copies.retain(|it| !vanished.delivered.contains(it.entry));
        let unlisted = publication.read_inventory(|inventory| {
            copies.retain(|it| !inventory.holds(&it.key) && !inventory.has_replica(&it.key));
            copies
        });
        unlisted.map(Some).context("the bucket's catalog is not loaded")
    }

    /// The copies that are absent, although replication has not touched them.
    async fn confirm(&self, copies: Vec<SettledCopy>) -> Result<Vec<SettledCopy>> {
        let Destination { cx, subscription, .. } = self.destination;
        let publication = self.publication;
        let began = Instant::now();
        let checks = stream::iter(copies).map(|copy| async move {
            let key = &copy.key;
            let is_deleted = subscription.bucket.head(key).await?.is_none()
                && subscription.bucket.obstructs(key).await.is_none()
                && publication.folder.allows_delete(key).await
                && subscription.queries.settled_copy(key.clone()).await.flatten().as_ref() == Some(&copy);
            anyhow::Ok(is_deleted.then_some(copy))
        });
        let checked: Vec<_> = checks.buffer_unordered(MAX_CONCURRENT).try_collect().await?;
        let deleted: Vec<_> = checked.into_iter().flatten().collect();
        let is_intact = deleted.is_empty() || stamping::verify(cx, subscription.bucket.name(), began).await?;
        ensure!(is_intact, "the bucket has gone back in time");
        Ok(deleted)
    }

    async fn restore(&mut self) -> Result<usize> {
        self.release(&[]).await?;
        let subscription = &self.destination.subscription;
        let mut restored = 0;
        let mut cursor = Some(0);
        while let Some(candidates) = self.candidates(&mut cursor).await? {
            for copy in self.confirm(candidates).await? {
                self.destination.mark_missing();
                restored += usize::from(subscription.queries.evicted(copy.key, copy.version.hash()).await);
            }
        }
        *self.vanished = Vanished { log: self.vanished.log, ..Vanished::default() };
        Ok(restored)
    }

    async fn count(&mut self) -> Result<usize> {
        let mut count = 0;
        let mut cursor = Some(0);
        while let Some(candidates) = self.candidates(&mut cursor).await? {
            let (known, new): (Vec<_>, Vec<_>) =
                candidates.into_iter().partition(|copy| self.vanished.found.contains(copy.entry));
            count += known.len();
            for copy in self.confirm(new).await? {
                self.vanished.found.insert(copy.entry);
                self.vanished.cut = None;
                count += 1;
            }
        }
        Ok(count)
    }

    /// How many of these copies have content that none of this node's own objects has, so that they were not renamed.
    fn lost(&self, copies: &[SettledCopy]) -> Result<usize> {
        let lost = |inventory: &Inventory| {
            copies.iter().filter(|it| inventory.find(&it.version.hash()).next().is_none()).count()
        };
        self.publication.read_inventory(lost).context("the bucket's catalog is not loaded")
    }

    /// The next page's copies that are known to have vanished.
    async fn found(&mut self, cursor: &mut Option<usize>) -> Result<Option<Vec<SettledCopy>>> {
        let candidates = self.candidates(cursor).await?;
        Ok(candidates.map(|all| all.into_iter().filter(|copy| self.vanished.found.contains(copy.entry)).collect()))
    }

    async fn deliver(&mut self) -> Result<()> {
        // The author needs the total before the first delete, to recognise a mass delete.
        self.cut().await?;
        let mut remaining = 0;
        let mut counting = Some(0);
        while let Some(found) = self.found(&mut counting).await? {
            remaining += self.lost(&found)?;
        }
        let mut cursor = Some(0);
        while let Some(found) = self.found(&mut cursor).await? {
            for batch in found.chunks(MAX_DELETES) {
                let copies = self.confirm(batch.to_vec()).await?;
                if !copies.is_empty() {
                    self.release(&copies).await?;
                    self.send(copies, remaining).await?;
                }
                remaining = remaining.saturating_sub(self.lost(batch)?);
            }
        }
        Ok(())
    }

    /// Records that echoes are due for these copies, and none for the others that the author has put off.
    async fn release(&mut self, copies: &[SettledCopy]) -> Result<()> {
        let Destination { cx, subscription, .. } = self.destination;
        let put_off = std::mem::take(&mut self.vanished.put_off);
        for key in put_off.iter().filter(|key| copies.iter().all(|copy| copy.key != **key)) {
            claims::forget_release(cx, subscription, key).await?;
        }
        let new =
            copies.iter().filter(|copy| !put_off.contains(&copy.key) || !claims::is_released(subscription, &copy.key));
        try_join_all(new.map(|copy| claims::release(cx, subscription, &copy.key, copy.version.hash()))).await?;
        Ok(())
    }

    async fn send(&mut self, copies: Vec<SettledCopy>, remaining: usize) -> Result<()> {
        let Destination { cx, subscription, .. } = self.destination;
        let after = self.cut().await?;
        ensure!(cx.registry.role().sends_successors(), "this site's role has changed");
        let original = |copy: &SettledCopy| Original {
            key: copy.key.to_string(),
            hash: copy.version.hash(),
            version: (&copy.version).into(),
        };
        let originals = copies.iter().map(original).collect();
        let request = DeletesRequest { buckets: subscription.bucket_pair(), originals, remaining, after };
        let response = CopiesDeleted::call(&cx.replication, &subscription.author, &request).await;
        if matches!(response, Ok(DeletesResponse::Later | DeletesResponse::Kept | DeletesResponse::NoMirror)) {
            self.vanished.put_off = copies.iter().map(|copy| copy.key.clone()).collect();
        }
        match response {
            Ok(DeletesResponse::Applied | DeletesResponse::Kept) => {
                copies.iter().for_each(|copy| self.vanished.delivered.insert(copy.entry));
                Ok(())
            }
            Ok(DeletesResponse::Later) => bail!("the author is active, behind, or holds them; see 'rhio status' there"),
            Ok(DeletesResponse::Failed) => bail!("the author fails to delete them; see 'rhio status' there"),
            Ok(DeletesResponse::NoMirror) => bail!("the author does not subscribe to this bucket with 'mirror'"),
            Err(error) => bail!("the author does not respond ({error})"),
        }
    }

    /// The end of this node's catalog, once that has all that was written before the copies vanished.
    async fn cut(&mut self) -> Result<CatalogCut> {
        let publication = self.publication;
        if let Some(cut) = self.vanished.cut.filter(|cut| publication.has_log(cut.log)) {
            return Ok(cut);
        }
        let published = publication.await_published().await.as_ref().map(CatalogCut::from);
        self.vanished.cut = published;
        published.context("earlier changes of the bucket are not published")
    }
}
