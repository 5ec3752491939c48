//! Acts on the [succession](super::succession) of an ordinary local stream: replaces it, waits, or reports a conflict.

use std::time::Duration;

use rhio_nats::mirror::fence;
use rhio_nats::mirror::stream::Description;
use rhio_replication::status::{ErrorCode, Lag};
use tokio::time::timeout;
use tracing::info;

use super::author::{Update, Updates};
use super::succession::{NextAction, next_action};
use super::{consumers, local, replace};
use crate::context::Context;
use crate::error::Error;
use crate::mirror::Mirror;
use crate::roles::Phase;
use crate::wire::{Report, Role};

/// How often a subscription that waits for the other site looks at the local stream again.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// Fails if the local stream is in a state that only a command ends, whatever its source does.
pub async fn check_role(cx: &Context, mirror: &Mirror, local: &Description) -> Result<(), Error> {
    let name = &mirror.stream;
    let is_active = local::author(local).is_none() && fence::of(&local.config).is_none();
    let demote = mirror.command("rhio demote");
    let (code, message) = match cx.roles.of(local).await?.as_deref().map(|record| &record.phase) {
        Some(Phase::Promoting(_)) => (
            ErrorCode::MoveUnfinished,
            format!("the promotion of stream '{name}' was interrupted; repeat `rhio promote`"),
        ),
        Some(Phase::Drill { .. }) if is_active => {
            (ErrorCode::SitesBothActive, format!("stream '{name}' is active here in a drill; to end it, run: {demote}"))
        }
        Some(Phase::Standby) if is_active => (
            ErrorCode::SitesBothActive,
            format!("an application's update has promoted the mirror '{name}'; to undo that, run: {demote}"),
        ),
        _ => return Ok(()),
    };
    Err(Error::failed(code, message))
}

/// Returns if no move explains the local stream.
pub async fn run(
    cx: &Context,
    mirror: &Mirror,
    local: &Description,
    source: &Report,
    updates: &mut Updates,
) -> Result<(), Error> {
    let name = &mirror.stream;
    let own = cx.roles.role_for(local, &mirror.author).await?;
    let is_unknown = own == Role::Active && (mirror.has_copy() || cx.registry.publication(name).is_none());
    Err(match next_action(own, source.role) {
        NextAction::Unrelated => return Ok(()),
        NextAction::BothActive if is_unknown => return Ok(()),
        NextAction::Wait => idle(mirror, source, updates).await,
        NextAction::BothActive if source.role == Role::Provisional => Error::failed(
            ErrorCode::SitesBothActive,
            format!("the standby has promoted stream '{name}' beside this one; `rhio demote` there ends that"),
        ),
        NextAction::BothActive => {
            Error::failed(ErrorCode::SitesBothActive, format!("stream '{name}' is active at both sites"))
        }
        NextAction::NoSuccessor => Error::failed(
            ErrorCode::MoveUnfinished,
            format!(
                "stream '{name}' is demoted, but the other site's was not promoted from it; run `rhio promote --force` at \
                 the site whose data should stay"
            ),
        ),
        NextAction::Follow => {
            mirror.set_idle(false);
            let unfollowed = consumers::unfollowed(cx, mirror, &source.consumers).await?;
            Box::pin(replace::run(cx, mirror, &unfollowed)).await?;
            info!(
                parent: mirror.status.span(),
                code = "stream_superseded",
                "the other site continues the demoted stream, so a mirror replaces it"
            );
            Error::Restart("a mirror replaces the demoted stream")
        }
    })
}

/// Feeds nothing until the source has another role.
pub async fn idle(mirror: &Mirror, source: &Report, updates: &mut Updates) -> Error {
    mirror.set_idle(true);
    mirror.clear_findings();
    mirror.set_followed_consumers(Vec::new());
    mirror.status.set_active();
    mirror.status.set_lag(Lag::new(0, 0, Some(0)));
    let changing =
        async { while matches!(updates.next().await, Ok(Update::Report(report)) if report.role == source.role) {} };
    let _ = timeout(IDLE_INTERVAL, changing).await;
    Error::Restart("the roles may have changed")
}
