//! The `resync` command: makes a subscription's worker re-fetch what its destination stream or bucket lacks, and builds
//! the reply. The worker continues if it takes longer than the reply can wait.

use std::time::Duration;

use futures_util::future::join_all;
use rhio_api::CommandError;
use rhio_messages::subscription::{ResyncReport, Subscription};
use rhio_mirrors::mirror::{Mirror, Resynced};
use rhio_nats::client::inspector::AccountInspector;
use rhio_nats::jetstream::facts::Retention;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects_ops::verify::REPAIR_IN_MIRROR;
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::status::text::counted;
use rhio_replication::status::{Diagnostic, ErrorCode, State};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::warn;

use super::replies::{MAX_LISTED, combine};
use super::selection::{Target, find};
use super::subscriptions::{MAX_STORING, store_error};
use crate::Router;
use crate::contexts::Contexts;
use crate::long_command::{LongCommand, Polled, STOPPING};

/// How long a resync is awaited for its result. It continues after that.
const RESYNC_REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a resync waits for the other requests of its command to be stored.
const STORE_TIMEOUT: Duration = Duration::from_secs(12);
/// How long the reply waits for many subscriptions. Their requests are still stored after that.
const BATCH_REPLY_TIMEOUT: Duration = Duration::from_secs(16);
/// How long a bucket's resync waits for the audit that follows it, which checks that no object was altered.
const AUDIT_REPLY_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn run(router: &Router, name: &str) -> Result<String, CommandError> {
    let targets = find(router, name)?.targets;
    if targets.is_empty() {
        return Err(CommandError::conflict(format!("pattern '{name}' matches nothing; see `rhio status`")));
    }
    let count = targets.len();
    let running = resync_all(router.contexts.clone(), targets);
    if count <= MAX_LISTED {
        return running.await;
    }
    // If a timeout cancelled it, a repeated command would never reach the last subscriptions on a busy node.
    let command = LongCommand::new(None);
    let poll = command.poll();
    router.tasks.spawn_cancellable("resync", async move {
        let reply = running.await;
        if let Err(CommandError { reason, .. }) = &reply
            && !command.is_polled()
        {
            warn!(
                code = "resync_incomplete",
                error = reason,
                "failed to resync some subscriptions; repeat the command"
            );
        }
        command.update(|state| *state = Some(reply));
    });
    match poll.wait(BATCH_REPLY_TIMEOUT).await {
        Polled { state: Some(reply), .. } => reply,
        Polled { is_cancelled: true, .. } => Err(CommandError::unavailable(STOPPING)),
        _ => Ok(format!("resync of {count} subscriptions is still starting; check its result with `rhio verify`")),
    }
}

async fn resync_all(contexts: Contexts, targets: Vec<Target>) -> Result<String, CommandError> {
    let storing = Semaphore::new(MAX_STORING);
    let running: Vec<_> = targets.iter().map(|target| resync(&contexts, target, &storing)).collect();
    combine(&targets, join_all(running).await)
}

async fn resync(contexts: &Contexts, target: &Target, storing: &Semaphore) -> Result<String, CommandError> {
    match target {
        Target::Stream(subscription) => resync_stream(contexts, subscription, &target.title(), storing).await,
        Target::Mirror(mirror) => resync_mirror(contexts, mirror, &target.title(), storing).await,
        Target::Bucket(subscription) => Ok(resync_bucket(subscription).await),
    }
}

async fn is_into_queue(contexts: &Contexts, subscription: &Subscription) -> bool {
    let inspector = AccountInspector::new(&contexts.messages.client, RESYNC_REPLY_TIMEOUT);
    inspector.stream(&subscription.stream).await.is_ok_and(|facts| facts.retention != Retention::Limits)
}

fn describe_dismissed(title: &str, count: u64) -> String {
    format!(
        "cleared the notice history-presumed of {title} without fetching its {}: a resync cannot do that for a queue, or \
         for a publication that has ended",
        counted(count, "skipped message")
    )
}

