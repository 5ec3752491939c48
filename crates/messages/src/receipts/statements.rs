//! The task that keeps a subscription's receipts up to date.
//!
//! For each of the author's logs, it tracks a [`Coverage`], the source sequences that the destination stream holds, and
//! posts that to be signed. The sessions that write the stream report to it through the subscription's `journal`. Each
//! checkpoint adds a [`CoverageDelta`], and the stream's [`Extent`] (bounds and message count) reveals removals. When
//! those are inconclusive, an audit scans the stream; `Coverage::audit` is `Some` while one is due.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use rhio_core::id::OpSeq;
use rhio_core::log::operation::Head;
use rhio_core::receipts::coverage::{Coverage, CoverageDelta, Extent};
use rhio_core::receipts::format::ReceiptScope;
use rhio_core::receipts::replay::Replay;
use rhio_core::subject::Filter;
use rhio_nats::source::inspect::ListConsumersError;
use rhio_nats::source::{SourceError, SourceStream};
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use rhio_replication::audit_queue::{Requesters, respond};
use rhio_replication::logs::replica::LogReplica;
use rhio_replication::receipt_store::board::{DEBOUNCE, Posting, RECOVERY_GRACE, Statement};
use rhio_replication::runtime::poll_timer::IdleBackoff;
use rhio_replication::runtime::supervisor::BoxedTask;
use rhio_replication::status::State;
use rhio_replication::status::diagnostic::ErrorCode;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{debug, info};

use super::audit;
use super::consumption::Consumption;
use crate::{Context, Subscription, verify};

const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// How often the destination is polled while no session polls it.
const POLL_INTERVAL: Duration = Duration::from_secs(4);
/// The minimum interval between two writes of a coverage. After a crash, an audit or the checkpoints restore the rest.
const STORE_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after an audit, as a multiple of its duration.
const AUDIT_PAUSE_FACTOR: u32 = 10;

pub fn run(cx: Arc<Context>, subscription: Arc<Subscription>) -> BoxedTask {
    let of = Arc::clone(&subscription);
    let board = &cx.replication.receipts.board;
    let posting = board.register(subscription.author, subscription.status.id(), Box::new(move || of.provider()));
    Box::pin(async move {
        let now = Instant::now();
        let mut task = Task {
            cx: &cx,
            subscription: &subscription,
            posting,
            logs: Vec::new(),
            polled: None,
            requesters: Requesters::default(),
            has_new_request: false,
            consumption: Some(Consumption::default()),
            is_purged: false,
            next_post: now,
            next_audit: now,
            backoff: IdleBackoff::new(&cx.client),
        };
        subscription.stop.run_until_cancelled(task.run()).await;
    })
}

struct Log {
    replica: Arc<LogReplica>,
    head: Option<Head>,
    coverage: Coverage,
    /// The persisted coverage, and when it was last written.
    stored: (Coverage, Option<Instant>),
}

impl Log {
    fn subject(replica: &LogReplica) -> StateSubject {
        crate::records::coverage(replica.subject.as_str())
    }

    /// Moves the coverage to a checkpoint. For a work queue, replays the commits whose deltas were lost.
    async fn move_to(&mut self, head: Option<Head>, state: &StateStore, now: Extent) -> Result<()> {
        let unreported = self.coverage.unreported(head);
        if !now.is_work_queue || unreported.is_empty() {
            self.coverage.move_to(head);
            return Ok(());
        }
        let subject = &self.replica.subject;
        let mut replay = Replay::new(now.created);
        if let Some(first) = Box::pin(state.find(subject, OpSeq(unreported.start))).await? {
            let mut commits = Box::pin(state.read(subject, first.seq)).await?;
            // Reads to the end: after a rollback, later commits repeat earlier operations.
            while let Some((stored, summary)) = Box::pin(commits.next_with_summary()).await? {
                if let Some(last) = stored.operations(state)?.pop().filter(|last| last.seq().0 < unreported.end) {
                    replay.add(last.through().seq, stored.commit.local, summary);
                }
            }
        }
        self.coverage.replayed(head, &replay);
        Ok(())
    }
}

