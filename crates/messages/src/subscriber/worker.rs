//! The task of one stream subscription. It watches the list of the author's logs, and replicates each in a session.
//! While the subscription is paused it only tracks the lag. On request it runs a resync, which restores the messages
//! that the destination has lost.
//!
//! [`Subscriber`] selects the provider that sends the list, and retries after errors.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::{Kind, LogDescriptor};
use rhio_core::log::record::Position;
use rhio_core::log::start::startable;
use rhio_core::settings::start::{Start, StartPosition, is_retention_unknown};
use rhio_core::subject::Filter;
use rhio_core::wire::violation::Violation;
use rhio_core::wire::{CloseCode, LogState};
use rhio_messages_proto::subscriber::applier::Cursor;
use rhio_messages_proto::subscriber::resume;
use rhio_net::connection::Connection;
use rhio_net::stream::StreamError;
use rhio_replication::client::log_watch::LogWatch;
use rhio_replication::client::source_selection::Provider;
use rhio_replication::client::{self, Fault, LastCompared, LogConsumer, Subscriber};
use rhio_replication::control::{Control, DRAIN_TIMEOUT, Requests};
use rhio_replication::logs::replica::LogReplicas;
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::runtime::supervisor::{self, BoxedTask, MAX_BACKOFF, Supervised};
use rhio_replication::selection::Selection;
use rhio_replication::status::Lag;
use rhio_replication::status::diagnostic::Diagnostic;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{info, warn};

use super::error::ApplyError;
use super::recovery::identity::{self, DestinationIdentity};
use super::recovery::retry::RetryState;
use super::recovery::start;
use super::session::{self, Assignment};
use super::{access, create, discards, replica_lag, resync};
use crate::context::Context;
use crate::records;
use crate::subscription::{ResyncReport, Subscription};

/// How long the author may list no open log before the subscription counts as waiting. Each list restarts it, and an
/// author repeats its list while the publication is starting.
const NO_LOG_TIMEOUT: Duration = Duration::from_secs(3);
/// How long sessions may take to stop, after a pause's drain if there is one.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a paused subscription updates its lag when no new list arrives.
const LAG_INTERVAL: Duration = Duration::from_secs(1);
/// A resync blocks replication, so it is abandoned after this many failures.
const MAX_RESYNC_FAILURES: u32 = 8;
/// The number of the author's publications above which unused retry states are dropped.
const MAX_RETRY_STATES: usize = 256;

pub fn run(cx: Arc<Context>, subscription: Arc<Subscription>) -> BoxedTask {
    Box::pin(async move {
        let replication = Arc::clone(&cx.replication);
        let worker = Mutex::default();
        let consumer = MessageSubscriber {
            cx: Arc::clone(&cx),
            subscription: Arc::clone(&subscription),
            started: now_nanos(),
            worker: &worker,
        };
        supervisor::run(Subscriber::new(replication, consumer)).await;
        worker.into_inner().stop_sessions(STOP_TIMEOUT).await;
        // The streams of a pattern come and go.
        if subscription.status.has_pattern() {
            cx.intent_logs.forget(&subscription.stream);
        }
    })
}

struct MessageSubscriber<'a> {
    cx: Arc<Context>,
    subscription: Arc<Subscription>,
    /// When the worker started, in nanoseconds since the Unix epoch. `start: new` resolves to this, unless it is stored.
    started: u64,
    worker: &'a Mutex<WorkerState>,
}

/// The state that outlives an attempt. The running attempt holds the lock.
#[derive(Default)]
struct WorkerState {
    sessions: JoinSet<Result<(LogId, Cursor), ApplyError>>,
    /// By source stream and filter. The logs of one publication run one after the other.
    retries: HashMap<Option<(String, Filter)>, Arc<Mutex<RetryState>>>,
    start: Option<StartPosition>,
    resync_failures: u32,
}

impl WorkerState {
    fn retry_state(&mut self, log: &LogState) -> Arc<Mutex<RetryState>> {
        if self.retries.len() > MAX_RETRY_STATES {
            self.retries.retain(|_, retry| Arc::strong_count(retry) > 1);
        }
        let source = log.descriptor.source().map(|source| (source.stream.clone(), source.filter.clone()));
        Arc::clone(self.retries.entry(source).or_default())
    }

