//! Detects a connection that only receives.
//!
//! When the accepting node's address changes, NAT traversal opens a path to the new address. iroh switches only to a path with a
//! lower RTT, so it may close the new path and keep sending to the old address. The peer's packets still arrive and reset the
//! idle timeout, so the connection would hang for over 20 s.

use futures_util::StreamExt;
use iroh::endpoint::{PathEvent, SendStream};

use crate::congestion::windows::IDLE_TIMEOUT;
use crate::connection::Connection;

/// Probes the connection whenever one of its paths closes. Returns when a probe gets no acknowledgement within the idle timeout.
pub(super) async fn until_unacknowledged(connection: &Connection) {
    let mut events = connection.quic.path_events();
    while let Some(event) = events.next().await {
        if matches!(event, PathEvent::Closed { .. } | PathEvent::Lagged { .. }) && !probe(connection).await {
            return;
        }
    }
    // The connection has ended by itself.
    std::future::pending().await
}

/// Sends an empty stream, which every node ignores. `None` when the connection has ended.
pub(super) async fn send(connection: &Connection) -> Option<SendStream> {
    let (mut send, _receive) = connection.open_bi().await.ok()?;
    // Ahead of bulk data on a slow link. Either call fails only when the connection has ended.
    send.set_priority(i32::MAX).and_then(|()| send.finish()).ok()?;
    Some(send)
}

/// Waits for the acknowledgement of a probe. Returns `false` on timeout.
pub(super) async fn probe(connection: &Connection) -> bool {
    let Some(send) = send(connection).await else { return true };
    tokio::time::timeout(IDLE_TIMEOUT, send.stopped()).await.is_ok()
}