struct Task<'a> {
    cx: &'a Context,
    subscription: &'a Subscription,
    posting: Posting,
    logs: Vec<Log>,
    /// When the destination was last polled.
    polled: Option<Instant>,
    /// The author's pending requests. They get their response after a check that leaves no audit due.
    requesters: Requesters,
    /// A request has arrived since the last [confirmation](Self::confirm).
    has_new_request: bool,
    /// `None` if this user may not list the consumers of a work queue.
    consumption: Option<Consumption>,
    /// The work queue has lost undelivered messages, which not every coverage reflects yet.
    is_purged: bool,
    next_post: Instant,
    next_audit: Instant,
    backoff: IdleBackoff,
}

impl Task<'_> {
    async fn run(&mut self) {
        let journal = &self.subscription.journal;
        let started = Instant::now();
        loop {
            let _ = timeout(TICK_INTERVAL.max(self.backoff.current()), journal.changed.notified()).await;
            sleep(DEBOUNCE).await;
            sleep_until(self.next_post).await;
            let replicas = self.subscription.replicas.all();
            // The logs may still be loading, and posting none would withdraw the earlier receipts.
            if replicas.is_empty() && started.elapsed() < RECOVERY_GRACE {
                continue;
            }
            let waiting = self.requesters.len();
            self.requesters.extend(journal.audits.take().into_values().flatten());
            self.has_new_request |= self.requesters.len() > waiting;
            self.requesters.retain(|requester| !requester.is_closed());
            if let Err(error) = self.update(replicas).await {
                respond(std::mem::take(&mut self.requesters), &Err(error.to_string()));
                debug!(parent: self.subscription.status.span(), %error, "failed to check the destination for receipts");
                // Withdraw the receipts only if the stream is gone or an audit is due. An outage alone shows no loss.
                let is_missing = matches!(error.downcast_ref(), Some(SourceError::Missing(_)));
                if is_missing || self.logs.iter().any(|log| log.coverage.audit().is_some()) {
                    self.posting.post(Vec::new());
                }
                self.polled = None;
                let _ = timeout(POLL_INTERVAL, journal.changed.notified()).await;
                sleep(TICK_INTERVAL).await;
            }
        }
    }

    async fn update(&mut self, replicas: Vec<Arc<LogReplica>>) -> Result<()> {
        let mut has_changed = self.follow(replicas).await? || !self.requesters.is_empty();
        // A session reports a commit's delta before it advances the replica, so no end is ahead of the deltas.
        let ends: Vec<_> = self.logs.iter().map(|log| log.replica.end().borrow().head).collect();
        let reports = self.subscription.journal.take();
        if let Some((seen, at)) = reports.polled.filter(|(_, at)| self.polled.is_some_and(|polled| *at > polled)) {
            self.polled = Some(at);
            let differs = |log: &Log| log.coverage.extent().is_none_or(|of| (of.first, of.last, of.messages) != seen);
            has_changed |= self.logs.iter().any(differs);
        }
        for (log, end) in self.logs.iter_mut().zip(&ends) {
            if reports.needs_audit {
                log.coverage.request_audit();
                // Messages were restored outside a session. Persist the audit request now, or a restart misses them.
                log.stored.1 = None;
            }
            has_changed |= log.head != *end || log.coverage.audit().is_some() && Instant::now() >= self.next_audit;
        }
        has_changed |= !reports.deltas.is_empty();
        if has_changed || self.logs.iter().any(|log| log.coverage.audit().is_some()) {
            self.backoff.touch();
        }
        if self.logs.is_empty() {
            self.post();
        } else if has_changed || self.polled.is_none_or(|at| at.elapsed() >= POLL_INTERVAL + self.backoff.current()) {
            self.check(ends, reports.deltas).await?;
        }
        if self.logs.iter().all(|log| log.coverage.audit().is_none()) {
            // The number counts a bucket's missing or changed objects. For a stream, the receipts show what is missing.
            respond(std::mem::take(&mut self.requesters), &Ok(0));
        }
        self.store().await;
        Ok(())
    }

    /// Matches the logs to the subscription's replicas. Returns whether they differed.
    async fn follow(&mut self, replicas: Vec<Arc<LogReplica>>) -> Result<bool> {
        let state = &self.cx.state;
        let mut has_changed = false;
        let is_held = |log: &Log| replicas.iter().any(|replica| replica.subject == log.replica.subject);
        while let Some(index) = self.logs.iter().position(|log| !is_held(log)) {
            let subject = Log::subject(&self.logs.remove(index).replica);
            (self.polled, has_changed) = (None, true);
            self.post();
            state.drop_subject(&subject).await?;
        }
        for replica in replicas {
            if let Some(log) = self.logs.iter_mut().find(|log| log.replica.subject == replica.subject) {
                log.replica = replica;
                continue;
            }
            let coverage: Coverage = match state.record(&Log::subject(&replica)).await {
                Err(StateError::Corrupt { .. }) => Coverage::default(),
                stored => stored?.1.unwrap_or_default(),
            };
            self.logs.push(Log { replica, head: None, stored: (coverage.clone(), None), coverage });
            (self.polled, has_changed) = (None, true);
        }
        Ok(has_changed)
    }

    /// Applies the deltas, and removes what the destination has lost. An error may drop the deltas.
    async fn check(&mut self, ends: Vec<Option<Head>>, mut deltas: HashMap<String, Vec<CoverageDelta>>) -> Result<()> {
        let cx = self.cx;
        let subscription = self.subscription;
        let stream = SourceStream::open(&cx.client, &subscription.stream, &Filter::parse(">")?).await?;
        self.polled = Some(Instant::now());
        Box::pin(self.detect_purge(&stream)).await;
        for (log, end) in self.logs.iter_mut().zip(ends) {
            let deltas = deltas.remove(log.replica.subject.as_str()).unwrap_or_default();
            log.head = deltas.last().map_or(end, |delta| delta.head);
            for delta in &deltas {
                log.move_to(delta.after, &cx.state, stream.extent()).await?;
                log.coverage.apply(delta, &stream.extent());
            }
            log.move_to(log.head, &cx.state, stream.extent()).await?;
            // `observe` returns whether the stream has dropped its oldest messages.
            if log.coverage.observe(observed(&stream, log.coverage.extent(), self.is_purged)) {
                trim(log, &stream, subscription).await.inspect_err(|_| log.coverage.request_audit())?;
            }
        }
        self.is_purged = false;
        if std::mem::take(&mut self.has_new_request) {
            Box::pin(self.confirm(&stream)).await?;
        }
        let is_due = Instant::now() >= self.next_audit && self.logs.iter().any(|log| log.coverage.audit().is_some());
        if is_due {
            let started = Instant::now();
            self.post();
            for log in &mut self.logs {
                let Some(from) = log.coverage.audit() else { continue };
                let filter = subscription.local_filter_of(&log.replica.descriptor);
                let end = log.head.map_or(OpSeq(0), |head| head.seq.next());
                let since = earlier_end(&log.replica, subscription);
                let (found, is_ordered) =
                    Box::pin(audit::run(&cx.state, &log.replica, &stream, &filter, from, end, since)).await?;
                log.coverage.audited(found, is_ordered);
            }
            self.next_audit = Instant::now() + started.elapsed() * AUDIT_PAUSE_FACTOR;
        }
        self.post();
        Ok(())
    }

    /// Compares what has left a work queue with what its consumers were delivered.
    async fn detect_purge(&mut self, stream: &SourceStream) {
        let extent = stream.extent();
        let Some(consumption) = self.consumption.as_mut().filter(|_| extent.is_work_queue) else { return };
        if !consumption.needs_sample(removed(extent)) {
            return;
        }
        match stream.deliveries().await {
            Ok(deliveries) => self.is_purged |= consumption.is_purged(removed(extent), deliveries),
            Err(ListConsumersError::Incomplete) => {}
            Err(ListConsumersError::Denied) => {
                self.consumption = None;
                info!(
                    parent: self.subscription.status.span(),
                    code = "queue_purges_undetected",
                    "cannot list the destination's consumers, so receipts count purged messages as consumed; permit \
                     CONSUMER.LIST and restart rhio"
                );
            }
        }
    }

    /// Before `rhio wait` at the author counts a receipt, checks for losses that the destination's state does not show.
    /// Where newer messages replace older ones, as in a KV bucket, a lost message looks like a replaced one.
    async fn confirm(&mut self, stream: &SourceStream) -> Result<()> {
        // A destination that is the author's own source stream is no second copy, so the wait must not count it.
        if let State::Waiting(why) = self.subscription.status.report().state
            && why.error_code() == ErrorCode::StreamIsSource
        {
            bail!("{why}");
        }
        let extent = stream.extent();
        if !extent.replaces || extent.is_work_queue || extent.holes() == 0 {
            return Ok(());
        }
        let covered: Vec<_> =
            self.logs.iter().map(|log| (log.replica.descriptor.incarnation(), log.coverage.stored().clone())).collect();
        let is_covered =
            |incarnation: &str, seq: u64| covered.iter().any(|(of, stored)| of == incarnation && stored.contains(seq));
        if verify::lacks_covered(self.cx, self.subscription, stream, &is_covered).await? {
            self.logs.iter_mut().for_each(|log| log.coverage.request_audit());
        }
        Ok(())
    }

    /// Submits each log's coverage to be signed. `Posting::post` returns how long to wait before the next one.
    fn post(&mut self) {
        let statement = |log: &Log| Statement {
            log: log.replica.log,
            head: log.head,
            scope: ReceiptScope::Messages(self.subscription.filter.clone()),
            numbers: log.head.map(|_| log.coverage.stored().into()).unwrap_or_default(),
        };
        self.next_post =
            self.next_post.max(Instant::now() + self.posting.post(self.logs.iter().map(statement).collect()));
    }

    /// An outdated record is safe: it is compared with the checkpoint and the destination when it is loaded.
    async fn store(&mut self) {
        let span = self.subscription.status.span();
        for Log { replica, head, coverage, stored: (stored, written) } in &mut self.logs {
            let is_queue = coverage.extent().is_some_and(|extent| extent.is_work_queue);
            let is_due = is_queue || written.is_none_or(|at| at.elapsed() >= STORE_INTERVAL);
            if !is_due || coverage == stored || head.is_none() {
                continue;
            }
            *written = Some(Instant::now());
            match self.cx.state.put_record(&Log::subject(replica), coverage).await {
                Ok(()) => stored.clone_from(coverage),
                Err(error) => debug!(parent: span, %error, "failed to store receipt coverage"),
            }
        }
    }
}

