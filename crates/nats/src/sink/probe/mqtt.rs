//! Waits until a destination stream has processed its ingest queue, the messages that its server has read but not yet
//! stored, in an account with MQTT clients. Elsewhere rhio sends a trace-only message through the queue, but NATS
//! delivers even that to MQTT subscribers with QoS 0.

use std::time::Duration;

use super::is_replicated;
use crate::client::Client;
use crate::connection::protocol::reply::inbox;
use crate::jetstream::JetStream;
use crate::jetstream::types::{AckPolicy, ConsumerConfig, DeliverPolicy};
use crate::sink::destination::Destination;
use crate::sink::error::SinkError;

/// The server creates this stream when an account's first MQTT client connects.
const SESSION_STREAM: &str = "$MQTT_sess";
const INFO_TIMEOUT: Duration = Duration::from_secs(2);
/// Requests of a [`flush`]. Each one at least halves the chance that the ingest queue is not drained yet.
const ROUND_TRIPS: usize = 40;

/// Whether the account has had MQTT clients, in the streams' domain or the connected server's. `false` if that is unknown.
pub async fn is_used(client: &Client) -> bool {
    has_sessions(client, &client.jetstream).await
        || client.is_remote_domain() && has_sessions(client, &client.jetstream.in_domain(None)).await
}

async fn has_sessions(client: &Client, jetstream: &JetStream) -> bool {
    let Ok(mut pooled) = client.pool.checkout().await else { return false };
    jetstream.over(&mut pooled, INFO_TIMEOUT).stream_info(SESSION_STREAM).await.is_ok()
}

/// Waits until a stream has processed its ingest queue, without publishing to its subjects. Returns `false` where that
/// is impossible: the stream has replicas, is a work queue, or is at its consumer limit.
///
/// One goroutine of the server drains that queue and sends the responses of the stream's consumers, and picks at random
/// when both are ready. So a series of responses to invalid pull requests cannot overtake the queue.
pub async fn flush(destination: &Destination, timeout: Duration) -> Result<bool, SinkError> {
    let Destination { client, stream, .. } = destination;
    if !stream.get_info().await.is_ok_and(|info| !is_replicated(&info)) {
        return Ok(false);
    }
    let config = ConsumerConfig {
        // Matches no message, so that an interest stream retains nothing for it.
        filter_subject: inbox(&client.pool.servers),
        deliver_policy: DeliverPolicy::New,
        ack_policy: AckPolicy::None,
        inactive_threshold: timeout,
        memory_storage: true,
        ..ConsumerConfig::default()
    };
    let Ok(consumer) = stream.create_consumer(config).await else { return Ok(false) };
    let round_trips = async {
        let mut pooled = client.pool.checkout().await?;
        let mut jetstream = client.jetstream.over(&mut pooled, timeout);
        for _ in 0..ROUND_TRIPS {
            if !jetstream.ping_consumer(&consumer.stream_name, &consumer.name).await.map_err(SinkError::from_raw)? {
                return Ok(false);
            }
        }
        Ok(true)
    };
    let flushed = round_trips.await;
    // If this fails, the consumer expires.
    let _ = stream.delete_consumer(&consumer.name).await;
    flushed
}
