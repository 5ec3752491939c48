//! The handle of one collection.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::RwLock;
use rhio_core::id::PublicKey;
use rhio_crdt::{Definition, EntityState, Seen, Write};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, broadcast, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::error::Error;
use crate::request::{Barrier, Claim, QUEUE_BYTES, QueuedRead, QueuedWrite, Request, Written, size_of_write, weight};
use crate::spec::{Member, Resolved, Spec};
use crate::status::{Phase, Progress, Recovery, Source, State, Status};
use crate::store::Store;

/// How long a request waits for the worker.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// How much longer a write may take once it has started. It exceeds the timeout of an append.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(12);
/// How far a receiver of changes may fall behind.
const MAX_CHANGES: usize = 4096;
/// The entities of one request to the worker.
const MAX_READ_IDS: usize = 256;

/// A node's collections by name.
pub(crate) type Registry = RwLock<BTreeMap<String, Collection>>;

/// A notification that reads return something new.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A delta for this entity was applied.
    Entity(String),
    /// The collection became ready, and any entity may have changed.
    Reset,
}

/// A queued write.
#[derive(Debug)]
pub(crate) struct Ticket {
    deadline: Instant,
    claim: Claim,
    response: oneshot::Receiver<Result<Written, Error>>,
}

/// A collection. Cheap to clone, and valid across redefinitions and rebuilds.
///
/// Requests fail with 503 when the collection cannot serve them within a few seconds.
#[derive(Clone, Debug)]
pub struct Collection(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    name: String,
    node: PublicKey,
    store: Store,
    registry: Weak<Registry>,
    resolved: watch::Sender<Arc<Resolved>>,
    status: watch::Sender<Status>,
    changes: broadcast::Sender<Change>,
    /// Bounded by `queue_space` and `sync_space`.
    queue: mpsc::UnboundedSender<Request>,
    queue_space: Arc<Semaphore>,
    /// Anti-entropy's own share, which the requests that a recovery holds cannot take.
    sync_space: Arc<Semaphore>,
}

impl Collection {
    /// The handle, and the queue for its worker.
    pub(crate) fn new(
        spec: Spec,
        node: PublicKey,
        store: Store,
        registry: Weak<Registry>,
    ) -> (Self, mpsc::UnboundedReceiver<Request>) {
        let (queue, requests) = mpsc::unbounded_channel();
        let shared = Shared {
            name: spec.name.clone(),
            node,
            store,
            registry,
            resolved: watch::Sender::new(Arc::new(Resolved::new(spec, node, &BTreeMap::new()))),
            status: watch::Sender::default(),
            changes: broadcast::Sender::new(MAX_CHANGES),
            queue,
            queue_space: Arc::new(Semaphore::new(QUEUE_BYTES)),
            sync_space: Arc::new(Semaphore::new(QUEUE_BYTES)),
        };
        (Self(Arc::new(shared)), requests)
    }

    pub fn name(&self) -> &str {
        &self.0.name
    }

    pub fn node(&self) -> PublicKey {
        self.0.node
    }

    pub fn store(&self) -> &Store {
        &self.0.store
    }

    /// Its members' keys, schema and resolvers.
    pub fn definition(&self) -> Arc<Definition> {
        self.0.resolved.borrow().definition.clone()
    }

    /// Its members, this node first. An unresolved name has the key that it had last, if any.
    pub fn members(&self) -> Vec<Member> {
        self.0.resolved.borrow().members.clone()
    }

    pub fn former_members(&self) -> Vec<Member> {
        self.0.resolved.borrow().former_members.clone()
    }

    pub fn member_name(&self, key: &PublicKey) -> Option<String> {
        let resolved = self.0.resolved.borrow();
        let member = resolved.authors().find(|member| member.key.as_ref() == Some(key) && !member.name.is_empty());
        member.map(|member| member.name.clone())
    }

    pub fn member_key(&self, name: &str) -> Option<PublicKey> {
        self.0.resolved.borrow().authors().find(|member| member.name == name)?.key
    }

    /// A collection of the same node.
    pub fn sibling(&self, name: &str) -> Option<Self> {
        self.0.registry.upgrade()?.read().get(name).cloned()
    }

    pub fn is_ready(&self) -> bool {
        self.0.status.borrow().state == State::Ready
    }

