//! The worker of a subscription, for both streams and buckets. It pulls an author's logs: chains of signed operations,
//! each of which lists messages or objects. A log's head is its last operation.
//!
//! Each attempt recovers local state and selects a provider, which is the author or a replica: a node that stores and
//! forwards the author's logs. A [`LogConsumer`] then applies the logs until it fails. The failure decides the retry.

pub mod log_watch;
pub mod source_selection;

use std::collections::HashMap;
use std::error::Error;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use log_watch::LogWatch;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::sources::providers::{Gap, Providers};
use rhio_core::wire::{CloseCode, Frame, LogState, Pull};
use rhio_nats::state::StateError;
use rhio_net::protocol::resume;
use rhio_net::stream::FramePrefix;
use rhio_net::{Connection, FrameReader, FrameWriter, StreamError, stream};
use source_selection::{Provider, ProviderQuery, find};
use tokio::time::Instant;
use tracing::warn;

use super::context::Context;
use super::control::Control;
use super::forwarding::upstream::Upstream;
use super::logs::replica::{LogReplica, LogReplicas};
use super::selection::Selection;
use crate::runtime::clock::now_millis;
use crate::runtime::supervisor::{MAX_BACKOFF, RetryAction, Supervised, Worker, WriteConflicts};
use crate::runtime::timeouts::{PeerError, RESPONSE_TIMEOUT, within};
use crate::status::{Diagnostic, EntryStatus, ErrorCode, Lag, Rejection};

/// The minimum time between two comparisons of a log's head. A lagging replica reports a new head with each batch.
const COMPARE_INTERVAL: Duration = Duration::from_secs(60);