    /// Lets the next sessions pull at once. None may be running.
    async fn forget_refusals(&mut self) {
        for retry in self.retries.values() {
            retry.lock().await.refusals.reset();
        }
    }

    /// Sessions stop when their log list closes. Their writes must have an outcome before anything reads the checkpoint.
    async fn stop_sessions(&mut self, timeout: Duration) {
        let _ = tokio::time::timeout(timeout, async { while self.sessions.join_next().await.is_some() {} }).await;
        self.sessions.shutdown().await;
    }
}

impl LogConsumer for MessageSubscriber<'_> {
    type Failure = ApplyError;
    type Recovered = DestinationIdentity;

    fn entry(&self) -> &dyn Supervised {
        &*self.subscription
    }

    fn author(&self) -> PublicKey {
        self.subscription.author
    }

    fn selection(&self) -> Selection {
        self.subscription.selection()
    }

    fn control(&self) -> &Control {
        &self.subscription.control
    }

    fn stored(&self) -> &LogReplicas {
        &self.subscription.replicas
    }

    /// Starts each attempt, before a provider is selected: opens the destination stream and loads the stored state.
    async fn prepare(&self) -> Result<DestinationIdentity, ApplyError> {
        let cx = &self.cx;
        let subscription = &*self.subscription;
        let Subscription { stream, author, replicas, .. } = subscription;
        let _starting = cx.budgets.starts.acquire(&subscription.status).await;
        let sink = create::open_destination(cx, subscription).await?;
        subscription.stream_subjects.set(&sink.info().subjects);
        let destination = identity::resolve(cx, subscription, &sink).await?;
        let id = subscription.checkpoint_id(destination.id);
        if subscription.start != Start::All {
            let known = &mut self.worker.lock().await.start;
            let position = match known {
                Some(position) => position,
                None => known.insert(start::resolve(cx, subscription, &id, &sink, self.started).await?),
            };
            start::store(&cx.state, subscription, position).await?;
        }
        drop(sink);
        // A later change of the filter must find what was replicated under this one.
        cx.state.put_filter(stream, destination.id, &id, &subscription.scope).await?;
        subscription.history.load(&cx.state, records::history(*author, &id)).await?;
        // The forwarder needs the replicas while the author is unreachable.
        replicas.load(&cx.state, *author, &subscription.selection(), destination.id, &id).await?;
        Ok(destination)
    }

    /// Replicates from `provider` until something fails. `watch` delivers the provider's list of logs as it changes.
    async fn follow(
        &self,
        destination: DestinationIdentity,
        provider: &Provider,
        watch: &mut LogWatch,
    ) -> Result<!, ApplyError> {
        let subscription = &self.subscription;
        let worker = &mut *self.worker.lock().await;
        let mut logs = next_logs(subscription, watch).await?;
        let mut backoff = supervisor::backoff();
        loop {
            let requests = subscription.control.requests();
            let started = Instant::now();
            let Err(error) = self.attempt(worker, provider, watch, &mut logs, destination, requests).await;
            if !error.awaits_destination() || started.elapsed() > MAX_BACKOFF {
                return Err(error);
            }
            // Retries on the same watch, so that waiting for the destination sends nothing to the provider.
            subscription.status.set_waiting(Diagnostic::from(&error));
            let retry_at = Instant::now() + backoff.next_delay();
            loop {
                tokio::select! {
                    () = tokio::time::sleep_until(retry_at) => break,
                    list = next_logs(subscription, watch) => logs = list?,
                    () = subscription.control.changed(requests) => return Err(ApplyError::ControlChanged),
                }
            }
        }
    }

    /// Classifies a failure for [`Subscriber`], which chooses the backoff and the next provider from that.
    fn fault(failure: &ApplyError) -> Fault<'_> {
        match failure {
            ApplyError::Stream(error) => Fault::Stream(error),
            ApplyError::State(error) => Fault::State(error),
            ApplyError::Violation(violation) => Fault::Violation(violation.into(), violation.code()),
            ApplyError::Stalled => Fault::Stalled,
            ApplyError::ReplicaGap { gap, .. } => Fault::Gap(*gap),
            ApplyError::NothingPublished
            | ApplyError::ReplicaExhausted(_)
            | ApplyError::ReplicaSlow(_)
            | ApplyError::ReplicaBehind(_) => Fault::Unavailable,
            ApplyError::Halted => Fault::Transient,
            ApplyError::PeerTimeout(_) => Fault::PeerTimeout,
            ApplyError::DestinationChanged
            | ApplyError::ControlChanged
            | ApplyError::Recheck(_)
            | ApplyError::Overwritten(_)
            | ApplyError::OutOfOrder(_) => Fault::Restart,
            ApplyError::Sink(_)
            | ApplyError::NotCreated(_)
            | ApplyError::Refused(_)
            | ApplyError::NoInterest(_)
            | ApplyError::IngestOverflow
            | ApplyError::Unacknowledged
            | ApplyError::Leaderless
            | ApplyError::PrimaryBehind(_)
            | ApplyError::HistoryUnverified { .. }
            | ApplyError::HistoryUnrecorded(_)
            | ApplyError::Recreated => Fault::Other,
        }
    }

    fn diagnostic(failure: &ApplyError) -> Diagnostic {
        failure.into()
    }
}

