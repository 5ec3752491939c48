//! Pause, resume and resync.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use rhio_api::{CommandError, ErrorKind};
use rhio_core::shell;
use rhio_nats::state::StateError;
use rhio_nats::survey::{Retention, Survey};
use tokio::time::timeout;

use super::job_report::counted;
use super::layers::Layers;
use crate::messages::subscription::{ResyncReport, Subscription};
use crate::objects::subscription::BucketSubscription;
use crate::replication::control::{Control, DRAIN_TIMEOUT};
use crate::runtime::clock::now_nanos;
use crate::status::diagnostic::{Diagnostic, ErrorCode};
use crate::status::{EntryStatus, State};

/// How long a resync is awaited for its result. It continues after that.
const RESYNC_REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a bucket's resync waits for the audit that follows it.
const AUDIT_REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a worker may take to stop after its drain timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// A subscription of either kind.
pub enum Target {
    Stream(Arc<Subscription>),
    Bucket(Arc<BucketSubscription>),
}

impl Target {
    pub fn parts(&self) -> (&EntryStatus, &Control, &str) {
        match self {
            Self::Stream(entry) => (&entry.status, &entry.control, &entry.stream),
            Self::Bucket(entry) => (&entry.status, &entry.control, entry.bucket.name()),
        }
    }

    /// How replies refer to it.
    fn title(&self) -> String {
        let (status, ..) = self.parts();
        status.label().map_or_else(|| status.name().to_owned(), |label| format!("subscription '{label}'"))
    }
}

