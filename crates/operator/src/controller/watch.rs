//! The watches, and how their events reach the namespaces' caches.

use std::collections::{HashMap, HashSet};
use std::fmt::Debug;
use std::sync::Arc;

use futures_util::stream::{BoxStream, select_all};
use futures_util::{Stream, StreamExt};
use kube::core::{ApiResource, DynamicObject, PartialObjectMeta};
use kube::runtime::watcher::Event;
use kube::{Api, Client, ResourceExt};
use serde::de::DeserializeOwned;

use super::cache::{Cache, Change};
use super::cluster::{self, ObjectKind};
use super::list_watch::{ListWatch, Readiness};
use crate::api::{Kind, Resource};
use crate::plan::pods::Pod;
use crate::plan::workload::SELECTOR;

pub enum Update {
    Resource(Kind, Event<DynamicObject>),
    Pod(Event<DynamicObject>),
    /// Only metadata is watched, so the content of other Secrets is not requested.
    Object(ObjectKind, Event<PartialObjectMeta<DynamicObject>>),
}

/// The events of everything that the operator depends on. Each watch retries with backoff.
pub fn updates(
    client: &Client,
    namespace: Option<&str>,
    readiness: &Readiness,
) -> impl Stream<Item = Update> + Unpin + use<> {
    let mut streams: Vec<BoxStream<'static, Update>> = Vec::new();
    for kind in Kind::ALL {
        let events = events(client, namespace, readiness, kind.api_resource(), None);
        streams.push(events.map(move |event| Update::Resource(kind, event)).boxed());
    }
    for kind in ObjectKind::ALL {
        // The user's Secrets have no label to select them by.
        let events =
            events(client, namespace, readiness, kind.api_resource(), (kind != ObjectKind::Secret).then_some(SELECTOR));
        streams.push(events.map(move |event| Update::Object(kind, event)).boxed());
    }
    streams.push(events(client, namespace, readiness, cluster::pods(), Some(SELECTOR)).map(Update::Pod).boxed());
    select_all(streams)
}

fn events<K>(
    client: &Client,
    namespace: Option<&str>,
    readiness: &Readiness,
    resource: ApiResource,
    labels: Option<&str>,
) -> BoxStream<'static, Event<K>>
where
    K: kube::Resource<DynamicType = ApiResource, Scope = kube::core::DynamicResourceScope>,
    K: Clone + DeserializeOwned + Debug + Send + 'static,
{
    let api: Api<K> = match namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
        None => Api::all_with(client.clone(), &resource),
    };
    ListWatch::new(api, resource.kind, labels.map(Into::into), readiness.clone()).into_stream()
}

/// The cache of each namespace with custom resources or pods.
#[derive(Default)]
pub struct Caches {
    pub namespaces: HashMap<String, Arc<Cache>>,
    /// Listings in progress, by namespace.
    listed_resources: HashMap<Kind, HashMap<String, Vec<Resource>>>,
    listed_pods: HashMap<String, Vec<Pod>>,
    synced: HashSet<Source>,
}

#[derive(PartialEq, Eq, Hash)]
enum Source {
    Resource(Kind),
    Pod,
    Object(ObjectKind),
}

impl Caches {
    /// Whether every kind has been listed. Reconciling any earlier would remove entries from running configurations.
    pub fn is_synced(&self) -> bool {
        self.synced.len() == Kind::ALL.len() + ObjectKind::ALL.len() + 1
    }

    /// Drops the empty caches that no worker holds.
    pub fn prune(&mut self) {
        self.namespaces.retain(|_, cache| Arc::strong_count(cache) > 1 || !cache.is_empty());
    }

    pub fn update(&mut self, update: Update) {
        match update {
            Update::Resource(kind, event) => self.resource(kind, event),
            Update::Pod(event) => self.pod(event),
            Update::Object(kind, event) => self.object(kind, event),
        }
    }

    fn of(&mut self, object: &DynamicObject) -> &Cache {
        self.namespaces.entry(object.namespace().unwrap_or_default()).or_default()
    }

    fn resource(&mut self, kind: Kind, event: Event<DynamicObject>) {
        match event {
            Event::Apply(object) => self.of(&object).set_resource(kind, object.name_any(), Resource::new(kind, object)),
            Event::Delete(object) => self.of(&object).set_resource(kind, object.name_any(), None),
            Event::Init => drop(self.listed_resources.remove(&kind)),
            Event::InitApply(object) => {
                let listed = self.listed_resources.entry(kind).or_default();
                listed.entry(object.namespace().unwrap_or_default()).or_default().extend(Resource::new(kind, object));
            }
            Event::InitDone => {
                let listed = self.listed_resources.remove(&kind).unwrap_or_default();
                self.replace(Source::Resource(kind), listed, |cache, all| cache.replace_resources(kind, all));
            }
        }
    }

    fn pod(&mut self, event: Event<DynamicObject>) {
        match event {
            Event::Apply(object) => self.of(&object).set_pod(object.name_any(), Pod::new(&object)),
            Event::Delete(object) => self.of(&object).set_pod(object.name_any(), None),
            Event::Init => self.listed_pods.clear(),
            Event::InitApply(object) => {
                self.listed_pods.entry(object.namespace().unwrap_or_default()).or_default().extend(Pod::new(&object));
            }
            Event::InitDone => {
                let listed = std::mem::take(&mut self.listed_pods);
                self.replace(Source::Pod, listed, Cache::replace_pods);
            }
        }
    }

    fn replace<T>(&mut self, source: Source, mut listed: HashMap<String, Vec<T>>, replace: impl Fn(&Cache, Vec<T>)) {
        for namespace in listed.keys() {
            self.namespaces.entry(namespace.clone()).or_default();
        }
        for (namespace, cache) in &self.namespaces {
            replace(cache, listed.remove(namespace).unwrap_or_default());
        }
        self.synced.insert(source);
    }

    fn object(&mut self, kind: ObjectKind, event: Event<PartialObjectMeta<DynamicObject>>) {
        let (change, object) = match event {
            Event::Apply(object) => (object.resource_version().map_or(Change::Unknown, Change::Version), object),
            Event::Delete(object) => (Change::Unknown, object),
            Event::Init | Event::InitApply(_) => return,
            Event::InitDone => {
                self.synced.insert(Source::Object(kind));
                return self.namespaces.values().for_each(|cache| cache.record(kind, None, &Change::Unknown));
            }
        };
        if let Some(cache) = object.namespace().and_then(|namespace| self.namespaces.get(&namespace)) {
            cache.record(kind, Some(&object.name_any()), &change);
        }
    }
}
