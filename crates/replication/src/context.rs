//! The state that a node's replication tasks share. They replicate logs: an author's chains of signed operations.

use std::sync::Arc;

use p2panda_core::SigningKey;
use rhio_core::id::PublicKey;
use rhio_core::settings::router::Forwarding;
use rhio_nats::state::StateStore;
use rhio_net::discovery::gossip::Gossip;
use rhio_net::links::Links;
use rhio_net::links::report::ConnectionFailure;
use rhio_net::relay::failure::{FailureKind, RelayFailure};

use super::grants::Grants;
use super::instances::Instances;
use super::logs::forks::Forks;
use super::notices::store::NoticeStore;
use super::peer_clocks::PeerClocks;
use super::receipt_store::Receipts;
use crate::runtime::barrier::Barrier;
use crate::runtime::log_throttle::LogThrottle;
use crate::runtime::quotas::Quotas;
use crate::status::diagnostic::{Diagnostic, ErrorCode};

pub struct Context {
    pub me: PublicKey,
    pub key: SigningKey,
    /// The JetStream stream in which this node stores logs and checkpoints.
    pub state: Arc<StateStore>,
    /// The QUIC connections to peers.
    pub links: Links,
    pub gossip: Arc<Gossip>,
    /// Authors' signed statements of who may read their logs from other nodes.
    pub grants: Arc<Grants>,
    /// Proofs that an author has signed two versions of a log.
    pub forks: Forks,
    /// Detects several processes that use one peer's key.
    pub instances: Instances,
    pub clocks: PeerClocks,
    /// Warnings about what publications do not deliver.
    pub notices: NoticeStore,
    /// Subscribers' signed statements of what they store.
    pub receipts: Receipts,
    pub forwarding: Forwarding,
    /// Limits the sessions that serve old operations from the state stream.
    pub catch_ups: Quotas,
    /// Stops the subscriptions to an author while it recovers its own log from this node.
    pub recovery: Barrier,
    /// Limits log lines about rejected requests.
    pub log_throttle: LogThrottle,
}

impl Context {
    pub fn short_name(&self, peer: &PublicKey) -> String {
        self.links.name(peer).unwrap_or_else(|| peer.short())
    }

    /// The TLS or proxy error that keeps this node from its relays. It explains a failed dial better than UDP does.
    pub fn relay_fault(&self) -> Option<RelayFailure> {
        let mut failures = self.links.relay_failures().into_iter();
        failures.find(|failure| matches!(failure.kind, FailureKind::Tls | FailureKind::Proxy))
    }

    /// Explains why there is no connection to `peer`.
    pub fn unreachable(&self, peer: &PublicKey) -> Diagnostic {
        if self.links.is_refused_by(peer) { self.refused_by(peer) } else { self.not_connected(peer) }
    }

    pub fn refused_by(&self, peer: &PublicKey) -> Diagnostic {
        let me = self.me;
        let peer = self.title(peer);
        let message =
            format!("peer {peer} refused the connection: its 'nodes' does not list this node's public key {me}");
        Diagnostic::new(ErrorCode::PeerRefusesConnection, message)
    }

    /// Like [`Self::unreachable`], but never reports a refusal by the peer.
    pub fn not_connected(&self, peer: &PublicKey) -> Diagnostic {
        let message = format!("not connected to peer {}", self.title(peer));
        if self.links.is_outdated(peer) {
            Diagnostic::new(ErrorCode::PeerTooOld, format!("{message}: {}", ConnectionFailure::Outdated))
        } else if let Some(failure) = self.relay_fault() {
            Diagnostic::new(failure.kind.into(), format!("{message}: {failure}"))
        } else if self.links.can_dial(peer) {
            Diagnostic::new(ErrorCode::NotConnected, message)
        } else {
            Diagnostic::new(ErrorCode::NoAddress, format!("{message}: no address is known for it"))
        }
    }

    /// A peer's name, or else its key.
    fn title(&self, peer: &PublicKey) -> String {
        self.links.name(peer).unwrap_or_else(|| peer.to_string())
    }
}
