//! The worker of one namespace.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::annotations::{Annotations, Wanted};
use super::cache::Cache;
use super::cluster::{Cluster, ObjectKind};
use super::daemons::Daemons;
use super::objects::{Error, Objects};
use super::replicas::Replicas;
use super::service::{Service, Shared};
use super::statuses::Statuses;
use super::volumes::VolumeSources;
use crate::api::{Kind, ReplicationStatus, Resource, ServiceStatus};
use crate::plan::admission::{assign, binding_annotation};
use crate::plan::identities::Identity;
use crate::plan::restriction::Restriction;
use crate::plan::{Problem, credentials, names};
use crate::report::replication;

/// How often the daemons are polled.
const POLL: Duration = Duration::from_secs(5);
/// How often they are polled after a change, and for how long.
const FAST_POLL: Duration = Duration::from_millis(500);
const FAST_POLL_PERIOD: Duration = Duration::from_secs(10);
/// Lets the resources of one `kubectl apply` become one configuration.
const DEBOUNCE: Duration = Duration::from_millis(150);

pub struct Worker {
    name: String,
    cluster: Arc<Cluster>,
    daemons: Arc<Daemons>,
    shared: Shared,
    annotations: Annotations,
    /// By UID.
    services: HashMap<String, Service>,
}

impl Worker {
    pub fn new(
        name: String,
        cache: Arc<Cache>,
        cluster: Arc<Cluster>,
        daemons: Arc<Daemons>,
        default_image: Option<String>,
    ) -> Self {
        let objects = Objects::new(cluster.clone(), name.clone(), cache.clone());
        let statuses = Statuses::new(cluster.clone());
        let shared = Shared { cache, objects, statuses, default_image, keys: HashMap::new(), unassigned: Vec::new() };
        Self { name, cluster, daemons, shared, annotations: Annotations::default(), services: HashMap::new() }
    }

    /// Runs until the namespace has no resources, and returns its name.
    pub async fn run(mut self) -> String {
        let mut last_change = Instant::now();
        loop {
            let resources = self.shared.cache.resources();
            if resources.is_empty() {
                return self.name;
            }
            let mut annotations = self.assign_keys(&resources).await;
            self.reconcile(&resources).await;
            if self.shared.statuses.flush(&resources).await {
                continue;
            }
            annotations.extend(self.member_annotations(&resources));
            self.annotations.flush(&self.cluster, annotations).await;
            let interval = if last_change.elapsed() < FAST_POLL_PERIOD { FAST_POLL } else { POLL };
            if timeout(interval, self.shared.cache.changed.notified()).await.is_ok() {
                last_change = Instant::now();
                sleep(DEBOUNCE).await;
            }
        }
    }

    async fn reconcile(&mut self, resources: &[Arc<Resource>]) {
        let (services, others): (Vec<_>, Vec<_>) =
            resources.iter().partition(|resource| resource.kind == Kind::Service);
        let names: Vec<_> = services.iter().map(|service| service.name.as_str()).collect();
        let mut members: HashMap<_, Vec<_>> = HashMap::new();
        self.shared.unassigned.clear();
        for resource in others {
            let previous = self.shared.statuses.previous::<ReplicationStatus>(resource).service;
            match assign(resource, previous.as_deref(), &names) {
                Ok(service) => members.entry(service).or_default().push(resource.clone()),
                Err(problem) => {
                    self.shared.unassigned.push(resource.to_string());
                    self.shared.statuses.queue(resource, |_| replication::unassigned(resource, &problem));
                }
            }
        }
        self.services.retain(|uid, _| services.iter().any(|service| service.uid == *uid));
        for resource in &services {
            let new = || {
                let replicas = Replicas::new(self.cluster.clone(), self.daemons.clone(), self.name.clone());
                Service::new(replicas, VolumeSources::new(self.cluster.clone()))
            };
            let members = members.remove(resource.name.as_str()).unwrap_or_default();
            let service = self.services.entry(resource.uid.clone()).or_insert_with(new);
            service.reconcile(&mut self.shared, resource, members).await;
        }
        self.shared.objects.prune();
    }

    /// Decides which service may use its key, and returns the services' annotations.
    async fn assign_keys(&mut self, resources: &[Arc<Resource>]) -> Vec<Wanted> {
        let services: Vec<_> = resources.iter().filter(|resource| resource.kind == Kind::Service).collect();
        let mut identities = Vec::new();
        self.shared.keys.clear();
        for &service in &services {
            let key = self.wanted_key(service).await;
            let applied = if services.len() > 1 { self.applied_key(service).await } else { None };
            identities.push(Identity { resource: service, wanted: key.clone().ok(), applied });
            self.shared.keys.insert(service.name.clone(), key);
        }
        let mut annotations = Vec::new();
        for (service, identity) in services.into_iter().zip(&identities) {
            if let Some(problem) = identity.refusal(&identities) {
                self.shared.keys.insert(service.name.clone(), Err(problem.into()));
            }
            let conflict = identity.conflict_annotation(&identities);
            annotations.push(Wanted { resource: service.clone(), conflict, binding: service.binding.clone() });
        }
        annotations
    }

    async fn wanted_key(&mut self, service: &Resource) -> Result<String, Error> {
        let invalid = || Problem::invalid("spec.configuration.privateKeySecret: expected the name of a Secret");
        let name = Restriction::new(service).key_secret().filter(|name| names::is_valid(name)).ok_or_else(invalid)?;
        Ok(credentials::public_key(&name, &self.shared.objects.secret(&name).await?)?)
    }

    /// The status stands in while the StatefulSet is missing or cannot be read.
    async fn applied_key(&mut self, service: &Resource) -> Option<String> {
        let existing = self.shared.objects.existing(ObjectKind::StatefulSet, &names::stateful_set(&service.name)).await;
        let key = existing.ok().flatten().and_then(|it| Restriction::new(service).public_key(&it));
        key.or_else(|| self.shared.statuses.previous::<ServiceStatus>(service).public_key)
    }

    /// The annotations of the publications and subscriptions, by their statuses.
    fn member_annotations(&self, resources: &[Arc<Resource>]) -> Vec<Wanted> {
        let exists =
            |name: &str| resources.iter().any(|other| name.ends_with(&other.name) && other.to_string() == name);
        let members = resources.iter().filter(|resource| resource.kind != Kind::Service);
        let wanted = members.map(|resource| {
            let status: ReplicationStatus = self.shared.statuses.previous(resource);
            Wanted {
                resource: resource.clone(),
                conflict: replication::conflict_annotation(resource, &status, exists),
                binding: binding_annotation(resource, status.service.as_deref(), self.services.len()),
            }
        });
        wanted.collect()
    }
}
