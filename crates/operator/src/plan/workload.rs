//! The objects of a service, as they are applied. Names and the selector are those of the original rhio.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use rhio_core::notation;
use serde_json::{Value, json};

use super::config::{HTTP_PORT, PEER_PORT, environment, gateway_port, without_nulls};
use super::credentials::Credentials;
use super::names::{BLOBS_DIR, CONFIG_DIR, KEY_DIR, KEY_FILE, TMP_DIR};
use super::volumes::Volumes;
use super::{Problem, index_space, names};
use crate::api::{Image, ListenerClass, PullPolicy, Resource, ServiceSpec};

/// The field manager, and the value of the label `app.kubernetes.io/managed-by`.
pub const MANAGER: &str = "rhio-operator";
/// Selects the objects and pods of every service, the original rhio's included.
pub const SELECTOR: &str =
    "app.kubernetes.io/name=rhio,app.kubernetes.io/component=server,app.kubernetes.io/role-group=default";
/// Is `https` on a pod that serves TLS.
pub(super) const SCHEME_ANNOTATION: &str = "rhio.hiro.io/scheme";
pub(super) const KEY_ANNOTATION: &str = "rhio.hiro.io/public-key";
/// Fails for a bounded time while a new standby builds its indexes, which holds back the rollout. A daemon of 0.4 or earlier
/// ignores the query. Not `/readyz`: one resource with a missing stream would take every pod out of the Service.
pub const READINESS_PATH: &str = "/livez?require=indexes";

/// The daemon shuts down within 10 s.
const DEFAULT_GRACE_SECONDS: i64 = 15;
/// How long a pod stays bound to a lost machine. Kubernetes' default is 300.
const LOST_NODE_SECONDS: i64 = 10;
/// The images of the original rhio, which cannot run this configuration.
const ORIGINAL_REGISTRY: &str = "hiro-microdatacenters-bv/";

/// Builds the objects of one service.
pub struct Workload<'a> {
    resource: &'a Resource,
    spec: &'a ServiceSpec,
    image: (String, PullPolicy),
    grace_seconds: i64,
    instance: String,
    volumes: Volumes,
}

impl<'a> Workload<'a> {
    /// `default_image` runs unless the spec names an image of this daemon.
    pub fn new(resource: &'a Resource, spec: &'a ServiceSpec, default_image: Option<&str>) -> Result<Self, Problem> {
        let grace = spec.cluster_config.graceful_shutdown_timeout.as_deref();
        let grace_seconds = grace.map_or(Ok(DEFAULT_GRACE_SECONDS), grace_seconds)?;
        let instance = names::instance(&resource.name);
        let volumes = Volumes::new(&spec.cluster_config)?;
        Ok(Self { resource, spec, image: image(&spec.image, default_image)?, grace_seconds, instance, volumes })
    }

    /// The user's volumes.
    pub fn volumes(&self) -> &Volumes {
        &self.volumes
    }