    /// The number of admitted, distinct deltas: all, or one author's.
    pub fn delta_count(&self, author: Option<&PublicKey>) -> u64 {
        let deltas = &self.0.status.borrow().deltas;
        author.map_or_else(|| deltas.values().sum(), |author| deltas.get(author).copied().unwrap_or(0))
    }

    /// Local and remote changes. A receiver that lags must treat that as [`Change::Reset`].
    pub fn changes(&self) -> broadcast::Receiver<Change> {
        self.0.changes.subscribe()
    }

    /// Waits until it serves requests.
    pub async fn ready(&self) -> Result<(), Error> {
        let mut status = self.0.status.subscribe();
        let is_ready = timeout(QUEUE_TIMEOUT, status.wait_for(|status| status.state == State::Ready)).await.is_ok();
        if is_ready { Ok(()) } else { Err(Error::unavailable(self.delay())) }
    }

    /// Writes, and returns once the delta is durable and readable here. If the future is dropped, the write may still
    /// be applied.
    pub async fn write(&self, write: Write) -> Result<Written, Error> {
        let ticket = self.submit(write, false).await?;
        self.outcome(ticket).await
    }

    /// Queues a write. The worker plans writes in the order of the queue.
    pub(crate) async fn submit(&self, mut write: Write, is_brief: bool) -> Result<Ticket, Error> {
        write.collapse_references();
        write.check()?;
        let deadline = Instant::now() + QUEUE_TIMEOUT;
        let permit =
            self.reserve(&self.0.queue_space, size_of_write(&write), deadline).await.map_err(Error::not_applied)?;
        let claim = Claim::default();
        let (reply, response) = oneshot::channel();
        let queued = QueuedWrite { write, is_brief, claim: claim.clone(), reply, permit };
        // A closed queue drops the request, and its sender with it.
        let _ = self.0.queue.send(Request::Write(Box::new(queued)));
        Ok(Ticket { deadline, claim, response })
    }

    pub(crate) async fn outcome(&self, Ticket { deadline, claim, mut response }: Ticket) -> Result<Written, Error> {
        match timeout_at(deadline, &mut response).await {
            Ok(Ok(result)) => result,
            _ if claim.take() => Err(Error::not_applied(self.delay())),
            Ok(Err(_)) => Err(Error::unknown_outcome(self.delay())),
            Err(_) => match timeout(COMMIT_TIMEOUT, response).await {
                Ok(Ok(result)) => result,
                _ => Err(Error::unknown_outcome("timed out waiting for NATS to store the write")),
            },
        }
    }

    /// An entity's state. That of an unknown entity is empty.
    pub async fn state(&self, id: &str) -> Result<Arc<EntityState>, Error> {
        Ok(self.states(vec![id.to_owned()]).await?.pop().unwrap_or_default())
    }

    /// The states of entities, in their order.
    pub async fn states(&self, ids: Vec<String>) -> Result<Vec<Arc<EntityState>>, Error> {
        ids.iter().try_for_each(|id| rhio_crdt::check_id(id))?;
        let mut states = Vec::with_capacity(ids.len());
        let mut ids = ids.into_iter();
        while ids.len() > 0 {
            let ids: Vec<_> = ids.by_ref().take(MAX_READ_IDS).collect();
            let bytes = ids.iter().map(|id| size_of::<String>() + id.len()).sum();
            let read = |reply, _permit| Request::Read(QueuedRead { ids, reply, _permit });
            states.extend(self.request(&self.0.queue_space, bytes, read).await?);
        }
        Ok(states)
    }

    /// The ids of the deltas that the stream held at the call, including signed ones that were rejected.
    pub async fn seen(&self) -> Result<Seen, Error> {
        self.request(&self.0.sync_space, 0, |reply, permit| Request::Barrier(Barrier::Seen(reply), permit)).await
    }

    /// Writes the index, which otherwise lags behind acknowledged writes. Returns the sequence of the delta stream that
    /// it covers. While storage is full, the status lists what it lacks up to there.
    pub async fn applied(&self) -> Result<u64, Error> {
        self.request(&self.0.queue_space, 0, |reply, permit| Request::Barrier(Barrier::Flush(reply), permit)).await
    }

    async fn request<T>(
        &self,
        space: &Arc<Semaphore>,
        bytes: usize,
        build: impl FnOnce(oneshot::Sender<T>, OwnedSemaphorePermit) -> Request,
    ) -> Result<T, Error> {
        let deadline = Instant::now() + QUEUE_TIMEOUT;
        let permit = self.reserve(space, bytes, deadline).await.map_err(Error::unavailable)?;
        let (reply, response) = oneshot::channel();
        let _ = self.0.queue.send(build(reply, permit));
        timeout_at(deadline, response).await.ok().and_then(Result::ok).ok_or_else(|| Error::unavailable(self.delay()))
    }

