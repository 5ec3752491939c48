//! With `deletes: keep`, prevents a `_SUCCESS` from standing over the parts of two runs of a job.
//!
//! The old marker leaves before the first new object is stored, and the old parts before the new marker is. Both go to the
//! [folder of replaced parts](aside::replaced_folder). The parts are found by a listing, so nothing has to be remembered.
//!
//! With `deletes: follow`, it only deletes an old marker for which a new epoch has no delete.

use std::collections::HashMap;
use std::sync::Arc;

use rhio_blobs::bucket::{BucketError, Condition, Object, WriteKind};
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::subscriber::transfer_plan::WithdrawnMarker;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::backup::{self, Copier};
use super::delete::{self, DeleteReason};
use super::destination::Destination;
use super::only_copies::{self, Expendable};
use super::{adoption, aside};
use crate::bucket::{is_denied_by_policy, is_replica_of};
use crate::transfer::error::TransferError;
use parts::{Fate, Run};

mod moved_parts;
mod parts;

/// The cache of additions is cleared when it has this many entries.
const MAX_ADDITIONS: usize = 1000;

/// For markers that may not be deleted, the entry of a next version whose job only adds parts. Locked while a marker is
/// withdrawn.
pub type Additions = Arc<Mutex<HashMap<ObjectKey, u64>>>;

/// What has to leave before an object is stored or deleted. Keys are the author's.
#[derive(Default)]
pub struct TableChanges {
    pub withdrawn: Vec<WithdrawnMarker>,
    pub additions: Additions,
    /// The object is the `_SUCCESS` of a folder that may have replaced parts.
    pub is_completion: bool,
    /// An author has moved objects to this destination.
    pub has_moves: bool,
    /// The object has waited so long that the status has to show why.
    pub is_overdue: bool,
}

/// Where a withdrawn marker waits for its successor. Its time there is earlier than that of every new part.
fn withdrawn_key(destination: &Destination, marker: &ObjectKey) -> Option<ObjectKey> {
    ObjectKey::new(format!("{}.~withdrawn~", aside::replaced_key(&destination.subscription.keys, marker))).ok()
}

/// Some destinations that keep deleted objects allow no deletes.
fn is_refusal(error: &TransferError) -> bool {
    let TransferError::Bucket(error) = error else { return false };
    is_denied_by_policy(error) || matches!(error, BucketError::Retained(_) | BucketError::Unconditional { .. })
}

impl TableChanges {
    /// If a marker may not be deleted, the parts wait until the catalog has the whole job. One that only adds parts then goes
    /// on. One that replaces parts fails with that refusal, and its folder stays as it was.
    pub async fn withdraw_markers(
        &self,
        destination: &Destination,
        stop: &CancellationToken,
    ) -> Result<(), TransferError> {
        for WithdrawnMarker { key, successor } in &self.withdrawn {
            let Ok(marker) = destination.subscription.keys.local(key) else { continue };
            let Some(stored) = destination.bucket().head(&marker).await? else { continue };
            let mut additions = self.additions.lock().await;
            if additions.get(key).is_some_and(|entry| Some(*entry) == *successor) {
                continue;
            }
            if destination.subscription.follows_deletes() {
                delete::delete(destination, &marker, DeleteReason::Author, &Expendable::Any, stop).await?;
                continue;
            }
            let refusal = match withdraw(destination, &marker, stop).await {
                Err(error) if is_refusal(&error) => error,
                Err(error) => return Err(error),
                Ok(()) => continue,
            };
            let Some(successor) = successor else {
                let running = TransferError::Retry("the job that writes its folder has not ended");
                return Err(if self.is_overdue { refusal } else { running });
            };
            let run = Run::examine(destination, &marker, Some(stored.modified), self.has_moves).await?;
            if run.replaces_parts().await? {
                return Err(refusal);
            }
            if additions.len() >= MAX_ADDITIONS {
                additions.clear();
            }
            additions.insert(key.clone(), *successor);
        }
        Ok(())
    }
}

