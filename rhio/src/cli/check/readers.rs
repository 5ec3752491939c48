//! Reports the entries that need `allow`, because the node has several peers. It also works beside an earlier release.

use rhio_config::Config;
use rhio_core::settings::only_peer::peer_count;
use rhio_router::ErrorCode;

use super::environment::Environment;
use super::{CheckResult, Item};

pub(super) async fn check(env: &Environment) -> Option<(Item, CheckResult)> {
    let configured = env.config.desired();
    let entries = configured.entries_without_readers()?;
    let peers = peer_count(&env.peers().await, env.me());
    let invites = env.daemon().await.map_or(0, |status| status.invites.len());
    let mut problems = env.daemon().await.into_iter().flat_map(|status| &status.health.problems);
    let is_closed = problems.any(|problem| ErrorCode::find(&problem.code) == Some(ErrorCode::AllowMissing));
    let remedy = ErrorCode::AllowMissing.remedy();
    let result = if peers > 1 {
        CheckResult::fail(format!("this node has {peers} peers, so without 'allow' none may read {entries}"), remedy)
    } else if is_closed {
        CheckResult::fail(format!("this node had several peers, so without 'allow' none may read {entries}"), remedy)
    } else if peers + invites > 1 {
        CheckResult::warn(
            format!("an invite is open, but no second peer can join without 'allow' in {entries}"),
            remedy,
        )
    } else {
        return None;
    };
    Some((item(), result))
}

/// Without the key, one of the `nodes` may be this node.
pub(super) fn offline(config: &Config) -> Option<(Item, CheckResult)> {
    let configured = config.desired();
    let entries = configured.entries_without_readers().filter(|_| peer_count(&config.nodes, None) > 1)?;
    let detail = format!("if 'nodes' has several peers, none may read {entries}, because 'allow' is missing");
    Some((item(), CheckResult::warn(detail, ErrorCode::AllowMissing.remedy())))
}

fn item() -> Item {
    Item::single("access", "access", "")
}