/// The destination's extent. What has left a work queue since `before` counts as consumed, unless the queue was purged,
/// has no consumer or is at a limit that evicts.
fn observed(stream: &SourceStream, before: Option<Extent>, is_purged: bool) -> Extent {
    let now = stream.extent();
    if !now.is_work_queue || removed(now) == before.map_or(0, removed) {
        return now;
    }
    let queue = stream.info();
    Extent { is_work_queue: !is_purged && queue.consumers > 0 && !queue.is_evicting(), ..now }
}

/// How many messages have ever left a stream.
fn removed(extent: Extent) -> u64 {
    extent.last.saturating_sub(extent.messages)
}

/// The source timestamp at which the earlier logs of the same messages end.
fn earlier_end(of: &LogReplica, subscription: &Subscription) -> u64 {
    let log = &of.descriptor;
    let mut replicas = subscription.replicas.all();
    replicas.retain(|other| {
        other.descriptor.epoch < log.epoch && other.descriptor.same_origin(log) && other.descriptor.overlaps(log)
    });
    replicas.iter().map(|other| other.end().borrow().through.time).max().unwrap_or(0)
}

/// Removes the sequences before the destination's oldest message from the coverage.
async fn trim(log: &mut Log, stream: &SourceStream, subscription: &Subscription) -> Result<()> {
    let Some(oldest) = stream.first_under(&subscription.local_filter_of(&log.replica.descriptor)).await? else {
        log.coverage.trim(None);
        return Ok(());
    };
    match audit::position_reader(&log.replica)(&oldest) {
        Some(position) => log.coverage.trim(Some(position.seq.0)),
        None => log.coverage.request_audit(),
    }
    Ok(())
}
