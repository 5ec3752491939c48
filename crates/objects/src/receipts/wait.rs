//! Serves `rhio wait` for buckets, on the author: waits until subscribers have stored the objects under a prefix.
//!
//! It lists the prefix into an [`ObjectBarrier`], finds each object's entry in the catalog (the signed log of the
//! bucket's changes), and compares those with the receipts, in which subscribers sign the entries that they store.
//! Foreign objects were replicated from other nodes, and are not waited for.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use rhio_api::{CommandError, ErrorKind};
use rhio_blobs::bucket::{Bucket, Listed, Page, Unfit};
use rhio_core::id::{LogId, PublicKey};
use rhio_core::object::{ObjectKey, is_side_file};
use rhio_core::receipts::format::{NumberSet, Receipt};
use rhio_core::receipts::missing::{MissingItems, Reason};
use rhio_objects_proto::publisher::inventory::{CatalogPosition, Inventory, Observed};
use rhio_objects_proto::receipts::barrier::{NodeReceipts, ObjectBarrier};
use rhio_replication::receipts::audit::Audits;
use rhio_replication::receipts::chain::{ChainCheck, LogState};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::bucket::origin_hash;
use crate::bucket::probe::is_probe;
use crate::context::Context;
use crate::inventory_counts::Counts;
use crate::publication::{BucketPublication, CatalogEnd};
use crate::writer::inspect::has_content;

/// Most objects that all waits of a node track together. Each takes about 300 bytes.
pub const MAX_OBJECTS: usize = 1_000_000;
/// The keys that are counted while the inventory is locked.
const COUNT_BATCH: usize = 10_000;
const LOADING: &str = "the bucket's catalog is being loaded";
/// How long the publication may take to retry an object that it could not read.
const RETRY_GRACE: Duration = Duration::from_secs(3);
/// How often objects that the catalog lacks get a HEAD, and how many at a time.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PROBES: usize = 8;
/// The most objects that the publication checks one by one. For more, it lists the bucket.
const MAX_CHECKS: usize = 1_000;
/// Objects under a `backup_prefix` that are inspected at a time.
const CONCURRENT_BACKUPS: usize = 16;

struct Receipts(Vec<Receipt>);

impl NodeReceipts for Receipts {
    /// Whether one of the node's receipts confirms the catalog entry with this number.
    fn covers(&self, entry: u64) -> bool {
        self.0.iter().any(|receipt| receipt.covers_entry(entry))
    }

    /// Whether the node has receipts, and signed them all after it had received the catalog operation with this number.
    fn has_passed(&self, operation: u64) -> bool {
        let oldest = self.0.iter().filter_map(|receipt| receipt.claim().head).map(|head| head.seq.0).min();
        oldest.is_some_and(|head| head >= operation)
    }
}

/// How far the catalog has been read.
struct Cursor {
    log: LogId,
    /// The sequence of the last commit read from the state stream, the JetStream stream that stores the catalog.
    state_seq: u64,
    entries: u64,
    /// The first entry that was appended after the call.
    first_new: u64,
}

pub struct BucketWait {
    bucket: String,
    /// The objects to wait for. Its `rejected` are those that no node (`None`) can ever confirm. Each fails the wait.
    pub barrier: ObjectBarrier,
    /// The listed objects that the catalog did not have, in case they are other authors'.
    unknown: Vec<Listed>,
    cursor: Option<Cursor>,
    /// The catalog's end at the call, if the inventory (the index of the current objects) has supplied each listed key's
    /// entry up to there. The earlier part of the catalog then need not be read.
    seeded: Option<CatalogPosition>,
    has_requested_listing: bool,
    /// Checks that each receipt refers to this catalog.
    chain: ChainCheck,
    listed_at: Instant,
    probed_at: Instant,
    memory: Vec<OwnedSemaphorePermit>,
}

fn publication(cx: &Context, bucket: &str) -> Result<Arc<BucketPublication>> {
    cx.registry.publication(bucket).context("the bucket is not published any more")
}

fn too_many_objects() -> CommandError {
    let reason = format!("all waits together can track {MAX_OBJECTS} objects; wait for longer prefixes, one by one");
    CommandError::new(ErrorKind::TooLarge, reason)
}

