//! The content of a blob of which only the hash is known, on its way here: from one node, and from the next one where that
//! fails. Each byte is verified before it is handed on.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_api::CommandError;
use rhio_blobs::fetch::{Fetch, FetchError, fetch, fetch_whole};
use rhio_core::id::{BlobHash, PublicKey};
use rhio_net::connection::Connection;
use rhio_net::priority::Priority;
use tokio::sync::mpsc;

use super::source::Source;
use crate::objects::context::Context;
use crate::objects::writer::error::WriteError;
use crate::objects::writer::{content_stream, download};

/// Pieces that wait to be stored.
const AHEAD: usize = 16;

/// What has not been handed on yet.
pub(super) struct Arrival<'a> {
    cx: &'a Context,
    hash: BlobHash,
    /// Bytes of all of it, by the word of whoever was accepted first: what has another size does not have the hash.
    pub(super) size: u64,
    /// Whose word that is.
    measured: PublicKey,
    /// Who sends now.
    pub(super) peer: PublicKey,
    connection: Connection,
    body: Fetch,
    offset: u64,
    /// Who can be asked if that one fails.
    others: Vec<PublicKey>,
}

impl<'a> Arrival<'a> {
    /// Asks one node after the other, first who should know.
    ///
    /// # Errors
    /// When none of them gives it, in words.
    pub(super) async fn begin(cx: &'a Context, hash: BlobHash, first: PublicKey) -> Result<Self, String> {
        let connected =
            cx.replication.links.report().into_iter().filter(|peer| peer.live.is_some()).map(|peer| peer.peer);
        let mut others: Vec<PublicKey> = connected.collect();
        // The last one is asked first.
        others.sort_by_cached_key(|peer| (cx.blob_requests.trust(peer), *peer == first));
        let (asked, mut reason) = (others.len(), None);
        while let Some(peer) = others.pop() {
            match open(cx, peer, hash).await {
                Ok((connection, size, body)) => {
                    return Ok(Self { cx, hash, size, measured: peer, peer, connection, body, offset: 0, others });
                }
                Err(error) if error.is_unavailable() && !matches!(error, WriteError::Unread) => {}
                Err(error) => {
                    if is_doubtful(&error) {
                        cx.blob_requests.doubt(peer);
                    }
                    reason = Some(error.to_string());
                }
            }
        }
        Err(match reason {
            _ if asked == 0 => "no peer is connected".to_owned(),
            None => format!("none of the {asked} connected peers has the blob in a bucket that this node may read"),
            Some(reason) => format!("failed to fetch the blob from any of the {asked} connected peers: {reason}"),
        })
    }

    /// Hands on what comes, until all of it was taken, or nobody wants it any more.
    ///
    /// # Errors
    /// When nobody goes on with it, in words.
    pub(super) async fn feed(mut self, to: mpsc::Sender<Result<Bytes, String>>) -> Result<(), String> {
        loop {
            let error = match download::patiently(&self.connection, self.body.next()).await {
                Ok(Some(Ok(bytes))) => {
                    self.offset += bytes.len() as u64;
                    if to.send(Ok(bytes)).await.is_err() || self.offset == self.size {
                        return Ok(());
                    }
                    continue;
                }
                // Of an empty blob the hash is verified all the same.
                Ok(None) if self.offset == self.size => return Ok(()),
                Ok(None) => WriteError::Fetch(FetchError::Ended { offset: self.offset }),
                Ok(Some(Err(error))) => error.into(),
                Err(error) => error,
            };
            if is_doubtful(&error) {
                // Who says another size may be right.
                let is_size = matches!(error, WriteError::Fetch(FetchError::Size { .. }));
                self.cx.blob_requests.doubt(if is_size { self.measured } else { self.peer });
            }
            if let Err(reason) = self.change(&error).await {
                let _ = to.send(Err(reason.clone())).await;
                return Err(reason);
            }
        }
    }

    /// Has somebody else go on.
    async fn change(&mut self, failure: &WriteError) -> Result<(), String> {
        while let Some(peer) = self.others.pop() {
            let Some(connection) = self.cx.replication.links.get(&peer) else { continue };
            let Ok((send, response)) = content_stream::open(&connection, Priority::Live).await else { continue };
            if let Ok(recv) = response.into_body() {
                self.body = fetch(recv, send, self.hash, self.size, self.offset..self.size);
                (self.peer, self.connection) = (peer, connection);
                return Ok(());
            }
        }
        Err(format!("the transfer was interrupted after {} of {} bytes: {failure}", self.offset, self.size))
    }
}

/// Whether others are to be asked before a node that has failed so.
fn is_doubtful(error: &WriteError) -> bool {
    error.is_violation() || matches!(error, WriteError::Stalled)
}

/// Asks a node for all of a blob. Its first piece must have come: with a size that is made up, it hardly has the hash.
async fn open(cx: &Context, peer: PublicKey, hash: BlobHash) -> Result<(Connection, u64, Fetch), WriteError> {
    let connection = cx.replication.links.get(&peer).ok_or(WriteError::Nowhere)?;
    let (send, response) = content_stream::open(&connection, Priority::Live).await?;
    let recv = response.into_body()?;
    let asking = async {
        let (size, body) = fetch_whole(recv, send, hash).await?;
        let mut body = body.fuse();
        let first = body.next().await.transpose()?;
        let body: Fetch = Box::pin(stream::iter(first.map(Ok)).chain(body));
        Ok::<_, FetchError>((size, body))
    };
    let (size, body) = download::patiently(&connection, asking).await??;
    Ok((connection, size, body))
}

/// The content for an upload, and the channel that [`Arrival::feed`] fills it through.
pub(super) fn source(hash: BlobHash, size: u64) -> (mpsc::Sender<Result<Bytes, String>>, Source) {
    let (sender, mut pieces) = mpsc::channel::<Result<Bytes, String>>(AHEAD);
    let body = stream::poll_fn(move |cx| pieces.poll_recv(cx)).map_err(CommandError::unavailable).boxed();
    let wrong_size = CommandError::unavailable("the transfer ended early");
    (sender, Source { body, size: Some(size), hash: Some(hash), wrong_size })
}
