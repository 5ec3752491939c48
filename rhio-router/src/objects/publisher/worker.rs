//! Writes the catalog of one bucket: listings in, state stream out.
//!
//! The invariant: an operation of a catalog leaves the node only after the state stream has acknowledged it (see
//! [`rhio_core::log::writer`]). The state stream takes it only behind the one that this task knows as last. When it is not
//! certain where the log ends, because NATS was started anew or a reader knows more, a new epoch begins, which says
//! everything again. Hashes come from the old log where the bucket still has the same version, so nothing is read twice.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::OptionFuture;
use rhio_blobs::bucket::{BucketError, Change, Page};
use rhio_core::catalog::Put;
use rhio_core::catalog::census::{Census, Look, LookResult};
use rhio_core::catalog::inventory::Ended;
use rhio_core::catalog::resume::{Resumed, WantedCatalog, resume};
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::writer::Writer;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{debug, info};

use super::epochs::Own;
use super::hashing::ImportError;
use super::lanes::Lanes;
use super::listings::Listings;
use super::metadata_rescan::Review;
use super::probe;
use crate::objects::context::Context;
use crate::objects::publication::{BucketPublication, Request, View};
use crate::runtime::clock::{now_micros, now_millis};
use crate::runtime::supervisor::{self, Job, RetryAction, Supervised, Worker, WriteConflicts};
use crate::status::Count;
use crate::status::diagnostic::{Diagnostic, ErrorCode};

use rhio_nats::state::StateError;

/// How often the server is looked at.
const CHECK: Duration = Duration::from_secs(1);
/// How long after a watch has ended it is begun again.
const WATCH_AGAIN: Duration = Duration::from_secs(30);
/// Most names of what is no object that are remembered of a listing. It leaves room among the obstacles for objects.
const MAX_UNFIT: usize = 9_000;