/// Stores a request to resync a stream, and returns its id. The resync starts after `barrier`.
pub async fn request_resync(
    contexts: &Contexts,
    subscription: &Subscription,
    barrier: impl Future<Output = ()>,
) -> Result<u64, CommandError> {
    let Subscription { stream, control, .. } = subscription;
    if is_into_queue(contexts, subscription).await {
        let reason = format!(
            "cannot resync stream '{stream}': it deletes consumed messages, so they would be delivered again; to replay \
             the source into it, delete and re-create it"
        );
        return Err(CommandError::conflict(reason));
    }
    let id = now_nanos();
    let state = &contexts.replication.state;
    control.update_after(state, |requests| requests.resync = Some(id), barrier).await.map_err(store_error)?;
    Ok(id)
}

/// The outcome of a resync; `None` if it has not ended in time.
pub async fn resync_result(subscription: &Subscription, id: u64) -> Option<Result<ResyncReport, Diagnostic>> {
    let mut results = subscription.resynced.subscribe();
    let result = results.wait_for(|result| result.as_ref().is_some_and(|(ended, _)| *ended >= id));
    let (_, outcome) = timeout(RESYNC_REPLY_TIMEOUT, result).await.ok()?.ok()?.clone()?;
    Some(outcome)
}

async fn resync_stream(
    contexts: &Contexts,
    subscription: &Subscription,
    title: &str,
    storing: &Semaphore,
) -> Result<String, CommandError> {
    if subscription.history.notice(title).is_some() && Box::pin(is_into_queue(contexts, subscription)).await {
        let count = subscription.history.dismiss(&contexts.replication.state, &[]).await.map_err(store_error)?;
        return Ok(describe_dismissed(title, count));
    }
    // A subscription with `create` waits after its stream was deleted, until a resync lets it create another.
    let is_recreating = subscription.create().is_some()
        && matches!(subscription.status.report().state, State::Waiting(why) if why.error_code() == ErrorCode::StreamDeleted);
    let permit = storing.acquire().await;
    // Running resyncs would slow the storing of the other requests. The semaphore is fair, so this waits for them.
    let all_stored = async move {
        drop(permit);
        let _ = timeout(STORE_TIMEOUT, storing.acquire_many(MAX_STORING as u32)).await;
    };
    let id = Box::pin(request_resync(contexts, subscription, all_stored)).await?;
    let control = &subscription.control;
    if control.is_paused() {
        return Ok(format!("resync of {title} is queued; it starts{}", control.starts_when()));
    }
    if is_recreating {
        return Ok(format!("re-creating stream '{}' and replicating it from the start", subscription.stream));
    }
    match resync_result(subscription, id).await {
        None if contexts.replication.links.get(&subscription.author).is_none() => Ok(format!(
            "resync of {title} is queued; it waits for a direct connection to the author, because a replica cannot serve it"
        )),
        None => Ok(format!("resync of {title} is running; the log event stream_resynced reports its end")),
        Some(Ok(ResyncReport { has_compared: false, dismissed: count @ 1.., .. })) => {
            Ok(describe_dismissed(title, count))
        }
        Some(Ok(ResyncReport { has_compared: false, .. })) => Ok(format!(
            "resync of {title} compared nothing: the source is a queue, or this subscription has not written anything"
        )),
        Some(Ok(ResyncReport { restored: 0, outdated: 0, over_limit: 0, dismissed: 0, .. })) => {
            Ok(format!("{title} is up to date; no messages are missing"))
        }
        Some(Ok(report)) => {
            let mut lines = vec![format!("restored {} of {title}", counted(report.restored, "missing message"))];
            lines.extend(describe_unrestored(report));
            lines.extend((report.dismissed > 0).then(|| describe_dismissed(title, report.dismissed)));
            Ok(lines.join("\n"))
        }
        Some(Err(failure)) => Err(CommandError::unavailable(format!("resync of {title} failed: {failure}"))),
    }
}

