//! A node's collections, and the tasks that run them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use p2panda_core::SigningKey;
use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::settings::nats;
use rhio_nats::client::Client;
use rhio_nats::lease::Lease;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::collection::{Collection, Registry};
use crate::peers::Peers;
use crate::spec::Spec;
use crate::status::{Failure, History, Recovery, State, Status};
use crate::store::Store;
use crate::sync::{self, MemberState, MemberStatus};
use crate::worker;

/// What an operator sees of a collection.
#[derive(Clone, Debug)]
pub struct CollectionStatus {
    pub name: String,
    pub state: State,
    /// Its last failure, until it is ready again.
    pub error: Option<Failure>,
    /// Set from a loss of deltas until it has caught up with a member.
    pub recovery: Option<Recovery>,
    /// The storage limit that keeps it from accepting writes.
    pub full: Option<String>,
    /// Followers serve gets of its KV bucket, as earlier releases created it.
    pub has_stale_reads: bool,
    /// Why erased deltas cannot be purged.
    pub purge_failure: Option<String>,
    /// The size of its delta stream, once that has been read.
    pub history: Option<History>,
    pub entities: u64,
    /// Entities that are missing only because their writes break the schema.
    pub hidden: u64,
    /// Admitted, distinct deltas.
    pub deltas: u64,
    /// Messages of the delta stream that do not count.
    pub rejected: u64,
    /// The last of them, and why.
    pub last_rejection: Option<String>,
    /// Rebuilds of the index by this process.
    pub rebuilds: u64,
    /// KV keys that this process found wrong and rewrote.
    pub view_repairs: u64,
    /// Deltas that this process wrote.
    pub writes: u64,
    pub members: Vec<MemberStatus>,
}

/// The tasks of one collection, which stop when this is dropped.
struct Running {
    collection: Collection,
    sync: Arc<sync::State>,
    _stop: DropGuard,
}

impl Running {
    /// The comparisons that still hold, and the names without a key.
    fn members(&self, status: &Status) -> Vec<MemberStatus> {
        let mut members = self.sync.members();
        let is_open = !matches!(status.state, State::Starting | State::Failed);
        for member in &mut members {
            let is_current = is_open && member.generation == status.generation;
            if !is_current && matches!(member.state, MemberState::Synced | MemberState::Syncing) {
                (member.state, member.missing) = (MemberState::Connecting, 0);
            }
        }
        // Until the checkpoint is read, a name may still get its last key.
        if status.generation == 0 {
            return members;
        }
        let former = self.collection.former_members().into_iter().map(|member| (member.name, member.key));
        for (role, listed) in [("member", self.collection.other_members()), ("former member", former.collect())] {
            for (name, _) in listed.into_iter().filter(|(_, key)| key.is_none()) {
                let effect = match self.collection.member_key(&name) {
                    Some(key) => format!("it has no access; to retire it, move it to 'former_members' as {key}"),
                    None => "its writes are ignored here".to_owned(),
                };
                let problem = format!("{role} '{name}' is neither in 'nodes' nor a joined peer, so {effect}");
                let name = Some(name);
                let problem = Some(problem);
                members.retain(|member| member.name != name);
                members.push(MemberStatus { name, problem, state: MemberState::Unresolved, ..MemberStatus::default() });
            }
        }
        members
    }
}

pub struct Collections {
    key: SigningKey,
    client: Client,
    state: nats::State,
    lease: Lease,
    peers: Arc<dyn Peers>,
    stop: CancellationToken,
    tasks: TaskTracker,
    running: Mutex<BTreeMap<String, Running>>,
    registry: Arc<Registry>,
    names: watch::Sender<BTreeSet<String>>,
}

impl fmt::Debug for Collections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Collections").field(&*self.names.borrow()).finish()
    }
}

impl Collections {
    /// Starts without any collection, and does no IO.
    pub fn start(
        key: SigningKey,
        client: Client,
        state: nats::State,
        lease: Lease,
        peers: Arc<dyn Peers>,
        stop: CancellationToken,
    ) -> Arc<Self> {
        Arc::new(Self {
            key,
            client,
            state,
            lease,
            peers,
            stop: stop.child_token(),
            tasks: TaskTracker::new(),
            running: Mutex::default(),
            registry: Arc::default(),
            names: watch::Sender::default(),
        })
    }

    /// Starts, redefines and stops collections to match the specs. Stopping one deletes nothing.
    pub fn reconcile(&self, specs: Vec<Spec>) {
        let names: BTreeSet<_> = specs.iter().map(|spec| spec.name.clone()).collect();
        let mut running = self.running.lock();
        let mut is_changed = !running.keys().eq(&names);
        running.retain(|name, _| names.contains(name));
        for spec in specs {
            match running.get(&spec.name) {
                Some(running) => is_changed |= running.collection.redefine(spec),
                None => drop(running.insert(spec.name.clone(), self.spawn(spec))),
            }
        }
        if is_changed {
            let handles = running.iter().map(|(name, running)| (name.clone(), running.collection.clone()));
            *self.registry.write() = handles.collect();
            self.names.send_replace(names);
        }
    }

    fn spawn(&self, spec: Spec) -> Running {
        let store = Store::new(&self.client, &self.state, &spec.name, self.lease.clone());
        let node = self.key.verifying_key().into();
        let (collection, requests) = Collection::new(spec, node, store, Arc::downgrade(&self.registry));
        let stop = self.stop.child_token();
        let sync = Arc::<sync::State>::default();
        self.tasks.spawn(worker::run(collection.clone(), self.key.clone(), requests, stop.clone()));
        let anti_entropy = sync::run(collection.clone(), sync.clone(), self.peers.clone());
        self.tasks.spawn(stop.clone().run_until_cancelled_owned(anti_entropy));
        Running { collection, sync, _stop: stop.drop_guard() }
    }

    pub fn get(&self, name: &str) -> Option<Collection> {
        self.registry.read().get(name).cloned()
    }

    /// The names of the collections. It also notifies when one is redefined.
    pub fn names(&self) -> watch::Receiver<BTreeSet<String>> {
        self.names.subscribe()
    }

    /// Every collection's status, by name. Does no IO.
    pub fn status(&self) -> Vec<CollectionStatus> {
        let describe = |(name, running): (&String, &Running)| {
            let status = running.collection.status();
            let members = running.members(&status);
            CollectionStatus {
                name: name.clone(),
                state: status.state,
                error: status.error,
                recovery: status.recovery,
                full: status.blocked.or(status.shortage.map(|it| it.cause)).map(|cause| cause.to_string()),
                has_stale_reads: status.has_stale_reads,
                purge_failure: status.purge_failure,
                history: status.history,
                entities: status.entities,
                hidden: status.hidden,
                deltas: status.deltas.values().sum(),
                rejected: status.rejected,
                last_rejection: status.last_rejection,
                rebuilds: status.rebuilds,
                view_repairs: status.view_repairs,
                writes: status.writes,
                members,
            }
        };
        self.running.lock().iter().map(describe).collect()
    }

    /// Responds to a peer's anti-entropy request.
    pub async fn serve(&self, peer: PublicKey, request: Bytes) -> Bytes {
        let find =
            |name: &str| self.running.lock().get(name).map(|found| (found.collection.clone(), found.sync.clone()));
        sync::serve(peer, request, find).await
    }

    /// Stops every collection, after at most two seconds for its last checkpoint.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}
