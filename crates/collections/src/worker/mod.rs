//! The task that owns a collection's state. It commits local writes in batches and folds all deltas in stream order.
//!
//! A *session* lasts from loading the checkpoint to the first fault. Nothing in memory outlives it, so recovery from a
//! failed write, a lost stream or a crash is one path: open another session.
//!
//! | module | job |
//! | --- | --- |
//! | `open` | resumes from the checkpoint or rebuilds |
//! | `commit` | stores batches of writes |
//! | `pipeline` | holds a batch at each stage, plans it on speculative states and signs it |
//! | `view` | writes and repairs the KV bucket |
//! | `fold` | applies the delta stream |
//! | `index` | loads and flushes states |
//! | `keys` | looks up idempotency keys |
//! | `reissue` | carries own late writes into the epoch of an erasure |
//! | `purge` | deletes the deltas of erased entities |
//! | `capacity` | keeps serving reads while storage is full |
//! | `session` | the state that these share, and the checks for lost data |
//! | `admission`, `cache`, `checkpoint`, `purge_plan`, `recovery`, `stored` | decisions and formats, without IO |

pub(crate) mod admission;
mod cache;
mod capacity;
mod checkpoint;
mod commit;
mod fold;
mod index;
mod keys;
mod open;
mod pipeline;
mod purge;
mod purge_plan;
mod recovery;
mod reissue;
mod session;
mod stored;
mod view;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use p2panda_core::SigningKey;
use rhio_core::backoff::Backoff;
use rhio_core::throttle::Throttle;
use rhio_crdt::Seen;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::fold::Own;
use self::pipeline::draft::Author;
use self::pipeline::{InFlight, Pending};
use self::recovery::{Carryover, Evidence, HOLD_TIMEOUT, advance};
use self::session::{Fault, Session};
use crate::collection::{Change, Collection};
use crate::request::{Barrier, QueuedRead, Request};
use crate::spec::Resolved;
use crate::status::{Failure, Recovery, State};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(3));
/// How often the streams are checked for loss and the KV bucket for foreign writes.
const AUDIT_INTERVAL: Duration = Duration::from_secs(2);
/// How often a hold checks whether it can end.
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the batch in flight and the last checkpoint may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a lasting failure is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// With more unread deltas than this, only reads are served. Writes are applied in stream order, so they must wait.
const MAX_BACKLOG: u64 = 1024;
/// The entities that one batch of reads loads, roughly.
const MAX_READ_BATCH: usize = 512;

/// Runs a collection until `stop`.
pub(crate) async fn run(
    collection: Collection,
    key: SigningKey,
    requests: mpsc::UnboundedReceiver<Request>,
    stop: CancellationToken,
) {
    let mut worker = Worker {
        spec: collection.watch_spec(),
        collection,
        author: Author::new(key),
        requests,
        writes: VecDeque::new(),
        buffered: Vec::new(),
        reads: VecDeque::new(),
        barriers: Vec::new(),
        stop: stop.clone(),
        failure_log: Throttle::new(LOG_INTERVAL),
        carryover: Carryover::default(),
    };
    let deadline = async {
        stop.cancelled().await;
        sleep(SHUTDOWN_TIMEOUT).await;
    };
    tokio::select! {
        () = Box::pin(worker.supervise()) => {}
        () = deadline => {}
    }
    worker.buffered.drain(..).for_each(InFlight::reply);
}

/// What outlives a session. Requests wait here, so those that a fault interrupts are served by the next session.
struct Worker {
    collection: Collection,
    spec: watch::Receiver<Arc<Resolved>>,
    author: Author,
    requests: mpsc::UnboundedReceiver<Request>,
    writes: VecDeque<Pending>,
    /// Durable writes whose replies wait for one attempt to open a session, which writes their KV keys.
    buffered: Vec<InFlight>,
    reads: VecDeque<QueuedRead>,
    barriers: Vec<(Barrier, OwnedSemaphorePermit)>,
    stop: CancellationToken,
    failure_log: Throttle<Instant>,
    carryover: Carryover,
}

impl Worker {
    async fn supervise(&mut self) {
        let mut backoff = BACKOFF.min;
        loop {
            let opening = Session::open(&self.collection, &mut self.spec, &mut self.carryover);
            let Some(opened) = self.stop.run_until_cancelled(opening).await else { return };
            self.buffered.drain(..).for_each(InFlight::reply);
            let was_ready = opened.is_ok();
            let outcome = match opened {
                Ok(mut session) => {
                    let outcome = self.serve(&mut session).await;
                    self.buffered.append(&mut session.buffered);
                    session.close_pipeline(outcome.as_ref().err(), &mut self.writes, &mut self.author).await;
                    self.carryover.progress = Some(session.progress);
                    outcome
                }
                Err(fault) => Err(fault),
            };
            if self.stop.is_cancelled() {
                return;
            }
            let Err(fault) = outcome else {
                self.collection.report(|status| status.state = State::Starting);
                continue;
            };
            if let Fault::Index(reason) = &fault {
                self.carryover.damage = Some(reason.clone());
            }
            backoff = if was_ready { BACKOFF.min } else { BACKOFF.after(backoff) };
            self.report(&fault, was_ready);
            let jittered = backoff.mul_f64(0.75 + fastrand::f64() / 4.0);
            if self.stop.run_until_cancelled(sleep(jittered)).await.is_none() {
                return;
            }
        }
    }

