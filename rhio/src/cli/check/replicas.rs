//! With `ha.enabled`: the role of the running replica, and who leads.

use std::sync::Arc;

use rhio_router::ErrorCode;

use super::nats::NO_NATS;
use super::world::World;
use super::{CheckResult, Item, Plan};

pub(super) fn plan(plan: &mut Plan, world: &Arc<World>) {
    if world.config.ha_enabled {
        let world = Arc::clone(world);
        plan.add(Item::single("ha", "role", ""), async move { role(&world).await });
    }
}

async fn role(world: &World) -> CheckResult {
    let Some(status) = world.daemon().await else {
        // Replicas on other hosts respond only over NATS.
        return match world.nats().await {
            Ok(_) => CheckResult::ok("no replica is running"),
            Err(_) => CheckResult::skipped(NO_NATS),
        };
    };
    match (status.role_summary(), status.lacks_leader()) {
        (Some(summary), false) => CheckResult::ok(summary),
        (Some(summary), true) => CheckResult::fail(summary, ErrorCode::NoLeader.remedy()),
        (None, _) => CheckResult::warn(
            "the running daemon has no lease; new replicas stay standby until it stops",
            "restart it with ha.enabled",
        ),
    }
}
