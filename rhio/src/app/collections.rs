//! Starts and reconfigures the collections: sets of JSON documents that several member nodes write, as signed deltas in a
//! stream. Each configured one becomes a spec for `rhio_collections` (the engine), a publication of this node's deltas, and a
//! subscription to each other member's.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use rhio_api::model::CollectionStatus;
use rhio_collections::store::{Store, deltas_stream, published_filter};
use rhio_collections::{Collections, Member, Spec};
use rhio_config::{Collection, Config, DEFAULT_MAX_DIRECT, Node, PeerRef, PublishSubject, SubscribeSubject};
use rhio_core::id::PublicKey;
use rhio_core::settings::router::DesiredEntries;
use rhio_core::subject::Filter;
use rhio_crdt::Schema;
use rhio_nats::client::Client;
use rhio_nats::lease::Lease;
use tokio::sync::watch;
use tracing::debug;

/// How long replication waits for the streams of new collections.
const CREATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The peers and entries for the router, with those of the collections. Their names have a character that a configured
/// name cannot have.
pub fn desired(config: &Config, me: PublicKey) -> DesiredEntries {
    let mut desired = config.desired();
    for Collection { name, members, .. } in config.all_collections() {
        let others: Vec<_> = members.into_iter().filter(|member| !config.is_own(member, Some(me))).collect();
        let (Ok(subject), false) = (Filter::parse(&published_filter(&name)), others.is_empty()) else { continue };
        let stream = deltas_stream(&name);
        desired.repaired_streams.push(stream.clone());
        desired.subscribe.nats_subjects.extend(others.iter().map(|member| SubscribeSubject {
            name: Some(format!("{name}@{}", config.title(member))),
            pattern: None,
            subject: subject.clone(),
            source_stream: None,
            stream: stream.clone(),
            author: member.clone(),
            missing: Default::default(),
            start: Default::default(),
            subjects: Default::default(),
            writes: Default::default(),
            create: None,
            consumers: Default::default(),
            paused: false,
        }));
        desired.publish.nats_subjects.push(PublishSubject {
            name: Some(format!("{name}@self")),
            pattern: None,
            subject,
            stream,
            allow: Some(others),
            max_direct: DEFAULT_MAX_DIRECT,
            signatures: Default::default(),
            consumers: Default::default(),
        });
    }
    desired
}

/// `nodes` has the configured and the joined peers.
fn specs(config: &Config, me: PublicKey, nodes: &[Node]) -> Vec<Spec> {
    let member = |peer: &PeerRef| {
        let key = peer.resolve(nodes);
        let name = nodes.iter().find(|node| Some(node.public_key) == key).and_then(|node| node.name.clone());
        Member { name: name.unwrap_or_else(|| peer.to_string()), key }
    };
    let others = |peers: &[PeerRef]| peers.iter().filter(|peer| !config.is_own(peer, Some(me))).map(member).collect();
    let spec = |entry: Collection| Spec {
        node_name: config.name.clone().unwrap_or_else(|| me.to_string()),
        members: others(&entry.members),
        former_members: others(&entry.former_members),
        schema: entry.schema.and_then(|schema| Schema::compile(&schema).ok()),
        resolvers: entry.resolvers,
        ..Spec::new(entry.name)
    };
    config.all_collections().into_iter().map(spec).collect()
}

/// Creates the streams of the collections that do not run yet, so that the router finds them. The engine retries and
/// reports what fails here.
pub async fn create_streams(config: &Config, client: &Client, lease: &Lease, running: Option<&Collections>) {
    let create = async |Collection { name, .. }| {
        let store = Store::new(client, &config.nats.state, &name, lease.clone());
        let created = tokio::time::timeout(CREATE_TIMEOUT, store.ensure()).await;
        if !matches!(created, Ok(Ok(()))) {
            debug!(collection = name, "the streams of a collection are not ready");
        }
    };
    let is_new = |entry: &Collection| running.is_none_or(|running| running.get(&entry.name).is_none());
    join_all(config.all_collections().into_iter().filter(is_new).map(create)).await;
}

/// The delta streams that hold data and stay configured. Settings that lead to a NATS without them are likely a mistake.
pub fn streams_in_use(config: &Config, running: &[CollectionStatus]) -> Vec<String> {
    let has_data = |entry: &Collection| running.iter().any(|status| status.name == entry.name && status.deltas > 0);
    config.all_collections().into_iter().filter(has_data).map(|entry| deltas_stream(&entry.name)).collect()
}

/// Keeps the engine's specs in line with the configuration and the joined peers.
pub struct Reconciler {
    collections: Arc<Collections>,
    me: PublicKey,
    nodes: watch::Receiver<Vec<Node>>,
    /// Locked during a whole reconciliation, so that a reload and a join cannot interleave.
    config: Mutex<Config>,
}

impl Reconciler {
    pub fn new(collections: Arc<Collections>, me: PublicKey, nodes: watch::Receiver<Vec<Node>>) -> Self {
        Self { collections, me, nodes, config: Mutex::default() }
    }

    /// The router must have this configuration already.
    pub fn configure(&self, config: &Config) {
        self.update(|current| current.clone_from(config));
    }

    /// Follows joins and removals of peers, until dropped.
    pub async fn run(self: Arc<Self>) {
        let mut nodes = self.nodes.clone();
        while nodes.changed().await.is_ok() {
            self.update(|_| {});
        }
    }

    fn update(&self, change: impl FnOnce(&mut Config)) {
        let mut config = self.config.lock();
        change(&mut config);
        let nodes = self.nodes.borrow().clone();
        self.collections.reconcile(specs(&config, self.me, &nodes));
    }
}
