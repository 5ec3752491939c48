//! Detects the changes of a published bucket, for its catalog (the signed log that subscribers follow). This file runs
//! the listings and the HEAD and GET requests; [`ScanScheduler`] compares them with the inventory of published objects.
//!
//! A commit marker is an object, such as `_SUCCESS`, that is published only after the data in its folder (its table),
//! which gets a listing of its own. Of the requests, `Read` hashes an object, `Find` confirms a delete, `CheckKey`
//! follows a notification, and `Witness` checks a known object to prove that the bucket is available.
//!
//! A bucket may be a local folder. If a drive in it was unmounted or swapped, `publication.folder` holds back the
//! deletes below that drive, so that they are not replicated. On S3 it allows every delete.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use lanes::Lanes;
use listings::{Event, Listings, TableListing};
use metadata_rescan::MetadataRescan;
use notified::{Gap, NOTIFICATIONS};
use open_files::OpenFiles;
use requested::RequestedListing;
use rhio_blobs::bucket::folder::Volumes;
use rhio_blobs::bucket::{BucketError, Page};
use rhio_core::object::{ObjectKey, TAGS_ATTRIBUTE};
use rhio_objects_proto::publisher::inventory::ListingOutcome;
use rhio_objects_proto::publisher::polling::Polling;
use rhio_objects_proto::publisher::scan::{ScanRequest, ScanResult, ScanScheduler};
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{debug, info};

use super::filter;
use super::hashing::HashError;
use crate::bucket::commit_markers;
use crate::bucket::probe::is_probe;
use crate::bucket::side_files::SideFiles;
use crate::context::Context;
use crate::index::blocking;
use crate::publication::BucketPublication;
use crate::stamping;

mod empty;
mod lanes;
mod listings;
mod metadata_rescan;
mod notified;
mod open_files;
mod requested;
mod requests;

/// The longest sleep. The scheduler counts wall-clock time, which may jump.
const MAX_SLEEP_MS: u64 = 1_000;
/// How long the scheduler may run before the worker's other events get their turn.
const MAX_SCHEDULING: Duration = Duration::from_millis(10);
/// The most objects whose failure is attributed to `blobs_dir`. No more failures are reported.
const MAX_UNCACHED: usize = 10_000;
/// The most skipped entries that a listing reports. It leaves space among the failures for objects.
const MAX_SKIPPED: usize = 9_000;
/// Why a file that a replaced folder lacks does not count as deleted.
const REASON_REPLACED: &str = "the published folder was replaced";

/// What a listing has found besides objects.
#[derive(Default)]
struct Skipped {
    reasons: BTreeMap<String, Diagnostic>,
    /// How many of them count as lag: all but those that are not objects, such as pipes.
    missing: u64,
    /// The bucket has metadata objects of the original rhio, this project's predecessor.
    has_side_files: bool,
}

pub struct Scanner {
    cx: Arc<Context>,
    publication: Arc<BucketPublication>,
    pub scheduler: ScanScheduler,
    pub listings: Listings,
    requested: RequestedListing,
    /// `None` once listings have made up for it.
    gap: Option<Gap>,
    table: Option<TableListing>,
    /// Requests that wait for a slot.
    lanes: Lanes,
    /// A request has given up its slot, and waits for the bucket's stamp.
    slot_freed: Arc<Notify>,
    /// The keys that got a hint while they were being imported or moved.
    deferred_hints: BTreeSet<ObjectKey>,
    /// The scheduler may have further requests.
    is_interrupted: bool,
    /// Requests in flight, each with its start time.
    requests: JoinSet<(ScanRequest, Result<ScanResult, HashError>, u64)>,
    /// Checks a few objects after each listing for changes of tags and metadata, which no listing shows.
    rescan: MetadataRescan,
    side_files: Arc<SideFiles>,
    open_files: Arc<OpenFiles>,
    skipped: Skipped,
    /// The drives of a folder bucket when the running listing started. `None` on S3.
    volumes: Option<Volumes>,
    /// [`Skipped::missing`] of the last complete listing.
    unreplicable: u64,
    /// The objects whose last request failed to write their hash tree to `blobs_dir`.
    uncached: BTreeSet<ObjectKey>,
    has_logged_replicas: bool,
    /// The previous listing was complete and trusted.
    is_watched: bool,
}