/// Whether the catalog has more keys under a prefix than a wait can track. A listing would fill the memory to find that.
async fn is_too_large(publication: &BucketPublication, prefix: &str) -> Result<bool> {
    if publication.read_inventory(Inventory::len).context(LOADING)? <= MAX_OBJECTS {
        return Ok(false);
    }
    let mut after = ObjectKey::new(prefix).ok();
    let mut count = 0;
    while count <= MAX_OBJECTS {
        let batch = |inventory: &Inventory| {
            let keys = inventory.keys_after(after.as_ref()).take_while(|key| key.as_str().starts_with(prefix));
            keys.take(COUNT_BATCH).enumerate().last()
        };
        let Some((index, last)) = publication.read_inventory(batch).context(LOADING)? else { return Ok(false) };
        count += index + 1;
        after = Some(last);
        tokio::task::yield_now().await;
    }
    Ok(true)
}

/// Whether an object under a `backup_prefix`, where a subscription keeps what it replaces or deletes, is an
/// application's and not a backup. A backup has its content hash in its metadata. An overwrite may keep that, so the
/// content is hashed if the ETag is not the one that rhio recorded.
async fn is_application_object(bucket: &dyn Bucket, key: &ObjectKey) -> Result<bool> {
    let Some(object) = bucket.head(key).await? else { return Ok(false) };
    let Some(hash) = origin_hash(&object) else { return Ok(true) };
    Ok(object.is_as_written == Some(false) && !has_content(bucket, key, &object, &hash, object.size).await?)
}

