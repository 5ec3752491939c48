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
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use crate::finding::Provider;
use crate::follower::{self, Compared, Fault, Follower, Following};
use crate::hearing::Watch;
use crate::node::Node;
use crate::supervise::{self, Job, Supervised};
use crate::trouble::Trouble;
use rhio_nats::sink::Sink;
use rhio_net::stream::StreamError;

use super::apply_error::ApplyError;
use super::held::HeldLogs;
use super::identity::{self, Destination};
use super::oversight;
use super::subscription::Subscription;
use super::turns;

/// How long the author may be without a log before that is a state worth a word.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long what is under way may take to come to its end.
const ENDING: Duration = Duration::from_secs(2);

/// Follows one subscription until stopped.
pub fn run(node: Node, subscription: Arc<Subscription>) -> Job {
    Box::pin(async move {
        let tasks = Arc::new(Mutex::new(Tasks::new()));
        supervise::run(Following::new(node, Messages { subscription, tasks: Arc::clone(&tasks) })).await;
        // Whoever is stopped leaves them behind.
        end(&mut *tasks.lock().await).await;
    })
}

/// What is done with logs about messages: each is applied to the local stream.
struct Messages {
    subscription: Arc<Subscription>,
    /// Each applies a log.
    tasks: Arc<Mutex<Tasks>>,
}

impl Follower for Messages {
    type Failure = ApplyError;
    type Here = Destination;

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

    fn held(&self) -> &HeldLogs {
        &self.subscription.held
    }

    async fn prepare(&self, node: &Node) -> Result<Destination, ApplyError> {
        let Subscription { stream, filter, author, held, .. } = &*self.subscription;
        let sink = Sink::open(&node.client, stream, filter, *author).await?;
        let destination = identity::resolve(node, &self.subscription, &sink).await?;
        drop(sink);
        let id = self.subscription.cursor_id(destination.id);
        // When the filter is changed, what came under this one must be known.
        node.state.put_filter((stream, destination.id), &id, filter).await?;
        // Others may ask for it while the author is away.
        held.load(&node.state, (*author, filter), (destination.id, &id)).await?;
        Ok(destination)
    }

    async fn follow(
        &self,
        node: &Node,
        destination: Destination,
        provider: &Provider,
        watch: &mut Watch,
    ) -> Result<Infallible, ApplyError> {
        let subscription = &self.subscription;
        let mut tasks = self.tasks.lock().await;
        let logs = watch::Sender::new(next_logs(subscription, watch).await?);
        subscription.set_provider(Some(provider.peer));
        let outcome = attend(node, subscription, provider, (watch, &logs), destination, &mut tasks).await;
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
            ApplyError::Recalled => Fault::Passing,
            ApplyError::Silent(_) => Fault::Silent,
            ApplyError::Shared
            | ApplyError::Changed
            | ApplyError::Retry(_)
            | ApplyError::Overwritten(_)
            | ApplyError::OutOfPlace(_) => Fault::Anew,
            ApplyError::Sink(_)
            | ApplyError::Dropped
            | ApplyError::Unacknowledged
            | ApplyError::Leaderless
            | ApplyError::Recreated => Fault::Other,
        }
    }

    fn trouble(failure: &ApplyError) -> Trouble {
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
    node: &Node,
    subscription: &Arc<Subscription>,
    provider: &Provider,
    (watch, logs): (&mut Watch, &watch::Sender<Vec<LogState>>),
    destination: Destination,
    tasks: &mut Tasks,
) -> Result<Infallible, ApplyError> {
    let mut running: HashSet<LogId> = HashSet::new();
    let mut done: HashSet<LogId> = HashSet::new();
    let mut compared = Compared::new();
    let mut behind = Box::pin(oversight::falls_behind(node, subscription, logs.subscribe()));
    loop {
        let list = logs.borrow().clone();
        follower::compare(node, &subscription.status, provider, (&subscription.held, &list), &mut compared).await;
        let listed = |log: &LogId| list.iter().any(|state| state.descriptor.id() == *log);
        if running.iter().any(|log| !done.contains(log) && !listed(log)) {
            // Its messages may come through another log from now on, which must begin where this one ends.
            return Err(StreamError::Closed(CloseCode::Done).into());
        }
        for state in startable(&list, |state| done.contains(&state.descriptor.id())) {
            let log = state.descriptor.id();
            if running.insert(log) {
                let (node, subscription) = (node.clone(), Arc::clone(subscription));
                let (known, provider, descriptor) = (logs.subscribe(), provider.clone(), state.descriptor.clone());
                tasks.spawn(async move {
                    turns::apply(&node, &subscription, destination, descriptor, known, provider).await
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
                subscription.status.waiting(Trouble::from(&ApplyError::NothingPublished));
            }
        }
    }
}

async fn next_logs(subscription: &Subscription, watch: &mut Watch) -> Result<Vec<LogState>, ApplyError> {
    let logs = watch.next().await?;
    let ours =
        |state: &LogState| state.descriptor.author == subscription.author && state.descriptor.kind() == Kind::Messages;
    if !logs.iter().all(ours) {
        return Err(Violation::Frame("a log that was not requested").into());
    }
    Ok(logs)
}
