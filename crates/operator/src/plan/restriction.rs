//! What still applies while a service cannot be applied: all that narrows access or stops it, and the adoption of its objects.
//!
//! The results are merge patches for the objects in the cluster, so they need neither a Secret nor a valid spec, and the
//! pods keep their endpoints and credentials.

use kube::ResourceExt;
use kube::core::DynamicObject;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::admission::Member;
use super::config::{document, with_revision};
use super::entries::entries;
use super::names;
use super::narrowing::narrow;
use super::workload::{KEY_ANNOTATION, MANAGER, owner_references};
use crate::api::{ClusterOperation, Configuration, ListenerClass, Node, Resource};

/// The field manager of these patches. The next apply takes their fields back.
pub const RESTRICTION_MANAGER: &str = "rhio-operator-restriction";

/// Reads a service's spec field by field, so that a malformed field hides no other.
pub struct Restriction<'a> {
    service: &'a Resource,
    spec: Value,
}

impl<'a> Restriction<'a> {
    /// Of a `RhioService`.
    pub fn new(service: &'a Resource) -> Self {
        Self { service, spec: service.spec().unwrap_or_default() }
    }

    /// `spec.clusterOperation`
    pub fn operation(&self) -> ClusterOperation {
        self.field("/clusterOperation").unwrap_or_default()
    }

    /// The patch that makes the service the owner of a restored or orphaned object, so that both are deleted together.
    pub fn adoption(&self, existing: &DynamicObject) -> Option<Value> {
        (self.owns(existing) && existing.owner_references().is_empty())
            .then(|| json!({"metadata": {"ownerReferences": owner_references(self.service)}}))
    }

    /// The patch that stops the pods, if they should stop.
    pub fn stateful_set(&self, existing: &DynamicObject) -> Option<Value> {
        let is_running = *existing.data.pointer("/spec/replicas")? != 0;
        (self.owns(existing) && is_running && self.operation().stopped).then(|| json!({"spec": {"replicas": 0}}))
    }

    /// The patch that makes the Service internal, if it should be.
    pub fn service(&self, existing: &DynamicObject) -> Option<Value> {
        let is_exposed = *existing.data.pointer("/spec/type")? != "ClusterIP";
        let class: ListenerClass = self.field("/clusterConfig/listenerClass").unwrap_or_default();
        (self.owns(existing) && is_exposed && class == ListenerClass::ClusterInternal)
            .then(|| json!({"spec": {"type": "ClusterIP"}}))
    }

    /// The patch that removes what the resources no longer grant, if there is any.
    pub fn config_map(&self, existing: &DynamicObject, members: &[Member]) -> Option<Value> {
        let running = self.config(existing)?;
        let settings = self.settings()?;
        let admitted = members.iter().filter(|member| member.refusal.is_none());
        let wanted: Vec<_> = admitted.flat_map(|it| entries(&it.resource, &settings).unwrap_or_default()).collect();
        let config = narrow(&running, &document(&settings, wanted.iter()));
        // The new revision covers the old one, and so the credentials.
        (config != running).then(|| json!({"data": {"config.yaml": with_revision(config, "").text}}))
    }

    /// The revision in the ConfigMap, which the pods should load.
    pub fn revision(&self, existing: &DynamicObject) -> Option<String> {
        Some(self.config(existing)?.get("config_revision")?.as_str()?.to_owned())
    }

    /// The public key that the StatefulSet's pods were given.
    pub fn public_key(&self, existing: &DynamicObject) -> Option<String> {
        let annotations =
            existing.data.pointer("/spec/template/metadata/annotations").filter(|_| self.owns(existing))?;
        Some(annotations.get(KEY_ANNOTATION)?.as_str()?.to_owned())
    }

    /// `spec.configuration.privateKeySecret`
    pub fn key_secret(&self) -> Option<String> {
        self.field("/configuration/privateKeySecret")
    }

    fn config(&self, existing: &DynamicObject) -> Option<Value> {
        let text = existing.data.pointer("/data/config.yaml").filter(|_| self.owns(existing))?;
        serde_json::from_str(text.as_str()?).ok()
    }

    /// The settings that decide access. What cannot be read grants nothing.
    fn settings(&self) -> Option<Configuration> {
        let nodes: Vec<Value> = self.field("/configuration/nodes").unwrap_or_default();
        let s3 = self.spec.pointer("/configuration/s3").filter(|s3| !s3.is_null());
        let settings = json!({
            "networkId": self.field::<String>("/configuration/networkId").unwrap_or_default(),
            "access": self.field::<String>("/configuration/access").filter(|access| access == "open"),
            "nodes": Vec::from_iter(nodes.iter().filter_map(|node| Node::deserialize(node).ok())),
            "extraConfig": self.spec.pointer("/configuration/extraConfig"),
            "privateKeySecret": "",
            "nats": {"endpoint": ""},
            "s3": s3.map(|_| json!({"endpoint": "", "region": ""})),
        });
        serde_json::from_value(settings).ok()
    }

    /// Whether the operator has applied this object for the service.
    fn owns(&self, existing: &DynamicObject) -> bool {
        let label = |name: &str| existing.labels().get(&format!("app.kubernetes.io/{name}")).map(String::as_str);
        label("managed-by") == Some(MANAGER) && label("instance") == Some(names::instance(&self.service.name).as_str())
    }

    fn field<T: DeserializeOwned>(&self, path: &str) -> Option<T> {
        T::deserialize(self.spec.pointer(path)?).ok()
    }
}
