//! Sends and receives the notice that a subscriber stores only part of a bucket. The notice holds for as long as its
//! QUIC stream is open. A busy author redirects readers to other subscribers, and must skip such a one, which would
//! otherwise look like a full replica that has not advertised its progress yet.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_net::connection::Connection;
use rhio_net::links::Incoming;
use rhio_net::protocol::partial::{MAX_LEN, NOTICE};
use rhio_net::stream::{self, FrameReader, FrameWriter, StreamError};
use rhio_replication::runtime::timeouts::RESPONSE_TIMEOUT;
use tokio::time::timeout;

/// The number of open notices, by reader and bucket. The limit on a peer's streams bounds them.
#[derive(Debug, Default)]
pub struct PartialReaders(Mutex<BTreeMap<(PublicKey, String), usize>>);

struct Notice<'a>(&'a PartialReaders, (PublicKey, String));

impl Drop for Notice<'_> {
    fn drop(&mut self) {
        let mut open = self.0.0.lock();
        if let Some(count) = open.remove(&self.1).filter(|count| *count > 1) {
            open.insert(self.1.clone(), count - 1);
        }
    }
}

impl PartialReaders {
    pub fn contains(&self, reader: PublicKey, bucket: &str) -> bool {
        self.0.lock().contains_key(&(reader, bucket.to_owned()))
    }

    /// Records a reader's notice until its stream ends.
    pub async fn serve(&self, mut incoming: Incoming) -> Result<(), StreamError> {
        let payload = timeout(RESPONSE_TIMEOUT, incoming.reader.next_extension(NOTICE, MAX_LEN)).await;
        let Some(bucket) = payload.map_err(|_| StreamError::Timeout)?? else { return Ok(()) };
        let notice = Notice(self, (incoming.peer, String::from_utf8_lossy(&bucket).into_owned()));
        *self.0.lock().entry(notice.1.clone()).or_default() += 1;
        incoming.reader.next().await?.map_or(Ok(()), |_| Err(StreamError::Unexpected))
    }
}

/// Sends the notice. It holds until the result is dropped.
pub async fn notify(author: &Connection, bucket: &str) -> Result<(FrameWriter, FrameReader), StreamError> {
    let send = async {
        let (mut writer, reader) = stream::open(author).await?;
        writer.send_extension(NOTICE, bucket.as_bytes()).await?;
        Ok((writer, reader))
    };
    timeout(RESPONSE_TIMEOUT, send).await.map_err(|_| StreamError::Timeout)?
}
