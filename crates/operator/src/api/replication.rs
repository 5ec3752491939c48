//! The four kinds that declare publications and subscriptions.

#![expect(missing_docs, reason = "kube's derive generates undocumented items")]

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::schema;
use super::status::ReplicationStatus;

pub(crate) const SOURCE_REQUIRED: &str = "set spec.streamName with spec.subjects, or spec.streams";
pub(crate) const SUBSCRIPTION_REQUIRED: &str = "set spec.subscriptions or spec.streams";

/// The subjects or whole streams to publish.
#[derive(Clone, Debug, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(group = "rhio.hiro.io", version = "v1", kind = "ReplicatedMessageStream", namespaced)]
#[kube(status = "ReplicationStatus", shortname = "rms", category = "rhio-all", doc = "Publishes subjects or streams.")]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = [{
    "rule": "has(self.streamName) == has(self.subjects) && (has(self.subjects) || has(self.streams))",
    "message": SOURCE_REQUIRED,
}]))]
pub struct StreamSpec {
    /// The RhioService, if the namespace has several.
    pub service_name: Option<String>,
    /// The source stream of `subjects`.
    #[schemars(length(min = 1))]
    pub stream_name: Option<String>,
    /// Subject filters.
    #[schemars(inner(length(min = 1)))]
    pub subjects: Option<Vec<String>>,
    /// Whole streams, KV buckets and object stores.
    pub streams: Option<Vec<StreamSelector>>,
    /// The only peers that may read, by name or public key. The default follows the service's `access`.
    pub allow: Option<Vec<String>>,
    /// Durable consumers that subscribers may follow. `*` matches any characters.
    pub consumers: Option<Vec<String>>,
    /// Further keys for each of its entries, as named in the daemon's configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::object")]
    pub extra_config: Option<Value>,
}

/// The subjects or whole streams to replicate.
#[derive(Clone, Debug, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(group = "rhio.hiro.io", version = "v1", kind = "ReplicatedMessageStreamSubscription", namespaced)]
#[kube(status = "ReplicationStatus", shortname = "rmss", category = "rhio-all", doc = "Replicates a peer's subjects.")]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = [{
    "rule": "has(self.subscriptions) || has(self.streams)",
    "message": SUBSCRIPTION_REQUIRED,
}]))]
pub struct StreamSubscriptionSpec {
    #[serde(flatten)]
    pub common: SubscriptionSpec,
    /// Subjects and their destinations.
    pub subscriptions: Option<Vec<SubjectSubscription>>,
    /// Whole streams, KV buckets and object stores, each into a stream of the same name.
    pub streams: Option<Vec<WholeStreamSubscription>>,
}

/// The buckets to publish.
#[derive(Clone, Debug, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(group = "rhio.hiro.io", version = "v1", kind = "ReplicatedObjectStore", namespaced)]
#[kube(status = "ReplicationStatus", shortname = "ros", category = "rhio-all", doc = "Publishes buckets.")]
#[serde(rename_all = "camelCase")]
pub struct StoreSpec {
    /// The RhioService, if the namespace has several.
    pub service_name: Option<String>,
    /// Source buckets. `*` matches any characters.
    #[schemars(inner(length(min = 1)))]
    pub buckets: Vec<String>,
    /// Publishes only keys with this prefix.
    pub prefix: Option<String>,
    /// Patterns of keys that are not published.
    pub exclude: Option<Vec<String>>,
    /// The only peers that may read, by name or public key. The default follows the service's `access`.
    pub allow: Option<Vec<String>>,
    /// Further keys for each of its entries, as named in the daemon's configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::object")]
    pub extra_config: Option<Value>,
}

/// The buckets to replicate.
#[derive(Clone, Debug, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(group = "rhio.hiro.io", version = "v1", kind = "ReplicatedObjectStoreSubscription", namespaced)]
#[kube(status = "ReplicationStatus", shortname = "ross", category = "rhio-all", doc = "Replicates a peer's buckets.")]
#[serde(rename_all = "camelCase")]
pub struct StoreSubscriptionSpec {
    #[serde(flatten)]
    pub common: SubscriptionSpec,
    /// Buckets and their destinations.
    pub buckets: Vec<BucketSubscription>,
}

