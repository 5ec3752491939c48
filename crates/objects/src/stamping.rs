//! Reads and writes the [stamp](crate::publication::stamp) of a bucket with `mirror`.
//!
//! What a request has shown counts as an application's change only if [`verify`] passes afterwards. A change takes
//! effect only after [`cover`], so that every earlier backup has an older stamp.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rhio_blobs::bucket::{BucketError, Condition, Content, ObjectMetadata};
use rhio_core::id::PublicKey;
use rhio_core::object::ObjectKey;
use rhio_nats::state::subject::StateSubject;
use rhio_objects_proto::publisher::inventory::Inventory;
use rhio_objects_proto::publisher::scan::ScanResult;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::status::diagnostic::Diagnostic;
use tokio::time::{Instant, sleep};

use crate::bucket::probe::stamp_name;
use crate::context::Context;
use crate::publication::BucketPublication;
use crate::publication::stamp::{INTERVAL, Marks, Phase, StampState};
use crate::subscription::mirror::StampResponse;
use crate::transfer::error::TransferError;

const MAX_LEN: u64 = 1 << 20;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long requests for the stamp may fail before that is reported.
const NOTICE_DELAY: Duration = Duration::from_secs(30);

/// An archive, which allows no copies, could not read it back.
pub fn is_stamped(cx: &Context, publication: &BucketPublication) -> bool {
    cx.store.is_mirrored(publication.bucket.name()) && publication.bucket.limits().max_copy > 0
}

fn stamped(cx: &Context, bucket: &str) -> Option<Arc<BucketPublication>> {
    cx.registry.publication(bucket).filter(|it| is_stamped(cx, it))
}

pub fn has_stamp(cx: &Context, bucket: &str) -> bool {
    stamped(cx, bucket).is_some()
}

/// Whether the bucket has not gone back in time, at least since `since`.
pub async fn verify(cx: &Context, bucket: &str, since: Instant) -> Result<bool, TransferError> {
    let Some(publication) = stamped(cx, bucket) else { return Ok(true) };
    Box::pin(Stamper { cx, publication: &publication }.verify(since, Instant::now())).await
}

/// Waits until the stamp follows a change that was made in the bucket by `changed`, or shows a rollback.
pub async fn cover(cx: &Context, bucket: &str, changed: Instant) -> Result<(), TransferError> {
    let Some(publication) = stamped(cx, bucket) else { return Ok(()) };
    Box::pin(Stamper { cx, publication: &publication }.cover(changed)).await
}

/// Whether a failed write of the stamp holds no change back. A full bucket must still replicate, and apply deletes.
pub fn is_refusal(error: &TransferError) -> bool {
    use BucketError::{Forbidden, Full, Retained, Unsuitable};
    matches!(error, TransferError::Bucket(Full { .. } | Forbidden { .. } | Retained(_) | Unsuitable(_)))
}

/// Waits until a scan may read the bucket.
pub async fn await_refill(publication: &BucketPublication) {
    while publication.stamp.rollback().is_some() && !publication.stop.is_cancelled() {
        sleep(INTERVAL).await;
    }
}

