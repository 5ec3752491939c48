//! Follows a connection from a relay to a direct path, and back.

use std::sync::atomic::Ordering;

use futures_util::StreamExt as _;
use rhio_core::id::PublicKey;

use super::{Direction, Links};
use crate::connection::Connection;

impl Links {
    /// Tells congestion control which kind of path is in use. A metered connection that this node has dialled is replaced
    /// when it first leaves the relay, because iroh would keep both paths alive. Returns once the connection has ended.
    pub(super) async fn follow_paths(&self, peer: PublicKey, connection: &Connection, dialled: bool) {
        let mut changes = connection.quic.path_changes();
        let mut is_replaceable = dialled && connection.is_metered() && connection.quic.is_relayed();
        loop {
            let is_relayed = connection.quic.is_relayed();
            connection.send_state.is_relayed.store(is_relayed, Ordering::Relaxed);
            if !is_relayed && std::mem::take(&mut is_replaceable) {
                let preferred = self.inner.network.prefer_plain(connection.clone()).await;
                if preferred.id() != connection.id() {
                    self.register(peer, preferred, Direction::Outbound);
                }
            }
            if changes.next().await.is_none() {
                return;
            }
        }
    }
}