impl MessageSubscriber<'_> {
    /// Replicates, resyncs or stays paused, as `requests` demand. Replication keeps `logs` current.
    async fn attempt(
        &self,
        worker: &mut WorkerState,
        provider: &Provider,
        watch: &mut LogWatch,
        logs: &mut Vec<LogState>,
        destination: DestinationIdentity,
        requests: Requests,
    ) -> Result<!, ApplyError> {
        let subscription = &self.subscription;
        subscription.set_provider(Some(provider.peer));
        let outcome = match subscription.control.permit() {
            None => {
                // An operator can force a pull by pausing and resuming.
                worker.forget_refusals().await;
                self.observe(provider, watch, logs.clone()).await
            }
            // The permit is the right to write to the destination. A paused subscription gets none.
            // A resync needs a connection to the author itself, so replication continues until there is one.
            Some(_permit) => match requests.resync.zip(self.cx.replication.links.get(&subscription.author)) {
                Some((id, author)) => self.resync(worker, id, &author, destination, logs).await,
                None => {
                    let outcome = self.replicate(worker, provider, watch, logs, destination, requests).await;
                    let drain = if subscription.control.is_paused() { DRAIN_TIMEOUT } else { Duration::ZERO };
                    worker.stop_sessions(drain + STOP_TIMEOUT).await;
                    outcome
                }
            },
        };
        subscription.set_provider(None);
        outcome
    }

    /// Reports the position and lag of a paused subscription until it is resumed.
    async fn observe(
        &self,
        provider: &Provider,
        watch: &mut LogWatch,
        mut logs: Vec<LogState>,
    ) -> Result<!, ApplyError> {
        let Subscription { control, replicas, author, status, .. } = &*self.subscription;
        while let requests @ Requests { paused: true, .. } = control.requests() {
            let lag = |state: &LogState| {
                let log = state.descriptor.id();
                let end = replicas.find(log).map(|replica| *replica.end().borrow()).unwrap_or_default();
                self.subscription.report_end(log, end);
                session::lag(&self.cx, provider, *author, log, Some(state), end.total)
            };
            status.set_lag(Lag::sum(logs.iter().map(lag)));
            tokio::select! {
                list = next_logs(&self.subscription, watch) => logs = list?,
                () = control.changed(requests) => {}
                () = tokio::time::sleep(LAG_INTERVAL) => {}
            }
        }
        Err(ApplyError::ControlChanged)
    }

    async fn resync(
        &self,
        worker: &mut WorkerState,
        id: u64,
        connection: &Connection,
        destination: DestinationIdentity,
        logs: &[LogState],
    ) -> Result<!, ApplyError> {
        let cx = &*self.cx;
        let subscription = &*self.subscription;
        // An author that cannot read a source stream lists no open log of it, and reports it as a work queue. Its real
        // retention is then unknown, and so is whether the `start` setting applies.
        if logs.is_empty() || logs.iter().any(|log| is_retention_unknown(log, logs)) {
            return Err(ApplyError::NothingPublished);
        }
        subscription.status.set_lag(Lag::default());
        let restoring = async {
            let mut report = ResyncReport::default();
            for log in logs {
                let target =
                    resync::Target { log, connection, destination, start: self.start(worker, log, logs).await? };
                let retry = worker.retry_state(log);
                report = Box::pin(resync::run(cx, subscription, target, &mut *retry.lock().await, report)).await?;
            }
            let fetchable: Vec<_> =
                logs.iter().filter(|log| resync::can_fetch(subscription, log)).map(|log| &log.descriptor).collect();
            report.dismissed = subscription.history.dismiss(&cx.state, &fetchable).await?;
            Ok(report)
        };
        let outcome = match restoring.await {
            Ok(report @ ResyncReport { restored: messages, outdated, over_limit, .. }) => {
                info!(
                    parent: subscription.status.span(),
                    code = "stream_resynced",
                    messages,
                    left_out = outdated + over_limit,
                    "resync is complete"
                );
                Ok(report)
            }
            Err(error @ (ApplyError::ControlChanged | ApplyError::Halted)) => return Err(error),
            Err(error) if worker.resync_failures < MAX_RESYNC_FAILURES => {
                worker.resync_failures += 1;
                return Err(error);
            }
            Err(error) => {
                warn!(
                    parent: subscription.status.span(),
                    code = "resync_failed",
                    %error,
                    "resync failed repeatedly and is abandoned, so that replication continues; fix the cause and resync again"
                );
                Err(Diagnostic::from(&error))
            }
        };
        let control = &subscription.control;
        control.update(&cx.state, |requests| requests.resync = requests.resync.filter(|it| *it != id)).await?;
        worker.resync_failures = 0;
        // The destination may accept new messages although it has refused the old ones.
        worker.forget_refusals().await;
        subscription.resynced.send_replace(Some((id, outcome)));
        Err(ApplyError::ControlChanged)
    }

    /// The position up to which the subscription's `start` setting skips a log.
    async fn start(
        &self,
        worker: &mut WorkerState,
        log: &LogState,
        logs: &[LogState],
    ) -> Result<Option<Position>, ApplyError> {
        let Some(position) = &mut worker.start else { return Ok(None) };
        // Pins the last sequence to skip in each source stream, once the list reveals it. True if it has pinned one.
        if position.observe(logs) {
            start::store(&self.cx.state, &self.subscription, position).await?;
        }
        if log.consumed && !log.closed {
            info!(
                parent: self.subscription.status.span(),
                code = "start_ignored",
                "'start' is ignored because the source is a work-queue or interest stream, which would delete skipped messages"
            );
        }
        Ok(position.watermark(log))
    }

    /// Starts a session for each log once its predecessors are complete, until something fails or `requests` change.
    async fn replicate(
        &self,
        worker: &mut WorkerState,
        provider: &Provider,
        watch: &mut LogWatch,
        latest: &mut Vec<LogState>,
        destination: DestinationIdentity,
        requests: Requests,
    ) -> Result<!, ApplyError> {
        let cx = &self.cx;
        let subscription = &self.subscription;
        let logs = watch::Sender::new(latest.clone());
        let mut running = HashSet::new();
        let mut done = HashMap::new();
        let mut compared = LastCompared::new();
        let mut behind = Box::pin(replica_lag::falls_behind(cx, subscription, logs.subscribe()));
        // Warns if the destination can discard the only copy of a message from a work-queue or interest stream.
        let mut discards = Box::pin(discards::watch(cx, subscription, logs.subscribe()));
        loop {
            let list = logs.borrow().clone();
            let Subscription { status, replicas, .. } = &**subscription;
            // Reports a fork (two signed versions of a log) at a provider that is not ahead, where no pull finds it.
            client::compare_heads(&cx.replication, status, provider, replicas, &list, &mut compared).await;
            let is_listed = |log: &LogId| list.iter().any(|state| state.descriptor.id() == *log);
            if running.iter().any(|log| !done.contains_key(log) && !is_listed(log)) {
                // A running log is no longer listed. Its messages may arrive through another log, which must start
                // where this one ends. `Done` starts a new attempt soon, and does not count against the provider.
                return Err(StreamError::Closed(CloseCode::Done).into());
            }
            // An author that recovers from its subscribers can reopen a closed log, or extend it.
            let has_more =
                |log: &LogState| done.get(&log.descriptor.id()).is_some_and(|end| !resume::is_done(log, end));
            if list.iter().any(has_more) {
                return Err(StreamError::Closed(CloseCode::Done).into());
            }
            // `start` does not apply to a work queue, so a log waits until the author reports its source's retention.
            let is_deferred = |log: &LogState| subscription.start != Start::All && is_retention_unknown(log, &list);
            for log in startable(&list, |state| done.contains_key(&state.descriptor.id())) {
                if is_deferred(log) || !running.insert(log.descriptor.id()) {
                    continue;
                }
                let start = self.start(worker, log, &list).await?;
                let retry = worker.retry_state(log);
                let assignment = Assignment {
                    log: log.clone(),
                    logs: logs.subscribe(),
                    provider: provider.clone(),
                    destination,
                    start,
                    earlier_logs_end: applied_before(&log.descriptor, &list, &done),
                };
                let cx = Arc::clone(cx);
                let subscription = Arc::clone(subscription);
                worker.sessions.spawn(async move {
                    // Runs the session under the destination stream's lock, and returns the log's final checkpoint.
                    let end = access::apply(&cx, &subscription, &assignment, &mut *retry.lock().await).await?;
                    Ok((assignment.log.descriptor.id(), end))
                });
            }
            let is_over = |log: &LogState| log.closed && (done.contains_key(&log.descriptor.id()) || is_deferred(log));
            // An author that is publishing has an open log, so one whose logs are all over has nothing to send.
            let has_no_log = list.is_empty() || !provider.is_replica() && list.iter().all(is_over);
            tokio::select! {
                list = next_logs(subscription, watch) => {
                    *latest = list?;
                    logs.send_replace(latest.clone());
                }
                // A panic ends the process, so a task fails to join only while the runtime shuts down.
                Some(Ok(completed)) = worker.sessions.join_next() => {
                    let (log, end) = completed?;
                    done.insert(log, end);
                }
                () = subscription.control.changed(requests) => return Err(ApplyError::ControlChanged),
                _ = cx.replication.links.wait(&subscription.author), if requests.resync.is_some() => {
                    return Err(ApplyError::ControlChanged);
                }
                // The author has redirected this node to a replica, which has since fallen behind the author.
                () = &mut behind, if provider.is_redirect_target() => return Err(ApplyError::ReplicaBehind(provider.peer)),
                never = &mut discards => match never {},
                () = tokio::time::sleep(NO_LOG_TIMEOUT), if has_no_log => {
                    if provider.has_others {
                        // The author's NATS may be down, and a replica may have more.
                        return Err(ApplyError::NothingPublished);
                    }
                    subscription.status.set_waiting(Diagnostic::from(&ApplyError::NothingPublished));
                }
            }
        }
    }
}

/// The source timestamp up to which the completed logs before this one have delivered the same messages.
fn applied_before(log: &LogDescriptor, listed: &[LogState], done: &HashMap<LogId, Cursor>) -> u64 {
    let logs = listed.iter().map(|state| &state.descriptor);
    let earlier = logs.filter(|other| other.epoch < log.epoch && other.same_origin(log) && other.overlaps(log));
    earlier.filter_map(|other| done.get(&other.id())).map(|end| end.through.time).max().unwrap_or_default()
}

async fn next_logs(subscription: &Subscription, watch: &mut LogWatch) -> Result<Vec<LogState>, ApplyError> {
    let logs = watch.next().await?;
    let ours =
        |state: &LogState| state.descriptor.author == subscription.author && state.descriptor.kind() == Kind::Messages;
    if !logs.iter().all(ours) {
        return Err(Violation::Frame("a log that was not requested").into());
    }
    Ok(logs)
}
