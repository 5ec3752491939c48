//! The health of a running daemon. It may have other settings or another user than this command, so passing checks do not imply it.

use rhio_api::model::{NodeStatus, Problem, Verdict};
use rhio_router::ErrorCode;

use super::{CheckResult, Item};
use crate::status::collection_status::is_delta_stream;

/// A finding for each health problem that the checks of peers, role and collections do not report.
pub(super) fn problems(status: &NodeStatus) -> Vec<(Item, CheckResult)> {
    let finding = |problem: &Problem| {
        let detail = format!("{}: {}", problem.what, problem.problem);
        let result = if stops_replication(status, problem) {
            CheckResult::fail(detail, &problem.remedy)
        } else {
            CheckResult::warn(detail, &problem.remedy)
        };
        (Item::single("daemon", "daemon", &problem.what), result)
    };
    status.health.problems.iter().filter(|problem| !has_own_check(status, problem)).map(finding).collect()
}

fn has_own_check(status: &NodeStatus, problem: &Problem) -> bool {
    use ErrorCode::{ConnectionLost, NoAddress, NoLeader, NotConnected, PeerNotJoined, RefusesUs};
    let code = ErrorCode::find(&problem.code);
    matches!(code, Some(NotConnected | NoAddress | RefusesUs | ConnectionLost | PeerNotJoined | NoLeader))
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
