//! The worker of one namespace.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::cache::Cache;
use super::cluster::Cluster;
use super::conflicts::Conflicts;
use super::daemons::Daemons;
use super::objects::Objects;
use super::replicas::Replicas;
use super::service::{Service, Shared};
use super::statuses::Statuses;
use crate::api::{Kind, ReplicationStatus, Resource, ServiceStatus};
use crate::plan::identities::Identities;
use crate::plan::membership::service_of;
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
    conflicts: Conflicts,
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
        let shared = Shared {
            cache,
            objects,
            statuses: Statuses::new(cluster.clone()),
            default_image,
            identities: Identities::default(),
            unassigned: Vec::new(),
        };
        Self { name, cluster, daemons, shared, conflicts: Conflicts::default(), services: HashMap::new() }
    }

    /// Runs until the namespace has no resources, and returns its name.
    pub async fn run(mut self) -> String {
        let mut last_change = Instant::now();
        loop {
            let resources = self.shared.cache.resources();
            if resources.is_empty() {
                return self.name;
            }
            self.reconcile(&resources).await;
            if self.shared.statuses.flush(&resources).await {
                continue;
            }
            self.conflicts.flush(&self.cluster, &self.shared.statuses, &resources).await;
            let interval = if last_change.elapsed() < FAST_POLL_PERIOD { FAST_POLL } else { POLL };
            if timeout(interval, self.shared.cache.changed.notified()).await.is_ok() {
                last_change = Instant::now();
                sleep(DEBOUNCE).await;
            }
        }
    }

    async fn reconcile(&mut self, resources: &[Arc<Resource>]) {
        let (mut services, others): (Vec<_>, Vec<_>) =
            resources.iter().partition(|resource| resource.kind == Kind::Service);
        let names: Vec<_> = services.iter().map(|service| service.name.as_str()).collect();
        let mut members: HashMap<_, Vec<_>> = HashMap::new();
        self.shared.unassigned.clear();
        for resource in others {
            let previous = self.shared.statuses.previous::<ReplicationStatus>(resource).service;
            match service_of(resource.service_name(), previous.as_deref(), &names) {
                Ok(service) => members.entry(service).or_default().push(resource.clone()),
                Err(problem) => {
                    self.shared.unassigned.push(resource.to_string());
                    self.shared.statuses.queue(resource, |_| replication::unassigned(resource, &problem));
                }
            }
        }
        self.services.retain(|uid, _| services.iter().any(|service| service.uid == *uid));
        // Keys that are in use stay with their services. Others go to the oldest.
        services.sort_by_key(|service| service.created);
        self.shared.identities = Identities::default();
        for service in &services {
            if let Some(key) = self.shared.statuses.previous::<ServiceStatus>(service).public_key {
                // A refusal is reported when that service is reconciled.
                let _ = self.shared.identities.claim(&key, &service.name);
            }
        }
        for resource in &services {
            let new = || Service::new(Replicas::new(self.cluster.clone(), self.daemons.clone(), self.name.clone()));
            let members = members.remove(resource.name.as_str()).unwrap_or_default();
            let service = self.services.entry(resource.uid.clone()).or_insert_with(new);
            service.reconcile(&mut self.shared, resource, members).await;
        }
        self.shared.objects.prune();
    }
}