impl Scanner {
    pub fn new(cx: &Arc<Context>, publication: &Arc<BucketPublication>, mut scheduler: ScanScheduler) -> Self {
        scheduler.set_markers(commit_markers(publication.commit_markers.as_ref()));
        Self {
            cx: Arc::clone(cx),
            publication: Arc::clone(publication),
            scheduler,
            listings: Listings::new(Polling::new(cx.poll_interval).with_notifications(cx.has_notifications)),
            requested: RequestedListing::new(),
            gap: Some(Gap::now()),
            table: None,
            lanes: Default::default(),
            slot_freed: Arc::default(),
            deferred_hints: BTreeSet::new(),
            is_interrupted: false,
            requests: Default::default(),
            rescan: Default::default(),
            side_files: Arc::new(SideFiles::new(&cx.store, publication.bucket.name(), &publication.filter.prefix)),
            open_files: Arc::new(OpenFiles::new(cx.store.buckets().folder(publication.bucket.name()))),
            skipped: Default::default(),
            volumes: None,
            unreplicable: 0,
            uncached: BTreeSet::new(),
            has_logged_replicas: false,
            is_watched: false,
        }
    }

    /// The changes that are not in the catalog yet. `None` until the first listing is complete.
    pub fn pending(&self) -> Option<u64> {
        self.scheduler.pending().map(|pending| pending + self.unreplicable)
    }

    /// Whether more changes follow soon, because reads of small objects are queued.
    pub fn has_backlog(&self) -> bool {
        self.lanes.has_backlog()
    }

    /// Whether this or the older epochs' index has failed. Nothing that was computed since may be acted on.
    fn is_index_failed(&self) -> bool {
        self.publication.inventory().failure().is_some() || self.scheduler.failure().is_some()
    }

    /// Schedules a `CheckKey` at keys that may have changed, or a listing if too many keys are waiting. It skips rhio's
    /// probe objects and backups. A key that is being imported or moved waits for the end of that.
    pub fn hint(&mut self, keys: impl IntoIterator<Item = ObjectKey>) {
        for key in keys.into_iter().filter(|key| !is_probe(key)) {
            let is_published = self.publication.filter.admits(key.as_str());
            if !is_published || self.is_backup(&key) {
                continue;
            }
            if self.publication.is_importing(&key) {
                self.deferred_hints.insert(key);
            } else if self.scheduler.accepts_hints() {
                self.scheduler.hint(key);
            } else {
                self.listings.expedite();
            }
        }
    }

    /// In this epoch or an older one. A moved object has left the catalog before it is deleted.
    fn is_in_catalog(&self, key: &ObjectKey) -> bool {
        self.publication.inventory().holds(key) || self.scheduler.remembered().holds(key)
    }

    fn is_backup(&self, key: &ObjectKey) -> bool {
        self.cx.store.is_backup(self.publication.bucket.name(), key.as_str())
    }

    /// Starts the next batch of the metadata rescan, if no request is in flight. Also stops holding deletes for a file
    /// that only subscribers had, once it is published again.
    pub fn on_tick(&mut self) {
        self.report_unreported();
        self.report_stamp();
        if self.requests.is_empty() {
            self.rescan.start_batch(&self.publication);
        }
        let folder = &self.publication.folder;
        if folder.missing_file().is_some_and(|key| self.publication.inventory().holds(&key)) {
            folder.on_missing_file_restored();
            self.listings.list_now();
        }
    }

