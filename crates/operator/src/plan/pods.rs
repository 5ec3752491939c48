//! What the operator needs to know of a pod, and when it deletes one.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::PodStatus;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use kube::core::DynamicObject;
use serde::Deserialize;
use serde_json::Value;

use super::workload::{MANAGER, SCHEME_ANNOTATION};

/// How long past its grace period a pod may stay before its machine counts as lost.
const OVERDUE: SignedDuration = SignedDuration::from_secs(5);

/// A pod of a StatefulSet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    /// `metadata.name`
    pub name: String,
    /// `metadata.uid`
    pub uid: String,
    /// The name of its StatefulSet.
    pub owner: String,
    /// The revision of its template.
    pub template: String,
    /// Whether its template is this operator's and not the original rhio's.
    pub is_ours: bool,
    /// Its address.
    pub address: Option<IpAddr>,
    /// Whether its HTTP port serves TLS.
    pub has_tls: bool,
    /// Whether its condition `Ready` is true.
    pub is_ready: bool,
    /// The end of its grace period, once it is deleted.
    pub deadline: Option<Timestamp>,
    /// Whether it was deleted without a grace period.
    pub is_forced: bool,
    /// Why its container does not run.
    pub error: Option<String>,
}

impl Pod {
    /// `None` if no StatefulSet owns it.
    pub fn new(object: &DynamicObject) -> Option<Self> {
        let owner = object.owner_references().iter().find(|owner| owner.kind == "StatefulSet")?;
        let status =
            object.data.get("status").and_then(|status| PodStatus::deserialize(status).ok()).unwrap_or_default();
        let label = |name: &str| object.labels().get(name).map(String::as_str);
        Some(Self {
            name: object.name_any(),
            uid: object.uid()?,
            owner: owner.name.clone(),
            template: label("controller-revision-hash").unwrap_or_default().into(),
            is_ours: label("app.kubernetes.io/managed-by") == Some(MANAGER),
            address: status.pod_ip.as_ref().and_then(|address| address.parse().ok()),
            has_tls: object.annotations().get(SCHEME_ANNOTATION).is_some_and(|scheme| scheme == "https"),
            is_ready: status.conditions.iter().flatten().any(|it| it.type_ == "Ready" && it.status == "True"),
            deadline: object.metadata.deletion_timestamp.as_ref().map(|time| time.0),
            is_forced: object.metadata.deletion_grace_period_seconds == Some(0),
            error: pod_error(&status),
        })
    }
}

fn pod_error(status: &PodStatus) -> Option<String> {
    let unscheduled = status.conditions.iter().flatten().find(|it| it.type_ == "PodScheduled" && it.status == "False");
    if let Some(condition) = unscheduled {
        return condition.message.clone();
    }
    let container = status.container_statuses.iter().flatten().find(|container| container.name == "rhio")?;
    let reason = container.state.as_ref()?.waiting.as_ref()?.reason.as_ref()?;
    let output = container.last_state.as_ref().and_then(|state| state.terminated.as_ref()?.message.as_ref());
    Some(match output.and_then(|output| output.lines().last()) {
        Some(line) => format!("{reason}: {line}"),
        None => reason.clone(),
    })
}

/// The progress of a StatefulSet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rollout {
    /// The number of pods that should run.
    pub replicas: i32,
    /// The revision of the current template; `None` until the StatefulSet controller has seen it.
    pub template: Option<String>,
}

impl Rollout {
    /// Of a StatefulSet, as the API server returns it.
    pub fn new(object: &DynamicObject) -> Self {
        let number = |path| object.data.pointer(path).and_then(Value::as_i64);
        let template = object.data.pointer("/status/updateRevision").and_then(Value::as_str);
        let is_observed = number("/status/observedGeneration") == object.metadata.generation;
        Self {
            replicas: number("/spec/replicas").and_then(|replicas| replicas.try_into().ok()).unwrap_or_default(),
            template: template.filter(|_| is_observed).map(Into::into),
        }
    }

    /// Whether the pod has the current template.
    pub fn is_current(&self, pod: &Pod) -> bool {
        self.template.as_ref() == Some(&pod.template)
    }
}

/// Why a pod is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// It is stuck terminating, and a StatefulSet replaces a pod only once it is gone. Forcing it is safe, because the
    /// lease fences a process that still runs.
    Lost,
    /// It is unready without a reason and has an old template, so a rolling update may wait for it forever.
    Outdated,
}

/// Whether the pod blocks its StatefulSet. One that `is_waiting` for its indexes is unready for a bounded time, and may have to
/// take over meanwhile.
pub fn removal(pod: &Pod, is_waiting: bool, rollout: &Rollout, now: Timestamp) -> Option<Removal> {
    match pod.deadline {
        Some(deadline) => {
            (pod.is_ours && !pod.is_forced && now.duration_since(deadline) > OVERDUE).then_some(Removal::Lost)
        }
        None => {
            let is_outdated = rollout.template.is_some() && !rollout.is_current(pod);
            (is_outdated && !pod.is_ready && !is_waiting).then_some(Removal::Outdated)
        }
    }
}
