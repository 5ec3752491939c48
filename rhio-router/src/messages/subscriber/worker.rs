//! Follows one subscription: watches what the author publishes under its filter, and applies each log in its turn.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::apply::Violation;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::Kind;
use rhio_core::log::start::startable;
use rhio_core::wire::{CloseCode, Interest, LogState};
use rhio_net::stream::StreamError;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use super::error::ApplyError;
use super::identity::{self, Destination};
use super::{access, replica_lag};
use crate::messages::context::Context;
use crate::messages::subscription::Subscription;
use crate::replication::client::{self, Compared, Fault, LogConsumer, Subscriber};
use crate::replication::log_watch::LogWatch;
use crate::replication::replica::LogReplicas;
use crate::replication::source_selection::Provider;
use crate::runtime::supervisor::{self, Job, Supervised};
use crate::status::diagnostic::Diagnostic;

use rhio_nats::sink::Sink;

/// How long the author may be without a log before that is a state worth a word.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long what is under way may take to come to its end.
const ENDING: Duration = Duration::from_secs(2);

/// Follows one subscription until stopped.
pub fn run(cx: Arc<Context>, subscription: Arc<Subscription>) -> Job {
    Box::pin(async move {
        let tasks = Arc::new(Mutex::new(Tasks::new()));
        supervisor::run(Subscriber::new(
            Arc::clone(&cx.replication),
            Messages { cx, subscription, tasks: Arc::clone(&tasks) },
        ))
        .await;
        // Whoever is stopped leaves them behind.
        end(&mut *tasks.lock().await).await;
    })
}

/// What is done with logs about messages: each is applied to the local stream.
struct Messages {
    cx: Arc<Context>,
    subscription: Arc<Subscription>,
    /// Each applies a log.
    tasks: Arc<Mutex<Tasks>>,
}

impl LogConsumer for Messages {
    type Failure = ApplyError;
    type Recovered = Destination;

    fn entry(&self) -> &dyn Supervised {
        &*self.subscription
    }

    fn author(&self) -> PublicKey {
        self.subscription.author
    }

    fn interest(&self) -> Interest {
        Interest::Messages(self.subscription.filter.clone())
    }

    fn is_forwarded(&self) -> bool {
        true
    }

    fn held(&self) -> &LogReplicas {
        &self.subscription.held
    }

    async fn prepare(&self) -> Result<Destination, ApplyError> {
        let cx = &self.cx;
        let Subscription { stream, filter, author, held, .. } = &*self.subscription;
        let sink = Sink::open(&cx.client, stream, filter, *author).await?;
        let destination = identity::resolve(cx, &self.subscription, &sink).await?;
        drop(sink);
        let id = self.subscription.cursor_id(destination.id);
        // When the filter is changed, what came under this one must be known.
        cx.state.put_filter((stream, destination.id), &id, filter).await?;
        // Others may ask for it while the author is away.
        held.load(&cx.state, (*author, filter), (destination.id, &id)).await?;
        Ok(destination)
    }

    async fn follow(
        &self,
        destination: Destination,
        provider: &Provider,
        watch: &mut LogWatch,
    ) -> Result<Infallible, ApplyError> {
        let cx = &self.cx;
        let subscription = &self.subscription;
        let mut tasks = self.tasks.lock().await;
        let logs = watch::Sender::new(next_logs(subscription, watch).await?);
        subscription.set_provider(Some(provider.peer));
        let outcome = attend(cx, subscription, provider, (watch, &logs), destination, &mut tasks).await;
        subscription.set_provider(None);
        drop(logs);
        end(&mut tasks).await;
        outcome
    }

