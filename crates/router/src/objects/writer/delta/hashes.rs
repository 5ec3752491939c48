//! Requests the block hashes of an object's new version from a peer, and verifies them against the object's hash. A
//! delta transfer compares them with the blocks of the local version, and downloads only those that differ.

use std::collections::BTreeSet;
use std::ops::Range;

use rhio_blobs::blocks::{BLOCK, BlockHashes};
use rhio_blobs::fetch::FetchError;
use rhio_net::connection::Connection;
use rhio_net::protocol::delta::{self, HashRequest, Proof};
use rhio_net::rpc;
use rhio_net::savings::Savings;
use tracing::debug;

use crate::objects::transfer::content_stream::idle_timeout;
use crate::objects::transfer::error::TransferError;
use crate::objects::writer::download::{RemoteContent, reject_content};

const _: () = assert!(rhio_core::objects::writer::delta::WINDOW <= delta::MAX_BLOCKS);

/// The verified hashes of a range of blocks.
pub(super) struct Window {
    pub hashes: BlockHashes,
    /// Counts the bytes that the peer which sent them did not have to send.
    pub savings: Savings,
}

/// Tries each source that has the capability. `None` if none delivers.
pub(super) async fn fetch(remote: &RemoteContent, blocks: Range<u64>) -> Option<Window> {
    let RemoteContent { subscription, wanted, put, priority } = remote;
    let mut tried = BTreeSet::new();
    loop {
        let mut source = subscription.sources.select(&tried, *wanted, (blocks.end - blocks.start) * 32)?;
        tried.insert(source.peer);
        if !source.connection.supports(delta::CAPABILITY).await {
            continue;
        }
        source.permit = source.connection.content_permit(*priority).await;
        match request(remote, &source.connection, blocks.clone()).await {
            Ok(hashes) => return Some(Window { hashes, savings: source.connection.savings().clone() }),
            Err(error) if error.is_violation() => reject_content(subscription, source.peer, &put.key, &error),
            Err(error) => {
                let span = subscription.status.span();
                let peer = source.peer;
                debug!(parent: span, peer = %peer, key = %put.key, %error, "failed to fetch block hashes from a peer");
                if matches!(error, TransferError::Stalled) {
                    subscription.sources.failed(peer);
                }
            }
        }
    }
}

async fn request(
    remote: &RemoteContent,
    connection: &Connection,
    blocks: Range<u64>,
) -> Result<BlockHashes, TransferError> {
    let request = HashRequest { hash: remote.put.hash, blocks, priority: remote.priority };
    let Proof(proof) =
        idle_timeout().run(connection, rpc::call(connection, &request)).await.ok_or(TransferError::Stalled)??;
    let violation = FetchError::Violation { offset: request.blocks.start * BLOCK };
    BlockHashes::verify(request.hash, remote.put.size, request.blocks, &proof).ok_or(violation.into())
}
