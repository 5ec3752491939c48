//! The status of single entries, from the daemon's.

use std::collections::HashMap;

use super::daemon::{Pattern, Progress, Report};
use crate::api::{Activity, EntryStatus, State};
use crate::plan::Problem;
use crate::plan::entries::{Entry, EntryId};

/// An entry's status in the original rhio's terms. A pattern is active if any of its entries is.
pub(super) fn entry_status(entry: &Entry, report: Option<&Report>) -> EntryStatus {
    let running = report.map(|report| report.running(entry)).unwrap_or_default();
    let pattern = report.and_then(|report| report.pattern(entry));
    let has = |state: &str| running.iter().any(|(_, progress)| progress.state == state);
    let status = if has("active") {
        Activity::Active
    } else if has("starting") {
        Activity::New
    } else if has("waiting") || has("paused") || pattern.is_some() {
        Activity::Inactive
    } else {
        Activity::Unknown
    };
    let problem = pattern.and_then(Pattern::problem).or_else(|| running.iter().find_map(|(_, it)| it.problem()));
    EntryStatus {
        names: entry.id.names(),
        status,
        last_error: problem.map(|problem| problem.message),
        last_check_time: None,
        matches: pattern.map(Pattern::counts),
    }
}

/// The sum of the lags that are known.
pub(super) fn total_lag<'a>(entries: impl Iterator<Item = &'a Entry>, report: Option<&Report>) -> Option<i64> {
    let report = report?;
    let distinct: HashMap<_, _> = entries.flat_map(|entry| report.running(entry)).collect();
    distinct.into_values().filter_map(Progress::lag).reduce(i64::saturating_add)
}

/// The state of the entry that is worst off.
pub(super) fn progress(entries: &[Entry], report: &Report) -> (State, Problem) {
    let of_entry = |entry: &Entry| match (&entry.pattern, report.pattern(entry), report.entries.get(&entry.id)) {
        (_, Some(pattern), _) => of_pattern(entry, pattern, &report.running(entry)),
        (Some(id), None, _) => Some(starting(&id.name)),
        (None, None, Some(progress)) => of_running(entry, &entry.id.name, &entry.id.author, progress),
        (None, None, None) => Some(starting(&entry.id.name)),
    };
    worst(entries.iter().filter_map(of_entry)).unwrap_or_else(|| (State::Active, Problem::new("Replicating", "")))
}

/// A pattern stays ready while any of its entries runs, so that a new stream or an offline edge fails no deployment.
fn of_pattern(entry: &Entry, pattern: &Pattern, running: &[(&EntryId, &Progress)]) -> Option<(State, Problem)> {
    let name = &pattern.id.name;
    let own = pattern.problem().map(|problem| waiting(name, problem));
    if own.is_none() && running.is_empty() {
        if !pattern.is_current || pattern.counts().matched > 0 {
            return Some(starting(name));
        }
        if pattern.awaits_move {
            return None;
        }
        let message = format!("\"{name}\" matches nothing that it can replicate");
        return Some((State::Degraded, Problem::new("NoMatches", message)));
    }
    let is_ready = running.iter().any(|(_, progress)| matches!(progress.state.as_str(), "active" | "paused"));
    let states =
        running.iter().filter_map(|(id, it)| of_running(entry, it.label.as_ref().unwrap_or(name), &id.author, it));
    worst(own.into_iter().chain(states).filter_map(|(state, why)| match state {
        State::Waiting if is_ready => Some((State::Degraded, why)),
        State::Pending if is_ready => None,
        _ => Some((state, why)),
    }))
}

/// `None` if it replicates with nothing to report.
fn of_running(entry: &Entry, name: &str, author: &str, progress: &Progress) -> Option<(State, Problem)> {
    match (progress.state.as_str(), progress.problem(), progress.obstacle_count) {
        ("paused", ..) => Some((State::Paused, Problem::new("Paused", format!("\"{name}\" is paused")))),
        (_, Some(problem), _) => Some(waiting(name, problem)),
        ("active", _, 0) if entry.warning.is_some() => entry.warning.clone().map(|why| (State::Degraded, why)),
        ("active", _, 0) => progress.replica(author).map(|replica| {
            let message = format!("\"{name}\" is served by the replica {replica}; its author is unreachable or busy");
            (State::Active, Problem::new("ServedByReplica", message))
        }),
        ("active", _, count) => {
            let message = format!("\"{name}\": {count} objects cannot be replicated; 'rhio status' lists them");
            Some((State::Degraded, Problem::new("Obstacles", message)))
        }
        _ => Some(starting(name)),
    }
}

fn starting(name: &str) -> (State, Problem) {
    (State::Pending, Problem::new("Starting", format!("\"{name}\" is starting")))
}

fn waiting(name: &str, problem: Problem) -> (State, Problem) {
    (State::Waiting, Problem::new(problem.reason, format!("\"{name}\": {}", problem.message)))
}

fn worst(states: impl Iterator<Item = (State, Problem)>) -> Option<(State, Problem)> {
    let order = [State::Waiting, State::Pending, State::Degraded, State::Paused];
    states.min_by_key(|(state, _)| order.iter().take_while(|it| *it != state).count())
}
