//! A service's pods: polls them, has kubelet refresh their volume, and deletes those that block the StatefulSet.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use k8s_openapi::jiff::Timestamp;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use rhio_core::backoff::Backoff;
use serde_json::json;
use tokio::time::Instant;
use tracing::{info, warn};

use super::cluster::{self, Cluster, Failure};
use super::daemons::Daemons;
use crate::plan::credentials::SecretData;
use crate::plan::keyring::Keyring;
use crate::plan::pods::{Pod, Removal, Rollout, removal};
use crate::plan::workload::MANAGER;
use crate::report::daemon::Report;
use crate::report::service::Replica;

/// How long the last status stands in while none is available. It outlasts a failover.
const REPORT_TTL: Duration = Duration::from_secs(20);
/// Time before a pod that has not reloaded is annotated again; it doubles. The daemon needs up to 2.5 s.
const REFRESH_BACKOFF: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(60));
/// After these, kubelet's periodic sync is sooner than the next attempt.
const MAX_REFRESHES: u32 = 5;

/// The attempts to bring one revision to one pod.
struct Refresh {
    revision: String,
    attempts: u32,
    next: Instant,
}

/// The pods of one service.
pub struct Replicas {
    cluster: Arc<Cluster>,
    daemons: Arc<Daemons>,
    namespace: String,
    keyring: Keyring,
    /// By the pod's UID.
    refreshes: HashMap<String, Refresh>,
    last_report: Option<(Instant, Arc<Report>)>,
}

impl Replicas {
    pub fn new(cluster: Arc<Cluster>, daemons: Arc<Daemons>, namespace: String) -> Self {
        Self { cluster, daemons, namespace, keyring: Keyring::default(), refreshes: HashMap::new(), last_report: None }
    }

    /// Takes the certificate and the token to poll with from the Secret that the pods mount.
    pub fn use_credentials(&mut self, mounted: &SecretData) {
        self.keyring.update(mounted);
    }

    /// Asks each pod for its revision, and acts on those that differ from the `wanted` one or block the `rollout`.
    pub async fn sync(&mut self, pods: Vec<Pod>, wanted: Option<&str>, rollout: Option<&Rollout>) -> Vec<Replica> {
        let mut refreshes = std::mem::take(&mut self.refreshes);
        let this = &*self;
        let synced = join_all(pods.into_iter().map(|pod| {
            let mut refresh = refreshes.remove(&pod.uid);
            async move {
                let is_live = pod.is_ours && pod.deadline.is_none();
                let revision = if is_live { this.daemons.revision(&pod, &this.keyring).await } else { None };
                let may_wait = revision.is_some() && !pod.is_ready;
                let waits_for = if may_wait { this.daemons.waits_for(&pod, &this.keyring).await } else { None };
                let is_waiting = waits_for.is_some();
                if let Some(removal) = rollout.and_then(|rollout| removal(&pod, is_waiting, rollout, Timestamp::now()))
                {
                    this.delete(&pod, removal).await;
                } else if let Some(wanted) = wanted {
                    let is_stale = is_live && pod.address.is_some() && revision.as_deref() != Some(wanted);
                    refresh = if is_stale { Some(this.refresh(&pod, wanted, refresh).await) } else { None };
                }
                (Replica { pod, revision, waits_for }, refresh)
            }
        }));
        let mut replicas = Vec::new();
        for (replica, refresh) in synced.await {
            self.refreshes.extend(refresh.map(|refresh| (replica.pod.uid.clone(), refresh)));
            replicas.push(replica);
        }
        let is_settled = wanted.is_some() && replicas.iter().all(|replica| replica.revision.as_deref() == wanted);
        self.keyring.retire(is_settled, Instant::now().into_std());
        replicas
    }

    /// The node's status, from the leader if it is known. A short outage is bridged with the last one, which spares
    /// every resource two writes.
    pub async fn report(&mut self, replicas: &[Replica]) -> Option<Arc<Report>> {
        let leader = self.last_report.as_ref().and_then(|(_, report)| report.leader.as_ref());
        let answering = replicas.iter().filter(|replica| replica.revision.is_some()).map(|replica| &replica.pod);
        // During a rollout, a pod without TLS may run a version that accepts only the API token, which it is not sent.
        let report = match answering.min_by_key(|pod| (!pod.has_tls, Some(&pod.name) != leader)) {
            Some(pod) => self.daemons.report(pod, &self.keyring).await.map(Arc::new),
            None => None,
        };
        if let Some(report) = report.as_ref().filter(|report| report.leader.is_some()) {
            self.last_report = Some((Instant::now(), report.clone()));
        }
        let has_pods = replicas.iter().any(|replica| replica.pod.is_ready && replica.pod.deadline.is_none());
        self.last_report.take_if(|(time, _)| !has_pods && report.is_none() || time.elapsed() > REPORT_TTL);
        self.last_report.as_ref().map(|(_, report)| report.clone()).or(report)
    }

    /// kubelet updates a pod's volumes about once a minute, and at once when the pod changes.
    async fn refresh(&self, pod: &Pod, revision: &str, earlier: Option<Refresh>) -> Refresh {
        let attempts = match earlier.filter(|earlier| earlier.revision == revision) {
            Some(earlier) if earlier.attempts >= MAX_REFRESHES || earlier.next > Instant::now() => return earlier,
            earlier => earlier.map_or(0, |earlier| earlier.attempts),
        };
        let annotations = json!({"rhio.hiro.io/config-refresh": format!("{revision} {}", Timestamp::now())});
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let params = PatchParams { field_manager: Some(MANAGER.into()), ..Default::default() };
        let api = self.cluster.api(&self.namespace, &cluster::pods());
        self.check(pod, self.cluster.call(api.patch(&pod.name, &params, &patch)).await);
        let next = Instant::now() + REFRESH_BACKOFF.delay(attempts);
        Refresh { revision: revision.into(), attempts: attempts + 1, next }
    }

    async fn delete(&self, pod: &Pod, removal: Removal) {
        let params = DeleteParams {
            grace_period_seconds: (removal == Removal::Lost).then_some(0),
            preconditions: Some(Preconditions { uid: Some(pod.uid.clone()), resource_version: None }),
            ..Default::default()
        };
        let namespace = &self.namespace;
        let api = self.cluster.api(&self.namespace, &cluster::pods());
        info!(
            code = "operator_deleting_pod",
            namespace,
            pod = pod.name,
            ?removal,
            "deleting a pod that blocks its StatefulSet"
        );
        self.check(pod, self.cluster.call(api.delete(&pod.name, &params)).await);
    }

    fn check<T>(&self, pod: &Pod, result: Result<T, Failure>) {
        if let Some(error) = result.err().filter(|failure| !failure.is_stale()).map(|failure| failure.to_string()) {
            let namespace = &self.namespace;
            warn!(code = "operator_request_failed", namespace, pod = pod.name, error, "a request failed; retrying");
        }
    }
}
