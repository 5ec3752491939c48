//! Follows an author, whatever is subscribed to: looks at what is here, finds who can be asked, hears which logs there
//! are, and begins anew whenever something ends that. What is done with the logs, a [`LogConsumer`] knows.

use std::collections::HashMap;
use std::convert::Infallible;
use std::error::Error;
use std::future::{Future, pending};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::providers::{Gap, Providers};
use rhio_core::wire::{CloseCode, Frame, Interest, LogState, Pull};
use rhio_nats::state::StateError;
use rhio_net::connection::Connection;
use rhio_net::stream::{self, FrameReader, FrameWriter, StreamError};
use tokio::time::Instant;
use tracing::warn;

use super::context::Context;
use super::control::Control;
use super::log_watch::LogWatch;
use super::replica::{LogReplica, LogReplicas};
use super::source_selection::{Provider, Wanted, find};
use crate::runtime::clock::now_millis;
use crate::runtime::supervisor::{MAX_BACKOFF, RetryAction, Supervised, Worker, WriteConflicts};
use crate::runtime::timeouts::{PeerTimeout, RESPONSE_TIMEOUT, within};
use crate::status::diagnostic::{Diagnostic, ErrorCode};
use crate::status::{EntryStatus, Rejection};

/// How often the end of a log is compared with that of one provider at most: a holder that is behind tells a new one with
/// each batch.
const COMPARE_AGAIN: Duration = Duration::from_secs(60);

