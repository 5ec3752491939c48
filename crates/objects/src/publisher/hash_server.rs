//! Sends a peer the hashes of an object's blocks, with a proof against the object's hash. The peer compares them with
//! its older version, and fetches only the changed blocks (a delta transfer). The hashes come from the outboard, the
//! object's BLAKE3 hash tree. Access and limits are those of the content.

use futures_util::future::BoxFuture;
use rhio_blobs::blocks;
use rhio_core::id::PublicKey;
use rhio_net::connection::Connection;
use rhio_net::links::Incoming;
use rhio_net::protocol::delta::{HashRequest, Proof};
use rhio_net::rpc;
use rhio_net::stream::{FrameWriter, StreamError};
use rhio_replication::runtime::timeouts::{FRAME_TIMEOUT, RESPONSE_TIMEOUT};
use tokio::time::timeout;
use tracing::debug;

use super::content_server::{Admitted, BlobError, admit, handle_read_error};
use super::{hashing, redirect};
use crate::context::Context;

/// Responds to one request. A refusal resets the stream with its reason.
pub fn serve(cx: &Context, incoming: Incoming) -> BoxFuture<'_, Result<(), StreamError>> {
    Box::pin(async move {
        let Incoming { peer, mut writer, mut reader, connection } = incoming;
        let request =
            timeout(RESPONSE_TIMEOUT, rpc::receive(&mut reader)).await.map_err(|_| StreamError::Timeout)??;
        let responded = tokio::select! {
            biased;
            responded = timeout(FRAME_TIMEOUT, respond(cx, peer, &connection, request, &mut writer)) => responded,
            // The peer keeps its side open for as long as it waits.
            _ = reader.next() => Ok(Err(BlobError::Cancelled)),
        };
        match responded.unwrap_or(Err(StreamError::Timeout.into())) {
            Ok(()) => writer.finish().await,
            Err(error) => {
                debug!(peer = %peer, %error, "failed to serve block hashes");
                writer.reset(error.code());
            }
        }
        Ok(())
    })
}

async fn respond(
    cx: &Context,
    peer: PublicKey,
    connection: &Connection,
    request: HashRequest,
    writer: &mut FrameWriter,
) -> Result<(), BlobError> {
    let HashRequest { hash, blocks, priority } = request;
    let lane = connection.schedule_response(priority, 0);
    let Admitted { publication, location, flow: _flow, permit: _permit } =
        admit(cx, peer, priority, &lane, &hash).await?;
    let publication = publication.as_deref();
    // There is no publication if this node only forwards the object. A publisher at its limit of direct subscribers
    // refuses a large object, so that the peer fetches it from another subscriber.
    if publication.is_some_and(|of| redirect::should_redirect(cx, of, peer, hash, location.size)) {
        return Err(BlobError::FanOutLimit);
    }
    let proof = match hashing::outboard(&cx.store, &location, hash).await {
        Ok(outboard) => blocks::prove(&outboard, blocks).map_err(BlobError::from),
        Err(error) => Err(error.into()),
    };
    match proof {
        Ok(proof) => Ok(rpc::send(writer, &Proof(proof.into())).await?),
        Err(error) => Err(handle_read_error(cx, publication, &location, &hash, error).await),
    }
}
