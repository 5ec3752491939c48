//! Exchanges capabilities, the names of the optional protocol features that a node supports. Each side sends one frame
//! on a unidirectional stream as soon as it has accepted the peer's key. Its first requests go out at the same time, so
//! replication waits for nothing.

use iroh::endpoint::{ReadError, ReadToEndError};
use rhio_core::codec::DecodeError;
use rhio_core::id::PublicKey;
use rhio_core::wire::CloseCode;
use tracing::{debug, warn};

use crate::connection::Connection;
use crate::protocol::{Capabilities, Version};

/// Sends this node's capabilities and records the peer's. Ends with the connection at the latest; callers of
/// [`Connection::supports`] have their own timeout.
pub(super) async fn exchange(peer: PublicKey, connection: &Connection, is_metered: bool) {
    if connection.version() < Version::V2 {
        return;
    }
    let record = async {
        match receive(connection).await {
            Ok(Some(capabilities)) => connection.set_capabilities(capabilities),
            Ok(None) => {}
            Err(error) => {
                warn!(
                    code = "peer_protocol_violation",
                    peer = %peer,
                    %error,
                    "peer violated the protocol; closing the connection; check its rhio version"
                );
                connection.close(CloseCode::Protocol);
            }
        }
    };
    tokio::join!(send(peer, connection, is_metered), record);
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

/// `None` when the connection ends first. A peer that resets the stream has no capabilities.
async fn receive(connection: &Connection) -> Result<Option<Capabilities>, DecodeError> {
    let Ok(mut stream) = connection.accept_uni().await else { return Ok(None) };
    match stream.read_to_end(Capabilities::MAX_FRAME_LEN).await {
        Ok(frame) => Capabilities::decode(frame.into()).map(Some),
        Err(ReadToEndError::TooLong) => Err(DecodeError::Invalid("length of the capabilities stream")),
        Err(ReadToEndError::Read(ReadError::Reset(_))) => Ok(Some(Capabilities::default())),
        Err(ReadToEndError::Read(_)) => Ok(None),
    }
}
