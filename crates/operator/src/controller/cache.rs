//! What the watches have seen in one namespace.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::cluster::ObjectKind;
use crate::api::{Kind, Resource};
use crate::plan::pods::Pod;

pub type ObjectKey = (ObjectKind, String);

/// The latest event of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Version(String),
    /// It was deleted, or events were missed.
    Unknown,
}

/// The watches write it, and the namespace's worker reads it.
#[derive(Default)]
pub struct Cache {
    state: Mutex<State>,
    /// Signalled when there is something to reconcile.
    pub changed: Notify,
}

#[derive(Default)]
struct State {
    resources: BTreeMap<(Kind, String), Arc<Resource>>,
    pods: BTreeMap<String, Pod>,
    /// Only objects in use are tracked, so memory does not grow with the cluster's Secrets.
    tracked: HashMap<ObjectKey, Option<Change>>,
}

impl Cache {
    pub fn resources(&self) -> Vec<Arc<Resource>> {
        self.state.lock().resources.values().cloned().collect()
    }

    pub fn has_resources(&self) -> bool {
        !self.state.lock().resources.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.resources.is_empty() && state.pods.is_empty()
    }

    /// The pods of a StatefulSet.
    pub fn pods(&self, owner: &str) -> Vec<Pod> {
        self.state.lock().pods.values().filter(|pod| pod.owner == owner).cloned().collect()
    }

    /// A change of the status alone wakes no worker.
    pub fn set_resource(&self, kind: Kind, name: String, resource: Option<Resource>) {
        let identity = |resource: &Resource| {
            let Resource { uid, generation, conflict, binding, empty_fields, .. } = resource;
            (uid.clone(), *generation, conflict.clone(), binding.clone(), empty_fields.clone())
        };
        let after = resource.as_ref().map(identity);
        let before = match resource {
            Some(resource) => self.state.lock().resources.insert((kind, name), Arc::new(resource)),
            None => self.state.lock().resources.remove(&(kind, name)),
        };
        if before.as_deref().map(identity) != after {
            self.changed.notify_one();
        }
    }

    /// Replaces all resources of a kind at once, so that no worker sees a part of them.
    pub fn replace_resources(&self, kind: Kind, resources: Vec<Resource>) {
        let mut state = self.state.lock();
        state.resources.retain(|(other, _), _| *other != kind);
        let entries = resources.into_iter().map(|resource| ((kind, resource.name.clone()), Arc::new(resource)));
        state.resources.extend(entries);
        self.changed.notify_one();
    }

    pub fn set_pod(&self, name: String, pod: Option<Pod>) {
        let before = match pod.clone() {
            Some(pod) => self.state.lock().pods.insert(name, pod),
            None => self.state.lock().pods.remove(&name),
        };
        if before != pod {
            self.changed.notify_one();
        }
    }

    pub fn replace_pods(&self, pods: Vec<Pod>) {
        self.state.lock().pods = pods.into_iter().map(|pod| (pod.name.clone(), pod)).collect();
        self.changed.notify_one();
    }

    /// Records a change of the named object, or of all of the kind, if it is tracked.
    pub fn record(&self, kind: ObjectKind, name: Option<&str>, change: &Change) {
        for (key, slot) in &mut self.state.lock().tracked {
            if key.0 == kind && name.is_none_or(|name| name == key.1) {
                *slot = Some(change.clone());
                self.changed.notify_one();
            }
        }
    }

    /// The object's change since the last call. The first call starts the tracking, so it must precede the read.
    pub fn take_change(&self, key: &ObjectKey) -> Option<Change> {
        self.state.lock().tracked.insert(key.clone(), None).flatten()
    }

    pub fn retain_tracked(&self, keep: impl Fn(&ObjectKey) -> bool) {
        self.state.lock().tracked.retain(|key, _| keep(key));
    }
}
