//! The status of a `RhioService`.

use super::daemon::Report;
use super::entries::{entry_status, total_lag};
use super::history::{READY, condition};
use crate::api::{ClusterOperation, Entries, Health, Kind, Resource, ServiceStatus, State, Summary, Verdict};
use crate::plan::Problem;
use crate::plan::admission::{Member, accepted};
use crate::plan::pods::{Pod, Rollout};

/// The objects of a service as they were applied.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The revision in the ConfigMap.
    pub revision: String,
    /// Of the key in the Secret.
    pub public_key: String,
    /// Of the StatefulSet.
    pub rollout: Rollout,
}

/// A pod, and the `config_revision` that it reports.
#[derive(Clone, Debug)]
pub struct Replica {
    /// The pod.
    pub pod: Pod,
    /// `None` if it does not answer.
    pub revision: Option<String>,
    /// Why it runs and is not ready yet.
    pub waits_for: Option<String>,
}

/// Everything that is known of a service.
#[derive(Clone, Copy)]
pub struct Observed<'a> {
    /// The resource.
    pub resource: &'a Resource,
    /// Of its spec.
    pub operation: ClusterOperation,
    /// Its objects, or why they were not applied.
    pub applied: Result<&'a Applied, &'a Problem>,
    /// Its pods.
    pub replicas: &'a [Replica],
    /// The daemon's status, or why there is none.
    pub report: Result<&'a Report, &'a Problem>,
    /// Its publications and subscriptions.
    pub members: &'a [Member],
}

/// The service's status.
pub fn status(observed: Observed<'_>, previous: &ServiceStatus) -> ServiceStatus {
    let Observed { resource, operation, applied, replicas, report, members } = observed;
    let generation = resource.generation;
    let unfinished = applied.ok().and_then(|applied| unfinished(applied, replicas));
    let is_loaded = applied.is_ok() && unfinished.is_none();
    // A change to one of its publications or subscriptions does not make the service unready.
    let is_applied = is_loaded || previous.summary.applied_generation == Some(generation);
    let (state, is_ready, why) = state(observed, unfinished.as_ref().filter(|_| !is_applied));

    let flag = |kind, holds, reason| {
        let why = Problem::new(if holds { reason } else { "AsExpected" }, "");
        condition(kind, Some(holds), &why, generation)
    };
    let problem = |kind, problem: Option<&Problem>| {
        problem.map_or_else(|| flag(kind, false, kind), |problem| condition(kind, Some(true), problem, generation))
    };
    let available = match report {
        Ok(report) if report.is_available() => flag("Available", true, "LeaderRunning"),
        _ => condition("Available", Some(false), &why, generation),
    };
    let conditions = vec![
        condition(READY, Some(is_ready), &why, generation),
        available,
        problem("Progressing", unfinished.as_ref()),
        problem("Degraded", matches!(state, State::Degraded | State::Invalid).then_some(&why)),
        flag("ReconciliationPaused", operation.reconciliation_paused, "Requested"),
        flag("Stopped", state == State::Stopped || (operation.stopped && replicas.is_empty()), "Requested"),
    ];

    let list = |kind| {
        let of_kind = accepted(members).filter(|entry| entry.id.kind == kind);
        of_kind.map(|entry| entry_status(entry, report.ok())).collect()
    };
    let health = Health {
        status: match report {
            Ok(report) if report.is_available() => Verdict::Running,
            Err(_) if state == State::Stopped => Verdict::Unknown,
            _ => Verdict::Error,
        },
        msg: (state != State::Running).then_some(why.message),
        streams: Entries { published: list(Kind::Stream), subscribed: list(Kind::StreamSubscription) },
        stores: Entries { published: list(Kind::Store), subscribed: list(Kind::StoreSubscription) },
    };
    ServiceStatus {
        summary: Summary {
            observed_generation: Some(generation),
            applied_generation: is_applied.then_some(generation),
            state: Some(state),
            lag: total_lag(accepted(members), report.ok()),
            conditions,
        },
        public_key: applied.ok().map(|applied| applied.public_key.clone()).or_else(|| previous.public_key.clone()),
        ready_replicas: replicas.iter().filter(|replica| is_up(&replica.pod)).count().try_into().ok(),
        status: Some(health),
    }
}

/// The state, whether the service is ready, and why.
fn state(observed: Observed<'_>, unfinished: Option<&Problem>) -> (State, bool, Problem) {
    let Observed { operation, applied, report, .. } = observed;
    let report = match (applied, report) {
        (Err(problem), _) if !operation.reconciliation_paused => return (State::Invalid, false, problem.clone()),
        (_, Err(problem)) if operation.stopped => return (State::Stopped, false, problem.clone()),
        (_, Err(problem)) => return (State::Pending, false, problem.clone()),
        (_, Ok(report)) => report,
    };
    let refused = report.problems.iter().find(|problem| problem.reason == "ConfigReloadRefused");
    if let Some(problem) = report.problems.first().filter(|_| report.is_failing).or(refused) {
        let is_starting = problem.reason == "NotKnownYet";
        return (if is_starting { State::Pending } else { State::Degraded }, false, problem.clone());
    }
    if let Some(problem) = unfinished {
        return (State::Pending, false, problem.clone());
    }
    if applied.is_ok_and(|applied| applied.public_key != report.public_key) {
        let message = "the leader still runs with the previous key; if that lasts, give the new Secret another name";
        return (State::Pending, false, Problem::new("KeyChanged", message));
    }
    match report.outage().or(report.problems.first()) {
        Some(problem) => (State::Degraded, report.is_available(), problem.clone()),
        None => (State::Running, true, Problem::new("Running", "")),
    }
}

/// What keeps the pods from matching the applied objects.
fn unfinished(applied: &Applied, replicas: &[Replica]) -> Option<Problem> {
    let Applied { revision, rollout, .. } = applied;
    let current = replicas.iter().filter(|replica| is_up(&replica.pod) && rollout.is_current(&replica.pod)).count();
    if current != replicas.len() || i32::try_from(current) != Ok(rollout.replicas) {
        let cause =
            first_error(replicas).or_else(|| wait(replicas)).map(|cause| format!("; {cause}")).unwrap_or_default();
        let message = format!("{current} of {} pods are updated and ready{cause}", rollout.replicas);
        return Some(Problem::new("RollingOut", message));
    }
    let stale = replicas.iter().find(|replica| replica.revision.as_ref() != Some(revision))?;
    Some(Problem::new("Reloading", format!("pod {} has not loaded the configuration yet", stale.pod.name)))
}

/// Why no pod responds with a status, according to Kubernetes.
pub fn unavailable(operation: ClusterOperation, replicas: &[Replica]) -> Problem {
    match first_error(replicas) {
        _ if operation.stopped => Problem::new("Stopped", "spec.clusterOperation.stopped is set"),
        Some(error) => Problem::new("PodNotRunning", error),
        None if replicas.is_empty() => Problem::new("NoPods", "there is no pod; see the StatefulSet's events"),
        None => Problem::new("Unreachable", "no pod answers the operator on port 8080"),
    }
}

fn first_error(replicas: &[Replica]) -> Option<String> {
    replicas.iter().find_map(|Replica { pod, .. }| Some(format!("pod {}: {}", pod.name, pod.error.as_ref()?)))
}

fn wait(replicas: &[Replica]) -> Option<String> {
    replicas.iter().find_map(|replica| Some(format!("pod {}: {}", replica.pod.name, replica.waits_for.as_ref()?)))
}

fn is_up(pod: &Pod) -> bool {
    pod.is_ready && pod.deadline.is_none()
}
