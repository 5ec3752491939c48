//! Opens the QUIC stream on which an object's content is requested from a peer, with the compression and priority that
//! the peer supports. One rhio frame selects those, and the iroh-blobs protocol follows.

use std::ops::Range;
use std::sync::Arc;

use rhio_blobs::chunks::{ChunkReader, RecvStream};
use rhio_blobs::fetch::{Fetch, fetch_assembling};
use rhio_blobs::outboard::Assembly;
use rhio_blobs::serve::SendStream;
use rhio_core::id::BlobHash;
use rhio_core::wire::Frame;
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
    /// Counts the bytes that compression saves. Set if the response comes in chunks that may be compressed.
    savings: Option<Savings>,
}

impl Response {
    /// The bytes of the iroh-blobs response.
    pub fn into_body(self) -> Result<impl RecvStream, TransferError> {
        let recv = self.frames.into_stream()?;
        Ok(match self.savings {
            Some(savings) => ChunkReader::new(recv, move |bytes| savings.add(SavingMethod::Compression, bytes)),
            None => ChunkReader::unframed(recv),
        })
    }
}

/// Opens a content stream, without waiting for the peer's capabilities. The caller sends the iroh-blobs request.
pub async fn open(
    connection: &Connection,
    priority: Priority,
) -> Result<(impl SendStream + use<>, Response), TransferError> {
    let supports = |name| connection.capabilities().is_some_and(|all| all.contains(name));
    let is_chunked = supports(content::ZSTD_CAPABILITY);
    // A plain `Blob` request is served at the lowest priority, `History`, which is that of a backlog.
    let opening = async {
        let (mut writer, frames) = stream::open(connection).await?;
        if is_chunked {
            writer.send_extension(content::ZSTD_REQUEST, &content::encode(priority)).await?;
        } else if supports(content::CAPABILITY) && priority > Priority::History {
            writer.send_extension(content::REQUEST, &content::encode(priority)).await?;
        } else {
            writer.send(&Frame::Blob).await?;
        }
        let savings = is_chunked.then(|| connection.savings().clone());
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
    Ok(fetch_assembling(response.into_body()?, send, hash, size, range, assembly))
}

/// The timeout for a response about content. When it expires, the request fails with [`TransferError::Stalled`].
pub fn idle_timeout() -> IdleTimeout {
    IdleTimeout::new(stall_timeout(), stall_timeout() * MAX_STALLS)
}
