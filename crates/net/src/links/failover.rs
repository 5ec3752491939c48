//! Detects and replaces connections that no longer work.
//!
//! When a peer's process is replaced, by a standby instance or by a restart, the lost connection is recorded, so that
//! dials are more aggressive for a while. An old connection that is dead while a new one works is closed.
//!
//! A probe detects a connection that only receives. When the accepting node's address changes, NAT traversal opens a
//! path to the new address. iroh switches only to a path with a lower RTT, so it may close the new path and keep
//! sending to the old address. The peer's packets still arrive and reset the idle timeout, so the connection would hang
//! for over 20 s.

use std::time::Duration;

use futures_util::StreamExt;
use iroh::endpoint::{PathEvent, SendStream};
use rhio_core::id::PublicKey;
use rhio_core::wire::CloseCode;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::{Links, MAX_LINKS};
use crate::congestion::keep_alive::IDLE_TIMEOUT;
use crate::connection::Connection;
use crate::endpoint::port_search::DialUrgency;
use crate::quic::Quic;

/// For this long after a connection is lost, dials try other source ports more eagerly and have a short backoff.
const FAILOVER_WINDOW: Duration = Duration::from_secs(10);
/// How many consecutive losses restart that period. A peer that keeps closing its connections gets the usual backoff.
const MAX_LOSSES: u32 = 16;
/// How long an older connection may ignore a probe, on top of a few round trips.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The last time a peer shut down or went silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ConnectionLoss {
    at: Instant,
    in_a_row: u32,
}

impl Links {
    pub(super) fn record_loss(&self, peer: PublicKey) {
        let mut losses = self.inner.losses.lock();
        losses.retain(|_, loss| loss.at.elapsed() < FAILOVER_WINDOW);
        let in_a_row = losses.get(&peer).map_or(1, |loss| loss.in_a_row + 1);
        if in_a_row <= MAX_LOSSES && losses.len() < MAX_LINKS {
            losses.insert(peer, ConnectionLoss { at: Instant::now(), in_a_row });
        }
    }

    pub(super) fn recent_loss(&self, peer: &PublicKey) -> Option<ConnectionLoss> {
        let losses = self.inner.losses.lock();
        losses.get(peer).copied().filter(|loss| loss.at.elapsed() < FAILOVER_WINDOW)
    }

    /// Waits for a loss after `known`.
    pub(super) async fn next_loss(&self, peer: &PublicKey, known: Option<ConnectionLoss>) {
        let mut changed = self.changes();
        while self.recent_loss(peer).is_none_or(|loss| Some(loss) == known) {
            let _ = changed.changed().await;
        }
    }

    /// The urgency of a dial that has not failed before.
    pub(super) fn urgency(&self, peer: &PublicKey) -> DialUrgency {
        if self.recent_loss(peer).is_some() && !self.is_metered(peer) {
            DialUrgency::Failover
        } else {
            DialUrgency::Normal
        }
    }

    /// Returns when the connection fails a probe after a change of its paths or of this node's network.
    pub(super) async fn until_stalled(&self, connection: &Connection) {
        // A plain connection migrates, but only at the node that has dialled it.
        let is_pinned = connection.is_metered() && matches!(connection.quic, Quic::Iroh(_));
        let stranded = async {
            let mut network = self.inner.network.local_network();
            loop {
                self.inner.network.local_network_changed(&network).await;
                network = self.inner.network.local_network();
                if !probe(connection).await {
                    return;
                }
            }
        };
        tokio::select! {
            () = until_unacknowledged(connection) => {}
            () = stranded, if is_pinned => {}
        }
    }

    /// Closes `older` if it is dead while the peer responds on `newer`. Otherwise requests would use it until its idle timeout.
    pub(super) fn close_if_dead(&self, peer: PublicKey, older: Connection, newer: Connection) {
        self.inner.tasks.spawn(self.inner.stop.clone().run_until_cancelled_owned(async move {
            if is_dead(&older, &newer).await && older.close_reason().is_none() {
                debug!(peer = %peer, "closing an unresponsive connection; the peer has a newer one");
                older.close(CloseCode::Superseded);
            }
        }));
    }
}

async fn is_dead(older: &Connection, newer: &Connection) -> bool {
    let received = || older.quic.stats().udp_rx.datagrams;
    let before = received();
    let rtt = older.quic.max_rtt();
    let Ok(Some(_probe)) = timeout(PROBE_TIMEOUT, send_probe(older)).await else { return false };
    sleep(PROBE_TIMEOUT + 4 * rtt).await;
    // The round trip on the newer connection rules out that either process was merely stalled.
    received() == before && probe(newer).await && newer.close_reason().is_none() && received() == before
}

/// Probes the connection whenever one of its paths closes. Returns when a probe gets no acknowledgement within the idle timeout.
async fn until_unacknowledged(connection: &Connection) {
    let Quic::Iroh(quic) = &connection.quic else { return std::future::pending().await };
    let mut events = quic.path_events();
    while let Some(event) = events.next().await {
        if matches!(event, PathEvent::Closed { .. } | PathEvent::Lagged { .. }) && !probe(connection).await {
            return;
        }
    }
    // The connection has ended by itself.
    std::future::pending().await
}

/// Sends an empty stream, which every node ignores. `None` when the connection has ended.
async fn send_probe(connection: &Connection) -> Option<SendStream> {
    let (mut send, _receive) = connection.open_bi().await.ok()?;
    // Ahead of bulk data on a slow link. Either call fails only when the connection has ended.
    send.set_priority(i32::MAX).and_then(|()| send.finish()).ok()?;
    Some(send)
}

/// Waits for the acknowledgement of a probe. Returns `false` on timeout.
pub(super) async fn probe(connection: &Connection) -> bool {
    let Some(send) = send_probe(connection).await else { return true };
    tokio::time::timeout(IDLE_TIMEOUT, send.stopped()).await.is_ok()
}