    /// Moves the scheduler's requests to the lanes.
    fn schedule(&mut self) {
        let now = now_millis();
        let started = Instant::now();
        let inventory = self.publication.inventory();
        self.is_interrupted = false;
        while !self.is_interrupted
            && let Some(request) = self.scheduler.next(&inventory, now)
        {
            let is_urgent = self.scheduler.is_urgent(&request);
            self.lanes.add(request, is_urgent);
            self.is_interrupted = started.elapsed() >= MAX_SCHEDULING;
        }
    }

    pub fn start_reads(&mut self) {
        let released: Vec<_> = self.deferred_hints.extract_if(.., |key| !self.publication.is_importing(key)).collect();
        self.hint(released);
        self.take_notifications();
        self.schedule();
        while let Some((request, slot)) = self.lanes.next() {
            let cx = Arc::clone(&self.cx);
            let publication = Arc::clone(&self.publication);
            let side_files = Arc::clone(&self.side_files);
            let open_files = Arc::clone(&self.open_files);
            let slot_freed = Arc::clone(&self.slot_freed);
            let key = request.key();
            let is_tagged =
                publication.inventory().get(key).is_some_and(|known| known.attributes().get(TAGS_ATTRIBUTE).is_some());
            // A `CheckKey` can lead to a published delete too: that of a commit marker which it finds gone.
            let is_in_catalog = self.is_in_catalog(key);
            let may_delete = matches!(request, ScanRequest::Find(_) | ScanRequest::CheckKey(_)) && is_in_catalog;
            self.requests.spawn(async move {
                // A delayed read gives up its slot. It ends with the file's current version, which is scheduled like a new one.
                let (mut slot, sent) = match open_files.delay(&request).await {
                    Some(delay) => {
                        drop(slot);
                        delay.wait().await;
                        (None, ScanRequest::Find(request.key().clone()))
                    }
                    None => (Some(slot), request.clone()),
                };
                // Every change of the catalog needs a result, so a drill holds all of them back here.
                let (mut result, started) = loop {
                    cx.await_publishing(publication.bucket.name()).await;
                    stamping::await_refill(&publication).await;
                    let permit = match &sent {
                        ScanRequest::Read { seen, .. } => Some(cx.store.hashing_permit(seen.size).await),
                        ScanRequest::Find(_) | ScanRequest::CheckKey(_) | ScanRequest::Witness(_) => None,
                    };
                    let started = now_millis();
                    let began = Instant::now();
                    let result = match empty::witness(&publication, &sent) {
                        Some(result) => Ok(result),
                        None => requests::run(&cx, &publication, &side_files, &sent, is_tagged).await,
                    };
                    drop(permit);
                    let found = result.as_ref().ok();
                    let free_slot = || {
                        drop(slot.take());
                        slot_freed.notify_one();
                    };
                    if stamping::admits(&cx, &publication, sent.key(), found, is_in_catalog, began, free_slot).await
                        && cx.is_publishing(publication.bucket.name())
                    {
                        break (result, started);
                    }
                };
                let is_deleted = may_delete && matches!(result, Ok(ScanResult::Gone));
                if is_deleted && !publication.folder.allows_delete(request.key()).await {
                    result = Ok(ScanResult::Failed(REASON_REPLACED.to_owned()));
                }
                (request, result, started)
            });
        }
    }

    /// Whether the bucket's listing may continue: few enough requests wait to run, and few enough keys wait in the scheduler.
    fn has_capacity(&self) -> bool {
        self.lanes.has_capacity() && self.scheduler.has_capacity()
    }

    /// Cancels the running listings, because the scanner is not polled for a while. They restart afterwards.
    pub fn suspend(&mut self) {
        if self.listings.is_running() {
            self.scheduler.finish_listing(&mut self.publication.inventory_mut(), false, now_millis());
        }
        self.listings.restart();
        if let Some(table) = &mut self.table {
            table.restart();
        }
    }

    /// Handles the requests that ended meanwhile. Their results are older than the imports that wait to be announced.
    pub fn resume(&mut self) {
        self.begin_gap();
        while let Some(Ok((request, result, started))) = self.requests.try_join_next() {
            self.on_result(request, result, started);
        }
    }

