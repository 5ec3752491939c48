//! Requests about the consumers of applications, and the names that set rhio's own apart. Configurations stay JSON, so
//! that no unknown field is lost.

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

use super::error::Operation;
use super::types::ClusterInfo;
use super::{Error, JetStream};

#[derive(Deserialize)]
pub(crate) struct ConsumerPage {
    /// The consumers on all pages.
    pub total: usize,
    /// The size of a page.
    pub limit: usize,
    pub consumers: Option<Vec<ConsumerState>>,
    /// The names of the consumers that did not respond.
    pub missing: Option<Vec<String>>,
}

impl ConsumerPage {
    /// Removes the consumers whose servers are all offline, and returns the names of the ephemeral ones. NATS lists
    /// such a consumer twice: in `missing`, and as a configuration without a state or a `name`.
    pub fn take_offline_ephemerals(&mut self) -> Vec<String> {
        let consumers = self.consumers.get_or_insert_default();
        let offline: Vec<_> = consumers.extract_if(.., |consumer| consumer.name.is_empty()).collect();
        let missing = self.missing.get_or_insert_default();
        let is_named = |name: &String, key: &str| {
            offline.iter().any(|consumer| consumer.config.get(key).and_then(Value::as_str) == Some(name))
        };
        // The configuration may lack a name that the server has assigned.
        let are_all_offline = offline.len() == missing.len();
        let is_ephemeral =
            |name: &mut String| !is_named(name, "durable_name") && (are_all_offline || is_named(name, "name"));
        missing.extract_if(.., is_ephemeral).collect()
    }

    pub fn names(&self) -> impl Iterator<Item = &String> {
        let listed = self.consumers.iter().flatten().map(|consumer| &consumer.name);
        listed.chain(self.missing.iter().flatten()).filter(|name| !name.is_empty())
    }
}

#[derive(Deserialize)]
pub(crate) struct ConsumerState {
    pub name: String,
    #[serde(default)]
    pub created: String,
    pub config: Map<String, Value>,
    pub ack_floor: Sequences,
    pub delivered: Sequences,
    pub num_ack_pending: u64,
    pub num_pending: u64,
    pub num_waiting: u64,
    #[serde(default)]
    pub push_bound: bool,
    pub cluster: Option<ClusterInfo>,
}

#[derive(Deserialize)]
pub(crate) struct Sequences {
    pub stream_seq: u64,
    #[serde(default)]
    pub consumer_seq: u64,
}

/// The name of one of rhio's own consumers.
pub(crate) fn hashed_name(identity: &str) -> String {
    format!("rhio-{}", &blake3::hash(identity.as_bytes()).to_hex()[..16])
}

impl JetStream {
    pub async fn list_consumers(&self, stream: &str, offset: usize) -> Result<ConsumerPage, Error> {
        self.request(Operation::Other, &format!("CONSUMER.LIST.{stream}"), &json!({ "offset": offset })).await
    }

    pub async fn consumer_state(&self, stream: &str, name: &str) -> Result<ConsumerState, Error> {
        self.request(Operation::Other, &format!("CONSUMER.INFO.{stream}.{name}"), &json!({})).await
    }

    /// Sends `CONSUMER.<verb>`, such as `PAUSE`.
    pub async fn change_consumer(&self, verb: &str, stream: &str, name: &str, body: &Value) -> Result<(), Error> {
        self.request::<IgnoredAny>(Operation::Other, &format!("CONSUMER.{verb}.{stream}.{name}"), body).await.map(drop)
    }
}