    fn fault(failure: &ApplyError) -> Fault<'_> {
        match failure {
            ApplyError::Stream(error) => Fault::Stream(error),
            ApplyError::State(error) => Fault::State(error),
            ApplyError::Violation(violation) => Fault::Violation(violation.into(), violation.code()),
            ApplyError::Stalled => Fault::Stalled,
            ApplyError::Lacking { gap, .. } => Fault::Lacking(*gap),
            ApplyError::NothingPublished | ApplyError::Exhausted(_) | ApplyError::Slow(_) | ApplyError::Behind(_) => {
                Fault::Nothing
            }
            ApplyError::Recalled => Fault::Transient,
            ApplyError::PeerTimeout(_) => Fault::PeerTimeout,
            ApplyError::Shared
            | ApplyError::Changed
            | ApplyError::Retry(_)
            | ApplyError::Overwritten(_)
            | ApplyError::OutOfPlace(_) => Fault::Restart,
            ApplyError::Sink(_)
            | ApplyError::Dropped
            | ApplyError::Unacknowledged
            | ApplyError::Leaderless
            | ApplyError::Recreated => Fault::Other,
        }
    }

    fn diagnostic(failure: &ApplyError) -> Diagnostic {
        failure.into()
    }
}

type Tasks = JoinSet<Result<LogId, ApplyError>>;

/// Waits for the tasks, which end when nobody tells them of logs any more. What they have under way must be stored, or not,
/// before anybody looks where that ends.
async fn end(tasks: &mut Tasks) {
    let ending = async { while tasks.join_next().await.is_some() {} };
    let _ = tokio::time::timeout(ENDING, ending).await;
    tasks.shutdown().await;
}

async fn attend(
    cx: &Arc<Context>,
    subscription: &Arc<Subscription>,
    provider: &Provider,
    (watch, logs): (&mut LogWatch, &watch::Sender<Vec<LogState>>),
    destination: Destination,
    tasks: &mut Tasks,
) -> Result<Infallible, ApplyError> {
    let mut running: HashSet<LogId> = HashSet::new();
    let mut done: HashSet<LogId> = HashSet::new();
    let mut compared = Compared::new();
    let mut behind = Box::pin(replica_lag::falls_behind(cx, subscription, logs.subscribe()));
    loop {
        let list = logs.borrow().clone();
        client::compare(&cx.replication, &subscription.status, provider, (&subscription.held, &list), &mut compared)
            .await;
        let listed = |log: &LogId| list.iter().any(|state| state.descriptor.id() == *log);
        if running.iter().any(|log| !done.contains(log) && !listed(log)) {
            // Its messages may come through another log from now on, which must begin where this one ends.
            return Err(StreamError::Closed(CloseCode::Done).into());
        }
        for state in startable(&list, |state| done.contains(&state.descriptor.id())) {
            let log = state.descriptor.id();
            if running.insert(log) {
                let (cx, subscription) = (Arc::clone(cx), Arc::clone(subscription));
                let (known, provider, descriptor) = (logs.subscribe(), provider.clone(), state.descriptor.clone());
                tasks.spawn(async move {
                    access::apply(&cx, &subscription, destination, descriptor, known, provider).await
                });
            }
        }
        // An author that works has a log that it writes to.
        let is_over = |state: &LogState| state.closed && done.contains(&state.descriptor.id());
        let is_idle = list.is_empty() || !provider.is_holder() && list.iter().all(is_over);
        tokio::select! {
            list = next_logs(subscription, watch) => {
                logs.send_replace(list?);
            }
            // A panic ends the process, so a task fails to join only while the runtime shuts down.
            Some(Ok(applied)) = tasks.join_next() => {
                done.insert(applied?);
            }
            () = &mut behind, if provider.spares_author() => return Err(ApplyError::Behind(provider.peer)),
            // An author that has just started has its logs in a moment.
            () = tokio::time::sleep(PATIENCE), if is_idle => {
                if provider.has_others {
                    // Perhaps its NATS is away. Whoever holds its logs may have more.
                    return Err(ApplyError::NothingPublished);
                }
                subscription.status.waiting(Diagnostic::from(&ApplyError::NothingPublished));
            }
        }
    }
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
