//! Opens the QUIC stream on which an object's content is requested from a peer. One rhio frame sets the priority, and
//! the iroh-blobs protocol follows. The response comes in chunks that may be compressed.

use std::ops::Range;
use std::sync::Arc;

use rhio_blobs::chunks::{ChunkReader, RecvStream};
use rhio_blobs::fetch::{Fetch, fetch};
use rhio_blobs::outboard::Assembly;
use rhio_blobs::serve::SendStream;
use rhio_core::id::BlobHash;
use rhio_net::connection::Connection;
use rhio_net::priority::Priority;
use rhio_net::protocol::content;
use rhio_net::rpc::IdleTimeout;
use rhio_net::savings::{SavingMethod, Savings};
use rhio_net::stream::{self, FrameReader};
use rhio_replication::runtime::timeouts::within;

use super::error::{TransferError, stall_timeout};

/// A request times out after this many [`stall_timeout`] periods, even if the connection carries other data.
const MAX_STALLS: u32 = 10;

/// The receiving half of a content stream.
pub struct Response {
    /// For the status frames that precede the response to a user request.
    pub frames: FrameReader,
    /// Counts the bytes that compression saves.
    savings: Savings,
}

impl Response {
    /// The bytes of the iroh-blobs response.
    pub fn into_body(self) -> Result<impl RecvStream, TransferError> {
        let recv = self.frames.into_stream()?;
        Ok(ChunkReader::new(recv, move |bytes| self.savings.add(SavingMethod::Compression, bytes)))
    }
}

/// Opens a content stream. The caller sends the iroh-blobs request.
pub async fn open(
    connection: &Connection,
    priority: Priority,
) -> Result<(impl SendStream + use<>, Response), TransferError> {
    let opening = async {
        let (mut writer, frames) = stream::open(connection).await?;
        writer.send_extension(content::ZSTD_REQUEST, &content::encode(priority)).await?;
        let savings = connection.savings().clone();
        Ok((writer.into_stream()?, Response { frames, savings }))
    };
    within(stall_timeout(), opening).await
}

/// Opens a stream for a range of a blob. The request is sent when the result is first polled. `assembly` builds the
/// outboard (the hash tree) from the verified content.
pub async fn fetch_range(
    connection: &Connection,
    priority: Priority,
    hash: BlobHash,
    size: u64,
    range: Range<u64>,
    assembly: Option<Arc<Assembly>>,
) -> Result<Fetch, TransferError> {
    let (send, response) = open(connection, priority).await?;
    Ok(fetch(response.into_body()?, send, hash, size, range, assembly))
}

/// The timeout for a response about content. When it expires, the request fails with [`TransferError::Stalled`].
pub fn idle_timeout() -> IdleTimeout {
    IdleTimeout::new(stall_timeout(), stall_timeout() * MAX_STALLS)
}
