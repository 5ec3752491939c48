//! Keeps the versions of which this node may have the only copy: those that the author may have moved, and those that its
//! source has lost by going back in time.
//!
//! Once an author has had `move`, a task discards only the version that the plan tracks. Any other gets a second key before it
//! is replaced, and stays in place of a delete. So no mark, epoch or checkpoint has to survive.

use std::path::PathBuf;

use rhio_blobs::bucket::{BucketError, Condition, Object, WriteKind};
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::{MTIME_ATTRIBUTE, ObjectKey};
use rhio_nats::state::StateError;
use rhio_nats::state::subject::StateSubject;
use rhio_objects_proto::ObjectVersion;
use rhio_objects_proto::writer::bucket::is_folder_marker;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tracing::info;

use super::aside::{self, Cause};
use super::destination::Destination;
use crate::bucket::origin_hash;
use crate::bucket::probe::move_stamp_key;
use crate::context::Context;
use crate::subscription::BucketSubscription;
use crate::transfer::error::TransferError;

/// Which replica a task may replace or delete.
#[derive(Clone, Debug)]
pub enum Expendable {
    /// No author has moved objects to this destination.
    Any,
    /// Any but this content, which is newer than the version that replaces it.
    AllBut(BlobHash),
    /// This version, which has not moved.
    Only(Option<ObjectVersion>),
}

impl Expendable {
    /// `tracked` is the version that the catalog has listed last, unless it may have moved.
    pub fn new(has_moves: bool, tracked: impl FnOnce() -> Option<ObjectVersion>) -> Self {
        if has_moves { Self::Only(tracked()) } else { Self::Any }
    }

    /// Also spares this content, if there is one.
    #[must_use]
    pub fn except(self, newer: Option<BlobHash>) -> Self {
        match (self, newer) {
            (expendable, None) => expendable,
            (Self::Only(_), Some(_)) => Self::Only(None),
            (Self::Any | Self::AllBut(_), Some(hash)) => Self::AllBut(hash),
        }
    }

    pub fn includes(&self, key: &ObjectKey, object: &Object) -> bool {
        match self {
            Self::Any => true,
            Self::AllBut(hash) => origin_hash(object) != Some(*hash),
            Self::Only(tracked) => {
                is_folder_marker(key, object.size)
                    || tracked.as_ref().is_some_and(|it| is_copy_of(object, &it.put(key.clone())))
            }
        }
    }

    /// Whether the object may be a moved version that only looks like `put`, because the same content was written again.
    pub fn is_earlier_write(&self, object: &Object, put: &Put) -> bool {
        !self.includes(&put.key, object) && predates(object, put)
    }
}

/// Whether the object is a copy of this very write.
pub(super) fn is_current(object: &Object, put: &Put) -> bool {
    is_copy_of(object, put) && !predates(object, put)
}

/// Without a copied time, this compares the clocks of the two sites.
fn predates(object: &Object, put: &Put) -> bool {
    is_before(copied_time(object, put).unwrap_or(object.modified), put.modified)
}

/// Whether the object has this version's content and attributes, and is not known to be of an earlier write.
fn is_copy_of(object: &Object, put: &Put) -> bool {
    origin_hash(object) == Some(put.hash)
        && object.own_origin().is_some_and(|origin| origin.attributes == put.attributes.digest())
        && !copied_time(object, put).is_some_and(|time| is_before(time, put.modified))
}

/// The source's modification time in milliseconds, if rhio has stored that with the copy.
fn copied_time(object: &Object, put: &Put) -> Option<u64> {
    aside::mtime_millis(object).filter(|_| put.attributes.get(MTIME_ATTRIBUTE).is_none())
}

/// A HEAD has whole seconds, where a listing may have more.
fn is_before(time_ms: u64, other_ms: u64) -> bool {
    if time_ms.is_multiple_of(1000) { time_ms / 1000 < other_ms / 1000 } else { time_ms < other_ms }
}