impl BucketWait {
    /// Lists the objects under `prefix`. `budget` has a permit for each object that may be tracked.
    pub fn begin<'a>(
        cx: &'a Context,
        bucket: &'a str,
        prefix: &'a str,
        budget: &'a Arc<Semaphore>,
    ) -> BoxFuture<'a, Result<Result<Self, CommandError>>> {
        Box::pin(async move {
            let publication = publication(cx, bucket)?;
            if is_too_large(&publication, prefix).await? {
                return Ok(Err(too_many_objects()));
            }
            let view = publication.view().borrow().clone();
            let cursor =
                view.map(|view| Cursor { log: view.log, state_seq: 0, entries: 0, first_new: view.total.items });
            let position = publication.read_inventory(Inventory::position).context(LOADING)?;
            let seeded = position.filter(|position| cursor.as_ref().is_some_and(|cursor| cursor.log == position.log));
            let source = cx.store.buckets().find_in(bucket, prefix).map_err(|error| anyhow!("{error}"))?;
            let now = Instant::now();
            let mut wait = Self {
                bucket: bucket.to_owned(),
                barrier: Default::default(),
                unknown: Default::default(),
                cursor,
                seeded,
                has_requested_listing: false,
                chain: Default::default(),
                listed_at: now,
                probed_at: now,
                memory: Default::default(),
            };
            let mut token = None;
            loop {
                let mut page = source.list(token.as_deref()).await?;
                let Ok(permit) = Arc::clone(budget).try_acquire_many_owned(page.objects.len() as u32) else {
                    return Ok(Err(too_many_objects()));
                };
                wait.memory.push(permit);
                token = page.next.take();
                // Side files (the original rhio's metadata) and subscribers' probe objects are never published.
                page.objects
                    .retain(|object| object.key.as_str().starts_with(prefix) && !is_side_file(object.key.as_str()));
                page.objects.retain(|object| !is_probe(&object.key));
                wait.take_backups(cx, &publication, &*source, &mut page).await?;
                publication.read_inventory(|inventory| wait.add(&publication, inventory, page)).context(LOADING)?;
                if token.is_none() {
                    // A shell or a path would expand such a prefix to files that were not waited for.
                    let is_pattern =
                        prefix.contains(['*', '?', '[']) || prefix.starts_with('/') || prefix.contains("//");
                    if is_pattern && wait.barrier.total() == 0 && wait.barrier.rejected.0.is_empty() {
                        let reason = format!(
                            "no key starts with '{prefix:.200}'; a prefix is plain text, not a pattern or a path"
                        );
                        return Ok(Err(CommandError::invalid(reason)));
                    }
                    wait.end_seeding();
                    wait.request_unknown(&publication);
                    wait.listed_at = Instant::now();
                    return Ok(Ok(wait));
                }
            }
        })
    }

    /// Removes the objects that a `backup_prefix` keeps from being published. Backups count as foreign; others fail the wait.
    async fn take_backups(
        &mut self,
        cx: &Context,
        publication: &BucketPublication,
        source: &dyn Bucket,
        page: &mut Page,
    ) -> Result<()> {
        let mut checks = Vec::new();
        for object in std::mem::take(&mut page.objects) {
            if cx.store.is_backup(&self.bucket, object.key.as_str())
                && !publication.read_inventory(|inventory| inventory.holds(&object.key)).context(LOADING)?
            {
                checks.push(Box::pin(async move { (is_application_object(source, &object.key).await, object) }));
            } else {
                page.objects.push(object);
            }
        }
        let mut checks = stream::iter(checks).buffered(CONCURRENT_BACKUPS);
        while let Some((is_application_object, Listed { key, size, etag, modified })) = checks.next().await {
            if is_application_object? {
                let name = || key.as_str().starts_with(&publication.filter.prefix).then(|| key.as_str().to_owned());
                self.barrier.rejected.add(None, Reason::Unpublished, 1, name);
            } else {
                self.barrier.require(key.clone(), size, modified, &etag.0);
                self.barrier.set_foreign(&key, size, &etag.0);
            }
        }
        Ok(())
    }

    fn add(&mut self, publication: &BucketPublication, inventory: &Inventory, page: Page) {
        let filter = &publication.filter;
        let rejected = &mut self.barrier.rejected;
        // Names outside the published prefix are not disclosed.
        let named = |name: &str| name.starts_with(&filter.prefix).then(|| name.to_owned());
        for skipped in page.skipped {
            let is_excluded = matches!(skipped.why, Unfit::Kind(_)) || !filter.selects(&skipped.name);
            let reason = if is_excluded { Reason::Unpublished } else { Reason::Unreadable };
            rejected.add(None, reason, 1, || named(&skipped.name));
        }
        // Unlistable paths (`hidden`) are usually in `skipped` too, so they count only if nothing else is rejected.
        if rejected.0.is_empty() {
            page.hidden.iter().for_each(|name| rejected.add(None, Reason::Unreadable, 1, || named(name)));
        }
        for object in page.objects {
            if !filter.admits(object.key.as_str()) {
                self.barrier.rejected.add(None, Reason::Unpublished, 1, || named(object.key.as_str()));
                continue;
            }
            self.barrier.require(object.key.clone(), object.size, object.modified, &object.etag.0);
            self.seeded = self.seeded.filter(|start| self.barrier.seed(&object.key, inventory, *start));
            if !inventory.is_current(&object.key, object.size, object.modified, &object.etag.0) {
                self.unknown.push(object);
            }
        }
    }

    /// Skips the entries before the call if every key was seeded. Otherwise the whole catalog is replayed.
    fn end_seeding(&mut self) {
        match self.seeded {
            Some(CatalogPosition { log, entries, state_seq }) => {
                self.cursor = Some(Cursor { log, state_seq, entries, first_new: entries });
            }
            None => self.barrier.restart(),
        }
    }

    /// Has the publication pick up the listed objects that its catalog lacks.
    fn request_unknown(&mut self, publication: &BucketPublication) {
        let keys = || self.unknown.iter().map(|object| &object.key);
        // Listings drive the retries of unreadable objects.
        let has_unread = |inventory: &Inventory| keys().any(|key| inventory.is_unread(key));
        let needs_listing = self.unknown.len() > MAX_CHECKS || publication.read_inventory(has_unread) != Some(false);
        if needs_listing || !publication.check(keys().cloned().collect()) {
            self.request_listing(publication);
        }
    }

    fn request_listing(&mut self, publication: &BucketPublication) {
        if !std::mem::replace(&mut self.has_requested_listing, true) {
            publication.request_listing();
        }
    }

    /// What `nodes` lack of the objects that fewer than `copies` of them have signed for. A receipt does not count if
    /// it predates the check of its signer's bucket that this wait has requested (`audits`).
    pub fn evaluate<'a>(
        &'a mut self,
        cx: &'a Context,
        nodes: &'a [PublicKey],
        copies: usize,
        audits: &'a Audits,
    ) -> BoxFuture<'a, Result<MissingItems>> {
        Box::pin(async move {
            if self.barrier.total() == 0 || !self.barrier.rejected.0.is_empty() {
                return Ok(self.barrier.rejected.clone());
            }
            let publication = publication(cx, &self.bucket)?;
            let view = publication.view().borrow().clone().context("the bucket's publication is not active")?;
            self.read(cx, &view).await?;
            self.resolve(&publication).await?;
            let is_wanted = |receipt: &Receipt| {
                nodes.contains(&receipt.signer())
                    && publication.access_list.admits(&receipt.signer())
                    && audits.admits(receipt)
            };
            // The log is live, so a receipt beyond its head does not count.
            let receipts = self.chain.receipts(&cx.replication, view.log, view.head, LogState::Live, is_wanted).await?;
            let of = |node: &PublicKey| {
                Receipts(receipts.iter().filter(|receipt| receipt.signer() == *node).cloned().collect())
            };
            let by_node: Vec<_> = nodes.iter().map(of).collect();
            Ok(self.barrier.evaluate(&by_node, copies, self.listed_at.elapsed() >= RETRY_GRACE))
        })
    }

    /// Applies the catalog's new entries.
    async fn read(&mut self, cx: &Context, view: &CatalogEnd) -> Result<()> {
        let cursor = match &mut self.cursor {
            Some(cursor) if cursor.log == view.log => cursor,
            other => {
                self.barrier.restart();
                // A compacted catalog repeats versions from before the call, so its entries so far do not count as new.
                other.insert(Cursor { log: view.log, state_seq: 0, entries: 0, first_new: view.total.items })
            }
        };
        if cursor.entries >= view.total.items {
            return Ok(());
        }
        let mut reader = cx.state.read(&view.subject, cursor.state_seq + 1).await?;
        while let Some(commit) = reader.next().await? {
            for operation in commit.operations(&cx.state)? {
                for (number, entry) in (operation.before().items..).zip(operation.entries()) {
                    self.barrier.apply(number, operation.seq().0, entry, number >= cursor.first_new);
                }
                cursor.entries = operation.after().items;
            }
            cursor.state_seq = commit.seq;
        }
        Ok(())
    }

    /// Resolves the objects that the catalog still lacks: they may be other authors', replaced or deleted.
    async fn resolve(&mut self, publication: &BucketPublication) -> Result<()> {
        self.unknown.retain(|object| self.barrier.is_unresolved(&object.key));
        if publication.read_inventory(Inventory::foreign_count).context(LOADING)? > 0 {
            for Listed { key, size, etag, modified } in &self.unknown {
                let is_foreign = |inventory: &mut Inventory| {
                    !inventory.holds(key) && inventory.compare(key, *size, *modified, &etag.0) == Observed::Foreign
                };
                if publication.update_inventory(is_foreign).context(LOADING)? {
                    self.barrier.set_foreign(key, *size, &etag.0);
                }
            }
        }
        // A check that has failed is retried only after a listing.
        if !self.unknown.is_empty() && self.listed_at.elapsed() >= RETRY_GRACE {
            self.request_listing(publication);
        }
        if self.probed_at.elapsed() < PROBE_INTERVAL {
            return Ok(());
        }
        self.probed_at = Instant::now();
        for _ in 0..MAX_PROBES {
            let Some(key) = self.barrier.next_unresolved() else { break };
            // The publication reports an object that cannot be read.
            if let Ok(found) = publication.bucket.head(&key).await {
                self.barrier.probed(&key, found.as_ref().map(|object| (object.size, object.etag.0.as_str())));
            }
        }
        Ok(())
    }
}

