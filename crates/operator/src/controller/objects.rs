//! Reads Secrets and applies a service's objects. Results are reused until a watch reports a change, so an idle
//! namespace causes no requests.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::ByteString;
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::core::DynamicObject;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;
use tracing::{info, warn};

use super::cache::{Cache, Change, ObjectKey};
use super::cluster::{Cluster, Failure, ObjectKind};
use crate::plan::credentials::SecretData;
use crate::plan::pods::Rollout;
use crate::plan::restriction::RESTRICTION_MANAGER;
use crate::plan::workload::MANAGER;
use crate::plan::{Problem, takeover};

pub const RETRY_TRANSIENT: Duration = Duration::from_secs(2);
const RETRY_PERMANENT: Duration = Duration::from_secs(15);

/// Why an object is not available.
#[derive(Clone, Debug)]
pub enum Error {
    /// The user has to act.
    Refused(Problem),
    /// A retry may succeed.
    Transient(Problem),
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        Self::Refused(problem)
    }
}

/// What is kept of an applied object.
#[derive(Clone)]
pub struct Stored {
    pub version: String,
    pub rollout: Rollout,
}

/// An object in the cluster, if there is one.
type Existing = Option<Arc<DynamicObject>>;

struct Outcome<T> {
    /// Hash of the applied manifest.
    input: Option<blake3::Hash>,
    /// The resource version and the value.
    result: Result<(String, T), Error>,
    time: Instant,
}

impl<T: Clone> Outcome<T> {
    fn is_valid(&self, change: Option<&Change>) -> bool {
        match &self.result {
            Ok((version, _)) => change.is_none_or(|change| *change == Change::Version(version.clone())),
            Err(Error::Transient(_)) => self.time.elapsed() < RETRY_TRANSIENT,
            Err(Error::Refused(_)) => change.is_none() && self.time.elapsed() < RETRY_PERMANENT,
        }
    }

    fn value(&self) -> Result<T, Error> {
        self.result.clone().map(|(_, value)| value)
    }
}

fn expire<T: Clone>(outcomes: &mut HashMap<ObjectKey, Outcome<T>>, key: &ObjectKey, change: Option<&Change>) {
    if outcomes.get(key).is_some_and(|outcome| !outcome.is_valid(change)) {
        outcomes.remove(key);
    }
}

/// The objects of one namespace.
pub struct Objects {
    cluster: Arc<Cluster>,
    namespace: String,
    cache: Arc<Cache>,
    secrets: HashMap<ObjectKey, Outcome<SecretData>>,
    applied: HashMap<ObjectKey, Outcome<Rollout>>,
    /// The objects that were read or restricted.
    fetched: HashMap<ObjectKey, Outcome<Existing>>,
    used: HashSet<ObjectKey>,
}

impl Objects {
    pub fn new(cluster: Arc<Cluster>, namespace: String, cache: Arc<Cache>) -> Self {
        Self {
            cluster,
            namespace,
            cache,
            secrets: HashMap::new(),
            applied: HashMap::new(),
            fetched: HashMap::new(),
            used: HashSet::new(),
        }
    }

    /// Drops what was not used since the last call.
    pub fn prune(&mut self) {
        let used = std::mem::take(&mut self.used);
        self.secrets.retain(|key, _| used.contains(key));
        self.applied.retain(|key, _| used.contains(key));
        self.fetched.retain(|key, _| used.contains(key));
        self.cache.retain_tracked(|key| used.contains(key));
    }

    /// The entries of a Secret.
    pub async fn secret(&mut self, name: &str) -> Result<SecretData, Error> {
        let key = (ObjectKind::Secret, name.to_owned());
        self.track(&key);
        if let Some(outcome) = self.secrets.get(&key) {
            return outcome.value();
        }
        let outcome = Outcome { input: None, result: self.read_secret(&key).await, time: Instant::now() };
        self.secrets.entry(key).insert_entry(outcome).get().value()
    }

    /// Applies a manifest on the server, and takes over an existing object of the original rhio.
    pub async fn apply(&mut self, kind: ObjectKind, manifest: &Value) -> Result<Stored, Error> {
        let name = manifest.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default();
        let key = (kind, name.to_owned());
        self.track(&key);
        let input = Some(blake3::hash(manifest.to_string().as_bytes()));
        let result = match self.applied.get(&key).filter(|outcome| outcome.input == input) {
            Some(outcome) => outcome.result.clone(),
            None => {
                let result = self.write(&key, manifest).await;
                self.fetched.remove(&key);
                self.applied.insert(key, Outcome { input, result: result.clone(), time: Instant::now() });
                result
            }
        };
        result.map(|(version, rollout)| Stored { version, rollout })
    }

    /// One of a service's objects, as it is in the cluster.
    pub async fn existing(&mut self, kind: ObjectKind, name: &str) -> Result<Existing, Error> {
        let key = (kind, name.to_owned());
        self.track(&key);
        if let Some(outcome) = self.fetched.get(&key) {
            return outcome.value();
        }
        let result = self.get(&key).await;
        self.remember(&key, result)
    }

