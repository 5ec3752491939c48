//! Reads what a stream holds now, in order, up to the end that it had when reading began.
//!
//! A stream's messages may vanish while they are read (limits, purges, deletes), so their number cannot be counted on.
//! The server says with every message how many are left, and with a new consumer when none arrives.
//!
//! Of a stream with replicas any of them may serve the consumer, also one that lags behind. So the leader has the last
//! word about where the end is: what is missing here would be written twice there.

use std::time::Duration;

use super::single::glance;
use super::{ReadError, Scanned, Start, StreamReader};
use crate::client::Client;
use crate::jetstream::Stream;
use crate::jetstream::types::RetentionPolicy;
use crate::jetstream::wire::GetRequest;
use crate::legacy::leader;

pub use super::range as walk; // alias
pub(crate) use crate::legacy::look_at; // legacy

/// How long nothing may arrive before the server is asked whether anything is left.
const IDLE: Duration = Duration::from_millis(500);
/// How often in a row it may say that something is left while nothing arrives.
const MAX_IDLE: usize = 20;
/// How long a replica that lags behind is given.
const LAG: Duration = Duration::from_millis(20);
/// How often in a row.
const MAX_LAGS: usize = 250;

/// The message with this number; `None` when it is not there. Where that is possible its payload stays where it is: asked for
/// alone it takes a third more than its size, which may be more than the server lets wait for a reader.
pub(crate) async fn peek(client: &Client, stream: &Stream, seq: u64) -> Result<Option<Scanned>, ReadError> {
    let config = &stream.cached_info().config;
    if matches!(config.retention, RetentionPolicy::Limits) {
        match Scan::new(client, stream, ">", seq, true).await {
            Err(error) if error.lacks_consumers() => {}
            scan => return Ok(scan?.next().await?.filter(|message| message.seq == seq)),
        }
    }
    Ok(glance(client, &config.name, GetRequest { seq, filter: None }).await?.map(Scanned::from))
}

/// A reader of what a stream holds under a filter.
pub struct Scan {
    reader: StreamReader,
    /// What the leader has, of a stream with replicas.
    leader: Option<Leader>,
}

/// Where to ask the leader, and the last number that the stream had given when reading began.
struct Leader {
    client: Client,
    name: String,
    filter: String,
    last: u64,
}

impl Scan {
    /// Starts at sequence number `from`. With `headers_only`, payloads stay where they are.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub(crate) async fn new(
        client: &Client,
        stream: &Stream,
        filter: &str,
        from: u64,
        headers_only: bool,
    ) -> Result<Self, ReadError> {
        // In a cluster, the stream may have gained replicas since it was opened.
        let opened = stream.cached_info();
        let leader = if leader::is_clustered(opened) || opened.config.num_replicas > 1 {
            let info = Box::pin(leader::info(stream)).await?;
            let (client, name, filter) = (client.clone(), info.config.name, filter.to_owned());
            (info.config.num_replicas > 1).then_some(Leader { client, name, filter, last: info.state.last_sequence })
        } else {
            None
        };
        let reader = StreamReader::open(client, stream, filter, Start::At(from), headers_only).await?;
        Ok(Self { reader, leader })
    }

    /// The same for a stream that is known by its name alone.
    ///
    /// # Errors
    /// When it is not there, or NATS does not answer.
    pub async fn named(
        client: &Client,
        stream: &str,
        filter: &str,
        from: u64,
        headers_only: bool,
    ) -> Result<Self, ReadError> {
        let found = client.jetstream.get_stream(stream).await?;
        Self::new(client, &found, filter, from, headers_only).await
    }

    /// The next message; `None` at the end.
    ///
    /// # Errors
    /// When NATS does not answer, or stops delivering.
    pub async fn next(&mut self) -> Result<Option<Scanned>, ReadError> {
        let (mut idle, mut lags) = (0, 0);
        while idle < MAX_IDLE && lags < MAX_LAGS {
            if self.reader.left() == 0 {
                if !Box::pin(self.leader_has_more()).await? {
                    return Ok(None);
                }
                lags += 1;
                tokio::time::sleep(LAG).await;
                self.reader.again().await?;
                continue;
            }
            idle += 1;
            match tokio::time::timeout(IDLE, self.reader.next()).await {
                Ok(scanned) => return scanned.map(Some),
                Err(_) => self.reader.again().await?,
            }
        }
        Err(ReadError::Stalled)
    }

    async fn leader_has_more(&self) -> Result<bool, ReadError> {
        let (Some(Leader { client, name, filter, last }), Start::At(next)) = (&self.leader, self.reader.place()) else {
            return Ok(false);
        };
        if next > *last {
            return Ok(false);
        }
        let found = glance(client, name, GetRequest { seq: next, filter: Some(filter) }).await?;
        Ok(found.is_some_and(|found| found.seq <= *last))
    }
}
