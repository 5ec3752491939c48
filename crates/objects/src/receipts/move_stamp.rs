//! Reads and writes a destination's [move stamp](rhio_objects_proto::move_stamp), and reports the moved objects that a
//! rollback has lost. Moves continue meanwhile, because an audit checks each copy before its original is deleted.

use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_blobs::bucket::{BucketError, Condition, Content, ObjectMetadata};
use rhio_core::object::ObjectKey;
use rhio_core::shell;
use rhio_nats::state::StateError;
use rhio_nats::state::subject::StateSubject;
use rhio_objects_proto::move_stamp::{Loss, MoveStamp, MovedObject};
use rhio_objects_proto::subscriber::transfer_plan::TransferPlan;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use rhio_replication::status::text::counted;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::bucket::origin_hash;
use crate::bucket::probe::move_stamp_key;
use crate::context::Context;
use crate::integrity::query;
use crate::subscription::BucketSubscription;
use crate::subscription::losses::{ROLLBACK_NOTICE, StampSighting};
use crate::writer::inspect::has_content;
use crate::writer::only_copies::MoveRecord;
use crate::writer::{aside, same_bucket};

const INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const MAX_LEN: u64 = 1 << 20;
const MAX_CONCURRENT: usize = 16;
/// How many keys the notice lists.
const MAX_LISTED: usize = 10;

/// Names a destination's stamp in the state stream and at the author.
pub fn id(subscription: &BucketSubscription) -> String {
    let name = format!("move stamp {}", subscription.destination());
    format!("{:.32}", blake3::hash(name.as_bytes()).to_hex().as_str())
}

/// Raises the stamp before an audit confirms the copies of `keys`, and returns its serial. `known` is the last one that the
/// author was told.
pub async fn advance(cx: &Context, subscription: &BucketSubscription, keys: &[String], known: u64) -> Result<u64> {
    let keys: Vec<_> = keys.iter().filter_map(|key| ObjectKey::new(key.as_str()).ok()).collect();
    subscription.queries.loaded().await;
    let objects: Vec<_> =
        query(subscription, move |plan| keys.iter().filter_map(|key| stored(plan, key)).collect()).await?;
    let stamper = Stamper { cx, subscription };
    let mut sighting = subscription.losses.moved.turn.lock().await;
    let Examined { mut stamp, loss, .. } = stamper.examine(&mut sighting, known).await?;
    if !objects.is_empty() {
        stamp.loss = loss;
        stamp.add(objects);
        stamper.write(&mut stamp).await.context("failed to write its move stamp")?;
    }
    Ok(stamp.serial)
}

fn stored(plan: &TransferPlan, key: &ObjectKey) -> Option<MovedObject> {
    let version = plan.live_object(key).filter(|object| object.is_stored && object.is_selected)?.known?;
    Some(MovedObject { key: key.to_string(), hash: version.hash(), size: version.size() })
}

