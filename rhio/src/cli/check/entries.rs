//! Publications and subscriptions that a running daemon reports as blocked. Only it knows what their peers reply.

use rhio_api::model::Blocker;
use rhio_router::ErrorCode;

use super::world::World;
use super::{CheckResult, Item};

pub(super) async fn waiting(world: &World) -> Vec<(Item, CheckResult)> {
    let Some(status) = world.daemon().await else { return Vec::new() };
    let publications = status.publications.iter().filter_map(|entry| {
        let name = entry.label.as_ref().unwrap_or(&entry.name);
        finding("publication", name, &entry.blocker)
    });
    let subscriptions = status.subscriptions.iter().filter_map(|entry| {
        let name = entry.label.as_ref().unwrap_or(&entry.name);
        finding("subscription", name, &entry.blocker)
    });
    let notices = status.subscriptions.iter().flat_map(|entry| {
        let item = || Item::named("subscription", "subscription", entry.label.as_ref().unwrap_or(&entry.name));
        entry.notices.iter().map(move |notice| {
            let result = match ErrorCode::find(&notice.code) {
                Some(ErrorCode::SameBucket) => CheckResult::fail(&notice.problem, &notice.remedy),
                _ => CheckResult::warn(&notice.problem, &notice.remedy),
            };
            (item(), result)
        })
    });
    publications.chain(subscriptions).chain(notices).collect()
}

fn finding(kind: &'static str, name: &str, blocker: &Blocker) -> Option<(Item, CheckResult)> {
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