    /// The Service that peers dial.
    pub fn service(&self) -> Value {
        let config = &self.spec.cluster_config;
        let kind = match config.listener_class {
            ListenerClass::ClusterInternal => "ClusterIP",
            ListenerClass::ExternalUnstable => "NodePort",
            ListenerClass::ExternalStable => "LoadBalancer",
        };
        let node_port = config.node_port.filter(|_| config.listener_class != ListenerClass::ClusterInternal);
        let mut ports = vec![json!({"name": "rhio", "port": PEER_PORT, "protocol": "UDP", "nodePort": node_port})];
        // The status routes are unauthenticated by default, so a load balancer does not get them.
        if config.listener_class != ListenerClass::ExternalStable {
            ports.push(json!({"name": "health", "port": HTTP_PORT, "protocol": "TCP"}));
        }
        // Exposing the peers' port must not expose the gateway.
        if config.listener_class == ListenerClass::ClusterInternal {
            ports.extend(self.s3_port("port"));
        }
        without_nulls(json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": self.metadata(&names::service(&self.resource.name)),
            "spec": {"type": kind, "selector": self.selector(), "ports": ports},
        }))
    }

    /// The Service that gives each pod a DNS name. It omits the HTTP port, or a ServiceMonitor would scrape every pod twice.
    pub fn headless_service(&self) -> Value {
        let mut ports = vec![json!({"name": "rhio", "port": PEER_PORT, "protocol": "UDP"})];
        ports.extend(self.s3_port("port"));
        json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": self.metadata(&names::stateful_set(&self.resource.name)),
            "spec": {
                "clusterIP": "None",
                "publishNotReadyAddresses": true,
                "selector": self.selector(),
                "ports": ports,
            },
        })
    }

    /// The copy of the credentials and of the private key.
    pub fn secret(&self, credentials: &Credentials, private_key: &[u8]) -> Value {
        let files = credentials.files().chain([(KEY_FILE, private_key)]);
        let data: BTreeMap<_, _> = files.map(|(name, content)| (name, ByteString(content.into()))).collect();
        let metadata = self.metadata(&names::secret(&self.resource.name));
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data})
    }

    /// The ConfigMap with this configuration.
    pub fn config_map(&self, config: &str) -> Value {
        let metadata = self.metadata(&self.resource.name);
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"config.yaml": config}})
    }

    /// The number of pods that should run.
    pub fn replicas(&self) -> i32 {
        if self.spec.cluster_operation.stopped { 0 } else { self.spec.replicas.unwrap_or(1) }
    }

    /// The StatefulSet. Of the configuration, only what a reload cannot apply is in its pod template.
    pub fn stateful_set(&self, public_key: &str, restart_digest: Option<&str>) -> Value {
        let name = names::stateful_set(&self.resource.name);
        let annotations = json!({
            KEY_ANNOTATION: public_key,
            "rhio.hiro.io/restart-settings": restart_digest,
            "rhio.hiro.io/network-id": self.spec.configuration.network_id,
            SCHEME_ANNOTATION: self.spec.configuration.has_api_tls().then_some("https"),
        });
        without_nulls(json!({
            "apiVersion": "apps/v1",
            "kind": "StatefulSet",
            "metadata": self.metadata(&name),
            "spec": {
                "replicas": self.replicas(),
                "serviceName": name,
                "podManagementPolicy": "Parallel",
                "selector": {"matchLabels": self.selector()},
                "template": {"metadata": {"labels": self.labels(), "annotations": annotations}, "spec": self.pod()},
            },
        }))
    }

    fn pod(&self) -> Value {
        let config = &self.spec.cluster_config;
        let affinity = config.affinity.clone().unwrap_or_default();
        let non_root = || {
            json!({
                "runAsNonRoot": true,
                "runAsUser": 65532,
                "runAsGroup": 65532,
                "fsGroup": 65532,
                "seccompProfile": {"type": "RuntimeDefault"},
            })
        };
        json!({
            "serviceAccountName": config.service_account_name.as_deref().unwrap_or("default"),
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "imagePullSecrets": self.spec.image.pull_secrets,
            "terminationGracePeriodSeconds": self.grace_seconds,
            "securityContext": config.pod_security_context.clone().unwrap_or_else(non_root),
            "nodeSelector": affinity.node_selector,
            "affinity": {
                "nodeAffinity": affinity.node_affinity,
                "podAffinity": affinity.pod_affinity,
                "podAntiAffinity": affinity.pod_anti_affinity.unwrap_or_else(|| self.spread()),
            },
            "tolerations": tolerations(config.tolerations.clone().unwrap_or_default()),
            "containers": [self.container()],
            "volumes": self.pod_volumes(),
        })
    }

    fn pod_volumes(&self) -> Vec<Value> {
        let config = &self.spec.cluster_config;
        // Without an fsGroup the files belong to root:root. Adding one is no option: OpenShift assigns its own.
        let has_group =
            config.pod_security_context.as_ref().is_none_or(|it| it.get("fsGroup").is_some_and(Value::is_number));
        let mode = if has_group { 0o440 } else { 0o444 };
        let own = [
            // One volume, so that kubelet swaps the configuration and its credentials together. A taken-over
            // StatefulSet has a volume "config" of another type, which server-side apply would merge with it.
            json!({"name": "configuration", "projected": {"defaultMode": mode, "sources": [
                {"configMap": {"name": self.resource.name}},
                {"secret": {"name": names::secret(&self.resource.name)}},
            ]}}),
            json!({"name": "private-key", "secret": {
                "secretName": names::secret(&self.resource.name),
                "defaultMode": mode,
                "items": [{"key": KEY_FILE, "path": KEY_FILE}],
            }}),
            json!({"name": "blobs", "emptyDir": {}}),
            json!({"name": "tmp", "emptyDir": {}}),
        ];
        own.into_iter().chain(config.volumes.iter().flatten().cloned()).collect()
    }

    fn container(&self) -> Value {
        let scheme = self.spec.configuration.has_api_tls().then_some("HTTPS");
        let probe = |path: &str, period: u32, failures: u32| {
            let request = json!({"path": path, "port": HTTP_PORT, "scheme": scheme});
            json!({"httpGet": request, "periodSeconds": period, "timeoutSeconds": 5, "failureThreshold": failures})
        };
        let resources = || json!({"requests": {"cpu": "250m", "memory": "128Mi"}, "limits": {"memory": "1Gi"}});
        let mut ports = vec![
            json!({"name": "rhio", "containerPort": PEER_PORT, "protocol": "UDP"}),
            json!({"name": "health", "containerPort": HTTP_PORT, "protocol": "TCP"}),
        ];
        // This also replaces the pods when the gateway is turned on or off.
        ports.extend(self.s3_port("containerPort"));
        let mut variables = environment(&self.spec.configuration);
        variables.extend(index_space::variable(self.spec));
        variables.extend(self.spec.configuration.nats.leaf_endpoint_secret.as_ref().map(|secret| {
            let source = json!({"secretKeyRef": {"name": secret, "key": "endpoint"}});
            json!({"name": "RHIO_NATS__LEAF_ENDPOINT", "valueFrom": source})
        }));
        json!({
            "name": "rhio",
            "image": self.image.0,
            "imagePullPolicy": self.image.1,
            "command": ["rhio"],
            "args": ["-c", format!("{CONFIG_DIR}/config.yaml")],
            "env": (!variables.is_empty()).then_some(variables),
            // Here `kubectl exec … -- rhio status` finds the configuration.
            "workingDir": CONFIG_DIR,
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "ports": ports,
            "startupProbe": probe("/livez", 1, 60),
            "livenessProbe": probe("/livez", 10, 3),
            "readinessProbe": probe(READINESS_PATH, 2, 3),
            "resources": self.spec.cluster_config.resources.clone().unwrap_or_else(resources),
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"]},
            },
            "volumeMounts": self.mounts(),
        })
    }

    /// The gateway's item in a list of ports, with its number in `field`.
    fn s3_port(&self, field: &str) -> Option<Value> {
        gateway_port(&self.spec.configuration).map(|port| json!({"name": "s3", field: port, "protocol": "TCP"}))
    }

    fn mounts(&self) -> Vec<Value> {
        let own = [
            json!({"name": "configuration", "mountPath": CONFIG_DIR, "readOnly": true}),
            json!({"name": "private-key", "mountPath": KEY_DIR, "readOnly": true}),
            json!({"name": "blobs", "mountPath": BLOBS_DIR}),
            json!({"name": "tmp", "mountPath": TMP_DIR}),
        ];
        own.into_iter().chain(self.spec.cluster_config.volume_mounts.iter().flatten().cloned()).collect()
    }

    fn spread(&self) -> Value {
        let terms = [("kubernetes.io/hostname", 100), ("topology.kubernetes.io/zone", 50)].map(|(key, weight)| {
            let term = json!({"topologyKey": key, "labelSelector": {"matchLabels": self.selector()}});
            json!({"weight": weight, "podAffinityTerm": term})
        });
        json!({"preferredDuringSchedulingIgnoredDuringExecution": terms})
    }

    fn selector(&self) -> BTreeMap<&str, &str> {
        let common = SELECTOR.split(',').filter_map(|label| label.split_once('='));
        common.chain([("app.kubernetes.io/instance", self.instance.as_str())]).collect()
    }

    fn labels(&self) -> BTreeMap<&str, &str> {
        self.selector().into_iter().chain([("app.kubernetes.io/managed-by", MANAGER)]).collect()
    }

    fn metadata(&self, name: &str) -> Value {
        json!({
            "name": name,
            "namespace": self.resource.namespace,
            "labels": self.labels(),
            "ownerReferences": owner_references(self.resource),
        })
    }
}

