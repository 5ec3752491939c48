//! Measures a server's limit on a stream's ingest queue (`max_buffered_msgs`, `max_buffered_size`).
//!
//! The server drops messages beyond the limit and accepts later ones, which would reorder pipelined writes. It does not
//! announce the limit, but applies it to all its streams. So rhio's own state stream, which no application reads, is
//! sent messages that it rejects, faster than it can process them
//! ([0018](../../../../docs/decisions/0018-bursts-for-replicated-streams.md)).

use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use tokio::sync::Mutex;

use super::subject::StateSubject;
use crate::client::Client;
use crate::connection::protocol::encode::Publish;
use crate::fault::ServerFault;
use crate::jetstream::wire::{PROBE_HEADERS, PubAck, ResponseError};

/// The messages of one probe. At least a quarter of them are queued at once.
const PROBE_MESSAGES: usize = 4096;
/// Large enough that a low byte limit shows too.
const PROBE_PAYLOAD: &[u8] = &[0; 256];
/// Timeout for all replies.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IngestLimit {
    /// The server dropped nothing.
    NotReached,
    /// The server dropped messages when at most this many were queued.
    AtMost(usize),
}

/// Caches the last probe's result, with the id of its server.
#[derive(Debug, Default)]
pub(super) struct IngestProbe(Mutex<Option<(String, IngestLimit)>>);

impl IngestProbe {
    /// Probes the current server, unless its result is cached. `None` if the probe fails. Cancel-safe.
    pub async fn limit(&self, client: &Client, node: PublicKey) -> Option<IngestLimit> {
        let mut cached = self.0.lock().await;
        let server = client.server_id();
        if cached.as_ref().is_none_or(|(probed, _)| *probed != server) {
            let intake = probe(client, node).await?;
            tracing::debug!(?intake, "probed the JetStream ingest queue limit");
            *cached = Some((server, intake));
        }
        cached.as_ref().map(|(_, limit)| *limit)
    }
}

async fn probe(client: &Client, node: PublicKey) -> Option<IngestLimit> {
    let subject = StateSubject::Address(node).of(node);
    let payload = Bytes::from_static(PROBE_PAYLOAD);
    let message = Publish { subject: subject.as_bytes(), reply: None, headers: &[PROBE_HEADERS], payload: &payload };
    let mut exchange = client.pool.checkout().await.ok()?;
    let replies = exchange.request_each(std::iter::repeat_n(message, PROBE_MESSAGES), PROBE_TIMEOUT).await.ok()?;
    let mut dropped = Vec::with_capacity(PROBE_MESSAGES);
    for reply in &replies {
        let Err(ResponseError::Server { err_code, description, .. }) = PubAck::read(reply) else { return None };
        dropped.push(ServerFault::from_api_error(err_code.into(), &description) == ServerFault::IngestQueueFull);
    }
    Some(estimate(&dropped))
}

/// A stream drains its whole queue at once, so each run of accepted messages that ends with a drop has filled the queue.
fn estimate(dropped: &[bool]) -> IngestLimit {
    if !dropped.contains(&true) {
        return IngestLimit::NotReached;
    }
    let runs = dropped.rsplit(|is_dropped| *is_dropped).skip(1).map(<[bool]>::len);
    IngestLimit::AtMost(runs.filter(|len| *len > 0).min().unwrap_or(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_run_before_a_drop_is_the_limit() {
        let limit = |text: &str| estimate(&text.bytes().map(|byte| byte == b'x').collect::<Vec<_>>());
        assert_eq!(limit("......"), IngestLimit::NotReached);
        assert_eq!(limit(".....xx...x."), IngestLimit::AtMost(3));
        assert_eq!(limit("xxx"), IngestLimit::AtMost(1));
    }
}
