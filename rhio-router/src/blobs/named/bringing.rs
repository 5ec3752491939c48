//! Puts blobs that messages have named into the bucket for imports, and tells apps what became of each.
//!
//! A blob is stored with an origin mark, so it stays out of the catalog if that bucket is published.

use std::sync::Arc;
use std::time::Duration;

use rhio_blobs::bucket::{Condition, Labels};
use rhio_core::object::{Attributes, ObjectKey};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::blobs::events;
use crate::blobs::failure::Failure;
use crate::blobs::land::checking::is_kept;
use crate::blobs::publish::file_import::{self, Place};
use crate::blobs::transfers::Direction;
use crate::node::{Node, now_millis};
use crate::settings::Import;
use crate::supervise::{Job, LONGEST, until_done};
use crate::trouble::{Cause, Trouble};

use super::arrival::{Arrival, ChannelReader};
use super::wishes::Wish;

/// The subject of the event.
pub const SUBJECT: &str = "rhio.events.blob";
/// Blobs that are brought at once.
const AT_ONCE: usize = 4;
/// How long it is tried, in milliseconds: a link may be down for the night.
const PATIENCE: u64 = 24 * 3_600_000;
/// Attempts that write only where nothing is: a server that keeps versions may take what was deleted for something.
const CAREFUL: u32 = 2;
/// How long nothing is looked at that is not known yet.
const IDLE: Duration = Duration::from_secs(60);

/// The message. Fields may be added.
#[derive(Debug, Serialize)]
struct Told<'a> {
    hash: String,
    /// `stored`, `waiting` (it could not be had at first, and is tried again) or `failed`.
    outcome: &'a str,
    /// Where it is, or is to be; `null` when there is no bucket for it.
    bucket: Option<&'a str>,
    key: Option<&'a str>,
    size: Option<u64>,
    /// Why it is not here.
    reason: Option<&'a str>,
    /// The subject of the message that has named it, and the node that has signed that.
    subject: &'a str,
    author: String,
    /// RFC 3339.
    time: String,
}

/// An object that is here.
struct Here {
    key: ObjectKey,
    size: u64,
}

