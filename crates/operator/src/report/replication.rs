//! The status of a publication or subscription.

use super::daemon::Report;
use super::entries::{entry_status, progress, total_lag};
use super::history::{READY, condition};
use crate::api::{ConditionStatus, Kind, ReplicationStatus, Resource, State, Summary};
use crate::plan::Problem;
use crate::plan::admission::{Member, Standing, TIED};
use crate::plan::entries::Entry;

/// What is known of the service that a resource belongs to.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// Its name.
    pub service: &'a str,
    /// The revision in its ConfigMap, or why that is not kept up to date.
    pub revision: Result<&'a str, &'a Problem>,
    /// The daemon's status, or why there is none.
    pub report: Result<&'a Report, &'a Problem>,
}

/// What a resource's previous status says about its current generation in this service.
pub fn standing(resource: &Resource, previous: &ReplicationStatus, service: &str) -> Standing {
    let is_current =
        |generation| generation == Some(resource.generation) && previous.service.as_deref() == Some(service);
    let rival = previous.conflicts_with.clone().filter(|_| is_current(previous.summary.observed_generation));
    Standing {
        is_running: is_current(previous.summary.applied_generation),
        rival: rival.or_else(|| resource.restored_rival().map(str::to_owned)),
        is_tied: previous.summary.condition(READY).is_some_and(|ready| ready.reason.as_deref() == Some(TIED)),
    }
}

/// The [annotation](crate::api::CONFLICT_ANNOTATION) that a resource with this status should have. `exists` looks up `Kind/name`.
pub fn conflict_annotation(
    resource: &Resource,
    status: &ReplicationStatus,
    exists: impl Fn(&str) -> bool,
) -> Option<String> {
    let is_accepted = status.summary.condition("Accepted").is_some_and(|it| it.status == ConditionStatus::True);
    match &status.conflicts_with {
        Some(rival) if exists(rival) => Some(resource.record(rival)),
        _ if is_accepted => None,
        _ => resource.conflict.clone(),
    }
}

/// The status of a resource that belongs to no service.
pub fn unassigned(resource: &Resource, problem: &Problem) -> ReplicationStatus {
    let conditions = ["Accepted", READY].map(|kind| condition(kind, Some(false), problem, resource.generation));
    let summary = Summary { state: Some(State::Invalid), conditions: conditions.into(), ..Summary::default() };
    status(resource, summary, &[], None)
}

/// The status of a service's resource.
pub fn assigned(member: &Member, context: Context<'_>, previous: &ReplicationStatus) -> ReplicationStatus {
    let resource = &*member.resource;
    let service = Some(context.service.to_owned());
    if let Some(refusal) = &member.refusal {
        let summary = unassigned(resource, refusal).summary;
        let conflicts_with = member.rival.clone();
        return ReplicationStatus { service, conflicts_with, ..status(resource, summary, &member.entries, None) };
    }
    let is_loaded = matches!((context.revision, context.report), (Ok(revision), Ok(report)) if report.revision.as_deref() == Some(revision));
    // Another resource's change makes a new revision, which must not make this one unready.
    let is_applied = is_loaded || standing(resource, previous, context.service).is_running;
    let of_service =
        |problem: &Problem| Problem::new("ServiceNotReady", format!("RhioService \"{}\": {problem}", context.service));
    let (state, why) = match (context.revision, context.report) {
        (_, Ok(report)) if is_applied => match (progress(&member.entries, report), report.outage()) {
            // An idle entry does not notice that its node has lost NATS.
            ((State::Active | State::Degraded, _), Some(outage)) => (State::Pending, of_service(outage)),
            (own, _) => own,
        },
        (Err(problem), _) | (_, Err(problem)) => (State::Pending, of_service(problem)),
        _ => (State::Pending, Problem::new("Reloading", "the daemon has not loaded this generation yet")),
    };
    let accepted = match context.revision {
        Err(problem) if !is_applied => condition("Accepted", None, &of_service(problem), resource.generation),
        _ => condition("Accepted", Some(true), &Problem::new("Accepted", ""), resource.generation),
    };
    let is_ready = matches!(state, State::Active | State::Paused | State::Degraded);
    let report = context.report.ok().filter(|_| is_applied);
    let summary = Summary {
        applied_generation: is_applied.then_some(resource.generation),
        state: Some(state),
        lag: total_lag(member.entries.iter(), report),
        conditions: vec![accepted, condition(READY, Some(is_ready), &why, resource.generation)],
        ..Summary::default()
    };
    ReplicationStatus { service, ..status(resource, summary, &member.entries, report) }
}

fn status(resource: &Resource, summary: Summary, entries: &[Entry], report: Option<&Report>) -> ReplicationStatus {
    let list = Some(entries.iter().map(|entry| entry_status(entry, report)).collect());
    let (subjects, buckets) = match resource.kind {
        Kind::Store | Kind::StoreSubscription => (None, list),
        _ => (list, None),
    };
    let summary = Summary { observed_generation: Some(resource.generation), ..summary };
    ReplicationStatus { summary, subjects, buckets, ..ReplicationStatus::default() }
}
