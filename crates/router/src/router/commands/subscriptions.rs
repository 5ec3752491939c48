//! Selects the subscriptions that an operator's command names, and implements `pause` and `resume`. A pause is stored
//! in rhio's JetStream state stream, so it survives a restart.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use rhio_api::CommandError;
use rhio_nats::state::StateError;
use tokio::time::timeout;

use crate::messages::subscription::Subscription;
use crate::objects::subscription::BucketSubscription;
use crate::replication::control::{Control, DRAIN_TIMEOUT};
use crate::router::contexts::Contexts;
use crate::status::EntryStatus;

/// How long a worker may take to stop after its drain timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

pub enum Target {
    Stream(Arc<Subscription>),
    Bucket(Arc<BucketSubscription>),
}

impl Target {
    /// Its status, its pause and resync requests, and the name of its local stream or bucket.
    pub fn parts(&self) -> (&EntryStatus, &Control, &str) {
        match self {
            Self::Stream(entry) => (&entry.status, &entry.control, &entry.stream),
            Self::Bucket(entry) => (&entry.status, &entry.control, entry.bucket.name()),
        }
    }

    /// Its name in replies.
    pub fn title(&self) -> String {
        let (status, ..) = self.parts();
        status.label().map_or_else(|| status.name().to_owned(), |label| format!("subscription '{label}'"))
    }
}

/// The subscription with this id, name or `bucket/prefix`; else all that write to this bucket; else all that write to this stream.
pub fn find(contexts: &Contexts, name: &str) -> Result<Vec<Target>, CommandError> {
    let rank = |target: &Target| match target.parts() {
        _ if name.is_empty() => None,
        (status, ..) if status.has_name(name) => Some(0),
        (.., local) if local == name => Some(if matches!(target, Target::Bucket(_)) { 1 } else { 2 }),
        _ => matches!(target, Target::Bucket(entry) if entry.destination() == name).then_some(0),
    };
    let streams = contexts.messages.registry.subscriptions().into_iter().map(Target::Stream);
    let mut all: Vec<_> =
        streams.chain(contexts.objects.registry.subscriptions().into_iter().map(Target::Bucket)).collect();
    let Some(best) = all.iter().filter_map(rank).min() else {
        let reason = format!(
            "no running subscription matches '{name}'; give its name or id, or its destination stream or bucket, as \
             `rhio status` shows them; one that waits for its peer to join is not running yet"
        );
        return Err(CommandError::not_found(reason));
    };
    all.retain(|target| rank(target) == Some(best));
    Ok(all)
}

pub(super) fn store_error(error: StateError) -> CommandError {
    CommandError::unavailable(format!("failed to store the request in the state stream: {error}"))
}

/// Replies once nothing more is written to the destination.
pub async fn pause(contexts: &Contexts, name: &str) -> Result<String, CommandError> {
    let pause = async |target: Target| {
        let (_, control, _) = target.parts();
        control.update(&contexts.replication.state, |requests| requests.paused = true).await.map_err(store_error)?;
        failpoint::hit("pause-stored");
        Ok(match timeout(DRAIN_TIMEOUT + STOP_TIMEOUT, control.drained()).await {
            Ok(()) => format!("{} is paused", target.title()),
            Err(_) => format!("{} is paused; its last writes are still in flight", target.title()),
        })
    };
    Ok(try_join_all(find(contexts, name)?.into_iter().map(pause)).await?.join("\n"))
}

/// Fails if the configuration pauses one of the subscriptions. The others are resumed all the same.
pub async fn resume(contexts: &Contexts, name: &str) -> Result<String, CommandError> {
    let resume = async |target: Target| {
        let (_, control, _) = target.parts();
        control.update(&contexts.replication.state, |requests| requests.paused = false).await.map_err(store_error)?;
        Ok::<_, CommandError>(format!("{} is resumed", target.title()))
    };
    let refuse = |target: &Target| {
        let list = if matches!(target, Target::Stream(_)) { "nats_subjects" } else { "s3_buckets" };
        format!("cannot resume {}: the configuration pauses it; remove subscribe.{list}[].paused", target.title())
    };
    let (refused, others): (Vec<_>, Vec<_>) =
        find(contexts, name)?.into_iter().partition(|target| target.parts().1.is_paused_by_config());
    let resumed = try_join_all(others.into_iter().map(resume)).await?;
    if refused.is_empty() {
        return Ok(resumed.join("\n"));
    }
    Err(CommandError::conflict(refused.iter().map(refuse).chain(resumed).collect::<Vec<_>>().join("; ")))
}
