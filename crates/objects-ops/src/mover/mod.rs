//! The task of a publication with `move`. It deletes each original that is old enough, and that enough of the named nodes
//! have just confirmed. [`rhio_objects_proto::moves`] keeps subscribers from following those deletes.
//!
//! A pass takes the due objects in batches, oldest first. It needs no state: after a crash, an original that was marked
//! and not deleted is published again, and then moves like any other.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use rhio_core::backoff::Backoff;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::moves::is_movable;
use rhio_objects_proto::publisher::inventory::{AgeCursor, CatalogPosition, Inventory};
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::runtime::supervisor::BoxedTask;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::{Instant, sleep};

use batches::{Group, MAX_BATCH};
use evidence::{Candidate, Evidence};
use open_files::OpenFiles;
use rhio_objects::context::Context;
use rhio_objects::publication::moves::Rule;
use rhio_objects::publication::{BucketPublication, CatalogEnd};
use stamps::Stamps;
use unsigned::Unsigned;

mod batches;
mod disk;
mod evidence;
mod left_out;
mod open_files;
mod removal;
mod stamps;
mod unsigned;
mod versioning;

/// The objects that are read while the inventory is locked.
const PAGE_LEN: usize = 1000;
const MIN_PAUSE: Duration = Duration::from_millis(250);
/// A pass is followed by a pause of this many times its search for candidates, up to a minute.
const PAUSE_FACTOR: u32 = 10;
/// Neither a connection nor a step of the clock wakes the task, so it looks for those this often.
const MAX_PAUSE: Duration = Duration::from_secs(5);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));
/// A pass ends after this many failed batches. Each has its objects published again.
const MAX_FAILURES: usize = 16;

pub fn run(cx: Arc<Context>, publication: Arc<BucketPublication>) -> BoxedTask {
    Box::pin(async move {
        let moving = async {
            let stamps = Stamps::load(&cx, &publication).await;
            let mover = Mover {
                cx: &cx,
                publication: &publication,
                stamps: &stamps,
                batch_len: 1,
                examined: None,
                resume: (0, 0),
                reading: Duration::ZERO,
                unsigned: Unsigned::new(),
                undeleted: None,
            };
            tokio::join!(mover.run(), stamps.announce())
        };
        let running =
            async { tokio::join!(moving, disk::keep_reserve(&cx, &publication), versioning::watch(&cx, &publication)) };
        publication.stop.run_until_cancelled(Box::pin(running)).await;
    })
}

/// Everything that can make an object movable or blocked. A pass is repeated only after it has changed.
#[derive(PartialEq, Eq)]
struct Fingerprint {
    rule: Rule,
    receipts: Vec<u64>,
    catalog: Option<CatalogPosition>,
    /// The time of the oldest object that is not due.
    next_modified: Option<u64>,
}

struct Mover<'a> {
    cx: &'a Arc<Context>,
    publication: &'a Arc<BucketPublication>,
    stamps: &'a Stamps<'a>,
    /// Grows with each success. If deletes are denied, each failure then publishes only one object again.
    batch_len: usize,
    examined: Option<Fingerprint>,
    /// Where the next pass starts, so that objects which cannot be deleted hold back no others.
    resume: AgeCursor,
    /// How long the last pass has read the inventory and checked files.
    reading: Duration,
    unsigned: Unsigned,
    undeleted: Option<Undeleted>,
}

/// A batch whose delete has failed. Its objects are published again before the next attempt, which does not end the error.
struct Undeleted {
    keys: Vec<ObjectKey>,
    error: anyhow::Error,
}