/// Why writing the catalog stopped.
#[derive(Debug, Error)]
pub enum PublishError {
    /// The state stream.
    #[error(transparent)]
    State(#[from] StateError),
    /// The end of the log is in doubt.
    #[error("{0}; starting a new catalog epoch")]
    Doubt(&'static str),
}

impl From<&PublishError> for ErrorCode {
    fn from(error: &PublishError) -> Self {
        match error {
            PublishError::State(error) => error.into(),
            PublishError::Doubt(_) => Self::StateFailed,
        }
    }
}

/// Publishes a bucket until stopped.
pub fn run(cx: Arc<Context>, publication: Arc<BucketPublication>, requests: mpsc::Receiver<Request>) -> Job {
    Box::pin(async move {
        supervisor::run(Publishing { cx, publication, requests, doubted: false, conflicts: WriteConflicts::default() })
            .await;
    })
}

/// What a publication of a bucket does.
struct Publishing {
    cx: Arc<Context>,
    publication: Arc<BucketPublication>,
    requests: mpsc::Receiver<Request>,
    /// The last attempt left the end of the log in doubt.
    doubted: bool,
    conflicts: WriteConflicts,
}

impl Worker for Publishing {
    type Failure = PublishError;

    fn entry(&self) -> &dyn Supervised {
        &*self.publication
    }

    async fn attempt(&mut self) -> Result<Infallible, PublishError> {
        publish(&self.cx, &self.publication, &mut self.requests, self.doubted).await
    }

    fn suspend(&self) {
        self.publication.hide();
    }

    fn classify_error(&mut self, failure: &PublishError) -> RetryAction {
        self.doubted = matches!(failure, PublishError::Doubt(_));
        match failure {
            PublishError::Doubt(reason) => {
                info!(
                    parent: self.publication.status.span(),
                    code = "catalog_restarting",
                    reason,
                    "stored catalog may be incomplete; starting a new catalog epoch; no action needed"
                );
                RetryAction::Immediately
            }
            PublishError::State(StateError::Refused { .. }) => self.conflicts.classify_error(Diagnostic::new(
                ErrorCode::SameKey,
                "another process with the same private key is writing this catalog; backing off",
            )),
            PublishError::State(_) => RetryAction::Backoff(failure.into()),
        }
    }
}

type Pending<T> = Option<Pin<Box<dyn Future<Output = T> + Send>>>;

struct CatalogRun<'a> {
    cx: &'a Context,
    publication: &'a BucketPublication,
    /// The run of the server that everything read here must come from.
    server: String,
    view: View,
    state_seq: u64,
    /// What to look at, and what to say.
    census: Census,
    older: Vec<LogDescriptor>,
    /// Says it.
    writer: Writer,
    /// Answered when so many entries have been said.
    promises: VecDeque<(u64, oneshot::Sender<()>)>,
    /// Looks that are to be taken.
    lanes: Lanes,
    /// Those that are being taken, each with when it was begun.
    running: JoinSet<(Look, Result<LookResult, ImportError>, u64)>,
    /// What the listing that runs has found besides objects, and how much of it should arrive elsewhere.
    unfit: (BTreeMap<String, Diagnostic>, u64),
    /// How much the last one has found that should.
    missed: u64,
    /// Objects that came from other nodes, as the last listing has found them.
    others: usize,
    listings: Listings,
    review: Review,
    /// When the bucket is asked again to tell of changes by itself.
    watch_at: Instant,
}

async fn publish(
    cx: &Context,
    publication: &Arc<BucketPublication>,
    requests: &mut mpsc::Receiver<Request>,
    doubted: bool,
) -> Result<Infallible, PublishError> {
    cx.state.ensure().await?;
    let server = cx.keeper();
    let mut run = recover(cx, publication, &server, doubted).await?;
    run.is_same_server()?;
    run.show();
    run.run(requests).await
}

/// Finds the log to go on with, or begins one.
async fn recover<'a>(
    cx: &'a Context,
    publication: &'a BucketPublication,
    server: &str,
    doubted: bool,
) -> Result<CatalogRun<'a>, PublishError> {
    let wanted = WantedCatalog { author: cx.me, bucket: publication.bucket.name(), doubted, now: now_micros() / 1000 };
    let found = resume(&Own { cx, bucket: publication.bucket.name(), server }, wanted).await?;
    let Resumed { descriptor, end, inventory, remembered, older, begun } = found;
    let log = descriptor.id();
    if begun {
        info!(
            parent: publication.status.span(),
            code = "catalog_started",
            log = %log.short(),
            "started a new catalog of the bucket"
        );
    } else {
        debug!(parent: publication.status.span(), log = %log.short(), "resuming catalog");
    }
    *publication.inventory_mut() = inventory;
    if end.complete {
        publication.set_complete();
    }
    let writer = Writer::new(cx.key.clone(), log, end.head, end.total);
    let view = View { subject: cx.state.own(log), descriptor, log, head: end.head, total: end.total, pending: None };
    Ok(CatalogRun {
        cx,
        publication,
        server: server.to_owned(),
        view,
        state_seq: end.state_seq,
        census: Census::new(remembered, end.complete, millis(cx.settle)),
        older,
        writer,
        promises: VecDeque::new(),
        lanes: Lanes::default(),
        running: JoinSet::new(),
        unfit: Default::default(),
        missed: 0,
        others: 0,
        listings: Listings::new(cx.poll_interval),
        review: Review::default(),
        watch_at: Instant::now(),
    })
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl CatalogRun<'_> {
    async fn run(&mut self, requests: &mut mpsc::Receiver<Request>) -> Result<Infallible, PublishError> {
        let publication = self.publication;
        let mut append: Pending<Result<u64, StateError>> = None;
        let mut check = tokio::time::interval(CHECK);
        check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            self.fill_running();
            if append.is_none() && self.stage() {
                append = self.append();
            }
            let has_room = self.lanes.have_room();
            if has_room && self.listings.is_due() {
                self.list().await;
            }
            let due = self.due();
            tokio::select! {
                biased;
                Some(stored) = OptionFuture::from(append.as_mut()) => {
                    append = None;
                    self.stored(stored).await?;
                }
                () = publication.doubted.notified() => {
                    return Err(PublishError::Doubt("a subscriber has catalog entries that this node has lost"));
                }
                () = publication.hinted.notified() => {
                    publication.take_hints().into_iter().for_each(|key| self.hear(Some(Change::Object(key))));
                }
                Some(request) = requests.recv() => match request {
                    Request::Announce(put, done) => self.announce(put, done),
                    Request::Look => self.listings.next = Instant::now(),
                    Request::Doubt(key) => self.census.doubt(&self.publication.inventory(), &key),
                },
                Some(looked) = self.running.join_next() => {
                    if let Ok((look, found, begun)) = looked {
                        self.found(look, found, begun);
                    }
                }
                Some(change) = OptionFuture::from(self.listings.changes.as_mut().map(|changes| changes.next())) => {
                    self.hear(change);
                }
                Some(listed) = OptionFuture::from(self.listings.page.as_mut()) => self.listed(listed),
                Some(keys) = self.review.turn.join_next() => {
                    keys.unwrap_or_default().into_iter().for_each(|key| self.hear(Some(Change::Object(key))));
                }
                _ = check.tick() => {
                    self.is_same_server()?;
                    self.cx.store.fresh.sweep();
                    if self.running.is_empty() {
                        self.review.go_on(publication);
                    }
                }
                () = tokio::time::sleep_until(self.listings.next), if !self.listings.is_running() && has_room => {}
                () = tokio::time::sleep(due) => {}
            }
            self.show();
        }
    }

    fn is_same_server(&self) -> Result<(), PublishError> {
        if self.cx.keeper() == self.server { Ok(()) } else { Err(PublishError::Doubt("the NATS server restarted")) }
    }

    /// The state stream has answered for the operation that was signed last.
    async fn stored(&mut self, stored: Result<u64, StateError>) -> Result<(), PublishError> {
        if matches!(stored, Err(StateError::Refused { .. })) {
            // A server that forgot the end of the log refuses as well.
            self.is_same_server()?;
        }
        self.state_seq = stored?;
        failpoint::hit("catalog-stored");
        self.said().await
    }

    /// Asks for the next page of the listing, or for the first one of a new listing.
    async fn list(&mut self) {
        if !self.listings.is_running() {
            // First, so that nothing goes unseen between the two.
            self.watch().await;
            self.publication.inventory_mut().begin_listing();
            self.listings.began();
            self.unfit = Default::default();
        }
        self.listings.ask(Arc::clone(&self.publication.bucket));
    }

    fn listed(&mut self, listed: Result<Page, BucketError>) {
        match listed {
            Ok(listed) => {
                let next = self.page(listed);
                if self.listings.answered(next) {
                    self.end_listing();
                }
            }
            Err(error) => {
                self.census.end_listing(&mut self.publication.inventory_mut(), false, now_millis());
                self.publication.status.waiting((&error).into());
                self.listings.failed();
            }
        }
    }

    /// Has the bucket tell of changes, if it can.
    async fn watch(&mut self) {
        if self.listings.changes.is_some() || Instant::now() < self.watch_at {
            return;
        }
        self.watch_at = Instant::now() + WATCH_AGAIN;
        match self.publication.bucket.watch().await {
            Ok(changes) => self.listings.changes = changes,
            Err(reason) => {
                info!(
                    parent: self.publication.status.span(),
                    code = "bucket_watch_unavailable",
                    error = %reason,
                    "cannot watch the bucket for changes; detecting them by periodic listing"
                )
            }
        }
    }

    fn hear(&mut self, change: Option<Change>) {
        match change {
            Some(Change::Object(key)) if !self.publication.is_held(&key) => self.census.hint(key),
            Some(Change::Object(_)) => {}
            Some(Change::Any) => self.listings.hurry(),
            None => {
                self.listings.changes = None;
                self.listings.hurry();
            }
        }
    }

    /// Takes a page of a listing. Returns where the next one begins.
    fn page(&mut self, page: Page) -> Option<String> {
        for skipped in &page.skipped {
            let (diagnostic, missed) = probe::unfit(skipped);
            self.unfit.1 += u64::from(missed);
            if self.unfit.0.len() < MAX_UNFIT {
                self.unfit.0.insert(skipped.name.clone(), diagnostic);
            }
        }
        let (now, mut inventory) = (now_millis(), self.publication.inventory_mut());
        for listed in page.objects {
            let held = self.publication.is_held(&listed.key);
            self.census.see(&mut inventory, probe::listed(listed), held, now);
        }
        for name in &page.hidden {
            self.census.hide(&mut inventory, name);
        }
        page.next
    }

    fn end_listing(&mut self) {
        let ended = self.census.end_listing(&mut self.publication.inventory_mut(), true, now_millis());
        if let Ended::Empty { known } = ended {
            let reason = format!(
                "the bucket listing is empty, but it had {known} objects before; no deletes are published until the \
                 bucket contains an object again"
            );
            self.publication.status.waiting(Diagnostic::new(ErrorCode::BucketEmpty, reason));
            return;
        }
        let (mut unfit, missed) = std::mem::take(&mut self.unfit);
        self.missed = missed;
        // A folder tells of its changes, and each of them makes another version.
        self.review.is_due = self.listings.changes.is_none();
        if let Some((key, count)) = self.census.odd() {
            let others = if count > 1 { format!(" (and {} more)", count - 1) } else { String::new() };
            let words = format!("listing and GET report different versions of '{key}'{others}; not reading it again");
            unfit.insert(key.to_string(), Diagnostic::new(ErrorCode::ObjectChanging, words));
        }
        for (key, reason) in self.census.unread() {
            let words = format!("failed to read '{key}': {reason}");
            unfit.insert(key.to_string(), Diagnostic::new(ErrorCode::ObjectUnread, words));
        }
        let others = self.publication.inventory().others();
        if others > 0 && std::mem::replace(&mut self.others, others) == 0 {
            info!(
                parent: self.publication.status.span(),
                code = "replicated_objects_skipped",
                objects = others,
                "objects replicated from other nodes are not republished; peers that need them must subscribe to \
                 their authors"
            );
        }
        let (failures, unserved) = (&self.publication.failures, &self.publication.unserved);
        unserved.sweep(Instant::now());
        failures.retain(|name| unfit.contains_key(name) || unserved.has(name));
        for (name, diagnostic) in &unfit {
            if failures.meet(name, diagnostic) {
                self.publication.status.diagnostic(diagnostic);
            }
        }
        self.publication.status.active();
    }

    /// Lets as many looks be taken as may be.
    fn fill_running(&mut self) {
        let now = now_millis();
        while let Some(look) = self.census.next(&self.publication.inventory(), now) {
            self.lanes.add(look);
        }
        while let Some((look, slot)) = self.lanes.next() {
            let (bucket, blobs) = (Arc::clone(&self.publication.bucket), Arc::clone(&self.cx.store));
            let (me, tagged) = (self.cx.me, probe::is_tagged(&self.publication.inventory(), look.key()));
            self.running.spawn(async move {
                let _slot = slot;
                let _permit = match &look {
                    Look::Read { seen, .. } => Some(blobs.may_import(seen.size).await),
                    Look::Find(_) | Look::Glance(_) | Look::Witness(_) => None,
                };
                let begun = now_millis();
                let found = probe::take((&blobs, me), &*bucket, &look, tagged).await;
                (look, found, begun)
            });
        }
    }

    /// How long nothing is to be looked at that is not known yet.
    fn due(&self) -> Duration {
        let due = self.census.next_due().map_or(CHECK, |due| Duration::from_millis(due.saturating_sub(now_millis())));
        due.clamp(Duration::from_millis(1), CHECK)
    }

    fn found(&mut self, look: Look, found: Result<LookResult, ImportError>, begun: u64) {
        let key = look.key().clone();
        if matches!((&look, &found), (Look::Glance(_), Ok(LookResult::Gone))) {
            self.listings.lacks_one();
        }
        let found = match found {
            Ok(found) => {
                // That there is nothing to be read may be what is wrong.
                let overcome = match &found {
                    LookResult::Changed(_) | LookResult::There(_) | LookResult::Hidden(_) => false,
                    LookResult::Gone => !matches!(look, Look::Read { .. }),
                    LookResult::Put(_) | LookResult::Foreign(_) | LookResult::Described(..) | LookResult::Failed(_) => {
                        true
                    }
                };
                if overcome {
                    self.publication.failures.clear(key.as_str());
                }
                found
            }
            Err(error) => {
                debug!(parent: self.publication.status.span(), %key, %error, "failed to read an object");
                LookResult::Failed(error.to_string())
            }
        };
        self.census.found(&mut self.publication.inventory_mut(), look, found, (begun, now_millis()));
    }

    fn announce(&mut self, put: Put, done: oneshot::Sender<()>) {
        let waiting = self.census.announce(put);
        let staged = self.writer.staged().map_or(0, |staged| staged.entries().len());
        self.promises.push_back((self.view.total.items + (staged + waiting) as u64, done));
    }

    /// Signs the next operation, when there is something to say and nothing is being said.
    fn stage(&mut self) -> bool {
        if self.writer.staged().is_some() {
            return false;
        }
        let Some(catalog) = self.census.take() else { return false };
        self.writer.stage(catalog, now_micros()).is_some()
    }

    fn append(&self) -> Pending<Result<u64, StateError>> {
        let operation = self.writer.staged()?;
        let commit = Commit::own(operation.raw().clone());
        let (state, subject, expected) = (Arc::clone(&self.cx.state), self.view.subject.clone(), self.state_seq);
        let descriptor = self.view.descriptor.clone();
        Some(Box::pin(async move { state.append_own(&descriptor, &subject, &commit, expected).await }))
    }

    /// What was staged is durable.
    async fn said(&mut self) -> Result<(), PublishError> {
        let Some(operation) = self.writer.appended() else { return Ok(()) };
        let entries = operation.entries();
        let complete = self.census.said(&mut self.publication.inventory_mut(), entries);
        entries.iter().filter_map(|entry| entry.key()).for_each(|key| self.publication.given(key));
        (self.view.total, self.view.head) = (self.writer.total(), self.writer.head());
        let bytes = operation.body().content.amount().bytes;
        self.publication.status.progress(Count { messages: entries.len() as u64, bytes });
        self.publication.status.sealed_operation();
        while self.promises.front().is_some_and(|(after, _)| *after <= self.view.total.items) {
            if let Some((_, done)) = self.promises.pop_front() {
                let _ = done.send(());
            }
        }
        if complete {
            for descriptor in std::mem::take(&mut self.older) {
                let subject = self.cx.state.own(descriptor.id());
                self.cx.state.forget(&descriptor, &subject, None).await?;
            }
            self.publication.set_complete();
            self.cx.store.sweep_outboards(self.cx.registry.publications());
            let inventory = self.publication.inventory();
            let (objects, bytes) = (inventory.len(), inventory.bytes());
            info!(
                parent: self.publication.status.span(),
                code = "catalog_complete",
                objects,
                bytes,
                "initial scan of the bucket is complete"
            );
        }
        Ok(())
    }

    /// Lets sessions see what is durable.
    fn show(&mut self) {
        self.view.pending = self.census.pending().map(|pending| pending + self.missed);
        self.publication.show(&self.view);
    }
}
