//! Writes the statuses that have changed, and their Events.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::{Value, json};
use tokio::time::Instant;
use tracing::{info, warn};

use super::cluster::{Cluster, Failure};
use crate::api::Resource;
use crate::plan::names;
use crate::plan::workload::MANAGER;
use crate::report::history::{self, Notice, Status};

/// Writes per pass. The rest waits, so that many statuses do not delay a change of a spec.
const MAX_WRITES: usize = 64;
const MAX_IN_FLIGHT: usize = 8;
const RETRY: Duration = Duration::from_secs(5);

struct Write {
    resource: Arc<Resource>,
    status: Value,
    is_urgent: bool,
    notice: Option<Notice>,
}

struct Attempt {
    time: Instant,
    /// The resource version that the write replaced, and the new status, until the watch delivers it.
    unseen: Option<(String, Value)>,
    has_failed: bool,
}

/// The statuses of one namespace.
pub struct Statuses {
    cluster: Arc<Cluster>,
    /// The last write, by UID.
    attempts: HashMap<String, Attempt>,
    queue: Vec<Write>,
}

impl Statuses {
    pub fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster, attempts: HashMap::new(), queue: Vec::new() }
    }

    /// The resource's status, including a write that the watch has not delivered yet.
    pub fn previous<S: Status>(&self, resource: &Resource) -> S {
        match self.attempts.get(&resource.uid).and_then(|attempt| attempt.unseen.as_ref()) {
            Some((version, status)) if *version == resource.version => S::deserialize(status).unwrap_or_default(),
            _ => resource.status(),
        }
    }

    /// Queues the status that `next` makes of the previous one, if it differs and is due.
    pub fn queue<S: Status>(&mut self, resource: &Arc<Resource>, next: impl FnOnce(&S) -> S) {
        let previous = self.previous(resource);
        let status = history::stamp(next(&previous), &previous, Timestamp::now());
        let mut last = self.attempts.get_mut(&resource.uid);
        if let Some(last) = &mut last {
            last.unseen.take_if(|(version, _)| *version != resource.version);
        }
        let Some(interval) = history::write_interval(&status, &previous) else { return };
        if last.is_none_or(|last| last.time.elapsed() >= if last.has_failed { RETRY } else { interval }) {
            let notice = history::notice(status.summary(), previous.summary());
            let is_urgent = interval.is_zero();
            self.queue.push(Write { resource: resource.clone(), status: json!(status), is_urgent, notice });
        }
    }

    /// Writes the queued statuses. Returns whether urgent ones are left for the next pass.
    pub async fn flush(&mut self, resources: &[Arc<Resource>]) -> bool {
        let uids: HashSet<_> = resources.iter().map(|resource| &resource.uid).collect();
        self.attempts.retain(|uid, _| uids.contains(uid));
        let mut writes = std::mem::take(&mut self.queue);
        let last_attempt = |write: &Write| self.attempts.get(&write.resource.uid).map(|attempt| attempt.time);
        writes.sort_by_key(|write| (!write.is_urgent, last_attempt(write)));
        let has_more = writes.get(MAX_WRITES).is_some_and(|write| write.is_urgent);
        writes.truncate(MAX_WRITES);
        let mut results = stream::iter(writes).map(|it| write(&self.cluster, it)).buffer_unordered(MAX_IN_FLIGHT);
        while let Some((uid, attempt)) = results.next().await {
            self.attempts.insert(uid, attempt);
        }
        has_more
    }
}

async fn write(cluster: &Cluster, Write { resource, status, notice, .. }: Write) -> (String, Attempt) {
    let namespace = &resource.namespace;
    let kind = resource.kind.api_resource();
    let patch = Patch::Apply(json!({
        "apiVersion": kind.api_version,
        "kind": kind.kind,
        "metadata": {"name": resource.name, "uid": resource.uid},
        "status": status,
    }));
    let api = cluster.api(namespace, &kind);
    let params = PatchParams::apply(MANAGER).force();
    let result = cluster.call(api.patch_status(&resource.name, &params, &patch)).await;
    match (&result, notice) {
        (Ok(_), Some(notice)) => publish(cluster, &resource, notice).await,
        (Err(failure), _) if !failure.is_stale() => log(&resource, failure),
        _ => {}
    }
    let unseen = result.is_ok().then(|| (resource.version.clone(), status));
    (resource.uid.clone(), Attempt { time: Instant::now(), unseen, has_failed: result.is_err() })
}

fn log(resource: &Resource, failure: &Failure) {
    let hint = if failure.is_permanent() { "; are the CRDs those of 'rhio-operator crd'?" } else { "" };
    let namespace = &resource.namespace;
    let error = format!("{failure}{hint}");
    warn!(code = "operator_status_failed", namespace, %resource, error, "failed to write a status; retrying");
}

/// The condition has the same text, so a failed Event is not retried.
async fn publish(cluster: &Cluster, resource: &Resource, Notice { is_warning, why }: Notice) {
    let namespace = &resource.namespace;
    info!(code = "operator_event", namespace, %resource, reason = why.reason, note = why.message, "a resource's state changed");
    // kube's recorder appends to the resource's name, which may already have the maximum length.
    let event = Event {
        metadata: ObjectMeta { generate_name: Some(format!("{}-", names::stem(&resource.name))), ..Default::default() },
        event_time: Some(MicroTime(Timestamp::now())),
        regarding: Some(resource.reference()),
        type_: Some(if is_warning { "Warning" } else { "Normal" }.into()),
        reason: Some(why.reason),
        note: Some(why.message),
        action: Some("Reconcile".into()),
        reporting_controller: Some(MANAGER.into()),
        reporting_instance: Some(MANAGER.into()),
        ..Default::default()
    };
    let api = Api::<Event>::namespaced(cluster.client.clone(), namespace);
    if let Err(failure) = cluster.call(api.create(&PostParams::default(), &event)).await {
        let error = failure.to_string();
        warn!(code = "operator_event_failed", namespace, %resource, error, "failed to create an Event");
    }
}