/// What a failure to follow is about.
pub enum Fault<'a> {
    /// The author's stream.
    Stream(&'a StreamError),
    /// The state stream.
    State(&'a StateError),
    /// The author sent what can't be accepted.
    Violation(Rejection, CloseCode),
    /// Nothing moves although the author has more.
    Stalled,
    /// Whoever was asked does not answer, although there is a connection: its NATS may be away since its start.
    PeerTimeout,
    /// A holder lacks what comes next.
    Lacking(Gap),
    /// There is nothing at present; another node may have something.
    Nothing,
    /// Nothing is wrong, but it must be begun anew at once.
    Restart,
    /// Nothing is wrong, but it can't go on for a moment.
    Transient,
    /// Anything else.
    Other,
}

/// What is done with an author's logs. This is what a kind of log implements to be followed.
pub trait LogConsumer: Send + Sync {
    /// Why it could not go on.
    type Failure: Error + From<StreamError> + From<StateError> + From<PeerTimeout> + Send;
    /// What is here already.
    type Recovered: Send;

    /// The subscription.
    fn entry(&self) -> &dyn Supervised;
    /// Whose logs they are.
    fn author(&self) -> PublicKey;
    /// What is asked for.
    fn interest(&self) -> Interest;
    /// The operator's requests.
    fn control(&self) -> &Control;

    /// What is here of the author's logs.
    fn held(&self) -> &LogReplicas;

    /// Looks at what is here, before the author is asked: without a place for it there is no point in asking.
    ///
    /// # Errors
    /// When there is no place, or NATS does not answer.
    fn prepare(&self) -> impl Future<Output = Result<Self::Recovered, Self::Failure>> + Send;

    /// What can be done without the author. It does not end.
    fn idle(&self, _here: &mut Self::Recovered) -> impl Future<Output = Infallible> + Send {
        pending()
    }

    /// Verifies what the author's logs bring, whoever sends them, and does with it what is to be done.
    ///
    /// # Errors
    /// Whatever happens; the next attempt goes on from what is stored.
    fn follow(
        &self,
        here: Self::Recovered,
        provider: &Provider,
        watch: &mut LogWatch,
    ) -> impl Future<Output = Result<Infallible, Self::Failure>> + Send;

    /// What a failure is about.
    fn fault(failure: &Self::Failure) -> Fault<'_>;

    /// What is told of a failure.
    fn diagnostic(failure: &Self::Failure) -> Diagnostic;
}

/// Asks an author for a log, and tells it how far that is here.
///
/// # Errors
/// When the stream breaks, or the author does not take the question.
pub async fn pull<E>(connection: &Connection, pull: Pull, head: Option<Head>) -> Result<(FrameWriter, FrameReader), E>
where
    E: From<StreamError> + From<PeerTimeout>,
{
    let asking = async {
        let (mut writer, reader) = stream::open(connection).await?;
        writer.send(&Frame::Pull(pull)).await?;
        if let Some(head) = head {
            writer.send(&Frame::Applied(head)).await?;
        }
        Ok((writer, reader))
    };
    within(RESPONSE_TIMEOUT, asking).await
}

/// Tells an author how far its log is durable here.
///
/// # Errors
/// When the stream breaks, or the author does not read.
pub async fn tell<E>(writer: &mut FrameWriter, head: Head) -> Result<(), E>
where
    E: From<StreamError> + From<PeerTimeout>,
{
    within(RESPONSE_TIMEOUT, writer.send(&Frame::Applied(head))).await
}

/// Logs whose ends were compared with a provider's, and when.
pub type Compared = HashMap<LogId, Instant>;

/// Compares where logs end at a provider with the copies that are here. Where it has less of a log than this node, or as
/// much, nobody asks it for more, and another version would go unnoticed.
pub async fn compare(
    cx: &Context,
    status: &EntryStatus,
    provider: &Provider,
    (held, told): (&LogReplicas, &[LogState]),
    compared: &mut Compared,
) {
    for state in told {
        let log = state.descriptor.id();
        let (Some(held), Some(theirs)) = (held.find(log), state.head) else { continue };
        let is_ours = |ours: Head| ours.seq < theirs.seq || ours == theirs;
        let is_due = compared.get(&log).is_none_or(|at| at.elapsed() >= COMPARE_AGAIN);
        if is_due && !held.end().borrow().head.is_none_or(is_ours) {
            compared.insert(log, Instant::now());
            examine(cx, status, provider, &held, Some(theirs)).await;
        }
    }
}

/// Looks whether a provider has another version of a log than this node, with the author's signature, and tells it. `told`:
/// where the log ends there, if that is known.
async fn examine(cx: &Context, status: &EntryStatus, provider: &Provider, held: &LogReplica, told: Option<Head>) {
    if cx.forks.examine(&provider.connection, held, told).await {
        let words = format!(
            "author {} signed two conflicting versions of log {}; the evidence is at /api/v1/forks",
            held.descriptor.author,
            held.log.short()
        );
        status.diagnostic(&Diagnostic::new(ErrorCode::Forked, words));
    }
}

/// Follows until stopped.
pub struct Subscriber<F> {
    cx: Arc<Context>,
    consumer: F,
    /// Who can be asked.
    providers: Providers,
    /// Nobody has what comes next.
    stuck: bool,
    /// Whoever served last was not the author.
    away: bool,
    conflicts: WriteConflicts,
}

impl<F: LogConsumer> Subscriber<F> {
    /// Has a follower follow.
    pub fn new(cx: Arc<Context>, consumer: F) -> Self {
        let providers = Providers::new(consumer.author(), cx.me);
        Self { cx, consumer, providers, stuck: false, away: false, conflicts: WriteConflicts::default() }
    }

    /// Remembers how it went with somebody, for the next choice.
    fn remember(&mut self, provider: &Provider, lasted: Duration, failure: &F::Failure) {
        let (peer, now) = (provider.peer, now_millis());
        if lasted > MAX_BACKOFF {
            self.providers.served(peer);
        }
        (self.stuck, self.away) = (false, provider.is_holder());
        match F::fault(failure) {
            Fault::Lacking(gap) => self.stuck = !self.providers.lacks(peer, gap, now),
            Fault::Violation(..) if provider.is_holder() => self.providers.lied(peer, now),
            Fault::Stream(error) if provider.is_holder() && error.is_violation() => self.providers.lied(peer, now),
            // Somebody better can be asked.
            Fault::Stream(StreamError::Closed(CloseCode::Done)) => {}
            Fault::Stream(StreamError::Refused { code: CloseCode::Crowded, .. }) if !provider.is_holder() => {
                self.providers.crowded(now);
            }
            // Whoever brought nothing, for whatever reason, comes after all others, and the author.
            Fault::Nothing | Fault::Stalled | Fault::PeerTimeout | Fault::Stream(_) if provider.is_holder() => {
                self.providers.exhausted(peer, now);
            }
            Fault::Stream(StreamError::Closed(CloseCode::Unavailable))
            | Fault::Stalled
            | Fault::PeerTimeout
            | Fault::Nothing => {
                self.providers.failed(peer, now);
            }
            _ => {}
        }
    }

    /// Whether a log did not go on where the copy that is here ends: perhaps its author has signed two.
    fn is_another(failure: &F::Failure) -> bool {
        matches!(
            F::fault(failure),
            Fault::Stream(StreamError::Closed(CloseCode::Diverged)) | Fault::Violation(Rejection::Order, _)
        )
    }

    /// Says what ended it, and closes the connection when that must not go on.
    fn conclude(&self, Provider { peer, connection, .. }: &Provider, failure: &F::Failure) {
        let status = self.consumer.entry().status();
        let (refusal, code) = match F::fault(failure) {
            Fault::Stalled => {
                status.restarted();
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
            Fault::Violation(refusal, code) => (refusal, code),
            Fault::Stream(error) if error.is_violation() => (Rejection::Protocol, error.code()),
            _ => return,
        };
        status.refused(refusal, &F::diagnostic(failure));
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

    async fn attempt(&mut self) -> Result<Infallible, F::Failure> {
        let Self { cx, consumer, providers, away, .. } = self;
        cx.state.ensure().await?;
        consumer.control().load(&cx.state).await?;
        let mut here = consumer.prepare().await?;
        let wanted = Wanted {
            author: consumer.author(),
            interest: consumer.interest(),
            status: consumer.entry().status(),
            is_away: *away,
        };
        let (provider, watch) = tokio::select! {
            found = find::<F::Failure>(cx, &wanted, providers) => found,
            never = consumer.idle(&mut here) => match never {},
        };
        let begun = Instant::now();
        let outcome = match watch {
            Ok(mut watch) => {
                let mut following = pin!(consumer.follow(here, &provider, &mut watch));
                tokio::select! {
                    outcome = &mut following => outcome,
                    () = consumer.held().forgotten() => {
                        // It ends with all that it began, and the next attempt takes from the provider what is lost here.
                        stream::close(&provider.connection, CloseCode::Done);
                        following.await
                    }
                }
            }
            Err(failure) => Err(failure),
        };
        let Err(failure) = outcome;
        if Self::is_another(&failure) {
            for held in self.consumer.held().all() {
                examine(&self.cx, self.consumer.entry().status(), &provider, &held, None).await;
            }
        }
        self.remember(&provider, begun.elapsed(), &failure);
        self.conclude(&provider, &failure);
        Err(failure)
    }

    fn classify_error(&mut self, failure: &F::Failure) -> RetryAction {
        match F::fault(failure) {
            // The connection went; a new one is waited for.
            Fault::Stream(StreamError::Lost(_) | StreamError::Closed(CloseCode::Done | CloseCode::Shutdown))
            | Fault::Transient => RetryAction::Soon,
            // The author's log is being recovered, or a newer one takes over.
            Fault::Stream(StreamError::Closed(CloseCode::Unavailable)) => {
                RetryAction::Transient(F::diagnostic(failure))
            }
            Fault::Lacking(_) if !self.stuck => RetryAction::Immediately,
            Fault::Stream(StreamError::Refused { code: CloseCode::Crowded, .. }) => RetryAction::Immediately,
            Fault::Restart => RetryAction::Immediately,
            Fault::State(StateError::Refused { .. }) => self.conflicts.classify_error(Diagnostic::new(
                ErrorCode::SameKey,
                "another process with the same private key is writing this subscription's checkpoint; backing off",
            )),
            _ => RetryAction::Backoff(F::diagnostic(failure)),
        }
    }
}