impl Mover<'_> {
    async fn run(mut self) {
        let mut receipts = self.cx.replication.receipts.changes();
        let mut delays = BACKOFF.start();
        loop {
            receipts.mark_unchanged();
            let outcome = Box::pin(self.step()).await;
            self.forget_deleted().await;
            self.report(outcome.as_ref().err().or(self.undeleted.as_ref().map(|it| &it.error)));
            let Ok(idle) = outcome else {
                sleep(delays.next_delay()).await;
                continue;
            };
            delays.reset();
            sleep((std::mem::take(&mut self.reading) * PAUSE_FACTOR).clamp(MIN_PAUSE, BACKOFF.max)).await;
            let _ = tokio::time::timeout(idle.min(MAX_PAUSE), receipts.changed()).await;
        }
    }

    async fn forget_deleted(&mut self) {
        let Some(Undeleted { keys, .. }) = &mut self.undeleted else { return };
        while let Some(key) = keys.last() {
            if !matches!(self.publication.bucket.head(key).await, Ok(None)) {
                return;
            }
            keys.pop();
        }
        self.undeleted = None;
    }

    fn report(&self, error: Option<&anyhow::Error>) {
        let is_unconditional = self.publication.moves.report.lock().has_conditional_deletes == Some(false);
        let code = if is_unconditional { ErrorCode::S3Unconditional } else { ErrorCode::MoveBlocked };
        let diagnostic = error.map(|error| Diagnostic::new(code, format!("{error:#}")));
        let before = std::mem::replace(&mut self.publication.moves.report.lock().error, diagnostic.clone());
        if let Some(diagnostic) = diagnostic.filter(|_| before.is_none()) {
            self.publication.status.report_error(&diagnostic);
        }
    }

    /// Runs a pass if one is needed. Returns the time until the next object is due.
    async fn step(&mut self) -> Result<Duration> {
        let Self { cx, publication, .. } = *self;
        let is_ready = publication.is_complete() && cx.is_publishing(publication.bucket.name());
        let Some(view) = publication.view().borrow().clone().filter(|_| is_ready) else { return Ok(MIN_PAUSE) };
        let rule = publication.moves.rule.borrow().clone();
        let due = now_millis().saturating_sub(rule.min_age_ms());
        let Some((objects, next_modified)) = self.read_ages(due).await else { return Ok(MIN_PAUSE) };
        let Ok(evidence) = Evidence::stored(cx, publication, &view, &rule).await else { return Ok(MIN_PAUSE) };
        publication.moves.report.lock().waiting_for = evidence.waiting_for(&rule, objects);
        let catalog = publication.read_inventory(Inventory::position).flatten();
        let fingerprint = Fingerprint { receipts: evidence.versions(), catalog, next_modified, rule: rule.clone() };
        if self.examined.as_ref() != Some(&fingerprint) {
            let is_final = self.pass(&view, &rule, &evidence, due).await?;
            self.examined = is_final.then_some(fingerprint);
        }
        Box::pin(self.unsigned.report(cx, publication, &rule)).await;
        Ok(next_modified.map_or(MAX_PAUSE, |modified| Duration::from_millis(modified.saturating_sub(due))))
    }

    /// The number of objects, and the time of the oldest one after `due`. `None` while the catalog is being loaded.
    async fn read_ages(&self, due: u64) -> Option<(usize, Option<u64>)> {
        while !self.publication.update_inventory(|inventory| inventory.index_ages(PAGE_LEN))? {
            tokio::task::yield_now().await;
        }
        self.publication.read_inventory(|inventory| (inventory.len(), inventory.next_modified(due)))
    }

    /// Moves the due objects that the stored receipts cover. Returns `false` if it has found any, so that another pass follows.
    async fn pass(&mut self, view: &CatalogEnd, rule: &Rule, evidence: &Evidence, due: u64) -> Result<bool> {
        let Self { cx, publication, .. } = *self;
        let mut candidates = VecDeque::new();
        let mut unsigned = Vec::new();
        let mut open_files = OpenFiles::default();
        let start = std::mem::take(&mut self.resume);
        let mut cursor = Some(start);
        let mut is_final = start == (0, 0);
        let mut failures = Vec::new();
        while cursor.is_some() || !candidates.is_empty() {
            if let Some(from) = cursor.filter(|_| candidates.len() < self.batch_len) {
                let Some((page, next)) = self.read_due(view, due, from) else { return Ok(false) };
                for group in page {
                    if group.iter().all(|it| evidence.covers(it.entry)) {
                        candidates.push_back(group);
                    } else {
                        unsigned.extend(group.into_iter().map(|it| it.put.key).take(MAX_BATCH - unsigned.len()));
                    }
                }
                cursor = next.filter(|_| evidence.has_enough_nodes() || unsigned.len() < MAX_BATCH);
                tokio::task::yield_now().await;
                continue;
            }
            is_final = false;
            let taken = batches::take(&mut candidates, self.batch_len);
            let started = Instant::now();
            let batch = open_files.finished(cx, publication.bucket.name(), rule, taken).await?;
            self.reading += started.elapsed();
            let Some(newest) = batch.last().map(|it| it.put.modified) else { continue };
            let confirmed = Box::pin(evidence::confirm(cx, publication, view, rule, self.stamps, batch)).await?;
            if confirmed.puts.is_empty() || *publication.moves.rule.borrow() != *rule {
                break;
            }
            let keys: Vec<_> = confirmed.puts.iter().map(|put| put.key.clone()).collect();
            let freed = publication.moves.report.lock().freed.messages;
            let removed = Box::pin(removal::remove(cx, publication, confirmed)).await;
            if publication.moves.report.lock().freed.messages > freed {
                self.stamps.save().await;
            }
            self.batch_len = if removed.is_ok() { (self.batch_len * 8).min(MAX_BATCH) } else { 1 };
            match (&removed, &mut self.undeleted) {
                (Err(error), undeleted) => *undeleted = Some(Undeleted { keys, error: anyhow!("{error:#}") }),
                (Ok(()), Some(undeleted)) => undeleted.keys.retain(|key| !keys.contains(key)),
                (Ok(()), None) => {}
            }
            failures.extend(removed.err());
            if failures.len() == MAX_FAILURES {
                self.resume = (newest.saturating_add(1), 0);
                break;
            }
        }
        open_files.report(publication, rule);
        self.unsigned.set(unsigned);
        failures.into_iter().next().map_or(Ok(is_final), Err)
    }

    /// `None` once the epoch has changed, and while the catalog is being loaded.
    fn read_due(&mut self, view: &CatalogEnd, due: u64, from: AgeCursor) -> Option<(Vec<Group>, Option<AgeCursor>)> {
        let started = Instant::now();
        // An entry's number means another object in another epoch.
        let read = |inventory: &Inventory| {
            inventory.position().filter(|it| it.log == view.log).map(|_| inventory.older_than(due, from, PAGE_LEN))
        };
        let (page, next) = self.publication.read_inventory(read)??;
        self.reading += started.elapsed();
        let movable = page.into_iter().filter(|it| is_movable(&it.put.key));
        let candidates = movable.filter_map(|it| Some(Candidate { entry: it.entry?, put: it.put }));
        Some(match self.cx.store.buckets().folder(self.publication.bucket.name()) {
            Some(_) => batches::group_links(candidates.collect(), next),
            None => (candidates.map(|it| vec![it]).collect(), next),
        })
    }
}
