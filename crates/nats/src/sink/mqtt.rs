//! Avoids probes in accounts with MQTT clients. NATS delivers even a trace-only message to MQTT subscribers with QoS 0.

use std::time::Duration;

use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, pull};
use async_nats::jetstream::stream::Stream;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::probe::is_replicated;
use crate::client::Client;
use crate::raw::exchange::AskError;
use crate::raw::js::{Api, inbox};

/// The server creates this stream when an account's first MQTT client connects.
const SESSIONS_INFO: &str = "STREAM.INFO.$MQTT_sess";
const INFO_TIMEOUT: Duration = Duration::from_secs(2);
/// Requests of a [`flush`]. Each one at least halves the chance that the ingest queue has not had its turn.
const ROUND_TRIPS: usize = 40;

/// Whether the account has had MQTT clients, in the streams' domain or the connected server's. `false` if that is unknown.
pub(super) async fn is_used(client: &Client) -> bool {
    #[derive(Deserialize)]
    struct Response {
        config: Option<IgnoredAny>,
    }
    let config = |api: Api| async move {
        let mut lent = client.pool.lend().await.ok()?;
        let response = lent.exchange().ok()?.ask(&api.subject(SESSIONS_INFO), Bytes::new(), INFO_TIMEOUT).await.ok()?;
        serde_json::from_slice::<Response>(response.payload()).ok()?.config
    };
    config(Api::new(client.pool.settings())).await.is_some() || client.is_far() && config(Api::of(None)).await.is_some()
}

/// Waits until a stream has processed its ingest queue, without publishing to its subjects. Returns `false` where that is
/// impossible: the stream has replicas, is a work queue, or has no room for a consumer.
///
/// One goroutine of the server drains that queue and sends the responses of the stream's consumers, and picks at random when
/// both are ready. So a series of responses to invalid pull requests cannot overtake the queue.
pub(super) async fn flush(client: &Client, stream: &Stream, timeout: Duration) -> Result<bool, AskError> {
    if !stream.get_info().await.is_ok_and(|info| !is_replicated(&info)) {
        return Ok(false);
    }
    let settings = client.pool.settings();
    let config = pull::Config {
        // Matches no message, so that an interest stream retains nothing for it.
        filter_subject: inbox(settings),
        deliver_policy: DeliverPolicy::New,
        ack_policy: AckPolicy::None,
        inactive_threshold: timeout,
        memory_storage: true,
        ..pull::Config::default()
    };
    let Ok(consumer) = stream.create_consumer(config).await else { return Ok(false) };
    let info = consumer.cached_info();
    let subject = Api::new(settings).next(&info.stream_name, &info.name);
    let round_trips = async {
        let mut lent = client.pool.lend().await?;
        for _ in 0..ROUND_TRIPS {
            let response = lent.exchange()?.ask(&subject, Bytes::from_static(b"{"), timeout).await?;
            if !response.headers().starts_with(b"NATS/1.0 400") {
                return Ok(false);
            }
        }
        Ok(true)
    };
    let flushed = round_trips.await;
    // Otherwise it expires.
    let _ = stream.delete_consumer(&info.name).await;
    flushed
}