/// Brings what messages name, until stopped.
pub fn run(node: Node, import: Import, stop: CancellationToken) -> Job {
    Box::pin(async move {
        let import = Arc::new(import);
        let loading = until_done("failed to load pending blob requests", LONGEST, || node.wishes.load());
        if stop.run_until_cancelled(loading).await.is_none() {
            return;
        }
        let mut running = JoinSet::new();
        loop {
            while running.len() < AT_ONCE
                && let Some(wish) = node.wishes.take(now_millis())
            {
                let (node, import) = (node.clone(), Arc::clone(&import));
                running.spawn(async move { attend(&node, &import, wish).await });
            }
            let due = node.wishes.next_due().filter(|_| running.len() < AT_ONCE);
            let wait = due.map_or(IDLE, |due| Duration::from_millis(due.saturating_sub(now_millis()).max(1)));
            tokio::select! {
                () = stop.cancelled() => return,
                () = node.wishes.changed() => {}
                Some(_) = running.join_next() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    })
}

/// Does what can be done about one now.
async fn attend(node: &Node, import: &Import, wish: Wish) {
    let place = place(node, import);
    let brought = match &place {
        Ok(place) => bring(node, place, &wish).await.map_err(|failure| {
            let cause = if failure.code == 409 { Cause::BlobRefused } else { Cause::BlobUnavailable };
            Trouble::new(cause, failure.reason)
        }),
        Err(trouble) => Err(trouble.clone()),
    };
    let bucket = place.as_ref().ok().map(|place| place.bucket.name());
    let (hash, now) = (wish.hash, now_millis());
    let over = match brought {
        Ok(here) => {
            info!(
                code = "blob_stored",
                %hash,
                bucket,
                key = %here.key,
                size = here.size,
                "stored a blob referenced by a message"
            );
            tell(node, &wish, "stored", bucket, Ok(&here)).await
        }
        Err(trouble) => {
            let reason = trouble.to_string();
            let is_expired = now.saturating_sub(wish.since) > PATIENCE;
            let is_first = node.wishes.tries(&hash) == 0;
            node.wishes.failed(&hash, trouble);
            // Without a bucket apps need not wait. The blob is still fetched if one is configured in time.
            let has_failed = if place.is_err() { is_first } else { is_expired };
            let mut is_told = true;
            if has_failed {
                warn!(
                    code = "blob_fetch_failed",
                    %hash,
                    subject = wish.subject,
                    error = %reason,
                    "failed to fetch a blob referenced by a message; fix the cause, then republish the message"
                );
                is_told = tell(node, &wish, "failed", bucket, Err(&reason)).await;
            } else if is_first {
                info!(
                    code = "blob_fetch_retrying",
                    %hash,
                    subject = wish.subject,
                    error = %reason,
                    "cannot fetch a blob referenced by a message yet; retrying for up to a day"
                );
                tell(node, &wish, "waiting", bucket, Err(&reason)).await;
            }
            if is_expired && is_told {
                node.wishes.abandon();
            }
            is_expired && is_told
        }
    };
    if !over {
        node.wishes.again(&hash, now);
    } else if let Err(error) = node.wishes.end(&hash).await {
        warn!(
            code = "blob_request_cleanup_failed",
            %hash,
            %error,
            "failed to remove a finished blob request from the state stream; retrying"
        );
        node.wishes.again(&hash, now);
    }
}

/// Where it goes: into the bucket for imports, whether that is published or not.
fn place(node: &Node, import: &Import) -> Result<Place, Trouble> {
    let nowhere = |words: String| Trouble::new(Cause::BlobNoBucket, words);
    match &import.bucket {
        Some(name) if node.holdings.bucket(name).is_none() => {
            let bucket = node.blobs.find_bucket(name).map_err(|trouble| nowhere(trouble.to_string()))?;
            Ok(Place { bucket, publication: None })
        }
        _ => file_import::place(node, import, None)
            .map_err(|failure| nowhere(format!("'import.bucket' is not set, and {}", failure.reason))),
    }
}

async fn bring(node: &Node, place: &Place, wish: &Wish) -> Result<Here, Failure> {
    let key = ObjectKey::new(wish.hash.to_string()).map_err(|error| Failure::new(500, error.to_string()))?;
    if let Some(here) = find(place, wish, &key).await? {
        return Ok(here);
    }
    let arrival = Arrival::begin(node, wish.hash, wish.author).await.map_err(|reason| Failure::new(503, reason))?;
    let (size, peer) = (arrival.size, Some(arrival.peer));
    let progress = node.blobs.transfers.begin(Direction::Receive, place.bucket.name(), &key, size, peer);
    let (to, content) = ChannelReader::new();
    let labels = Labels::of_author(Attributes::default(), wish.hash.to_string(), wish.author.to_string());
    // Somebody may put another object there meanwhile.
    let condition = if node.wishes.tries(&wish.hash) < CAREFUL { Condition::Absent } else { Condition::None };
    let keeping = file_import::keep(node, place, &key, (content, size), (&labels, &condition), &progress);
    match tokio::join!(keeping, arrival.feed(to)) {
        (Ok(put), _) if put.hash == wish.hash => Ok(Here { key, size }),
        (Ok(_), _) => Err(Failure::new(503, "another client overwrote the object during the transfer")),
        (Err(_), Err(reason)) => Err(Failure::new(503, reason)),
        (Err(failure), Ok(())) => Err(failure),
    }
}

/// An object with this content that is there already. What is no blob's is left alone.
async fn find(place: &Place, wish: &Wish, key: &ObjectKey) -> Result<Option<Here>, Failure> {
    if let Some(location) = place.publication.as_ref().and_then(|publication| publication.locate(&wish.hash)) {
        return Ok(Some(Here { key: location.key, size: location.size }));
    }
    let failed = |error: String| Failure::new(503, error);
    let Some(object) = place.bucket.head(key).await.map_err(|error| failed(error.to_string()))? else {
        return Ok(None);
    };
    let same = is_kept(&*place.bucket, key, &object, (&wish.hash, object.size)).await;
    let same = same.map_err(|error| failed(error.to_string()))?;
    if !same {
        return Err(Failure::new(
            409,
            format!("key '{key}' in bucket '{}' already holds an object with different content", place.bucket.name()),
        ));
    }
    Ok(Some(Here { key: key.clone(), size: object.size }))
}

/// Returns whether NATS has it.
async fn tell(node: &Node, wish: &Wish, outcome: &str, bucket: Option<&str>, what: Result<&Here, &str>) -> bool {
    let (here, reason) = (what.ok(), what.err());
    let told = Told {
        hash: wish.hash.to_string(),
        outcome,
        bucket,
        key: here.map(|here| here.key.as_str()),
        size: here.map(|here| here.size),
        reason,
        subject: &wish.subject,
        author: wish.author.to_string(),
        time: events::now(),
    };
    // After a crash it may be said again; the id is the same then.
    let told = events::tell(node, SUBJECT, &format!("{} {} {outcome}", wish.hash, wish.since), &told).await;
    if let Err(error) = &told {
        warn!(
            code = "blob_event_failed",
            hash = %wish.hash,
            %error,
            "failed to publish a blob event on rhio.events.blob; check the NATS connection"
        );
    }
    told.is_ok()
}