    /// A collection has failed only when it cannot reopen.
    fn report(&mut self, fault: &Fault, was_ready: bool) {
        let failure = Failure { message: fault.to_string(), fault: fault.server_fault() };
        if self.failure_log.allow(Instant::now()) {
            let collection = self.collection.name();
            let error = &failure.message;
            warn!(code = "collection_interrupted", collection, "collection interrupted: {error}; retrying");
        }
        self.collection.report(|status| {
            status.state = if was_ready { State::Starting } else { State::Failed };
            status.error = Some(failure);
        });
    }

    /// Serves requests until the collection is stopped or redefined.
    async fn serve(&mut self, session: &mut Session) -> Result<(), Fault> {
        if self.collection.status().state == State::Failed {
            info!(code = "collection_recovered", collection = self.collection.name(), "collection recovered");
        }
        session.publish_counts();
        if session.progress.recovery == Some(Recovery::Holding) {
            Box::pin(self.hold(session)).await?;
            if self.is_interrupted() {
                return session.flush().await;
            }
        }
        session.is_live = true;
        self.collection.report(|status| (status.state, status.error) = (State::Ready, None));
        self.collection.notify(|| Change::Reset);
        let mut audit_at = Instant::now() + AUDIT_INTERVAL;
        let mut is_behind = false;
        loop {
            let mut first = None;
            let is_idle = self.writes.is_empty() && self.barriers.is_empty() && !session.is_committing();
            if is_idle {
                session.follow_if_due().await?;
            }
            if self.reads.is_empty() && (is_behind || is_idle) {
                let purge_at = session.purge_at().filter(|_| !is_behind);
                let wake_at = [session.flush_at, purge_at, session.follow_at()]
                    .into_iter()
                    .flatten()
                    .fold(audit_at, Instant::min);
                tokio::select! {
                    () = self.stop.cancelled() => {}
                    _ = self.spec.changed() => self.spec.mark_changed(),
                    Some(request) = self.requests.recv() => self.accept(request),
                    record = session.next_record() => first = Some(record?),
                    () = sleep_until(wake_at) => {}
                }
            }
            while let Ok(request) = self.requests.try_recv() {
                self.accept(request);
            }
            // Checked after the queue is drained, so a request that follows a redefinition gets the new definition.
            if self.is_interrupted() {
                return session.flush().await;
            }
            let records = session.ready_records(first)?;
            if !records.is_empty() {
                session.fold_records(records, &mut Own::new()).await?;
                is_behind = session.follower.as_ref().is_some_and(|follower| follower.pending() > MAX_BACKLOG);
                if is_behind {
                    session.undo_planned(&mut self.writes, &mut self.author);
                    audit_at = Instant::now() + AUDIT_INTERVAL;
                }
            }
            self.serve_reads(session).await?;
            self.writes.retain(|write| !write.is_abandoned());
            if !is_behind {
                session.commit(&mut self.writes, &mut self.author).await?;
                self.serve_barriers(session).await?;
                session.purge_if_due(&mut self.writes, &mut self.author).await?;
            }
            if audit_at <= Instant::now() {
                is_behind = false;
                session.complete_applied().await?;
                session.writer.check_open()?;
                let deltas = session.catch_up().await?;
                session.check_index().await?;
                session.check_capacity(&deltas).await?;
                session.report_history(&deltas).await;
                session.repair_view().await?;
                let stage = self.next_stage(session, false);
                self.enter_stage(session, stage).await?;
                audit_at = Instant::now() + AUDIT_INTERVAL;
            }
            session.flush_if_due().await?;
        }
    }

