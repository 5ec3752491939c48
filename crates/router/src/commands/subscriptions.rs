//! The `pause` and `resume` commands. A pause is stored in the state stream, so it survives a restart.

use std::time::Duration;

use futures_util::future::join_all;
use rhio_api::CommandError;
use rhio_nats::state::StateError;
use rhio_replication::control::{DRAIN_TIMEOUT, PatternPause};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::replies::combine;
use super::selection::{Selection, Target, find};
use crate::Router;

/// How long a worker may take to stop after its drain timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// How many subscriptions' requests a command stores at once.
pub(super) const MAX_STORING: usize = 64;

pub(super) fn store_error(error: StateError) -> CommandError {
    CommandError::unavailable(format!("failed to store the request in the state stream: {error}"))
}

#[derive(PartialEq, Eq)]
enum Action {
    Pause,
    Resume,
}

/// Selects the subscriptions. If `name` is a pattern, also pauses or resumes that.
async fn apply_to_pattern(router: &Router, name: &str, action: Action) -> Result<Selection, CommandError> {
    let selection = find(router, name)?;
    if selection.patterns.is_empty() {
        return Ok(selection);
    }
    let known = selection.targets.iter().filter_map(|target| target.control().pattern_pause()).max();
    let paused = action == Action::Pause;
    let pause =
        PatternPause::store(&router.contexts.replication.state, name, paused, known).await.map_err(store_error)?;
    // A subscription that has started meanwhile may have read the previous record.
    let selection = find(router, name)?;
    for target in selection.targets.iter().filter(|target| target.is_of(name)) {
        target.control().set_pattern_pause(pause);
    }
    Ok(selection)
}

/// Replies once nothing more is written to the destination.
pub async fn pause(router: &Router, name: &str) -> Result<String, CommandError> {
    let Selection { targets, patterns } = apply_to_pattern(router, name, Action::Pause).await?;
    let storing = Semaphore::new(MAX_STORING);
    let pausing: Vec<_> = targets.iter().map(|target| pause_one(router, name, target, &storing)).collect();
    let reply = combine(&targets, join_all(pausing).await)?;
    if patterns.is_empty() {
        return Ok(reply);
    }
    Ok(format!("pattern '{name}' is paused, including its future matches\n{reply}").trim_end().to_owned())
}

async fn pause_one(router: &Router, name: &str, target: &Target, storing: &Semaphore) -> Result<String, CommandError> {
    let control = target.control();
    if !target.is_of(name) {
        let _permit = storing.acquire().await;
        let state = &router.contexts.replication.state;
        Box::pin(control.update(state, |requests| requests.paused = true)).await.map_err(store_error)?;
    }
    failpoint::hit("pause-stored");
    Ok(match timeout(DRAIN_TIMEOUT + STOP_TIMEOUT, control.drained()).await {
        Ok(()) => format!("{} is paused", target.title()),
        Err(_) => format!("{} is paused; its last writes are still in flight", target.title()),
    })
}

/// Fails if the configuration pauses one of the subscriptions. The others are resumed all the same.
pub async fn resume(router: &Router, name: &str) -> Result<String, CommandError> {
    let Selection { targets, patterns } = apply_to_pattern(router, name, Action::Resume).await?;
    let storing = Semaphore::new(MAX_STORING);
    let resuming: Vec<_> = targets.iter().map(|target| resume_one(router, name, target, &storing)).collect();
    let reply = combine(&targets, join_all(resuming).await)?;
    if patterns.is_empty() {
        return Ok(reply);
    }
    Ok(format!("pattern '{name}' is resumed\n{reply}").trim_end().to_owned())
}

async fn resume_one(router: &Router, name: &str, target: &Target, storing: &Semaphore) -> Result<String, CommandError> {
    let control = target.control();
    let title = target.title();
    if control.is_paused_by_config() {
        let key = match (target.status().pattern(), target) {
            (Some(pattern), _) => format!("'paused' from pattern '{pattern}'"),
            (None, Target::Stream(_)) => "subscribe.nats_subjects[].paused".to_owned(),
            (None, Target::Mirror(_)) => "subscribe.streams[].paused".to_owned(),
            (None, Target::Bucket(_)) => "subscribe.s3_buckets[].paused".to_owned(),
        };
        return Err(CommandError::conflict(format!(
            "cannot resume {title}: the configuration pauses it; remove {key}"
        )));
    }
    if !target.is_of(name) || control.may_be_paused() {
        let _permit = storing.acquire().await;
        Box::pin(control.resume(&router.contexts.replication.state)).await.map_err(store_error)?;
    }
    Ok(format!("{title} is resumed"))
}