/// Compares the stamp with its record periodically, once an author has had `move`.
pub async fn watch(cx: &Context, subscription: &BucketSubscription) {
    if !subscription.has_bucket() {
        return;
    }
    let stamper = Stamper { cx, subscription };
    let check_due = &subscription.losses.moved.check_due;
    loop {
        match MoveRecord::new(cx, subscription).is_in_state().await {
            Ok(true) => break,
            Ok(false) => break check_due.notified().await,
            // The subscription reports a failure of the state stream.
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
    loop {
        let interval = match Box::pin(stamper.check()).await {
            Ok(()) => failpoint::setting("RHIO_TEST_SAMPLE_MILLIS").map_or(INTERVAL, Duration::from_millis),
            // The bucket's health check reports an outage, and the author a stamp that blocks its moves.
            Err(error) => {
                debug!(parent: subscription.status.span(), %error, "failed to check the move stamp; retrying");
                RETRY_INTERVAL
            }
        };
        let _ = timeout(interval, check_due.notified()).await;
    }
}

struct Examined {
    /// The latest one that is known to have been written.
    stamp: MoveStamp,
    /// What the bucket lacks now.
    loss: Loss,
    /// The bucket has that stamp.
    is_current: bool,
}

struct Stamper<'a> {
    cx: &'a Context,
    subscription: &'a BucketSubscription,
}

impl Stamper<'_> {
    fn subject(&self) -> StateSubject {
        StateSubject::Generation(id(self.subscription))
    }

    /// An outdated stamp stays while objects are missing, so that restoring a later backup ends the loss.
    async fn check(&self) -> Result<()> {
        let moved = &self.subscription.losses.moved;
        let mut sighting = moved.turn.lock().await;
        let Examined { mut stamp, loss, is_current } = self.examine(&mut sighting, 0).await?;
        let is_accepted = moved.is_accepted.load(Ordering::SeqCst);
        let is_resolved = loss.is_empty() && !(is_current && stamp.loss.is_empty());
        if is_accepted || is_resolved {
            stamp.is_consumed |= is_accepted && *sighting == StampSighting::Vanished;
            stamp.loss = Loss::default();
            self.write(&mut stamp).await?;
            *sighting = StampSighting::Present;
            moved.is_accepted.store(false, Ordering::SeqCst);
            self.report(&stamp.loss);
        }
        Ok(())
    }

    /// Finds what is lost, and reports it.
    async fn examine(&self, sighting: &mut StampSighting, known: u64) -> Result<Examined> {
        let state = &self.cx.state;
        let recorded: MoveStamp = match state.record(&self.subject()).await {
            Err(StateError::Corrupt { .. }) => MoveStamp::default(),
            stored => stored?.1.unwrap_or_default(),
        };
        let before = std::mem::take(sighting);
        let (found, is_archived) = match self.read().await {
            // A lifecycle rule archives only a stamp that has not been written for long.
            Err(BucketError::Archived(_)) => (Some(recorded.without_recent()), true),
            found => (found.context("failed to read its move stamp")?, false),
        };
        if found.is_some() {
            *sighting = StampSighting::Present;
        } else if before != StampSighting::Unknown {
            *sighting = StampSighting::Vanished;
        }
        let mut stamp = recorded.clone();
        stamp.merge(found.as_ref(), known);
        if stamp != recorded {
            state.put_record(&self.subject(), &stamp).await?;
        }
        let mut loss = stamp.loss_at(found.as_ref());
        let has_suspects = !loss.objects.is_empty();
        let checks = stream::iter(std::mem::take(&mut loss.objects)).map(|object| self.if_missing(object));
        let missing: Vec<_> = checks.buffer_unordered(MAX_CONCURRENT).boxed().try_collect().await?;
        loss.objects = missing.into_iter().flatten().collect();
        let has_just_vanished = found.is_none() && before == StampSighting::Present;
        // An application has deleted the stamp alone.
        if has_just_vanished && has_suspects && loss.objects.is_empty() {
            loss.unnamed_since = stamp.loss.unnamed_since;
        }
        self.report(&loss);
        let is_current = !is_archived && found.is_some_and(|found| found.serial == stamp.serial);
        Ok(Examined { stamp, loss, is_current })
    }

    /// The object, unless its key or its second key has its content.
    async fn if_missing(&self, moved: MovedObject) -> Result<Option<MovedObject>> {
        let BucketSubscription { bucket, keys, .. } = self.subscription;
        let local = keys.local(&ObjectKey::new(moved.key.as_str())?)?;
        for key in [local.clone()].into_iter().chain(aside::locations(keys, &local, &moved.hash)) {
            let found = match bucket.head(&key).await {
                Err(BucketError::Unsuitable(_)) => None,
                found => found?,
            };
            let Some(object) = found.filter(|object| object.size == moved.size) else { continue };
            let is_stored = match origin_hash(&object).filter(|_| object.is_as_written != Some(false)) {
                Some(hash) => hash == moved.hash,
                None => has_content(&**bucket, &key, &object, &moved.hash, moved.size).await?,
            };
            if is_stored {
                return Ok(None);
            }
        }
        Ok(Some(moved))
    }

    /// `None` if it is absent or damaged.
    async fn read(&self) -> Result<Option<MoveStamp>, BucketError> {
        let BucketSubscription { bucket, keys, .. } = self.subscription;
        let opened = bucket.open(&move_stamp_key(&keys.scope())?).await?;
        let Some((_, content)) = opened.filter(|(object, _)| object.size <= MAX_LEN) else { return Ok(None) };
        Ok(serde_json::from_slice(&content.collect().await?).ok())
    }

    /// The record follows the object, so a crash between them is no rollback.
    async fn write(&self, stamp: &mut MoveStamp) -> Result<()> {
        let BucketSubscription { bucket, keys, control, .. } = self.subscription;
        let _permit = control.permit().context("the subscription is paused")?;
        ensure!(self.cx.lease.is_held(), "another instance has taken over");
        ensure!(!same_bucket::is_detected(self.subscription), "the destination is the author's own bucket");
        stamp.written = now_millis();
        let content = Content::from_bytes(serde_json::to_vec(&stamp.without_recent())?.into());
        bucket.put(&move_stamp_key(&keys.scope())?, content, &ObjectMetadata::default(), &Condition::None).await?;
        Ok(self.cx.state.put_record(&self.subject(), stamp).await?)
    }

    fn report(&self, loss: &Loss) {
        let BucketSubscription { notices, status, .. } = self.subscription;
        if loss.is_empty() {
            return notices.clear(ROLLBACK_NOTICE);
        }
        let message = format!(
            "the destination was wiped or restored from a backup, and lacks {}; copy them back, or accept the loss with: \
             rhio confirm-deletes {}",
            describe(loss),
            shell::operand(self.subscription.destination())
        );
        let diagnostic = Diagnostic::new(ErrorCode::RolledBack, message);
        if notices.record(ROLLBACK_NOTICE, &diagnostic) {
            status.report_error(&diagnostic);
        }
    }
}

fn describe(loss: &Loss) -> String {
    let count = loss.objects.len();
    let mut keys: Vec<_> = loss.objects.iter().take(MAX_LISTED).map(|object| format!("'{}'", object.key)).collect();
    keys.extend((count > MAX_LISTED).then(|| "...".to_owned()));
    let named = format!("{} ({})", counted(count as u64, "moved object"), keys.join(", "));
    let since = match loss.unnamed_since {
        None => return named,
        Some(0) => String::new(),
        Some(time) => format!(" after {}", rhio_dates::rfc3339(UNIX_EPOCH + Duration::from_millis(time))),
    };
    match count {
        0 => format!("the objects that have moved to it{since}"),
        _ => format!("{named}, and any others that have moved to it{since}"),
    }
}