/// Whether a scan's result may enter the catalog. Otherwise its request, which began at `since`, must be repeated.
/// `on_change` is called before it waits for a write of the stamp.
pub async fn admits(
    cx: &Context,
    publication: &BucketPublication,
    key: &ObjectKey,
    result: Option<&ScanResult>,
    is_in_catalog: bool,
    since: Instant,
    on_change: impl FnOnce(),
) -> bool {
    if !is_stamped(cx, publication) {
        return true;
    }
    let stamper = Stamper { cx, publication };
    // A new key replaces nothing, so a backlog of them shares one read.
    let now = Instant::now();
    let not_before = if is_in_catalog { now } else { recently() };
    loop {
        match Box::pin(stamper.verify(since, not_before)).await {
            Ok(true) => break,
            Ok(false) => return false,
            // `maintain` reports it.
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
    let is_change = match result {
        Some(ScanResult::Put(_)) => true,
        Some(ScanResult::Gone | ScanResult::Foreign(_)) => is_in_catalog,
        Some(ScanResult::Described(_, attributes)) => {
            publication.read_inventory(|it| it.get(key).is_some_and(|known| known.attributes() != *attributes))
                == Some(true)
        }
        _ => false,
    };
    if is_change {
        on_change();
        let found = Instant::now();
        // `maintain` reports a failed write, and repeats a refused one.
        while Box::pin(stamper.cover(found)).await.is_err_and(|error| !is_refusal(&error)) {
            sleep(RETRY_INTERVAL).await;
        }
    }
    is_unbroken(&publication.stamp.state.lock(), since)
}

/// Compares the stamp with the highest serial that a peer was told. Only a peer that can change the bucket anyway, or
/// could when the stamp was written, can start a refill.
pub async fn compare(
    cx: &Context,
    publication: &BucketPublication,
    peer: PublicKey,
    known: u64,
    is_mirrored_from_peer: bool,
) -> Result<StampResponse, TransferError> {
    const UNSTAMPED: StampResponse = StampResponse::Intact { serial: 0, is_final: true };
    if !is_stamped(cx, publication) {
        return Ok(UNSTAMPED);
    }
    let stamper = Stamper { cx, publication };
    let not_before = recently();
    let _turn = publication.stamp.turn.lock().await;
    stamper.check(not_before).await?;
    let is_new = {
        let mut state = publication.stamp.state.lock();
        if !is_mirrored_from_peer && state.marks.shared(&peer).serial == 0 {
            return Ok(UNSTAMPED);
        }
        let is_new = !state.compared.contains(&peer);
        state.on_peer(peer, known);
        is_new && state.phase == Phase::Intact
    };
    if is_new {
        // `maintain` repeats it.
        let _ = stamper.write().await;
    }
    let state = publication.stamp.state.lock();
    Ok(match state.phase {
        Phase::Intact => StampResponse::Intact { serial: state.marks.shared(&peer).serial, is_final: !state.is_dirty },
        Phase::Refilling(_) | Phase::Publishing => StampResponse::Refilling,
    })
}

/// Reads the stamp after a start or an outage, and writes it when that is due. Returns once the bucket has gone back.
pub async fn maintain(cx: &Context, publication: &BucketPublication) {
    let stamper = Stamper { cx, publication };
    let buckets = cx.store.buckets();
    let mut succeeded_at = Instant::now();
    while publication.stamp.rollback().is_none() {
        if !is_stamped(cx, publication) {
            publication.stamp.state.lock().problem = None;
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        sleep(INTERVAL).await;
        // The listings report such an outage.
        if !buckets.are_folders() && !buckets.is_listed_within(publication.bucket.name(), Duration::MAX) {
            publication.stamp.state.lock().is_watched = false;
            succeeded_at = Instant::now();
            continue;
        }
        let caught_up = Box::pin(stamper.catch_up()).await;
        let is_refused = caught_up.as_ref().is_err_and(is_refusal);
        let problem = match caught_up {
            Ok(()) => {
                succeeded_at = Instant::now();
                None
            }
            Err(error) => {
                sleep(RETRY_INTERVAL).await;
                let message = format!("failed to update the object that would show a rollback of the bucket: {error}");
                (succeeded_at.elapsed() >= NOTICE_DELAY).then(|| Diagnostic::from(&error).with_message(message))
            }
        };
        let mut state = publication.stamp.state.lock();
        let (holding, other) = if state.is_watched && is_refused { (None, problem) } else { (problem, None) };
        let has_ended = std::mem::replace(&mut state.problem, holding).is_some() && state.problem.is_none();
        drop(state);
        other.iter().for_each(|diagnostic| publication.status.report_error(diagnostic));
        if has_ended {
            publication.request_listing();
        }
    }
}

/// Makes the refilled bucket the current one, and publishes it. It no longer counts as a rollback for `peers`.
pub async fn end_rollback(
    cx: &Context,
    publication: &BucketPublication,
    peers: BTreeSet<PublicKey>,
) -> Result<(), TransferError> {
    let stamp = &publication.stamp;
    {
        let _turn = stamp.turn.lock().await;
        stamp.state.lock().compared.extend(peers);
        Stamper { cx, publication }.write().await?;
        publication.folder.accept_current().await;
        let mut state = stamp.state.lock();
        state.phase = Phase::Publishing;
        state.refilled = Some(Instant::now());
        state.problem = None;
    }
    // If the listing fails, the publication reports that.
    let _ = publication.await_published().await;
    let mut state = stamp.state.lock();
    if state.phase == Phase::Publishing {
        state.phase = Phase::Intact;
    }
    Ok(())
}

fn recently() -> Instant {
    let now = Instant::now();
    now.checked_sub(INTERVAL).unwrap_or(now)
}

fn is_unbroken(state: &StampState, since: Instant) -> bool {
    state.rollback().is_none() && state.refilled.is_none_or(|refilled| refilled <= since)
}

struct Stamper<'a> {
    cx: &'a Context,
    publication: &'a BucketPublication,
}

impl Stamper<'_> {
    fn key(&self) -> Result<ObjectKey, BucketError> {
        let name = stamp_name(&self.publication.filter.prefix, &self.cx.me);
        ObjectKey::new(name).map_err(|error| BucketError::Unsuitable(error.to_string()))
    }

    fn subject(&self) -> StateSubject {
        let name = format!("stamp {} {}", self.publication.bucket.name(), self.publication.filter.prefix);
        StateSubject::Generation(blake3::hash(name.as_bytes()).to_hex().to_string())
    }

    async fn verify(&self, since: Instant, not_before: Instant) -> Result<bool, TransferError> {
        let stamp = &self.publication.stamp;
        let is_checked = stamp.state.lock().checked >= Some(not_before);
        if !is_checked {
            let _turn = stamp.turn.lock().await;
            self.check(not_before).await?;
        }
        Ok(is_unbroken(&stamp.state.lock(), since))
    }

    /// Waits for a write that begins after `changed`.
    async fn cover(&self, changed: Instant) -> Result<(), TransferError> {
        let stamp = &self.publication.stamp;
        loop {
            let turn = stamp.turn.lock().await;
            let delay = {
                let mut state = stamp.state.lock();
                if state.recorded >= Some(changed) || state.rollback().is_some() {
                    return Ok(());
                }
                state.is_dirty = true;
                state.write_delay(Instant::now())
            };
            if delay.is_zero() {
                return self.write_if_due().await;
            }
            drop(turn);
            sleep(delay).await;
        }
    }

    async fn catch_up(&self) -> Result<(), TransferError> {
        let stamp = &self.publication.stamp;
        let _turn = stamp.turn.lock().await;
        let is_watched = stamp.state.lock().is_watched;
        if !is_watched {
            self.check(Instant::now()).await?;
        }
        self.write_if_due().await
    }

    /// The caller has the turn.
    async fn write_if_due(&self) -> Result<(), TransferError> {
        let is_due = || {
            let state = self.publication.stamp.state.lock();
            state.is_dirty && state.rollback().is_none() && state.write_delay(Instant::now()).is_zero()
        };
        if is_due() {
            // The write would hide a rollback.
            self.check(Instant::now()).await?;
            if is_due() {
                self.write().await?;
            }
        }
        Ok(())
    }

    /// Reads the stamp, unless a read has begun since `not_before`. The caller has the turn.
    async fn check(&self, not_before: Instant) -> Result<(), TransferError> {
        let state = &self.publication.stamp.state;
        let is_needless = {
            let state = state.lock();
            state.rollback().is_some() || state.checked >= Some(not_before)
        };
        if is_needless {
            return Ok(());
        }
        let is_loaded = state.lock().expected.is_some();
        if !is_loaded {
            let (_, recorded) = self.cx.state.record::<u64>(&self.subject()).await?;
            state.lock().expected = Some(recorded.unwrap_or_default());
        }
        let began = Instant::now();
        let found = self.read().await;
        let mut state = state.lock();
        state.is_watched = found.is_ok();
        match found? {
            Some(marks) => state.on_read(marks),
            None => state.is_dirty = true,
        }
        state.checked = Some(began);
        Ok(())
    }

    /// `None` if an application or a lifecycle rule has taken the stamp away.
    async fn read(&self) -> Result<Option<Marks>, BucketError> {
        let key = self.key()?;
        let opened = match self.publication.bucket.open(&key).await {
            Err(BucketError::Archived(_)) => return Ok(None),
            opened => opened?,
        };
        if let Some((object, content)) = opened.filter(|(object, _)| object.size <= MAX_LEN)
            && let Ok(marks) = serde_json::from_slice::<Marks>(&content.collect().await?)
        {
            return Ok(Some(marks.dated(object.modified)));
        }
        Ok((!self.is_same_storage(&key).await?).then(Marks::default))
    }

    /// Whether the storage has been there all the time, and still has an object that it had.
    async fn is_same_storage(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        let BucketPublication { bucket, folder, stamp, .. } = self.publication;
        let page = bucket.list(None).await?;
        let is_watched = stamp.state.lock().is_watched;
        let has_known = |inventory: &Inventory| {
            let mut listed = page.objects.iter();
            listed.any(|it| {
                inventory.is_current(&it.key, it.size, it.modified, &it.etag.0) || inventory.has_replica(&it.key)
            })
        };
        Ok(is_watched && self.publication.read_inventory(has_known) == Some(true) && folder.allows_delete(key).await)
    }

    /// The caller has the turn. The record follows the object, so a crash between them is no rollback.
    async fn write(&self) -> Result<(), TransferError> {
        let BucketPublication { bucket, stamp, .. } = self.publication;
        let began = Instant::now();
        let marks = stamp.state.lock().next(now_millis());
        let serial = marks.latest.serial;
        let json = serde_json::to_vec(&marks).map_err(|error| BucketError::Body(error.to_string()))?;
        bucket
            .put(&self.key()?, Content::from_bytes(json.into()), &ObjectMetadata::default(), &Condition::None)
            .await?;
        stamp.state.lock().on_written(marks, began);
        self.cx.state.put_record(&self.subject(), &serial).await?;
        let mut state = stamp.state.lock();
        state.recorded = Some(began);
        state.is_dirty = false;
        Ok(())
    }
}
