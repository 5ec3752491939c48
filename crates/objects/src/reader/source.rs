//! One request for a range of an object, to the local bucket or to a peer, for a user's read. It yields pieces: chunks
//! that are verified against the object's hash. The serving side needs the object's hash tree (outboard) for that, and
//! a peer sends status frames while it rebuilds one.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use rhio_blobs::fetch::Fetch;
use rhio_blobs::serve::{BlobLocation, LocalRead};
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::object::ObjectKey;
use rhio_net::connection::Connection;
use rhio_net::priority::{Priority, StreamPermit};
use rhio_net::protocol::content;
use rhio_net::stream::StreamError;
use rhio_replication::client::source_selection::CONNECT_TIMEOUT;

use super::failure::Failure;
use crate::context::Context;
use crate::publication::Location;
use crate::publisher::content_server::{self, BlobError};
use crate::publisher::hashing;
use crate::transfer::content_stream::{self, idle_timeout};
use crate::transfer::error::TransferError;

/// An object of a bucket that this node publishes or subscribes to.
pub struct RequestedObject {
    pub author: PublicKey,
    /// The author's name for the bucket.
    pub bucket: String,
    pub key: ObjectKey,
    pub hash: BlobHash,
    pub size: u64,
    /// Whether a local bucket should have it.
    pub is_local: bool,
}

pub type Delivered = (Source, Bytes);

/// An open request. Dropping it cancels the request.
pub enum Source {
    Local(Box<LocalRead>, Location),
    Peer { connection: Connection, body: Fetch, _permit: Option<StreamPermit> },
}

impl Source {
    pub async fn local(
        cx: &Context,
        object: &RequestedObject,
        location: Location,
        range: Range<u64>,
    ) -> Result<Delivered, Failure> {
        let opening = async {
            let outboard = hashing::outboard(&cx.store, &location, object.hash).await?;
            let bucket = Arc::clone(&location.bucket);
            let key = location.key.clone();
            let etag = location.etag.clone();
            Ok::<_, BlobError>(LocalRead::new(&BlobLocation { bucket, key, etag, content: None, outboard }, range)?)
        };
        match opening.await {
            Ok(read) => Self::Local(Box::new(read), location).next(cx, object).await,
            Err(error) => Err(report(cx, object, &location, error).await),
        }
    }

    /// Requests the range from a peer, which is dialled if necessary.
    pub async fn peer(
        cx: &Context,
        object: &RequestedObject,
        peer: PublicKey,
        range: Range<u64>,
    ) -> Result<Delivered, Failure> {
        let connection = tokio::time::timeout(CONNECT_TIMEOUT, cx.replication.links.connect(&peer)).await;
        let connection = connection.map_err(|_| Failure::Unreachable)?;
        let _permit = connection.content_permit(Priority::User).await;
        let RequestedObject { hash, size, .. } = *object;
        let (send, mut response) = content_stream::open(&connection, Priority::User).await?;
        let requested = rhio_blobs::fetch::request(send, hash, size, range).await.map_err(TransferError::from)?;
        loop {
            let frame = response.frames.next_extension(content::STATUS, content::PAYLOAD_LEN);
            let status = idle_timeout().run(&connection, frame).await.ok_or(TransferError::Stalled)??;
            if *status.ok_or(StreamError::Truncated)? == content::READY {
                break;
            }
        }
        Self::Peer { connection, body: requested.read(response.into_body()?), _permit }.next(cx, object).await
    }

    /// The next piece. The range must have more.
    pub async fn next(mut self, cx: &Context, object: &RequestedObject) -> Result<Delivered, Failure> {
        let piece = match &mut self {
            Self::Local(read, location) => match read.next().await {
                Ok(piece) => piece,
                Err(error) => return Err(report(cx, object, location, error.into()).await),
            },
            Self::Peer { connection, body, .. } => {
                let piece = idle_timeout().run(connection, body.next()).await.ok_or(TransferError::Stalled)?;
                piece.transpose().map_err(TransferError::from)?
            }
        };
        Ok((self, piece.ok_or(StreamError::Truncated)?))
    }
}

/// Reports a local failure like one that a peer's request has found.
async fn report(cx: &Context, object: &RequestedObject, location: &Location, error: BlobError) -> Failure {
    let publication = cx.registry.publication(&object.bucket).filter(|_| object.author == cx.me);
    let error = content_server::handle_read_error(cx, publication.as_deref(), location, &object.hash, error).await;
    Failure::Local(error.to_string())
}
