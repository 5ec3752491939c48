//! Routine administration of streams, through the JetStream API calls that the `nats` CLI makes.

use std::ops::Range;
use std::time::Duration;

use async_nats::jetstream::stream::RawMessageErrorKind;
use async_nats::{Client, RequestErrorKind};
use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use crate::SOON;

/// How long one request may take. A stream without a leader does not reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A stream's snapshot, as `nats stream backup` saves it.
pub struct Backup {
    /// The stream's configuration and state.
    description: Value,
    chunks: Vec<Bytes>,
}

async fn request(client: &Client, subject: &str, payload: Bytes) -> Result<Value, String> {
    let reply = tokio::time::timeout(REQUEST_TIMEOUT, client.request(subject.to_owned(), payload)).await;
    let reply = reply.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    let reply: Value = serde_json::from_slice(&reply.payload).unwrap_or_default();
    if reply.get("error").is_some() { Err(reply.to_string()) } else { Ok(reply) }
}

/// Calls the JetStream API until it succeeds.
pub async fn api(client: &Client, what: &str, body: Value) -> Value {
    let (subject, body) = (format!("$JS.API.{what}"), if body.is_null() { String::new() } else { body.to_string() });
    eventually!(SOON, format!("{what} to succeed"), request(client, &subject, body.clone().into()).await)
}

/// `nats stream info`.
pub async fn info(cluster: &Cluster, stream: &str) -> Value {
    api(&cluster.client().await, &format!("STREAM.INFO.{stream}"), Value::Null).await
}

/// `nats stream backup`, with the consumers, until it succeeds.
pub async fn backup(cluster: &Cluster, stream: &str) -> Backup {
    let client = cluster.client().await;
    eventually!(SOON, format!("a backup of {stream}"), snapshot(&client, stream).await)
}

/// A NATS 2.15 cluster breaks a snapshot off if a consumer does not report its state in time.
async fn snapshot(client: &Client, stream: &str) -> Result<Backup, String> {
    let inbox = client.new_inbox();
    let mut delivered = client.subscribe(inbox.clone()).await.expect("a subscription");
    let reply = api(client, &format!("STREAM.SNAPSHOT.{stream}"), json!({"deliver_subject": inbox})).await;
    let mut chunks = Vec::new();
    loop {
        let chunk = tokio::time::timeout(SOON, delivered.next()).await.expect("a chunk in time").expect("a chunk");
        if let Some(reply) = chunk.reply {
            client.publish(reply, Bytes::new()).await.expect("an acknowledgement");
        }
        if let Some(status) = chunk.status.filter(|status| !status.is_success()) {
            return Err(format!("{status}: {}", chunk.description.unwrap_or_default()));
        }
        if chunk.payload.is_empty() {
            return Ok(Backup { description: json!({"config": reply["config"], "state": reply["state"]}), chunks });
        }
        chunks.push(chunk.payload);
    }
}

/// `nats stream rm`, then `nats stream restore`.
pub async fn restore(cluster: &Cluster, backup: &Backup) {
    let (client, stream) = (cluster.client().await, backup.description["config"]["name"].as_str().expect("a name"));
    // It may be gone already.
    let _ = request(&client, &format!("$JS.API.STREAM.DELETE.{stream}"), Bytes::new()).await;
    let reply = api(&client, &format!("STREAM.RESTORE.{stream}"), backup.description.clone()).await;
    let subject = reply["deliver_subject"].as_str().expect("a subject for the chunks");
    let no_responders = RequestErrorKind::NoResponders.to_string();
    for chunk in backup.chunks.iter().cloned().chain([Bytes::new()]) {
        // In a cluster, the reply can overtake the subscription to its subject. Only an undelivered chunk may be repeated.
        let stored = eventually!(SOON, "a server to receive the chunk", {
            let reply = request(&client, subject, chunk.clone()).await;
            Some(reply).filter(|reply| !reply.as_ref().is_err_and(|error| error.starts_with(&no_responders)))
        });
        stored.expect("the chunk is stored");
    }
    if cluster.servers() > 1 {
        cluster.until_replicated(&client, &[stream]).await;
    }
}

