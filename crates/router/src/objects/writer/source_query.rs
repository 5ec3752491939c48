//! Asks the author whether its bucket has an object.

use rhio_core::object::ObjectKey;
use rhio_net::connection::Connection;
use rhio_net::protocol::exists;
use rhio_net::stream::{self, StreamError};

use super::download::patiently;
use super::error::WriteError;

/// `None` if the author cannot tell. It must have [`exists::CAPABILITY`]. `epoch` is the oldest that a copy may stem from.
pub async fn exists(
    author: &Connection,
    bucket: &str,
    key: &ObjectKey,
    epoch: Option<u64>,
) -> Result<Option<bool>, WriteError> {
    let takes_epoch = author.supports(exists::EPOCH_CAPABILITY).await;
    let request = exists::encode(bucket, key, epoch.filter(|_| takes_epoch));
    let exchange = async {
        let (mut writer, mut reader) = stream::open(author).await?;
        writer.send_extension(exists::REQUEST, &request).await?;
        reader.next_extension(exists::RESPONSE, 1).await?.ok_or(StreamError::Truncated)
    };
    Ok(patiently(author, exchange).await?.ok().map(|response| response[..] != [0]))
}