// The fields of both kinds of subscription.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionSpec {
    /// The RhioService, if the namespace has several.
    pub service_name: Option<String>,
    /// The author's public key, as 64 hex digits. Set this or `node`.
    #[schemars(regex(pattern = schema::KEY_OR_EMPTY))]
    pub public_key: Option<String>,
    /// The author's name in the service's `nodes`. With `*` it matches all such peers, including joined ones, and `{node}`
    /// stands for each name in subjects, destinations and prefixes.
    pub node: Option<String>,
    /// Stops the writes. Resuming continues from the checkpoint.
    pub paused: Option<bool>,
    /// Further keys for each of its entries, as named in the daemon's configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::object")]
    pub extra_config: Option<Value>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SubjectSubscription {
    /// A name for the daemon's status, metrics and commands.
    pub name: Option<String>,
    /// Subject filter.
    #[schemars(length(min = 1))]
    pub subject: String,
    /// The destination stream.
    #[schemars(length(min = 1))]
    pub stream: String,
    /// `subject` with another literal prefix, such as `hamburg.s.>` for `s.>`.
    pub local_subject: Option<String>,
    /// Where a new subscription begins: `all` (the default), `new`, an RFC 3339 time, or a sequence number of the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::int_or_string")]
    pub start: Option<Value>,
    /// `true` creates a missing stream from the source's configuration. An object does so with overrides in JetStream's
    /// names, such as `num_replicas`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::bool_or_object")]
    pub create: Option<Value>,
    #[serde(flatten)]
    pub options: StreamOptions,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StreamSelector {
    /// A name for the daemon's status, metrics and commands.
    pub name: Option<String>,
    /// The streams' name. `*` matches any characters.
    #[serde(rename = "match")]
    #[schemars(length(min = 1))]
    pub pattern: String,
    /// Names or patterns of streams that are left out.
    pub exclude: Option<Vec<String>>,
    /// Mirrors, with the source's sequences, instead of copies. Set it at both sites. The subscribing service needs
    /// `nats.leafEndpoint`.
    pub mirror: Option<bool>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WholeStreamSubscription {
    #[serde(flatten)]
    pub selector: StreamSelector,
    /// The most streams that it replicates. The default is 1000.
    #[schemars(range(min = 1, max = 4096))]
    pub max_streams: Option<i32>,
    /// Missing streams are always created. An object overrides the source's settings in JetStream's names, such as
    /// `num_replicas`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::bool_or_object")]
    pub create: Option<Value>,
    #[serde(flatten)]
    pub options: StreamOptions,
}

// The fields of subscriptions to subjects and to whole streams.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StreamOptions {
    /// Declares that only this service writes to the stream, which enforces order and prevents duplicates. All
    /// subscriptions into the stream must agree.
    pub exclusive: Option<bool>,
    /// Adds `Nats-Msg-Id`, which prevents duplicates within the stream's duplicate window. Not with `exclusive`.
    pub deduplicate: Option<bool>,
    /// Keeps one message in flight, unless `exclusive` or the stream's `allow_batched` already enforces order.
    pub strict_order: Option<bool>,
    /// Durable consumers to follow, among those that the publication shares. `*` matches any characters.
    pub consumers: Option<Vec<String>>,
    /// Further keys for this entry. They override those in `spec.extraConfig`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::object")]
    pub extra_config: Option<Value>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BucketSubscription {
    /// A name for the daemon's status, metrics and commands.
    pub name: Option<String>,
    /// The author's bucket. `*` matches any characters, and `{bucket}` then stands for each name in the destination.
    #[schemars(length(min = 1))]
    pub remote_bucket: String,
    /// The destination bucket. Required, unless `extraConfig` has `fetch: on_demand`.
    #[schemars(length(min = 1))]
    pub local_bucket: Option<String>,
    /// Creates `localBucket` if it is missing.
    pub create: Option<bool>,
    /// Replicates only the author's keys with this prefix.
    pub prefix: Option<String>,
    /// Precedes the author's key in the destination.
    pub local_prefix: Option<String>,
    /// The folder of the destination bucket that keeps what replication replaces or deletes.
    pub backup_prefix: Option<String>,
    /// Whether replicas are kept (the default) or deleted when the author deletes an object.
    pub deletes: Option<Deletes>,
    /// Edits and deletes of copies reach the originals. Set it at both sites.
    pub mirror: Option<bool>,
    /// Further keys for this entry. They override those in `spec.extraConfig`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::object")]
    pub extra_config: Option<Value>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Deletes {
    Keep,
    Follow,
}
