//! Describes and changes whole streams. Configurations stay JSON, so that no unknown setting is lost.

use std::time::Duration;

use rhio_core::mirrors::StreamState;
use rhio_core::ranges::Ranges;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

use crate::client::Client;
use crate::jetstream::Error;
use crate::jetstream::types::{ClusterInfo, unix_nanos};
use crate::leader::Retries;

/// The deletes that are in flight at once.
const DELETE_WINDOW: usize = 512;
const DELETE_TIMEOUT: Duration = Duration::from_secs(20);

pub type Config = Map<String, Value>;

/// A stream, as its leader reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    pub state: StreamState,
    pub config: Config,
    pub consumers: u64,
    pub is_clustered: bool,
    /// Its JetStream domain.
    pub domain: Option<String>,
}

impl Description {
    pub fn text(&self, setting: &str) -> &str {
        self.config.get(setting).and_then(Value::as_str).unwrap_or_default()
    }

    /// A setting's value, if it is a positive number.
    pub fn limit(&self, setting: &str) -> Option<u64> {
        self.config.get(setting).and_then(Value::as_u64).filter(|limit| *limit > 0)
    }

    pub fn replicas(&self) -> u64 {
        self.limit("num_replicas").unwrap_or(1)
    }

    /// Whether it removes the messages that its consumers have acknowledged.
    pub fn is_queue(&self) -> bool {
        matches!(self.text("retention"), "workqueue" | "interest")
    }

    /// A setting's items, if it is a list.
    pub fn list(&self, setting: &str) -> &[Value] {
        self.config.get(setting).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    /// Whether NATS would continue each of its `sources` at the right message if they were removed and added again. It
    /// looks for the last message that the stream holds from each. An external one is not the same at another site.
    pub fn can_resume_sources(&self) -> bool {
        let is_local = |source: &Value| ["external", "consumer"].iter().all(|key| source[*key].is_null());
        !self.is_queue() && self.state.holes() == 0 && self.list("sources").iter().all(is_local)
    }

    /// Whether rhio can read it through a consumer without any effect on applications. A consumer would take a queue's
    /// jobs or hold them back, and would count against `max_consumers`.
    pub(super) fn allows_consumer(&self) -> bool {
        !self.is_queue() && self.limit("max_consumers").is_none()
    }
}

#[derive(Deserialize)]
struct Info {
    config: Config,
    created: String,
    state: State,
    cluster: Option<ClusterInfo>,
    domain: Option<String>,
}

#[derive(Deserialize)]
struct State {
    messages: u64,
    bytes: u64,
    first_seq: u64,
    first_ts: String,
    last_seq: u64,
    consumer_count: u64,
    #[serde(default)]
    deleted: Vec<u64>,
}

impl Info {
    fn into_description(self) -> Description {
        let nanos = |text: &str| rhio_dates::parse_rfc3339(text).map_or(0, unix_nanos);
        let state = StreamState {
            created: nanos(&self.created),
            first: self.state.first_seq,
            first_time: nanos(&self.state.first_ts),
            last: self.state.last_seq,
            messages: self.state.messages,
            bytes: self.state.bytes,
        };
        let is_clustered = self.cluster.is_some_and(|cluster| cluster.name.is_some());
        Description {
            state,
            config: self.config,
            consumers: self.state.consumer_count,
            is_clustered,
            domain: self.domain,
        }
    }
}

async fn info(client: &Client, stream: &str, body: &Value, mut retries: Retries) -> Result<Info, Error> {
    loop {
        let info: Info = client.jetstream.stream_call("INFO", stream, body).await?;
        let replicas = info.config.get("num_replicas").and_then(Value::as_u64).unwrap_or(1);
        if retries.accept(replicas as usize, info.cluster.as_ref()).await? {
            return Ok(info);
        }
    }
}

/// The error for a missing stream [`is_missing`](Error::is_missing).
pub async fn describe(client: &Client, stream: &str) -> Result<Description, Error> {
    info(client, stream, &json!({}), Retries::start()).await.map(Info::into_description)
}

/// Like [`describe`], from a leader to which a majority has responded since this call.
pub async fn describe_confirmed(client: &Client, stream: &str) -> Result<Description, Error> {
    info(client, stream, &json!({}), Retries::until_quorum()).await.map(Info::into_description)
}

/// Like [`describe`], with the sequences of all messages. The response has a number for each hole.
pub(super) async fn describe_sequences(client: &Client, stream: &str) -> Result<(Description, Ranges), Error> {
    let mut info = info(client, stream, &json!({ "deleted_details": true }), Retries::start()).await?;
    let mut holes = std::mem::take(&mut info.state.deleted);
    holes.sort_unstable();
    let description = info.into_description();
    let StreamState { first, last, messages, .. } = description.state;
    let mut stored = Ranges::default();
    let mut next = first;
    for hole in holes.into_iter().chain([last + 1]).filter(|hole| messages > 0 && (first..=last + 1).contains(hole)) {
        stored.insert(next..hole);
        next = hole + 1;
    }
    if stored.count() != messages {
        return Err(Error::other(format!(
            "stream '{stream}' reports {messages} messages, but lists {}",
            stored.count()
        )));
    }
    Ok((description, stored))
}

pub async fn create(client: &Client, stream: &str, config: &Config) -> Result<(), Error> {
    call(client, "CREATE", stream, &json!(config)).await
}

pub async fn update(client: &Client, stream: &str, config: &Config) -> Result<(), Error> {
    call(client, "UPDATE", stream, &json!(config)).await
}

pub async fn delete(client: &Client, stream: &str) -> Result<(), Error> {
    call(client, "DELETE", stream, &json!({})).await
}

/// Starts an election among the stream's replicas.
pub async fn step_down(client: &Client, stream: &str) -> Result<(), Error> {
    call(client, "LEADER.STEPDOWN", stream, &json!({})).await
}

/// Removes all messages before a sequence, which must be above 1: NATS reads a lower one as no bound.
pub async fn purge_before(client: &Client, stream: &str, seq: u64) -> Result<(), Error> {
    if seq <= 1 {
        return Ok(());
    }
    call(client, "PURGE", stream, &json!({ "seq": seq })).await
}

/// Removes single messages. One that is gone already is an error, after which the others may still be there.
pub async fn delete_messages(client: &Client, stream: &str, seqs: &Ranges) -> Result<(), Error> {
    let mut pooled = client.pool.checkout().await?;
    let mut requests = client.jetstream.over(&mut pooled, DELETE_TIMEOUT);
    let mut rest = seqs.iter().flatten().peekable();
    while rest.peek().is_some() {
        let window: Vec<u64> = rest.by_ref().take(DELETE_WINDOW).collect();
        requests.delete_messages(stream, &window).await?;
    }
    Ok(())
}

async fn call(client: &Client, verb: &str, stream: &str, body: &Value) -> Result<(), Error> {
    client.jetstream.stream_call::<IgnoredAny>(verb, stream, body).await.map(drop)
}
