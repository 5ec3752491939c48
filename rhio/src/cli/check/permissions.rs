//! Checks that the NATS user has the permissions of `docs/reference/permissions.md`.

use rhio_nats::client::permissions::{Permission, denied};
use rhio_router::ErrorCode;

use super::environment::Environment;
use super::nats::NO_NATS;
use super::{CheckResult, Item, Plan};

pub(super) fn plan(plan: &mut Plan) {
    plan.add(Item::single("nats_permissions", "NATS permissions", ""), |env| async move { check(&env).await });
}

async fn check(env: &Environment) -> CheckResult {
    let Ok(client) = env.nats().await else { return CheckResult::skipped(NO_NATS) };
    match denied(client, &wanted(env)).await {
        Ok(denied) if denied.is_empty() => CheckResult::ok("none is missing (subjects of data not tested)"),
        Ok(denied) => CheckResult::fail(
            format!(
                "this user may not publish to {}",
                denied.iter().map(|it| &*it.name).collect::<Vec<_>>().join(", ")
            ),
            "give rhio a NATS user of its own, with the permissions in docs/reference/permissions.md",
        ),
        Err(error) => CheckResult::warn(format!("not tested: {error}"), ErrorCode::from(&error).remedy()),
    }
}

fn wanted(env: &Environment) -> Vec<Permission> {
    let settings = &env.config.nats;
    let mut wanted = Permission::of_node(settings, env.me());
    let mut for_any = env.config.subscribe.streams.iter().filter(|entry| entry.selector.pattern == "*").peekable();
    if for_any.peek().is_some() {
        wanted.extend(Permission::of_copies(settings));
    }
    if for_any.any(|entry| entry.mirror) {
        wanted.extend(Permission::of_mirrors(settings));
    }
    wanted
}