    async fn reserve(
        &self,
        space: &Arc<Semaphore>,
        bytes: usize,
        deadline: Instant,
    ) -> Result<OwnedSemaphorePermit, String> {
        let permit = timeout_at(deadline, space.clone().acquire_many_owned(weight(bytes))).await;
        permit.ok().and_then(Result::ok).ok_or_else(|| self.delay())
    }

    /// Why a request was not served.
    fn delay(&self) -> String {
        let name = self.name();
        let status = self.0.status.borrow();
        match (status.state, &status.error) {
            _ if self.0.queue.is_closed() => format!("collection {name} has stopped"),
            (State::Rebuilding, _) => format!("collection {name} is rebuilding"),
            (State::Recovering, _) => format!("collection {name} is recovering lost deltas from its members"),
            (_, Some(error)) => format!("collection {name} is unavailable: {}", error.message),
            (State::Ready, None) => {
                format!("collection {name} is overloaded or catching up, or NATS is not responding")
            }
            (State::Starting | State::Failed, None) => format!("collection {name} is starting"),
        }
    }

    /// Replaces the spec, and returns whether that changed anything.
    pub(crate) fn redefine(&self, spec: Spec) -> bool {
        self.resolve(|current| Resolved::new(spec, self.node(), &current.names()))
    }

    /// Gives unresolved names the keys that a checkpoint remembers.
    pub(crate) fn remember(&self, mut names: BTreeMap<String, PublicKey>) {
        self.resolve(|current| {
            names.extend(current.names());
            Resolved::new(current.spec.clone(), self.node(), &names)
        });
    }

    fn resolve(&self, next: impl FnOnce(&Resolved) -> Resolved) -> bool {
        self.0.resolved.send_if_modified(|current| {
            let next = next(current);
            let is_changed = next.definition != current.definition
                || !next.authors().eq(current.authors())
                || next.revoked() != current.revoked();
            *current = Arc::new(next);
            is_changed
        })
    }

    pub(crate) fn watch_spec(&self) -> watch::Receiver<Arc<Resolved>> {
        self.0.resolved.subscribe()
    }

    pub(crate) fn status(&self) -> Status {
        self.0.status.borrow().clone()
    }

    pub(crate) fn report(&self, update: impl FnOnce(&mut Status)) {
        self.0.status.send_modify(update);
    }

    pub(crate) fn notify(&self, change: impl FnOnce() -> Change) {
        if self.0.changes.receiver_count() > 0 {
            let _ = self.0.changes.send(change());
        }
    }
}

/// What anti-entropy reads and reports. None of it does IO.
impl Collection {
    /// Names and keys of the members, without this node and former members. Only these keys have access.
    pub(crate) fn other_members(&self) -> Vec<(String, Option<PublicKey>)> {
        self.0.resolved.borrow().peers()
    }

    /// Whether this is the current key of another member.
    pub(crate) fn is_member(&self, peer: &PublicKey) -> bool {
        self.other_members().iter().any(|(_, key)| key.as_ref() == Some(peer))
    }

    /// The last keys of members whose names no longer resolve.
    pub(crate) fn revoked(&self) -> Vec<PublicKey> {
        self.0.resolved.borrow().revoked()
    }

    pub(crate) fn progress(&self) -> Progress {
        let status = self.0.status.borrow();
        let phase = match status.state {
            State::Ready | State::Recovering => Phase::Ready,
            State::Rebuilding => Phase::Rebuilding,
            State::Starting | State::Failed => Phase::Unavailable,
        };
        let generation = status.generation;
        let is_holding = status.recovery == Some(Recovery::Holding);
        Progress { phase, generation, deltas: status.seen, is_recovering: status.recovery.is_some(), is_holding }
    }

    /// Notifies a recovery that deltas are in flight.
    pub(crate) fn note_refill(&self) {
        self.report(|status| status.refills += 1);
    }

    /// Notifies a recovery that the fold of this generation has all that a member can supply.
    pub(crate) fn note_caught_up(&self, generation: u64, member: PublicKey, source: Source) {
        self.report(|status| {
            if status.generation == generation {
                status.caught_up.insert(member, source);
            }
        });
    }
}
