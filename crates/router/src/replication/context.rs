//! The state that the log server, the log client and their background tasks share.

use std::sync::Arc;

use p2panda_core::SigningKey;
use rhio_core::id::PublicKey;
use rhio_core::settings::router::Forwarding;
use rhio_nats::state::StateStore;
use rhio_net::discovery::gossip::Gossip;
use rhio_net::links::Links;

use super::grants::Grants;
use super::instances::Instances;
use super::logs::forks::Forks;
use super::notices::store::NoticeStore;
use super::receipt_store::Receipts;
use crate::runtime::barrier::Barrier;
use crate::runtime::log_throttle::LogThrottle;
use crate::runtime::quotas::Quotas;
use crate::status::diagnostic::{Diagnostic, ErrorCode};

/// This node's identity, its peers, and what it knows of their logs.
pub struct Context {
    pub me: PublicKey,
    pub key: SigningKey,
    pub state: Arc<StateStore>,
    pub links: Links,
    pub gossip: Arc<Gossip>,
    pub grants: Arc<Grants>,
    pub forks: Forks,
    pub instances: Instances,
    pub notices: NoticeStore,
    pub receipts: Receipts,
    pub forwarding: Forwarding,
    /// Limits the sessions that re-read a log.
    pub catch_ups: Quotas,
    /// Stops an author's subscriptions while it recovers its log from this node.
    pub recovery: Barrier,
    /// Limits log lines about rejected requests.
    pub log_throttle: LogThrottle,
}

impl Context {
    /// A peer's name, or else its abbreviated key.
    pub fn short_name(&self, peer: &PublicKey) -> String {
        self.links.name(peer).unwrap_or_else(|| peer.short())
    }

    /// Explains why a peer is unreachable.
    pub fn unreachable(&self, peer: &PublicKey, refused: bool) -> Diagnostic {
        if refused {
            let me = self.me;
            let message =
                format!("peer {peer} refused the connection: its 'nodes' does not list this node's public key {me}");
            Diagnostic::new(ErrorCode::RefusesUs, message)
        } else if self.links.can_dial(peer) {
            Diagnostic::new(ErrorCode::NotConnected, format!("not connected to peer {peer}"))
        } else {
            Diagnostic::new(ErrorCode::NoAddress, format!("not connected to peer {peer}: no address is known for it"))
        }
    }
}