/// Gives a replica that is about to be replaced a second key, unless it is expendable. Returns whether it did.
pub async fn keep(
    destination: &Destination,
    key: &ObjectKey,
    object: &Object,
    expendable: &Expendable,
) -> Result<bool, TransferError> {
    if expendable.includes(key, object) {
        return Ok(false);
    }
    if let Expendable::AllBut(_) = expendable {
        let to = aside::keep(destination, key, object, Cause::Replaced).await?;
        info!(
            parent: destination.subscription.status.span(),
            code = "newer_copy_kept",
            %key,
            %to,
            "the source has gone back to an older version; keeping the newer one under another key"
        );
        return Ok(true);
    }
    let second_key = aside::keep(destination, key, object, Cause::Moved).await?;
    failpoint::hit("second-key-stored");
    info!(
        parent: destination.subscription.status.span(),
        code = "moved_object_kept",
        %key,
        %second_key,
        "the author has written a moved key again; keeping the earlier version under a second key"
    );
    Ok(true)
}

/// Gives a replica that was just written a second key, if a late request could replace it after its original has moved.
pub async fn keep_if_suspect(
    destination: &Destination,
    key: &ObjectKey,
    expendable: &Expendable,
) -> Result<(), TransferError> {
    let bucket = destination.bucket();
    let is_suspect = destination.fence.as_ref().is_some_and(|fence| fence.is_suspect(key));
    if !matches!(expendable, Expendable::Only(_))
        || !is_suspect
        || bucket.check_condition(key, WriteKind::Put, &Condition::Absent).await?
    {
        return Ok(());
    }
    let object = bucket.head(key).await?.ok_or(TransferError::CONCURRENT)?;
    aside::keep(destination, key, &object, Cause::Moved).await.map(drop)
}

/// The record that objects have moved to a destination, in the state stream and in `blobs_dir`. The catalog shows that only
/// until the author removes `move`. If both are lost, the [move stamp](rhio_objects_proto::move_stamp) in the bucket shows it.
pub struct MoveRecord<'a> {
    cx: &'a Context,
    subscription: &'a BucketSubscription,
    subject: StateSubject,
    file: PathBuf,
}

impl<'a> MoveRecord<'a> {
    pub fn new(cx: &'a Context, subscription: &'a BucketSubscription) -> Self {
        let name = format!("moves {}/{}", subscription.bucket.name(), subscription.keys.local_prefix);
        let name = blake3::hash(name.as_bytes()).to_hex().to_string();
        let file = cx.store.outboards.dir().join(format!("moves-{name}"));
        Self { cx, subscription, subject: StateSubject::Generation(name), file }
    }

    pub async fn exists(&self) -> Result<bool, TransferError> {
        if self.is_in_state().await? {
            return Ok(true);
        }
        let BucketSubscription { bucket, keys, .. } = self.subscription;
        match async { bucket.head(&move_stamp_key(&keys.scope())?).await }.await {
            // The bucket cannot store that key, so it has confirmed no move.
            Err(BucketError::Unsuitable(_)) => Ok(false),
            found => Ok(found?.is_some()),
        }
    }

    pub async fn is_in_state(&self) -> Result<bool, StateError> {
        let has_file = tokio::fs::try_exists(&self.file).await.is_ok_and(|exists| exists);
        Ok(has_file || self.cx.state.record::<bool>(&self.subject).await?.1.is_some())
    }

    pub async fn write(&self) -> Result<(), StateError> {
        self.cx.state.put_record(&self.subject, &true).await?;
        self.subscription.losses.moved.check_due.notify_one();
        if let Err(error) = tokio::fs::write(&self.file, []).await {
            let message = format!("failed to write '{}': {error}", self.file.display());
            self.subscription.status.report_error(&Diagnostic::new(ErrorCode::BlobsDir, message));
        }
        Ok(())
    }
}
