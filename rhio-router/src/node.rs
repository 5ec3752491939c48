//! What the node's tasks share.

use std::sync::Arc;
use std::time::Duration;

use p2panda_core::SigningKey;
use rhio_core::id::PublicKey;
use rhio_nats::client::Client;

use crate::blobs::named::wishes::Wishes;
use crate::blobs::store::Blobs;
use crate::budgets::Budgets;
use crate::forks::Forks;
use crate::forward::charters::Charters;
use crate::holdings::Holdings;
use crate::metrics::Metrics;
use crate::quiet::Quiet;
use crate::refused::Refused;
use crate::settings::Forwarding;
use crate::shares::Shares;
use crate::telemetry::Telemetry;
use crate::trouble::{Cause, Trouble};
use rhio_nats::state::StateStore;
use rhio_net::gossip::Gossip;
use rhio_net::links::Links;

pub use crate::times::{now_micros, now_millis};

/// The node. Shared by reference count.
#[derive(Clone)]
pub struct Node {
    /// Its public key.
    pub me: PublicKey,
    /// Its private key.
    pub key: SigningKey,
    /// The connection for everything but writing to local streams.
    pub client: Client,
    /// Its logs and cursors.
    pub state: Arc<StateStore>,
    /// Its connections.
    pub links: Links,
    /// What is counted for operators.
    pub metrics: Arc<Metrics>,
    /// Where batches are traced, when they are.
    pub telemetry: Telemetry,
    /// What it can serve.
    pub holdings: Arc<Holdings>,
    /// Its buckets.
    pub blobs: Arc<Blobs>,
    /// Blobs that messages have named.
    pub wishes: Arc<Wishes>,
    /// When the process started, in milliseconds since the Unix epoch.
    pub started: u64,
    /// Time between two listings of a bucket.
    pub poll_interval: Duration,
    /// How long an object must have been still before it is read.
    pub settle: Duration,
    /// What other nodes were refused.
    pub refused: Arc<Refused>,
    /// Bounds how many subscribers logs are read again for at once.
    pub catch_ups: Arc<Shares>,
    /// What its publications and subscriptions of messages share.
    pub budgets: Arc<Budgets>,
    /// Holds appliers still while an author takes its operations back.
    pub quiet: Arc<Quiet>,
    /// Access to destination streams, by name: shared, except while a subscription writes copied history.
    pub writers: Arc<Quiet<String>>,
    /// What authors let others do while they are away.
    pub charters: Arc<Charters>,
    /// Authors that have contradicted themselves.
    pub forks: Arc<Forks>,
    /// What nodes tell each other of nodes.
    pub gossip: Arc<Gossip>,
    /// What this node does for others, and lets others do for it.
    pub forwarding: Forwarding,
}

impl Node {
    /// The NATS server that this node's streams depend on; another one after every restart of the server.
    pub fn server_id(&self) -> String {
        self.client.server_id()
    }

    /// Who vouches for what the state stream has acknowledged: the server that keeps it, or the replicas of that stream
    /// together, which are the same whichever of them is started anew.
    pub fn keeper(&self) -> String {
        self.state.keeper(self.server_id())
    }

    /// Why a peer is out of reach.
    pub fn unreached(&self, peer: &PublicKey, refused: bool) -> Trouble {
        let (cause, words) = if refused {
            let words = format!(
                "peer {peer} refused the connection: its 'nodes' does not list this node's public key {}",
                self.me
            );
            (Cause::RefusesUs, words)
        } else if self.links.can_dial(peer) {
            (Cause::NotConnected, format!("not connected to peer {peer}"))
        } else {
            let words = format!("not connected to peer {peer}: no address is known for it");
            (Cause::NoAddress, words)
        };
        Trouble::new(cause, words)
    }
}