    /// Folds what anti-entropy and replication bring back, while clients wait. Anti-entropy's own requests are served,
    /// so sites that recover at the same time do not wait for each other.
    async fn hold(&mut self, session: &mut Session) -> Result<(), Fault> {
        self.collection.report(|status| (status.state, status.error) = (State::Recovering, None));
        let mut refills = 0;
        let mut refilled_at = Instant::now();
        let mut audit_at = Instant::now() + AUDIT_INTERVAL;
        loop {
            let mut first = None;
            tokio::select! {
                Some(request) = self.requests.recv() => self.accept(request),
                record = session.next_record() => first = Some(record?),
                () = sleep(HOLD_POLL_INTERVAL) => {}
            }
            while let Ok(request) = self.requests.try_recv() {
                self.accept(request);
            }
            if self.is_interrupted() {
                return Ok(());
            }
            let records = session.ready_records(first)?;
            session.fold_records(records, &mut Own::new()).await?;
            self.reads.retain(|read| !read.reply.is_closed());
            self.writes.retain(|write| !write.is_abandoned());
            self.barriers.retain(|(barrier, _)| !matches!(barrier, Barrier::Flush(reply) if reply.is_closed()));
            let is_seen = |(barrier, _): &(Barrier, _)| matches!(barrier, Barrier::Seen(_));
            if self.barriers.iter().any(is_seen) || audit_at <= Instant::now() {
                session.writer.check_open()?;
                session.catch_up().await?;
                audit_at = Instant::now() + AUDIT_INTERVAL;
                self.barriers.extract_if(.., |entry| is_seen(entry)).for_each(|(barrier, _)| reply(barrier, session));
            }
            session.flush_if_due().await?;
            if std::mem::replace(&mut refills, self.collection.status().refills) != refills {
                refilled_at = Instant::now();
            }
            let stage = self.next_stage(session, refilled_at.elapsed() >= HOLD_TIMEOUT);
            if stage != Some(Recovery::Holding) {
                session.catch_up().await?;
                session.repair_view().await?;
                return self.enter_stage(session, stage).await;
            }
        }
    }

    fn next_stage(&self, session: &Session, is_stalled: bool) -> Option<Recovery> {
        let stage = session.progress.recovery?;
        let mut lacking = self.carryover.known.difference(&session.progress.seen);
        lacking.retain_authors(|author| session.definition.members.contains(author));
        let members = self.spec.borrow().other_keys();
        let caught_up = self.collection.status().caught_up;
        let evidence = Evidence { members: &members, caught_up: &caught_up, has_known: lacking.is_empty(), is_stalled };
        advance(stage, &evidence)
    }

    async fn enter_stage(&mut self, session: &mut Session, stage: Option<Recovery>) -> Result<(), Fault> {
        if std::mem::replace(&mut session.progress.recovery, stage) == stage {
            return Ok(());
        }
        let collection = self.collection.name();
        if stage.is_some() {
            warn!(
                code = "collection_incomplete",
                collection, "no member has supplied the lost deltas; serving an incomplete collection until one does"
            );
        } else {
            self.carryover.known = Seen::default();
            info!(code = "collection_caught_up", collection, "caught up with the members after a loss of deltas");
        }
        session.flush().await?;
        self.collection.report(|status| status.recovery = stage);
        Ok(())
    }

    /// Whether the collection was stopped or redefined.
    fn is_interrupted(&self) -> bool {
        self.stop.is_cancelled() || self.spec.has_changed().unwrap_or(false)
    }

    fn accept(&mut self, request: Request) {
        match request {
            Request::Write(write) => self.writes.push_back(Pending::new(write)),
            Request::Read(read) => self.reads.push_back(read),
            Request::Barrier(barrier, permit) => self.barriers.push((barrier, permit)),
        }
    }

    async fn serve_reads(&mut self, session: &mut Session) -> Result<(), Fault> {
        self.reads.retain(|read| !read.reply.is_closed());
        if self.reads.is_empty() {
            return Ok(());
        }
        // A read must not return what the KV bucket does not show yet.
        session.complete_applied().await?;
        let mut ids = Vec::new();
        let mut count = 0;
        for read in &self.reads {
            if ids.len() >= MAX_READ_BATCH {
                break;
            }
            ids.extend(read.ids.iter().map(String::as_str));
            count += 1;
        }
        session.load(ids).await?;
        for read in self.reads.drain(..count) {
            let _ = read.reply.send(read.ids.iter().map(|id| session.cache.state(id)).collect());
        }
        Ok(())
    }

    async fn serve_barriers(&mut self, session: &mut Session) -> Result<(), Fault> {
        if self.barriers.is_empty() {
            return Ok(());
        }
        session.complete_applied().await?;
        session.catch_up().await?;
        if self.barriers.iter().any(|(barrier, _)| matches!(barrier, Barrier::Flush(_))) {
            session.check_index().await?;
            session.prepare_query().await?;
        }
        self.barriers.drain(..).for_each(|(barrier, _)| reply(barrier, session));
        Ok(())
    }
}

fn reply(barrier: Barrier, session: &Session) {
    match barrier {
        Barrier::Seen(reply) => drop(reply.send(session.progress.seen.clone())),
        Barrier::Flush(reply) => drop(reply.send(session.progress.anchor.seq)),
    }
}
