//! `RhioService`: one node.

#![expect(missing_docs, reason = "kube's derive generates undocumented items")]

use std::collections::BTreeMap;

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::schema;
use super::status::ServiceStatus;

/// A rhio node: its identity, peers, NATS and S3.
#[derive(Clone, Debug, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(group = "rhio.hiro.io", version = "v1", kind = "RhioService", namespaced, status = "ServiceStatus")]
#[kube(shortname = "rhio", category = "rhio-all", doc = "A rhio node.")]
#[serde(rename_all = "camelCase")]
pub struct ServiceSpec {
    /// The daemon's image. The default is the operator's own.
    #[serde(default)]
    pub image: Image,
    /// Number of pods, of which one replicates and the others stand by. The default is 1.
    #[schemars(range(min = 1, max = 9))]
    pub replicas: Option<i32>,
    /// Settings of the pods and the Service.
    #[serde(default)]
    pub cluster_config: ClusterConfig,
    /// Stops the pods or the reconciliation.
    #[serde(default)]
    pub cluster_operation: ClusterOperation,
    /// The daemon's settings.
    pub configuration: Configuration,
    /// Ignored. The original rhio's schema has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::object")]
    pub status: Option<Value>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Image {
    /// A whole image name. An image of the original rhio is replaced by the operator's own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom: Option<String>,
    /// A registry path. The image is then `<repo>/rhio:<productVersion>`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repo: Option<String>,
    /// The image's tag with `repo`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub product_version: Option<String>,
    /// Appends `-stackable<version>` to the tag with `repo`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stackable_version: Option<String>,
    /// The container's `imagePullPolicy`. The default is `Always` for an image named here, else `IfNotPresent`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pull_policy: Option<PullPolicy>,
    /// The pods' `imagePullSecrets`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pull_secrets: Option<Vec<PullSecret>>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub enum PullPolicy {
    Always,
    IfNotPresent,
    Never,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PullSecret {
    /// The Secret's name.
    pub name: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterConfig {
    /// The Service's type: `cluster-internal` is ClusterIP, `external-unstable` NodePort, `external-stable` LoadBalancer.
    #[serde(default)]
    pub listener_class: ListenerClass,
    /// A fixed node port for peers, with an external `listenerClass`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub node_port: Option<i32>,
    /// The pods' termination grace period, such as `30s`. The default is `15s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub graceful_shutdown_timeout: Option<String>,
    /// Pod placement.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub affinity: Option<Affinity>,
    /// The pods' tolerations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::objects")]
    pub tolerations: Option<Vec<Value>>,
    /// The container's resources. The default requests 250m and 128Mi, with a limit of 1Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::object")]
    pub resources: Option<Value>,
    /// Replaces the pods' security context, whose default is user and group 65532.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::object")]
    pub pod_security_context: Option<Value>,
    /// The pods' ServiceAccount, for S3 access by workload identity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_account_name: Option<String>,
    /// Further volumes: `persistentVolumeClaim`, `configMap` or `emptyDir`. A change restarts the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::objects")]
    pub volumes: Option<Vec<Value>>,
    /// Mounts of those volumes, with `name`, `mountPath`, `subPath` and `readOnly`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::objects")]
    pub volume_mounts: Option<Vec<Value>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ListenerClass {
    #[default]
    ClusterInternal,
    ExternalUnstable,
    ExternalStable,
}

// snake_case, as in the original rhio.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Affinity {
    /// The pods' `nodeAffinity`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::object")]
    pub node_affinity: Option<Value>,
    /// The pods' `podAffinity`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::object")]
    pub pod_affinity: Option<Value>,
    /// The pods' `podAntiAffinity`. By default, replicas prefer different machines and zones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::object")]
    pub pod_anti_affinity: Option<Value>,
    /// The pods' `nodeSelector`.
    pub node_selector: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterOperation {
    /// Scales the workload to zero.
    #[serde(default)]
    pub stopped: bool,
    /// Leaves the workload and its configuration as they are. Statuses are still updated.
    #[serde(default)]
    pub reconciliation_paused: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Configuration {
    /// This node's name in its own status and dashboard.
    pub name: Option<String>,
    /// Nodes with different ids do not connect. A change restarts the pods.
    #[schemars(length(min = 1))]
    pub network_id: String,
    /// Secret whose entry `secretKey` is the private key, as 64 hex digits.
    #[schemars(length(min = 1))]
    pub private_key_secret: String,
    /// Who may read a publication without `allow`: `known` (linked peers) or `open` (any node of the network). Unset: the only peer.
    pub access: Option<Access>,
    /// Known peers.
    #[serde(default)]
    pub nodes: Vec<Node>,
    /// The local NATS.
    pub nats: Nats,
    /// The local S3 server, which buckets require.
    pub s3: Option<S3>,
    /// Access to the HTTP port and to requests over NATS.
    pub api: Option<ApiAccess>,
    /// A level such as `INFO`, `=LEVEL` for libraries too, or a filter.
    pub log_level: Option<String>,
    /// Further keys, as named in the daemon's configuration, such as `network`, `import` and `collections`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::object")]
    pub extra_config: Option<Value>,
}

impl Configuration {
    /// Whether the HTTP port serves HTTPS.
    pub fn has_api_tls(&self) -> bool {
        self.api.as_ref().and_then(|api| api.tls_secret.as_ref()).is_some_and(|name| !name.is_empty())
    }

    /// `api.requireToken`
    pub fn requires_token(&self) -> bool {
        self.api.as_ref().is_some_and(|api| api.require_token)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApiAccess {
    /// Secret whose entry `token` is the API's bearer token. Without it, the operator makes one.
    pub token_secret: Option<String>,
    /// Secret with `tls.crt` and `tls.key` for the HTTP port. Adding or removing it restarts the pods.
    pub tls_secret: Option<String>,
    /// Requires the token for imports and collections over NATS too. A change restarts the pods.
    #[serde(default)]
    pub require_token: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    Known,
    Open,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    /// A local name for the peer, for `allow` and `node`.
    pub name: Option<String>,
    /// The peer's public key, as 64 hex digits.
    #[schemars(regex(pattern = schema::KEY))]
    pub public_key: String,
    /// `host` or `host:port`; the default port is 9102. Without any, the peer has to dial this node.
    // No default in the CRD: a list is replaced as a whole, so a defaulted item would differ on every apply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
    /// Further keys for this peer, as named in the daemon's configuration, such as `max_rate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::object")]
    pub extra_config: Option<Value>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Nats {
    /// Servers of one cluster, separated by commas.
    #[schemars(length(min = 1))]
    pub endpoint: String,
    /// Leaf node ports of the same servers. Only subscriptions with `mirror` need them.
    #[schemars(length(min = 1))]
    pub leaf_endpoint: Option<String>,
    /// Secret whose `endpoint` is `leafEndpoint` with a login, if that port has a user of its own.
    #[schemars(length(min = 1))]
    pub leaf_endpoint_secret: Option<String>,
    /// Secret with `username` and `password`, `token`, `nkey`, or `creds` (a credentials file).
    pub credentials_secret: Option<String>,
    /// Secret with `ca.crt`, and `tls.crt` and `tls.key` for a client certificate.
    pub tls_secret: Option<String>,
    /// Replicas of rhio's state stream, if rhio creates it. The default is 3 where NATS has room, else 1.
    #[schemars(range(min = 1, max = 5))]
    pub state_replicas: Option<i32>,
    /// Must be null, as in the original rhio's examples. Use `credentialsSecret`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::empty_object")]
    pub credentials: Option<Value>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct S3 {
    /// An HTTP or HTTPS URL, or `file:///path` for folders in a volume.
    #[schemars(length(min = 1))]
    pub endpoint: String,
    /// The signing region.
    pub region: String,
    /// Secret with `access_key` and `secret_key`, and optionally `session_token` or `security_token`.
    pub credentials_secret: Option<String>,
    /// Secret with `ca.crt`.
    pub tls_secret: Option<String>,
}