    /// Requests the next listing page, if it is due and there is capacity.
    pub async fn start_listing(&mut self) {
        self.schedule_listing();
        self.start_table_listing();
        if !self.has_capacity() || !self.listings.is_due() {
            return;
        }
        if !self.listings.is_running() {
            // Watch for changes before the listing starts, so that no change falls between the two.
            if let Err(error) = self.listings.watch(&*self.publication.bucket).await {
                info!(
                    parent: self.publication.status.span(),
                    code = "bucket_watch_unavailable",
                    %error,
                    "cannot watch the bucket for changes; detecting them by periodic listing"
                );
            }
            self.volumes = self.publication.folder.volumes().await;
            self.publication.inventory_mut().begin_listing();
            self.skipped = Skipped::default();
            self.begin_requested_listing();
            self.begin_gap_listing();
        }
        let bucket = Arc::clone(&self.publication.bucket);
        self.listings.request(|token| Box::pin(async move { bucket.list(token.as_deref()).await }));
    }

    /// Starts the listing that held commit markers and deletes wait for.
    fn start_table_listing(&mut self) {
        let BucketPublication { bucket, filter, .. } = &*self.publication;
        let Some(table) = self.scheduler.begin_table_listing(&self.publication.inventory()) else { return };
        let narrowed = (table.len() > filter.prefix.len()).then(|| self.cx.store.bucket_in(bucket.name(), &table));
        self.table = Some(TableListing::new(narrowed.flatten().unwrap_or_else(|| Arc::clone(bucket))));
    }

    fn on_table_page(&mut self, page: Result<Page, BucketError>) {
        let publication = &self.publication;
        let page = match page {
            Ok(page) => filter::page(&publication.filter, page),
            Err(error) => {
                let message = format!("failed to list the data of a commit marker: {error}; retrying");
                return publication.status.report_error(&Diagnostic::from(&error).with_message(message));
            }
        };
        for listed in page.objects {
            if publication.is_importing(&listed.key) || self.is_backup(&listed.key) {
                continue;
            }
            self.scheduler.see_in_table(&mut publication.inventory_mut(), requests::listed(listed), now_millis());
        }
        if page.next.is_none() {
            self.table = None;
            self.scheduler.end_table_listing();
        }
    }

    /// Handles the next response, or returns when something is due. Cancel-safe.
    pub async fn advance(&mut self) {
        let due = if self.is_interrupted { Some(0) } else { self.scheduler.next_due() };
        let delay = due.map_or(MAX_SLEEP_MS, |due| due.saturating_sub(now_millis()));
        let has_capacity = self.has_capacity();
        let has_table_capacity = self.lanes.has_capacity() && self.scheduler.has_table_capacity();
        tokio::select! {
            biased;
            Some(Ok((request, result, started))) = self.requests.join_next() => self.on_result(request, result, started),
            Some(page) = OptionFuture::from(self.table.as_mut().map(|table| table.next(has_table_capacity))) => {
                self.on_table_page(page);
            }
            event = self.listings.next_event(has_capacity) => match event {
                Event::Changed(key) => self.hint([key]),
                Event::Page(page) => {
                    self.on_page(page);
                    self.requested.pages += 1;
                    if !self.listings.is_running() {
                        self.end_requested_listing();
                    }
                }
                Event::Due => {}
            },
            Some(keys) = self.rescan.batch.join_next() => self.hint(keys.unwrap_or_default()),
            () = self.slot_freed.notified() => {}
            () = tokio::time::sleep(Duration::from_millis(delay.clamp(1, MAX_SLEEP_MS))) => {}
        }
    }

