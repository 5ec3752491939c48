//! Turns the status of a running daemon into findings of `rhio check`: its role, its blocked entries and its health problems.
//! It may have other settings or another user than this command, so it can be unhealthy although all other checks pass.

use rhio_api::model::{Blocker, NodeStatus, Problem, Verdict};
use rhio_router::ErrorCode;

use super::environment::Environment;
use super::nats::NO_NATS;
use super::{CheckResult, Item, Plan};
use crate::status::collection_status::is_delta_stream;
use crate::status::health::is_mistyped;

/// With `ha.enabled`: the role of the running instance, and which one leads.
pub(super) fn plan_role(plan: &mut Plan, env: &Environment) {
    if env.config.ha_enabled {
        plan.add(Item::single("ha", "role", ""), |env| async move { role(&env).await });
    }
}

async fn role(env: &Environment) -> CheckResult {
    let Some(status) = env.daemon().await else {
        // Instances on other hosts respond only over NATS.
        return match env.nats().await {
            Ok(_) => CheckResult::ok("no instance is running"),
            Err(_) => CheckResult::skipped(NO_NATS),
        };
    };
    match (status.role_summary(), status.lacks_leader()) {
        (Some(summary), false) => CheckResult::ok(summary),
        (Some(summary), true) => CheckResult::fail(summary, ErrorCode::NoLeader.remedy()),
        (None, _) => CheckResult::warn(
            "the running daemon has no lease; new instances stay standby until it stops",
            "restart it with ha.enabled",
        ),
    }
}

/// The publications and subscriptions that are blocked or have a notice. Only the daemon knows what their peers reply.
pub(super) fn blocked_entries(status: &NodeStatus) -> Vec<(Item, CheckResult)> {
    let publications = status.publications.iter().filter_map(|entry| {
        let name = entry.label.as_ref().unwrap_or(&entry.name);
        blocked("publication", name, &entry.blocker)
    });
    let subscriptions = status.subscriptions.iter().filter_map(|entry| {
        let name = entry.label.as_ref().unwrap_or(&entry.name);
        blocked("subscription", name, &entry.blocker)
    });
    let notices = status.subscriptions.iter().flat_map(|entry| {
        let item = || Item::named("subscription", "subscription", entry.label.as_ref().unwrap_or(&entry.name));
        entry.notices.iter().map(move |notice| {
            let is_failure = ErrorCode::find(&notice.code) == Some(ErrorCode::SameBucket);
            let report = if is_failure { CheckResult::fail } else { CheckResult::warn };
            (item(), report(&notice.problem, &notice.remedy))
        })
    });
    publications.chain(subscriptions).chain(notices).collect()
}

fn blocked(kind: &'static str, name: &str, blocker: &Blocker) -> Option<(Item, CheckResult)> {
    let code = blocker.code.as_deref()?;
    let detail = format!("the daemon is waiting: {}", blocker.waits_for.as_deref()?);
    let known = ErrorCode::find(code);
    let remedy = blocker.remedy.as_deref().or(known.map(ErrorCode::remedy)).unwrap_or("see `rhio status`");
    let result = match known {
        // The peer's own finding has it.
        _ if code.starts_with("peer-") => return None,
        Some(ErrorCode::NotPublished | ErrorCode::NothingPublished) => CheckResult::fail(detail, remedy),
        _ => CheckResult::warn(detail, remedy),
    };
    Some((Item::named(kind, kind, name), result))
}

/// A finding for each health problem that the checks of peers, role and collections do not report.
pub(super) fn problems(status: &NodeStatus) -> Vec<(Item, CheckResult)> {
    let finding = |problem: &Problem| {
        let detail = format!("{}: {}", problem.what, problem.problem);
        let is_failure = is_mistyped(problem) || stops_replication(status, problem);
        let report = if is_failure { CheckResult::fail } else { CheckResult::warn };
        (Item::single("daemon", "daemon", &problem.what), report(detail, &problem.remedy))
    };
    let problems = status.health.problems.iter();
    problems.filter(|problem| is_mistyped(problem) || !has_own_check(status, problem)).map(finding).collect()
}

fn has_own_check(status: &NodeStatus, problem: &Problem) -> bool {
    use ErrorCode::{ConnectionLost, NoAddress, NoLeader, NotConnected, PeerNotJoined, PeerRefusesConnection};
    let code = ErrorCode::find(&problem.code);
    matches!(code, Some(NotConnected | NoAddress | PeerRefusesConnection | ConnectionLost | PeerNotJoined | NoLeader))
        || matches!(code, Some(ErrorCode::AllowMissing | ErrorCode::LeafPortOpen | ErrorCode::PeerTooOld))
        || status.collections.iter().any(|collection| problem.what == format!("collection '{}'", collection.name))
}

/// Whether the node or one of its entries waits because of this problem. A collection's own check judges its streams.
fn stops_replication(status: &NodeStatus, problem: &Problem) -> bool {
    if problem.blocks_readiness {
        // A check without a result has no error code.
        let is_failing = ErrorCode::find(&problem.code).is_some();
        let mut of_collections = status.health.streams.iter().filter(|check| is_delta_stream(&check.name));
        return status.health.status == Verdict::Error
            || is_failing && !of_collections.any(|check| problem.what == format!("stream '{}'", check.name));
    }
    let waits = |stream: Option<&str>, waits_for: Option<&str>| {
        waits_for == Some(problem.problem.as_str()) && !stream.is_some_and(is_delta_stream)
    };
    status.publications.iter().any(|entry| waits(entry.stream.as_deref(), entry.blocker.waits_for.as_deref()))
        || status.subscriptions.iter().any(|entry| waits(entry.stream.as_deref(), entry.blocker.waits_for.as_deref()))
}
