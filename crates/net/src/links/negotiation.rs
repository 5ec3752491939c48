//! Exchanges capabilities, the names of the protocol features that a node supports. Each side sends one frame on a
//! unidirectional stream as soon as it has accepted the peer's key. Its first requests go out at the same time, so
//! replication waits for nothing.

use rhio_core::id::PublicKey;
use rhio_core::wire::CloseCode;
use tracing::{debug, warn};

use crate::connection::Connection;
use crate::protocol::Capabilities;

/// Sends this node's capabilities and records the peer's. Ends with the connection at the latest.
pub(super) async fn exchange(peer: PublicKey, connection: &Connection, is_metered: bool) {
    if connection.is_outdated() {
        return;
    }
    let (_, received) = tokio::join!(send(peer, connection, is_metered), connection.receive_capabilities());
    if let Err(error) = received {
        warn!(
            code = "peer_protocol_violation",
            peer = %peer,
            %error,
            "peer violated the protocol; closing the connection; check its rhio version"
        );
        connection.close(CloseCode::Protocol);
    }
}

async fn send(peer: PublicKey, connection: &Connection, is_metered: bool) {
    let Ok(mut stream) = connection.open_uni().await else { return };
    // Ahead of requests and bulk data. This fails only when the write does too.
    let _ = stream.set_priority(i32::MAX);
    // Dropping the stream finishes it.
    if let Err(error) = stream.write_chunk(Capabilities::local().with_metered(is_metered).encode()).await {
        debug!(peer = %peer, %error, "failed to send capabilities");
    }
}