async fn resync_mirror(
    contexts: &Contexts,
    mirror: &Mirror,
    title: &str,
    storing: &Semaphore,
) -> Result<String, CommandError> {
    let id = now_nanos();
    let permit = storing.acquire().await;
    let storing = mirror.control.update(&contexts.replication.state, |requests| requests.resync = Some(id));
    Box::pin(storing).await.map_err(store_error)?;
    drop(permit);
    if mirror.control.is_paused() {
        return Ok(format!("resync of {title} is queued; it starts{}", mirror.control.starts_when()));
    }
    let mut results = mirror.resynced.subscribe();
    let ending = results.wait_for(|result| result.as_ref().is_some_and(|(ended, _)| *ended >= id));
    let result = timeout(RESYNC_REPLY_TIMEOUT, ending).await.ok().and_then(|result| result.ok()?.clone());
    match result.map(|(_, outcome)| outcome) {
        None => Ok(format!("resync of {title} is running; check its result with `rhio verify`")),
        Some(Resynced::Unchanged) => Ok(format!("{title} is up to date; no messages are missing")),
        Some(Resynced::Replaced { kept: None }) => Ok(format!("filling the mirror '{}' from the start", mirror.stream)),
        Some(Resynced::Replaced { kept: Some(kept) }) => Ok(format!(
            "filling the mirror '{}' from the start; stream '{kept}' has the earlier messages, and can be deleted once \
             `rhio verify` finds the mirror equal",
            mirror.stream
        )),
        Some(Resynced::Refused(refusal)) => Err(CommandError::conflict(format!("cannot resync {title}: {refusal}"))),
    }
}

/// What a resync could not restore, with the remedies.
pub fn describe_unrestored(report: ResyncReport) -> Vec<String> {
    let outdated = "would follow a newer one on the same subject; purge the subjects that `rhio verify` names at the \
                    destination, and resync again (docs/guides/verify.md#restore-a-subject)";
    let over_limit = "would exceed the destination's limits; raise them and resync again";
    let counts = [(report.outdated, outdated), (report.over_limit, over_limit)];
    let line = |(count, reason)| format!("left out {} that {reason}", counted(count, "missing message"));
    counts.into_iter().filter(|(count, _)| *count > 0).map(line).collect()
}

async fn resync_bucket(subscription: &BucketSubscription) -> String {
    if !subscription.has_bucket() {
        return format!("{} has no local bucket, so nothing is missing", subscription.status.name());
    }
    let bucket = subscription.destination();
    let when = subscription.control.starts_when();
    match subscription.resync.request(RESYNC_REPLY_TIMEOUT).await {
        Some(0) => audit_bucket(subscription).await,
        Some(1) => format!(
            "1 object is missing from bucket '{bucket}' or differs; re-fetching it{when}, unless another writer's object has the key"
        ),
        Some(missing) => format!(
            "{missing} objects are missing from bucket '{bucket}' or differ; re-fetching them{when}, except where another writer's object has the key"
        ),
        None => format!("resync of bucket '{bucket}' is queued; missing objects will be re-fetched{when}"),
    }
}

/// The reply to a resync whose listing has every object. A listing does not show every overwrite, so an audit follows.
async fn audit_bucket(subscription: &BucketSubscription) -> String {
    let bucket = subscription.destination();
    if subscription.stored().messages == 0 {
        return format!("bucket '{bucket}' has no replicated objects, and the subscription selects none");
    }
    // Queues the audit for the subscription's worker. It replies with the number of altered objects.
    let outcome = subscription.losses.audits.push(&subscription.keys.prefix);
    subscription.losses.changed.notify_one();
    match timeout(AUDIT_REPLY_TIMEOUT, outcome).await {
        Ok(Ok(Ok(0))) => format!("bucket '{bucket}' is up to date; no objects are missing"),
        Ok(Ok(Ok(changed))) => {
            let repair = match subscription.mirror {
                Some(_) => REPAIR_IN_MIRROR,
                None => "delete what `rhio verify` names, and resync again",
            };
            format!("bucket '{bucket}' has {}; {repair}", counted(changed, "altered object"))
        }
        Ok(Ok(Err(error))) => {
            format!("no objects are missing from bucket '{bucket}', but checking them failed: {error}")
        }
        Ok(Err(_)) | Err(_) => {
            format!("no objects are missing from bucket '{bucket}'; `rhio verify` finds altered ones")
        }
    }
}