/// The class of a failure, which decides the retry and the next provider.
pub enum Fault<'a> {
    /// The QUIC stream failed.
    Stream(&'a StreamError),
    /// The state stream failed.
    State(&'a StateError),
    /// The provider sent invalid data.
    Violation(Rejection, CloseCode),
    /// No progress although the author has more.
    Stalled,
    /// The provider is connected and does not respond. Its NATS may have been down since it started.
    PeerTimeout,
    /// The replica that serves the subscription lacks the next operation.
    Gap(Gap),
    /// The provider has nothing now; another may.
    Unavailable,
    /// Not an error: restart now.
    Restart,
    /// Not an error: retry shortly.
    Transient,
    Other,
}

pub trait LogConsumer: Send + Sync {
    type Failure: Error + PeerError + From<StateError> + Send;
    type Recovered: Send;

    fn entry(&self) -> &dyn Supervised;
    fn author(&self) -> PublicKey;
    /// The subjects or bucket to request.
    fn selection(&self) -> Selection;
    /// The operator's pause and resync requests.
    fn control(&self) -> &Control;

    /// This node's stored copies of the author's logs.
    fn stored(&self) -> &LogReplicas;

    /// Opens the destination and recovers local state, before any provider is contacted.
    fn prepare(&self) -> impl Future<Output = Result<Self::Recovered, Self::Failure>> + Send;

    /// Work that needs no provider. Runs until one is found.
    fn idle(&self, _recovered: &mut Self::Recovered) -> impl Future<Output = !> + Send {
        pending()
    }

    /// Takes the recovered state back, because the provider refused.
    fn abandon(&self, _recovered: Self::Recovered) {}

    /// Verifies and applies the logs from this provider, until it fails. The next attempt resumes from the checkpoint.
    fn follow(
        &self,
        recovered: Self::Recovered,
        provider: &Provider,
        watch: &mut LogWatch,
    ) -> impl Future<Output = Result<!, Self::Failure>> + Send;

    fn fault(failure: &Self::Failure) -> Fault<'_>;

    fn diagnostic(failure: &Self::Failure) -> Diagnostic;
}

/// Requests a log, and reports the local head.
pub async fn pull<E: PeerError>(
    connection: &Connection,
    pull: Pull,
    head: Option<Head>,
) -> Result<(FrameWriter, FrameReader), E> {
    resume_pull(connection, pull, head, &FramePrefix::default()).await
}

/// Like [`pull`], but continues the batch at which the last pull with this `interrupted` ended.
pub async fn resume_pull<E: PeerError>(
    connection: &Connection,
    pull: Pull,
    head: Option<Head>,
    interrupted: &FramePrefix,
) -> Result<(FrameWriter, FrameReader), E> {
    let request = async {
        let (mut writer, mut reader) = stream::open(connection).await?;
        if let Some(prefix) = reader.resume(interrupted) {
            writer.send_extension(resume::REQUEST, &prefix.encode()).await?;
        }
        writer.send(&Frame::Pull(pull)).await?;
        if let Some(head) = head {
            writer.send(&Frame::Applied(head)).await?;
        }
        Ok((writer, reader))
    };
    within(RESPONSE_TIMEOUT, request).await
}

/// Acknowledges a log up to `head`, which is durable.
pub async fn acknowledge<E: PeerError>(writer: &mut FrameWriter, head: Head) -> Result<(), E> {
    within(RESPONSE_TIMEOUT, writer.send(&Frame::Applied(head))).await
}

/// When each log's head was last compared with the provider's.
pub type LastCompared = HashMap<LogId, Instant>;

/// Compares the provider's heads with this node's copies. Nothing is pulled from a provider that is not ahead, so a
/// fork there, that is, a second signed version of the log, would otherwise go unnoticed.
pub async fn compare_heads(
    cx: &Context,
    status: &EntryStatus,
    provider: &Provider,
    replicas: &LogReplicas,
    reported: &[LogState],
    compared: &mut LastCompared,
) {
    for state in reported {
        let log = state.descriptor.id();
        let (Some(replica), Some(theirs)) = (replicas.find(log), state.head) else { continue };
        let is_consistent = |ours: Head| ours.seq < theirs.seq || ours == theirs;
        let is_due = compared.get(&log).is_none_or(|at| at.elapsed() >= COMPARE_INTERVAL);
        if is_due && !replica.end().borrow().head.is_none_or(is_consistent) {
            compared.insert(log, Instant::now());
            check_fork(cx, status, provider, &replica, Some(theirs)).await;
        }
    }
}

/// Checks whether the provider has a fork of the log, and reports it. `reported` is the provider's head, if known.
async fn check_fork(
    cx: &Context,
    status: &EntryStatus,
    provider: &Provider,
    replica: &LogReplica,
    reported: Option<Head>,
) {
    if cx.forks.check(&provider.connection, replica, reported).await {
        let message = format!(
            "author {} signed two conflicting versions of log {}; the evidence is at /api/v1/forks",
            replica.descriptor.author,
            replica.log.short()
        );
        status.report_error(&Diagnostic::new(ErrorCode::Forked, message));
    }
}

pub struct Subscriber<F> {
    cx: Arc<Context>,
    consumer: F,
    /// The candidates, and how each has performed.
    providers: Providers,
    /// No provider has the next operation.
    is_stuck: bool,
    was_on_replica: bool,
    /// The connection on which the author last had nothing to serve, as when it shuts down.
    unavailable_on: Option<Connection>,
    conflicts: WriteConflicts,
}

impl<F: LogConsumer> Subscriber<F> {
    pub fn new(cx: Arc<Context>, consumer: F) -> Self {
        let providers = Providers::new(consumer.author(), cx.me);
        let conflicts = WriteConflicts::default();
        Self { cx, consumer, providers, is_stuck: false, was_on_replica: false, unavailable_on: None, conflicts }
    }

    /// Records the outcome for the next choice of provider. An attempt that outlasts the longest backoff resets the
    /// peer's backoff (`served`), and `failed` extends it. `lacks` returns whether another replica may fill the gap.
    fn record_outcome(&mut self, provider: &Provider, duration: Duration, failure: &F::Failure) {
        let peer = provider.peer;
        let now = now_millis();
        if duration > MAX_BACKOFF {
            self.providers.served(peer);
        }
        self.is_stuck = false;
        self.was_on_replica = provider.is_replica();
        match F::fault(failure) {
            Fault::Gap(gap) => self.is_stuck = !self.providers.lacks(peer, gap, now),
            Fault::Violation(..) if provider.is_replica() => self.providers.ban(peer, now),
            Fault::Stream(error) if provider.is_replica() && error.is_violation() => self.providers.ban(peer, now),
            // A better provider is available, so this one is not at fault.
            Fault::Stream(StreamError::Closed(CloseCode::Done)) => {}
            // The author is at its limit of direct subscribers, and redirects this one to replicas.
            Fault::Stream(StreamError::Refused { code: CloseCode::Crowded, .. }) if !provider.is_replica() => {
                self.providers.crowded(now);
            }
            // A replica that delivered nothing ranks last, after the author.
            Fault::Unavailable | Fault::Stalled | Fault::PeerTimeout | Fault::Stream(_) if provider.is_replica() => {
                self.providers.exhausted(peer, now);
            }
            Fault::Stream(StreamError::Closed(CloseCode::Unavailable)) | Fault::Unavailable => {
                self.providers.failed(peer, now);
                self.unavailable_on = Some(provider.connection.clone());
            }
            Fault::Stalled | Fault::PeerTimeout => self.providers.failed(peer, now),
            _ => {}
        }
    }

    /// Whether the provider's log does not continue this node's copy, which may be a fork.
    fn may_be_fork(failure: &F::Failure) -> bool {
        matches!(
            F::fault(failure),
            Fault::Stream(StreamError::Closed(CloseCode::Diverged)) | Fault::Violation(Rejection::Order, _)
        )
    }

    /// Reports a stall or a violation, and closes the connection after either.
    fn report_failure(&self, provider: &Provider, failure: &F::Failure) {
        let Provider { peer, connection, .. } = provider;
        let status = self.consumer.entry().status();
        let (rejection, code) = match F::fault(failure) {
            Fault::Stalled => {
                status.count_restart();
                warn!(
                    parent: status.span(),
                    code = "replication_stalled",
                    peer = %peer,
                    error = %failure,
                    "replication stalled; reconnecting; if this repeats, check the network path to the peer"
                );
                stream::close(connection, CloseCode::Stalled);
                return;
            }
            Fault::Violation(rejection, code) => (rejection, code),
            Fault::Stream(error) if error.is_violation() => (Rejection::Protocol, error.code()),
            _ => return,
        };
        status.count_rejection(rejection, &F::diagnostic(failure));
        warn!(
            parent: status.span(),
            code = "peer_data_rejected",
            peer = %peer,
            error = %failure,
            "rejected invalid data from a peer and closed the connection; check that peer's version and log"
        );
        stream::close(connection, code);
    }
}

impl<F: LogConsumer> Worker for Subscriber<F> {
    type Failure = F::Failure;

    fn entry(&self) -> &dyn Supervised {
        self.consumer.entry()
    }

    async fn attempt(&mut self) -> Result<!, F::Failure> {
        let Self { cx, consumer, providers, was_on_replica, unavailable_on, .. } = self;
        cx.state.ensure().await?;
        consumer.control().load(&cx.state).await?;
        let mut recovered = consumer.prepare().await?;
        let query = ProviderQuery {
            author: consumer.author(),
            selection: consumer.selection(),
            status: consumer.entry().status(),
            was_on_replica: *was_on_replica,
            unavailable_on: unavailable_on.take(),
        };
        let (provider, watch) = tokio::select! {
            found = find::<F::Failure>(cx, &query, providers) => found,
            never = consumer.idle(&mut recovered) => match never {},
        };
        let started = Instant::now();
        let outcome = match watch {
            Ok(mut watch) => {
                let mut following = pin!(consumer.follow(recovered, &provider, &mut watch));
                let upstream = Upstream { author: query.author, provider: Some(provider.peer) };
                // Requests the author's heartbeats, so that a stalled replica cannot pass for an idle author.
                let monitoring =
                    Box::pin(upstream.monitor(cx, &query.selection, consumer.stored(), consumer.control()));
                tokio::select! {
                    outcome = &mut following => outcome,
                    never = monitoring, if provider.is_replica() => match never {},
                    () = consumer.stored().state_lost() => {
                        // The state stream has lost commits. Let the session drain. The next attempt refetches them.
                        stream::close(&provider.connection, CloseCode::Done);
                        following.await
                    }
                }
            }
            Err(failure) => {
                consumer.abandon(recovered);
                Err(failure)
            }
        };
        let Err(failure) = outcome;
        if Self::may_be_fork(&failure) {
            for replica in self.consumer.stored().all() {
                check_fork(&self.cx, self.consumer.entry().status(), &provider, &replica, None).await;
            }
        }
        self.record_outcome(&provider, started.elapsed(), &failure);
        self.report_failure(&provider, &failure);
        Err(failure)
    }

    /// Runs between attempts.
    fn suspend(&self) {
        // The lag was measured against this attempt's provider.
        self.consumer.entry().status().set_lag(Lag::default());
    }

    fn classify_error(&mut self, failure: &F::Failure) -> RetryAction {
        match F::fault(failure) {
            // The connection is gone; wait for a new one.
            Fault::Stream(StreamError::Lost(_) | StreamError::Closed(CloseCode::Done | CloseCode::Shutdown))
            | Fault::Transient => RetryAction::Soon,
            // The author's log is being recovered, or a newer one takes over.
            Fault::Stream(StreamError::Closed(CloseCode::Unavailable)) => {
                RetryAction::Transient(F::diagnostic(failure))
            }
            Fault::Gap(_) if !self.is_stuck => RetryAction::Immediately,
            Fault::Stream(StreamError::Refused { code: CloseCode::Crowded, .. }) => RetryAction::Immediately,
            Fault::Restart => RetryAction::Immediately,
            Fault::State(StateError::Conflict { .. }) => self.conflicts.classify_error(Diagnostic::new(
                ErrorCode::PrivateKeyInUse,
                "another process with the same private key is writing this subscription's checkpoint; backing off",
            )),
            _ => RetryAction::Backoff(F::diagnostic(failure)),
        }
    }
}