    fn on_page(&mut self, page: Result<Page, BucketError>) {
        let publication = Arc::clone(&self.publication);
        let now = now_millis();
        let page = match page {
            Ok(page) => page,
            Err(error) => {
                self.is_watched = false;
                self.scheduler.finish_listing(&mut publication.inventory_mut(), false, now);
                return publication.status.set_waiting((&error).into());
            }
        };
        if let Some(listed) = filter::excluded_sample(&publication.filter, &page) {
            // It proves that the bucket is not empty, but must not be read or published.
            let is_held = true;
            self.scheduler.see(&mut publication.inventory_mut(), requests::listed(listed), is_held, now);
        }
        self.skipped.has_side_files |= filter::has_side_files(&page);
        if publication.filter.prefix.is_empty() && (self.skipped.has_side_files || page.next.is_none()) {
            self.side_files.set_listed(self.skipped.has_side_files);
        }
        let page = filter::page(&publication.filter, page);
        self.see_emptiness(&page, now);
        for skipped in &page.skipped {
            let (diagnostic, is_missing) = requests::skip_reason(skipped);
            self.skipped.missing += u64::from(is_missing);
            if self.skipped.reasons.len() < MAX_SKIPPED {
                self.skipped.reasons.insert(skipped.name.clone(), diagnostic);
            }
        }
        let mut inventory = publication.inventory_mut();
        for listed in page.objects {
            // rhio's own backups and running imports are listed but not read (`is_held`). An object that was published
            // before `backup_prefix` was set stays published, or subscribers would delete it.
            let is_backup = self.is_backup(&listed.key) && !inventory.holds(&listed.key);
            let is_held = is_backup || publication.is_importing(&listed.key);
            self.scheduler.see(&mut inventory, requests::listed(listed), is_held, now);
        }
        // Record the paths that the listing could not enter, so that subscribers do not delete what is below them.
        filter::hide(&mut self.scheduler, &mut inventory, &page.hidden, &page.skipped);
        drop(inventory);
        if page.next.is_none() {
            self.finish_listing();
            self.end_gap_listing();
        }
    }

    fn finish_listing(&mut self) {
        let BucketPublication { status, failures, read_failures, .. } = &*self.publication;
        let volumes = self.volumes.take();
        let is_complete = self.publication.folder.allows_snapshot(volumes.as_ref());
        let ended = self.scheduler.finish_listing(&mut self.publication.inventory_mut(), is_complete, now_millis());
        self.is_watched = matches!(ended, ListingOutcome::Gone(_));
        if self.is_index_failed() || self.report_stamp() {
            return;
        }
        if !is_complete {
            return self.report_replaced();
        }
        if let ListingOutcome::Empty { known } = ended {
            return self.hold_empty(known);
        }
        if let (Some(volumes), ListingOutcome::Gone(_)) = (volumes, &ended) {
            self.publication.folder.on_listed(volumes, |prefix| self.lacks_files(prefix));
        }
        if self.is_index_failed() {
            return;
        }
        let Skipped { mut reasons, missing, .. } = std::mem::take(&mut self.skipped);
        self.unreplicable = missing;
        // In a watched folder, every change of metadata makes a new version.
        self.rescan.is_due = !self.listings.is_watched();
        if let Some((key, count)) = self.scheduler.version_mismatches() {
            let more = if count > 1 { format!(" (and {} more)", count - 1) } else { String::new() };
            let message = format!("listing and GET report different versions of '{key}'{more}; not reading it again");
            reasons.insert(key.to_string(), Diagnostic::new(ErrorCode::ObjectChanging, message));
        }
        for (key, reason) in self.scheduler.unread().filter(|(_, reason)| *reason != REASON_REPLACED) {
            reasons.insert(key.to_string(), self.unread_diagnostic(key, reason));
        }
        let replicas = self.publication.inventory().foreign_count();
        if replicas > 0 && !std::mem::replace(&mut self.has_logged_replicas, true) {
            info!(
                parent: status.span(),
                code = "replicated_objects_skipped",
                objects = replicas,
                "objects replicated from other nodes are not republished; peers that need them must subscribe to \
                 their authors"
            );
        }
        read_failures.sweep(Instant::now());
        failures.retain(|name| name == NOTIFICATIONS || reasons.contains_key(name) || read_failures.has(name));
        for (name, diagnostic) in &reasons {
            if failures.record(name, diagnostic) {
                status.report_error(diagnostic);
            }
        }
        if self.publication.folder.holds_deletes() {
            self.report_replaced();
        } else {
            status.set_active();
        }
    }