/// What `nodes` lack of a whole publication, by counting. A receipt has exactly the current objects at its head, so the
/// counts are exact once that is the catalog's head, and otherwise estimates.
pub fn lacking<'a>(
    cx: &'a Context,
    publication: &'a BucketPublication,
    nodes: &'a [PublicKey],
) -> BoxFuture<'a, Result<MissingItems>> {
    Box::pin(async move {
        let snapshot = cx.registry.counts.get(publication);
        ensure!(!snapshot.is_outdated(), "the bucket's index is busy, or waiting for its disk");
        let view = snapshot.view.context("the publication is not active")?;
        let pending = view.pending.context("the bucket has not been listed yet")?;
        let Counts { objects, unread, .. } = snapshot.counts.context(LOADING)?;
        // In the tally, the node index `None` stands for every node.
        let receipts =
            ChainCheck::default().receipts(&cx.replication, view.log, view.head, LogState::Live, |_| true).await?;
        let mut tally = MissingItems::default();
        for (index, node) in nodes.iter().enumerate() {
            let of_node: Vec<_> = receipts.iter().filter(|receipt| receipt.signer() == *node).collect();
            let ranges = of_node.iter().flat_map(|receipt| receipt.numbers().ranges());
            let mut count = objects.saturating_sub(ranges.collect::<NumberSet>().count());
            if let Some(oldest) = of_node.iter().filter_map(|receipt| receipt.claim().head).min_by_key(|head| head.seq)
                && Some(oldest) != view.head
            {
                count = count.max(1);
            }
            if count > 0 {
                tally.add(Some(index), Reason::NoReceipt, count, || None);
            }
        }
        for (reason, count) in [(Reason::Unsigned, pending), (Reason::Unreadable, unread)] {
            if count > 0 {
                tally.add(None, reason, count, || None);
            }
        }
        Ok(tally)
    })
}