/// Backs a stream up and restores it in place.
pub async fn restore_in_place(cluster: &Cluster, stream: &str) {
    restore(cluster, &backup(cluster, stream).await).await;
}

/// Restarts the servers, edits the stream's description, and restarts them again. NATS 2.10 to 2.12 change `Created` then.
pub async fn edit_between_restarts(cluster: &mut Cluster, stream: &str) {
    for edit in [true, false] {
        for index in 0..cluster.servers() {
            cluster.server(index).stop().await;
            cluster.server(index).restart().await;
        }
        let mut config = info(cluster, stream).await["config"].clone();
        if edit {
            config["description"] = json!("edited");
            api(&cluster.client().await, &format!("STREAM.UPDATE.{stream}"), config).await;
        }
    }
}

/// Publishes each number as a message on `s.x`.
pub async fn send(cluster: &Cluster, numbers: Range<u32>) {
    let client = cluster.client().await;
    for number in numbers {
        // The id makes a retry safe.
        let mut headers = async_nats::HeaderMap::new();
        headers.insert("Nats-Msg-Id", number.to_string());
        let context = async_nats::jetstream::new(client.clone());
        eventually!(SOON, format!("message {number} to be stored"), {
            let sent = context.publish_with_headers("s.x", headers.clone(), number.to_string().into()).await;
            sent.expect("it is sent").await.map_err(|error| error.to_string())
        });
    }
}

/// The payloads in stream `S`, read without a consumer, which a work queue would refuse.
async fn payloads(client: &Client) -> Option<Vec<String>> {
    let stream = async_nats::jetstream::new(client.clone()).get_stream("S").await.ok()?;
    let (state, mut payloads) = (&stream.cached_info().state, Vec::new());
    for seq in state.first_sequence.max(1)..=state.last_sequence {
        match stream.get_raw_message(seq).await {
            Ok(message) => payloads.push(String::from_utf8_lossy(&message.payload).into_owned()),
            Err(error) if matches!(error.kind(), RawMessageErrorKind::NoMessageFound) => {}
            Err(_) => return None,
        }
    }
    Some(payloads)
}

/// Waits for the last of these numbers in stream `S`, then asserts that the stream holds exactly these, in this order.
pub async fn holds(cluster: &Cluster, numbers: impl IntoIterator<Item = u32>) {
    let (client, expected) = (cluster.client().await, numbers.into_iter().map(|n| n.to_string()).collect::<Vec<_>>());
    let last = expected.last().expect("some numbers");
    let found = eventually!(SOON, format!("message {last} at {}", cluster.rhio.name()), {
        let found = payloads(&client).await.unwrap_or_default();
        if found.contains(last) { Ok(found) } else { Err(format!("it has {found:?}")) }
    });
    assert_eq!(found, expected, "at {}", cluster.rhio.name());
}

/// Acts as the workers of queue `S`: waits until it has stored `total` messages, and removes them.
pub async fn work_off(cluster: &Cluster, total: u64) {
    let state = eventually!(SOON, format!("{total} jobs at {}", cluster.rhio.name()), {
        let state = info(cluster, "S").await["state"].clone();
        if state["last_seq"].as_u64() >= Some(total) { Ok(state) } else { Err(state.to_string()) }
    });
    assert_eq!(state["last_seq"], total);
    api(&cluster.client().await, "STREAM.PURGE.S", Value::Null).await;
}

/// Waits until every subscription has committed all that its author has.
pub async fn caught_up(cluster: &Cluster) {
    eventually!(SOON, format!("{} to have no lag", cluster.rhio.name()), {
        let status = cluster.rhio.get("/api/v1/status").await.json();
        let subscriptions = status["subscriptions"].as_array().cloned().unwrap_or_default();
        let is_done = !subscriptions.is_empty() && subscriptions.iter().all(|entry| entry["lag"]["messages"] == 0);
        if is_done { Ok(()) } else { Err(status["subscriptions"].to_string()) }
    });
}