    /// Returns whether the bucket's stamp holds its changes back.
    fn report_stamp(&self) -> bool {
        let problem = self.publication.stamp.state.lock().problem.clone();
        problem.map(|problem| self.publication.status.set_waiting(problem)).is_some()
    }

    /// Whether the listing that has just ended lacked a published file below this prefix, or may have.
    fn lacks_files(&self, prefix: &str) -> bool {
        let inventory = self.publication.inventory();
        // A new epoch of the catalog repeats the entries of the files whose deletes are held, which then count as listed.
        let mut held = self.scheduler.unread().filter(|(_, reason)| *reason == REASON_REPLACED);
        held.any(|(key, _)| key.as_str().starts_with(prefix))
            || self.scheduler.has_untracked_checks(&inventory)
            || self.scheduler.remembered().holds_under(prefix)
            || blocking(|| inventory.lacks_under(prefix))
            || inventory.failure().is_some()
            || self.scheduler.failure().is_some()
    }

    fn unread_diagnostic(&self, key: &ObjectKey, reason: &str) -> Diagnostic {
        if self.uncached.contains(key) {
            Diagnostic::new(ErrorCode::BlobsDir, format!("cannot publish '{key}': {reason}"))
        } else {
            Diagnostic::new(ErrorCode::ObjectUnreadable, format!("failed to read '{key}': {reason}"))
        }
    }

    fn report_replaced(&self) {
        let BucketPublication { bucket, folder, .. } = &*self.publication;
        let message = match folder.missing_file() {
            Some(key) => format!(
                "folder '{}/' lacks '{key}', which it published before this node lost its state; deletes of such files are \
                 held",
                bucket.name()
            ),
            None => format!(
                "folder '{}/{}' is not the one that was published; deletes of the files that it lacks are held",
                bucket.name(),
                folder.held_prefix().unwrap_or_default()
            ),
        };
        self.publication.status.set_waiting(Diagnostic::new(ErrorCode::SourceReplaced, message));
    }

    fn on_result(&mut self, request: ScanRequest, result: Result<ScanResult, HashError>, started: u64) {
        let key = request.key();
        if matches!((&request, &result), (ScanRequest::CheckKey(_), Ok(ScanResult::Gone))) && self.is_in_catalog(key) {
            self.listings.on_deleted();
        }
        if self.publication.folder.holds_deletes() && !self.publication.status.is_waiting() {
            self.report_replaced();
        }
        // Clear the key's reported failure once there is a final result. Each listing reports the failures that remain.
        let is_resolved = result.as_ref().is_ok_and(|result| match result {
            ScanResult::Changed(_) | ScanResult::There(_) | ScanResult::Hidden(_) => false,
            // A read that finds a listed object gone may be the reported failure itself, so it clears nothing.
            ScanResult::Gone => !matches!(request, ScanRequest::Read { .. }),
            // A HEAD also succeeds for an object that is never unchanged for long enough to be read.
            ScanResult::Described(..) => !self.publication.inventory().is_unread(key),
            ScanResult::Put(_) | ScanResult::Foreign(_) | ScanResult::Failed(_) => true,
        });
        if is_resolved {
            self.publication.failures.clear(key.as_str());
        }
        if matches!(result, Err(HashError::Outboard(_))) {
            self.uncached.extend((self.uncached.len() < MAX_UNCACHED).then(|| key.clone()));
        } else if !matches!(result, Ok(ScanResult::There(_) | ScanResult::Described(..))) {
            self.uncached.remove(key);
        }
        let result = result.unwrap_or_else(|error| {
            debug!(parent: self.publication.status.span(), %key, %error, "failed to read an object");
            ScanResult::Failed(error.to_string())
        });
        self.scheduler.on_result(&mut self.publication.inventory_mut(), request, result, (started, now_millis()));
    }
}
