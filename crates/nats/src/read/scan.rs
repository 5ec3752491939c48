//! Reads a stream in order, up to about the end that it had when reading started.
//!
//! Limits, purges and deletes may remove messages meanwhile, so the initial count is unreliable. Each delivery reports
//! how many are pending, and so does a new consumer when nothing arrives.
//!
//! Any replica may serve the consumer, even one that lags. So the leader decides where the end is: a message that a
//! scan misses could be written twice.

use std::time::Duration;

use super::single::get_lossy;
use super::{Content, ReadError, ScannedMessage, Start, StreamReader};
use crate::client::Client;
use crate::jetstream::Stream;
use crate::jetstream::types::RetentionPolicy;
use crate::jetstream::wire::GetRequest;
use crate::leader;

/// How long a scan waits for a pending message before it replaces the consumer.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);
/// The most consecutive replacements for that reason.
const MAX_IDLE_RESTARTS: usize = 20;
/// The delay before a consumer on a lagging replica is replaced.
const LAG_DELAY: Duration = Duration::from_millis(20);
/// The most consecutive replacements of such a consumer.
const MAX_LAG_RESTARTS: usize = 250;

/// The message with this sequence, without its payload where possible. A single get encodes the payload in base64,
/// which adds a third and may exceed the server's `max_pending`. It is the fallback where a consumer cannot be used.
pub(crate) async fn peek(client: &Client, stream: &Stream, seq: u64) -> Result<Option<ScannedMessage>, ReadError> {
    let config = &stream.cached_info().config;
    if matches!(config.retention, RetentionPolicy::Limits) {
        match Scan::new(client, stream, ">", seq, Content::HeadersOnly).await {
            Err(error) if error.is_consumer_limit() => {}
            scan => return Ok(scan?.next().await?.filter(|message| message.seq == seq)),
        }
    }
    Ok(get_lossy(client, &config.name, GetRequest { seq, filter: None }).await?.map(ScannedMessage::from))
}

pub struct Scan {
    reader: StreamReader,
    /// For a replicated stream, its leader's last sequence when the scan started.
    leader_last: Option<u64>,
}

impl Scan {
    /// Starts at sequence `from`.
    pub(crate) async fn new(
        client: &Client,
        stream: &Stream,
        filter: &str,
        from: u64,
        content: Content,
    ) -> Result<Self, ReadError> {
        // In a cluster, the stream may have gained replicas since it was opened.
        let opened = stream.cached_info();
        let leader_last = if leader::is_clustered(opened) || opened.config.num_replicas > 1 {
            let info = Box::pin(leader::info(stream)).await?;
            (info.config.num_replicas > 1).then_some(info.state.last_sequence)
        } else {
            None
        };
        let reader = StreamReader::open(client, stream, filter, Start::At(from), content).await?;
        Ok(Self { reader, leader_last })
    }

    pub async fn named(
        client: &Client,
        stream: &str,
        filter: &str,
        from: u64,
        content: Content,
    ) -> Result<Self, ReadError> {
        let found = client.jetstream.get_stream(stream).await?;
        Self::new(client, &found, filter, from, content).await
    }

    pub async fn next(&mut self) -> Result<Option<ScannedMessage>, ReadError> {
        let mut idle = 0;
        let mut lags = 0;
        while idle < MAX_IDLE_RESTARTS && lags < MAX_LAG_RESTARTS {
            if self.reader.pending() == 0 {
                if !Box::pin(self.leader_has_more()).await? {
                    return Ok(None);
                }
                lags += 1;
                tokio::time::sleep(LAG_DELAY).await;
                self.reader.restart().await?;
                continue;
            }
            idle += 1;
            match tokio::time::timeout(IDLE_TIMEOUT, self.reader.next()).await {
                Ok(scanned) => return scanned.map(Some),
                Err(_) => self.reader.restart().await?,
            }
        }
        Err(ReadError::Stalled)
    }

    /// Whether the leader has an unread matching message up to `leader_last`, which shows that the replica lags.
    async fn leader_has_more(&self) -> Result<bool, ReadError> {
        let reader = &self.reader;
        let (Some(last), Start::At(next)) = (self.leader_last, reader.resume_at) else { return Ok(false) };
        if next > last {
            return Ok(false);
        }
        let request = GetRequest { seq: next, filter: Some(&reader.filter) };
        Ok(get_lossy(&reader.client, reader.stream.name(), request).await?.is_some_and(|found| found.seq <= last))
    }
}