/// The subscription with this id, name or `bucket/prefix`; else all that write to this bucket; else all that write to this stream.
pub fn find(layers: &Layers, name: &str) -> Result<Vec<Target>, CommandError> {
    let rank = |target: &Target| match target.parts() {
        _ if name.is_empty() => None,
        (status, ..) if status.id() == name || status.label().as_deref() == Some(name) => Some(0),
        (.., local) if local == name => Some(if matches!(target, Target::Bucket(_)) { 1 } else { 2 }),
        _ => matches!(target, Target::Bucket(entry) if entry.destination() == name).then_some(0),
    };
    let streams = layers.messages.registry.subscriptions().into_iter().map(Target::Stream);
    let mut all: Vec<_> =
        streams.chain(layers.objects.registry.subscriptions().into_iter().map(Target::Bucket)).collect();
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

pub(super) fn not_stored(error: StateError) -> CommandError {
    CommandError::unavailable(format!("failed to store the request in the state stream: {error}"))
}

/// Replies once nothing more is written to the destination.
pub async fn pause(layers: &Layers, name: &str) -> Result<String, CommandError> {
    let pause = async |target: Target| {
        let (_, control, _) = target.parts();
        control.update(&layers.replication.state, |requests| requests.paused = true).await.map_err(not_stored)?;
        failpoint::hit("pause-stored");
        Ok(match timeout(DRAIN_TIMEOUT + STOP_TIMEOUT, control.drained()).await {
            Ok(()) => format!("{} is paused", target.title()),
            Err(_) => format!("{} is paused; its last writes are still in flight", target.title()),
        })
    };
    Ok(try_join_all(find(layers, name)?.into_iter().map(pause)).await?.join("\n"))
}

/// Fails if the configuration pauses one of the subscriptions. The others are resumed all the same.
pub async fn resume(layers: &Layers, name: &str) -> Result<String, CommandError> {
    let resume = async |target: Target| {
        let (_, control, _) = target.parts();
        control.update(&layers.replication.state, |requests| requests.paused = false).await.map_err(not_stored)?;
        Ok::<_, CommandError>(format!("{} is resumed", target.title()))
    };
    let refuse = |target: &Target| {
        let list = if matches!(target, Target::Stream(_)) { "nats_subjects" } else { "s3_buckets" };
        format!("cannot resume {}: the configuration pauses it; remove subscribe.{list}[].paused", target.title())
    };
    let (refused, others): (Vec<_>, Vec<_>) =
        find(layers, name)?.into_iter().partition(|target| target.parts().1.is_paused_by_config());
    let resumed = try_join_all(others.into_iter().map(resume)).await?;
    if refused.is_empty() {
        return Ok(resumed.join("\n"));
    }
    Err(CommandError::conflict(refused.iter().map(refuse).chain(resumed).collect::<Vec<_>>().join("; ")))
}

pub async fn resync(layers: &Layers, name: &str) -> Result<String, CommandError> {
    let resync = async |target: Target| match &target {
        Target::Stream(subscription) => resync_stream(layers, subscription, &target.title()).await,
        Target::Bucket(subscription) => Ok(resync_bucket(subscription).await),
    };
    Ok(try_join_all(find(layers, name)?.into_iter().map(resync)).await?.join("\n"))
}

/// Stores a request to resync a stream, and returns its id.
pub async fn request_resync(layers: &Layers, subscription: &Subscription) -> Result<u64, CommandError> {
    let Subscription { stream, control, .. } = subscription;
    let facts = Survey::new(&layers.messages.client, RESYNC_REPLY_TIMEOUT).stream(stream).await;
    if facts.is_ok_and(|facts| facts.retention != Retention::Limits) {
        let reason = format!(
            "cannot resync stream '{stream}': it deletes consumed messages, so they would be delivered again; to replay \
             the source into it, delete and re-create it"
        );
        return Err(CommandError::conflict(reason));
    }
    let id = now_nanos();
    control.update(&layers.replication.state, |requests| requests.resync = Some(id)).await.map_err(not_stored)?;
    Ok(id)
}

/// The outcome of a resync; `None` if it has not ended in time.
pub async fn resync_result(subscription: &Subscription, id: u64) -> Option<Result<ResyncReport, Diagnostic>> {
    let mut results = subscription.resynced.subscribe();
    let result = results.wait_for(|result| result.as_ref().is_some_and(|(ended, _)| *ended >= id));
    let (_, outcome) = timeout(RESYNC_REPLY_TIMEOUT, result).await.ok()?.ok()?.clone()?;
    Some(outcome)
}

async fn resync_stream(layers: &Layers, subscription: &Subscription, title: &str) -> Result<String, CommandError> {
    let is_recreating = subscription.create().is_some()
        && matches!(subscription.status.report().state, State::Waiting(why) if why.cause() == ErrorCode::StreamDeleted);
    let id = request_resync(layers, subscription).await?;
    let control = &subscription.control;
    if control.is_paused() {
        return Ok(format!("resync of {title} is queued; it starts{}", control.starts_when()));
    }
    if is_recreating {
        return Ok(format!("re-creating stream '{}' and replicating it from the start", subscription.stream));
    }
    match resync_result(subscription, id).await {
        None if layers.replication.links.get(&subscription.author).is_none() => Ok(format!(
            "resync of {title} is queued; it waits for a direct connection to the author, because a replica cannot serve it"
        )),
        None => Ok(format!("resync of {title} is running; the log event stream_resynced reports its end")),
        Some(Ok(ResyncReport { has_compared: false, .. })) => Ok(format!(
            "resync of {title} compared nothing: the source is a queue, or this subscription has not written anything"
        )),
        Some(Ok(ResyncReport { restored: 0, outdated: 0, over_limit: 0, .. })) => {
            Ok(format!("{title} is up to date; no messages are missing"))
        }
        Some(Ok(report)) => {
            let mut lines = vec![format!("restored {} of {title}", counted(report.restored, "missing message"))];
            lines.extend(left_out(report));
            Ok(lines.join("\n"))
        }
        Some(Err(failure)) => Err(CommandError::unavailable(format!("resync of {title} failed: {failure}"))),
    }
}

/// What a resync could not restore, with the remedies.
pub fn left_out(report: ResyncReport) -> Vec<String> {
    let outdated = "would follow a newer one on the same subject; purge the subjects that `rhio verify` names at the \
                    destination, and resync again (docs/guides/verify.md#restore-a-subject)";
    let over_limit = "would exceed the destination's limits; raise them and resync again";
    [(report.outdated, outdated), (report.over_limit, over_limit)]
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, reason)| format!("left out {} that {reason}", counted(count, "missing message")))
        .collect()
}