    /// Sends the merge patch that `plan` makes of an existing object, if any, and returns the resulting object.
    pub async fn restrict(
        &mut self,
        kind: ObjectKind,
        name: &str,
        plan: impl FnOnce(&DynamicObject) -> Option<Value>,
    ) -> Result<Existing, Error> {
        let key = (kind, name.to_owned());
        let existing = self.existing(kind, name).await?;
        let Some(Value::Object(mut patch)) = existing.as_deref().and_then(plan) else { return Ok(existing) };
        if let Value::Object(metadata) = patch.entry("metadata").or_insert_with(|| json!({})) {
            metadata.insert("resourceVersion".into(), json!(existing.and_then(|it| it.resource_version())));
        }
        let api = self.cluster.api(&self.namespace, &kind.api_resource());
        let params = PatchParams { field_manager: Some(RESTRICTION_MANAGER.into()), ..Default::default() };
        let result = self.cluster.call(api.patch(name, &params, &Patch::Merge(patch))).await;
        let result = result.map(Some).map_err(|failure| self.failed(&key, &failure));
        self.applied.remove(&key);
        self.remember(&key, result)
    }

    fn remember(&mut self, key: &ObjectKey, result: Result<Option<DynamicObject>, Error>) -> Result<Existing, Error> {
        let result = result.map(|object| {
            let version = object.as_ref().and_then(ResourceExt::resource_version);
            (version.unwrap_or_default(), object.map(Arc::new))
        });
        let outcome = Outcome { input: None, result, time: Instant::now() };
        self.fetched.entry(key.clone()).insert_entry(outcome).get().value()
    }

    /// Marks an object as used, and drops the outdated results for it.
    fn track(&mut self, key: &ObjectKey) {
        self.used.insert(key.clone());
        let change = self.cache.take_change(key);
        expire(&mut self.secrets, key, change.as_ref());
        expire(&mut self.applied, key, change.as_ref());
        expire(&mut self.fetched, key, change.as_ref());
    }

    async fn get(&self, key: &ObjectKey) -> Result<Option<DynamicObject>, Error> {
        let api = self.cluster.api(&self.namespace, &key.0.api_resource());
        self.cluster.call(api.get_opt(&key.1)).await.map_err(|failure| self.failed(key, &failure))
    }

    async fn read_secret(&self, key: &ObjectKey) -> Result<(String, SecretData), Error> {
        let missing = || Problem::new("SecretMissing", format!("Secret \"{}\" does not exist", key.1));
        let secret = self.get(key).await?.ok_or_else(missing)?;
        let data = secret.data.get("data").and_then(|data| BTreeMap::<String, ByteString>::deserialize(data).ok());
        let entries = data.into_iter().flatten().map(|(entry, content)| (entry, content.0));
        Ok((secret.resource_version().unwrap_or_default(), entries.collect()))
    }

    async fn write(&self, key: &ObjectKey, manifest: &Value) -> Result<(String, Rollout), Error> {
        let (kind, name) = key;
        let api = self.cluster.api(&self.namespace, &kind.api_resource());
        let failed = |failure| self.failed(key, &failure);
        if let Some(existing) = self.get(key).await? {
            if !takeover::may_adopt(&existing, manifest) {
                let message =
                    format!("{kind:?} \"{name}\" belongs to something else; delete it or rename the RhioService");
                return Err(Problem::new("NameConflict", message).into());
            }
            if self.take_over(key, &existing, manifest).await.map_err(failed)? {
                let namespace = &self.namespace;
                info!(code = "operator_took_over", namespace, ?kind, name, "took over an existing object");
            }
        }
        let params = PatchParams::apply(MANAGER).force();
        let patch = Patch::Apply(manifest);
        let stored = self.cluster.call(api.patch(name, &params, &patch)).await.map_err(failed)?;
        Ok((stored.resource_version().unwrap_or_default(), Rollout::new(&stored)))
    }

    /// Removes what would keep the manifest from being applied to `existing`, and returns whether there was anything.
    async fn take_over(&self, key: &ObjectKey, existing: &DynamicObject, manifest: &Value) -> Result<bool, Failure> {
        let (kind, name) = key;
        let api = self.cluster.api(&self.namespace, &kind.api_resource());
        if takeover::must_recreate(existing, manifest) {
            let preconditions = Preconditions { uid: existing.uid(), resource_version: existing.resource_version() };
            self.cluster.call(api.delete(name, &DeleteParams::default().preconditions(preconditions))).await?;
            return Ok(true);
        }
        let fields = takeover::transfer_fields(existing.managed_fields()).map(|it| ("managedFields", json!(it)));
        let owners = takeover::current_owners(existing, manifest).map(|it| ("ownerReferences", json!(it)));
        if fields.is_none() && owners.is_none() {
            return Ok(false);
        }
        let version = ("resourceVersion", json!(existing.resource_version()));
        let metadata: Value = fields.into_iter().chain(owners).chain([version]).collect();
        let patch = Patch::Merge(json!({"metadata": metadata}));
        self.cluster.call(api.patch(name, &PatchParams::default(), &patch)).await?;
        Ok(true)
    }

    fn failed(&self, key: &ObjectKey, failure: &Failure) -> Error {
        let (kind, name) = key;
        request_failed(&self.namespace, kind, name, failure)
    }
}

/// Logs a failed request for an object, and classifies it.
pub fn request_failed(namespace: &str, kind: impl Debug, name: &str, failure: &Failure) -> Error {
    let error = failure.to_string();
    warn!(code = "operator_request_failed", namespace, ?kind, name, error, "a request failed; retrying");
    let problem = Problem::new("RequestFailed", format!("{kind:?} \"{name}\": {failure}"));
    if failure.is_permanent() { Error::Refused(problem) } else { Error::Transient(problem) }
}
