//! The client of the `object-exists` request, which checks whether the author's bucket still has an object. A
//! subscriber sends it before it deletes a copy that a new log omits, and to detect that it shares the author's bucket.

use rhio_core::object::ObjectKey;
use rhio_net::connection::Connection;
use rhio_net::protocol::exists;
use rhio_net::rpc;

use crate::transfer::content_stream::idle_timeout;
use crate::transfer::error::TransferError;

/// Returns `None` if the author refuses or its check is inconclusive.
/// `epoch` is the oldest generation of the author's log that the local copy may stem from. If the bucket is a
/// directory, the author reports the object as absent only if it knows which drives were mounted in that generation.
pub async fn exists(
    author: &Connection,
    bucket: &str,
    key: &ObjectKey,
    epoch: Option<u64>,
) -> Result<Option<bool>, TransferError> {
    let request = exists::Request { bucket: bucket.to_owned(), key: key.clone(), epoch };
    let response = idle_timeout().run(author, rpc::call(author, &request)).await.ok_or(TransferError::Stalled)?;
    Ok(response.ok().map(|response| response.exists))
}