async fn withdraw(
    destination: &Destination,
    marker: &ObjectKey,
    stop: &CancellationToken,
) -> Result<(), TransferError> {
    let Destination { cx, subscription, .. } = destination;
    let bucket = &*subscription.bucket;
    let Some(mut object) = bucket.head(marker).await? else { return Ok(()) };
    adoption::resolve(cx, bucket, marker, &mut object).await?;
    let is_movable = is_replica_of(&object, &subscription.author) && !adoption::is_archive(bucket);
    let Some(to) = withdrawn_key(destination, marker).filter(|_| is_movable) else { return Ok(()) };
    bucket.check_condition(marker, WriteKind::Delete, &Condition::Is(object.etag.clone())).await?;
    let hash = backup::stored_hash(destination, marker, &object)?;
    let metadata = aside::metadata(destination, marker, &object, hash).await?;
    let condition = bucket.head(&to).await?.map_or(Condition::Absent, |earlier| Condition::Is(earlier.etag));
    let copier = Copier { destination, bucket, from: marker, object: &object, to: &to, metadata };
    copier.run_verified(hash, &condition).await?;
    delete::delete(destination, marker, DeleteReason::Author, &Expendable::Any, stop).await
}

/// A folder with a `_SUCCESS`.
pub struct Table<'a> {
    pub destination: &'a Destination,
    /// The marker's local key.
    pub marker: &'a ObjectKey,
    pub has_moves: bool,
}

impl Table<'_> {
    /// Moves the replaced parts aside, before the marker `put` is stored. Once that is `superseded`, the catalog describes
    /// another run.
    pub async fn set_old_parts_aside(&self, put: &Put, superseded: &CancellationToken) -> Result<(), TransferError> {
        let Self { destination, marker, has_moves } = *self;
        let subscription = &destination.subscription;
        let previous = self.previous_marker().await?;
        // After a loss of the checkpoint, the catalog is applied again from its start.
        if previous.as_ref().is_some_and(|(key, object)| key == marker && only_copies::is_current(object, put)) {
            return Ok(());
        }
        let run = Run::examine(destination, marker, previous.map(|(_, object)| object.modified), has_moves).await?;
        let mut count = 0;
        let mut pages = run.pages();
        while let Some(page) = pages.next().await? {
            for part in &page.unlisted {
                let fate = if run.affects(part) { run.fate(part).await? } else { Fate::Stays };
                if fate == Fate::Stays {
                    continue;
                }
                if superseded.is_cancelled() {
                    return Err(TransferError::Superseded);
                }
                if !page.is_catalog_complete {
                    return Err(TransferError::Retry("the author has yet to list its whole bucket"));
                }
                if fate == Fate::Unknown {
                    return Err(self.moved_part(&part.key));
                }
                // It is still there if the job has written no part.
                if count == 0 {
                    withdraw(destination, marker, superseded).await?;
                }
                delete::delete(destination, &part.key, DeleteReason::Replaced, &Expendable::Any, superseded).await?;
                count += 1;
            }
        }
        if count > 0 {
            info!(
                parent: subscription.status.span(),
                code = "old_parts_set_aside",
                %marker,
                count,
                to = %aside::replaced_folder(&subscription.keys),
                "a job has replaced its folder; moved the old parts aside"
            );
        }
        Ok(())
    }

    fn moved_part(&self, part: &ObjectKey) -> TransferError {
        let message = format!(
            "commit marker '{}' is held: '{part}' of an earlier run may have left the author by 'move', so rhio cannot \
             tell whether the job has replaced it",
            self.marker
        );
        TransferError::NotAttempted(Diagnostic::new(ErrorCode::MovedParts, message))
    }

    /// Deletes the previous marker, now that the new one is stored.
    pub async fn finish(&self) {
        let subscription = &self.destination.subscription;
        let Some(key) = withdrawn_key(self.destination, self.marker) else { return };
        if let Ok(Some(object)) = subscription.bucket.head(&key).await
            && let Err(error) = subscription.bucket.delete_version(&key, &object.etag).await
        {
            debug!(parent: subscription.status.span(), %key, %error, "failed to delete a withdrawn marker");
        }
    }

    /// The stored marker, or else the withdrawn one.
    async fn previous_marker(&self) -> Result<Option<(ObjectKey, Object)>, TransferError> {
        let marker = self.marker;
        for key in [Some(marker.clone()), withdrawn_key(self.destination, marker)].into_iter().flatten() {
            match self.destination.bucket().head(&key).await {
                Ok(None) | Err(BucketError::Unsuitable(_)) => {}
                found => return Ok(found?.map(|object| (key, object))),
            }
        }
        Ok(None)
    }
}