/// The owners of a service's objects.
pub(super) fn owner_references(service: &Resource) -> Value {
    let owner = service.reference();
    // No blockOwnerDeletion: adding it to an existing object can need the right to delete that object.
    json!([{
        "apiVersion": owner.api_version,
        "kind": owner.kind,
        "name": owner.name,
        "uid": owner.uid,
        "controller": true,
    }])
}

fn image(image: &Image, default: Option<&str>) -> Result<(String, PullPolicy), Problem> {
    let from_repo = image.repo.as_ref().zip(image.product_version.as_ref()).map(|(repo, version)| {
        let suffix = image.stackable_version.as_ref().map(|version| format!("-stackable{version}"));
        format!("{repo}/rhio:{version}{}", suffix.unwrap_or_default())
    });
    let named = image.custom.clone().or(from_repo);
    match (named.filter(|name| !name.to_ascii_lowercase().contains(ORIGINAL_REGISTRY)), default) {
        (Some(name), _) => Ok((name, image.pull_policy.unwrap_or(PullPolicy::Always))),
        (None, Some(name)) => Ok((name.into(), image.pull_policy.unwrap_or(PullPolicy::IfNotPresent))),
        (None, None) => Err(Problem::invalid(
            "spec.image names no image, or the original rhio's; set spec.image.custom or the operator's --daemon-image",
        )),
    }
}

fn grace_seconds(text: &str) -> Result<i64, Problem> {
    match notation::duration(text).map(|duration| i64::try_from(duration.as_secs())) {
        Ok(Ok(seconds)) => Ok(seconds.max(1)),
        _ => Err(Problem::invalid(format!(
            "spec.clusterConfig.gracefulShutdownTimeout: found \"{text}\", expected a duration such as 30s"
        ))),
    }
}

/// The user's tolerations, and one for each taint of a lost machine that they do not cover.
fn tolerations(mut all: Vec<Value>) -> Vec<Value> {
    for taint in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] {
        let matches = |toleration: &Value, field, wanted| {
            toleration.get(field).and_then(Value::as_str).is_none_or(|value| value.is_empty() || value == wanted)
        };
        if !all.iter().any(|toleration| matches(toleration, "key", taint) && matches(toleration, "effect", "NoExecute"))
        {
            all.push(
                json!({"key": taint, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": LOST_NODE_SECONDS}),
            );
        }
    }
    all
}