async fn resync_bucket(subscription: &BucketSubscription) -> String {
    if !subscription.has_bucket() {
        return format!("{} has no local bucket, so nothing is missing", subscription.status.name());
    }
    let bucket = subscription.destination();
    let when = subscription.control.starts_when();
    match subscription.resync.ask(RESYNC_REPLY_TIMEOUT).await {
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
    if subscription.here().messages == 0 {
        return format!("bucket '{bucket}' has no replicated objects, and the subscription selects none");
    }
    let outcome = subscription.losses.audits.push(&subscription.keys.prefix);
    subscription.losses.changed.notify_one();
    match timeout(AUDIT_REPLY_TIMEOUT, outcome).await {
        Ok(Ok(Ok(0))) => format!("bucket '{bucket}' is up to date; no objects are missing"),
        Ok(Ok(Ok(changed))) => format!(
            "bucket '{bucket}' has {}; delete what `rhio verify` names, and resync again",
            counted(changed, "altered object")
        ),
        Ok(Ok(Err(error))) => {
            format!("no objects are missing from bucket '{bucket}', but checking them failed: {error}")
        }
        Ok(Err(_)) | Err(_) => {
            format!("no objects are missing from bucket '{bucket}'; `rhio verify` finds altered ones")
        }
    }
}

/// Confirms the held deletes of one publication or subscription.
pub fn confirm_deletes(layers: &Layers, name: &str) -> Result<String, CommandError> {
    confirm_object_deletes(layers, name).or_else(|error| confirm_prune(layers, name).unwrap_or(Err(error)))
}

/// Lets the next `resync --prune` remove the keys that the last one held. `None` if `name` selects no KV bucket.
fn confirm_prune(layers: &Layers, name: &str) -> Option<Result<String, CommandError>> {
    let mut found = layers.messages.registry.subscriptions();
    found.retain(|entry| {
        let is_named =
            entry.stream == name || entry.status.id() == name || entry.status.label().as_deref() == Some(name);
        is_named && entry.stream.starts_with("KV_")
    });
    let stream = found.first()?.stream.clone();
    found.retain(|entry| entry.prune_guard.lock().is_holding());
    match &found[..] {
        [] => Some(Err(CommandError::conflict(format!("no prune is held for stream '{stream}'")))),
        [only] => {
            let keys = counted(only.prune_guard.lock().confirm(), "key");
            let command = shell::command("rhio resync", name, "--prune");
            Some(Ok(format!("confirmed the removal of {keys} from stream '{stream}'; to remove them, run: {command}")))
        }
        several => {
            let names: Vec<_> = several.iter().map(|entry| format!("'{}'", entry.status.id())).collect();
            let reason = format!("several subscriptions hold deletes; give one of {}", names.join(", "));
            Some(Err(CommandError::conflict(reason)))
        }
    }
}

fn confirm_object_deletes(layers: &Layers, name: &str) -> Result<String, CommandError> {
    let publication = layers.objects.registry.publications().into_iter().find(|entry| {
        entry.bucket.name() == name || entry.status.id() == name || entry.status.label().as_deref() == Some(name)
    });
    let Some(publication) = publication else { return confirm_subscription_deletes(layers, name) };
    if !publication.folder.holds_deletes() {
        return confirm_subscription_deletes(layers, name).map_err(|error| match error.kind {
            ErrorKind::NotFound => CommandError::conflict(format!("no deletes are held for bucket '{name}'")),
            _ => error,
        });
    }
    let subscriptions = layers.objects.registry.subscriptions();
    if let Some(other) = subscriptions.iter().find(|entry| entry.bucket.name() == name && entry.holds_deletes()) {
        return Err(CommandError::conflict(format!(
            "a publication and a subscription hold deletes; give '{}' or '{}'",
            publication.status.id(),
            other.status.id()
        )));
    }
    publication.folder.confirm();
    publication.look();
    Ok(format!("publishing the held deletes of bucket '{}'", publication.bucket.name()))
}

/// A bucket's name wins over a subscription's.
fn confirm_subscription_deletes(layers: &Layers, name: &str) -> Result<String, CommandError> {
    let mut found = layers.objects.registry.subscriptions();
    if found.iter().any(|entry| entry.bucket.name() == name) {
        found.retain(|entry| entry.bucket.name() == name);
    } else {
        found.retain(|entry| {
            entry.destination() == name || entry.status.id() == name || entry.status.label().as_deref() == Some(name)
        });
    }
    let bucket = match &found[..] {
        [] => {
            let reason =
                format!("no subscription writes to bucket '{name}'; give the name of a local destination bucket");
            return Err(CommandError::not_found(reason));
        }
        [only] => only.destination(),
        _ => name.to_owned(),
    };
    found.retain(|entry| entry.holds_deletes());
    match &found[..] {
        [] => Err(CommandError::conflict(format!("no deletes are held for bucket '{bucket}'"))),
        [only] => {
            only.confirmed.notify_one();
            Ok(format!("applying the held deletes to bucket '{}'", only.destination()))
        }
        several => {
            let names: Vec<_> = several.iter().map(|entry| format!("'{}'", entry.destination())).collect();
            let reason = format!("several subscriptions hold deletes; give one of {}", names.join(", "));
            Err(CommandError::conflict(reason))
        }
    }
}
