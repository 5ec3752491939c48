//! Stores one replicated object in the destination bucket. `put` is the author's entry for it, with the local key.
//!
//! An object becomes visible whole or not at all, and only verified bytes are sent. Its origin metadata, with the hash
//! and the author, distinguishes a replica from an application's object, also after a crash. An identical object that
//! is there already is adopted: it counts as a replica without a transfer. `before` is what this node last stored under
//! the key.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rhio_blobs::bucket::{BucketError, Condition, Content, Etag, Object, ObjectMetadata, WriteKind, Written};
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::{MTIME_ATTRIBUTE, ObjectKey, TAGS_ATTRIBUTE};
use rhio_objects_proto::subscriber::transfer_plan::PriorState;
use rhio_objects_proto::succession::may_update_metadata;
use rhio_objects_proto::writer::bucket::{
    Enforcement, ObjectCheck, Precondition, PutAction, WriteAttempts, is_folder_marker,
};
use rhio_replication::status::diagnostic::Diagnostic;
use tracing::{debug, info};

use super::copy::Provenance;
use super::fetcher::Fetcher;
use super::inspect::Inspection;
use super::only_copies::{self, Expendable};
use super::{adoption, backup, copy, multipart, originals, same_bucket, verify};
use crate::bucket::verified::VerifiedVersion;
use crate::bucket::{is_replica_of, origin_hash};
use crate::store::transfers::Direction;
use crate::transfer::checkpoint;
use crate::transfer::error::TransferError;

/// The start of a download of at least this size is logged.
const LOGGED_SIZE: u64 = 256 * 1024 * 1024;

pub enum Stored {
    /// The object was written, now or by an unconfirmed earlier attempt.
    Written(Etag),
    /// It was there already.
    Unchanged,
    /// An application's object has the key.
    Conflict,
}

pub struct ObjectWriter<'a> {
    content: Fetcher<'a>,
    metadata: ObjectMetadata,
    /// A local key that has the same content.
    copy_from: Option<&'a ObjectKey>,
    /// Why the bucket would reject it. It is then not downloaded, but may turn out to exist.
    rejection: Option<&'a Diagnostic>,
    /// It is a commit marker, such as `_SUCCESS`, so a new version is written even if its content is the same.
    is_marker: bool,
    /// The guard against a mass overwrite lets it replace other content.
    pub may_overwrite: bool,
    /// Any other replica gets a second key before it is replaced.
    pub expendable: &'a Expendable,
    /// The object that it is about to replace has an [adoption] record, which holds its origin in JetStream.
    replaces_adopted: AtomicBool,
}

impl<'a> ObjectWriter<'a> {
    pub fn new(
        content: Fetcher<'a>,
        copy_from: Option<&'a ObjectKey>,
        rejection: Option<&'a Diagnostic>,
        is_marker: bool,
    ) -> Self {
        let put = content.put;
        let subscription = &content.destination.subscription;
        // Most servers use MD5 ETags, so expecting the source's ETag saves computing the MD5. It is a guess
        // (`likely_etag`) until a write shows whether the ETags match. After that it is certain (`etag`) or unused.
        let matching_etags = subscription.capabilities().matching_etags;
        let metadata = ObjectMetadata {
            modified: Some(put.modified),
            etag: (matching_etags == Some(true)).then(|| Etag(put.etag.clone())),
            likely_etag: matching_etags.is_none().then(|| Etag(put.etag.clone())),
            ..ObjectMetadata::of_author(put.attributes.clone(), put.hash.to_string(), subscription.author.to_string())
        };
        Self {
            content,
            metadata,
            copy_from,
            rejection,
            is_marker,
            may_overwrite: true,
            expendable: &Expendable::Any,
            replaces_adopted: AtomicBool::new(false),
        }
    }

    pub async fn store(&self, before: PriorState) -> Result<Stored, TransferError> {
        let Fetcher { destination, put, .. } = self.content;
        let stored = self.store_object(before).await?;
        let Stored::Written(etag) = &stored else { return Ok(stored) };
        Box::pin(only_copies::keep_if_suspect(destination, &put.key, self.expendable)).await?;
        self.content.keep_outboard().await;
        self.record_etag(etag).await;
        // A replaced object's adoption record is deleted. In an archive, a bucket whose storage class makes objects
        // unreadable, a multipart upload gets such a record too, so the new version's record must stay.
        if adoption::is_archive(destination.bucket()) {
            Box::pin(adoption::forget_other(&destination.cx, destination.bucket(), &put.key, etag)).await?;
        } else if self.replaces_adopted.load(Ordering::Relaxed) {
            adoption::forget(&destination.cx, destination.bucket(), &put.key).await?;
        }
        Ok(stored)
    }

    /// Records the ETag of a multipart upload or a streamed PUT, so that audits need not read the object.
    async fn record_etag(&self, etag: &Etag) {
        let Fetcher { destination, put, .. } = self.content;
        let bucket = destination.bucket();
        // A PUT of up to `max_buffered` bytes is buffered, so its metadata has the ETag. A `-` marks a multipart ETag.
        let is_in_metadata = put.size <= bucket.limits().max_buffered && !etag.0.contains('-');
        if !is_in_metadata && !destination.cx.store.buckets().are_folders() {
            VerifiedVersion::new(bucket.name(), &put.key, etag, &put.hash).record(&destination.cx.state).await;
        }
    }

    async fn store_object(&self, before: PriorState) -> Result<Stored, TransferError> {
        let Fetcher { destination, put, .. } = self.content;
        // Fails if the destination turns out to be the author's own bucket, as does `check_object` in `reconcile`.
        same_bucket::check_nesting(&destination.cx, &destination.subscription).await?;
        if is_folder_marker(&put.key, put.size) {
            return self.store_folder_marker(before).await;
        }
        let needs_head = self.rejection.is_some() || destination.subscription.strategy().needs_head(put.size, before);
        let mut found = if needs_head { self.head(before).await? } else { None };
        let mut attempts = WriteAttempts::new(needs_head);
        while !attempts.is_exhausted() {
            let condition = match found {
                // Some servers reject `If-None-Match` even for a free key. After a few such rejections it is left out.
                None if attempts.requires_absent() => Condition::Absent,
                None => Condition::AbsentWithoutHeader,
                Some(object) => match self.reconcile(object, before).await? {
                    Break(stored) => return Ok(stored),
                    Continue(condition) => condition,
                },
            };
            match self.write(condition.clone()).await {
                Ok(etag) => {
                    failpoint::hit("object-landed");
                    destination.quota.accepted(put.size);
                    // A server that is wrong about what exists may be wrong about what it has stored. `write` has
                    // verified the content (`checked`), so a HEAD with the same ETag and size suffices.
                    if condition == Condition::AbsentWithoutHeader {
                        verify::by_head(destination, put, Written { what: etag.clone(), checked: true }).await?;
                    }
                    return Ok(Stored::Written(etag));
                }
                Err(TransferError::Bucket(BucketError::Conflict)) => {}
                Err(TransferError::Bucket(BucketError::Changed)) => return Err(TransferError::CONCURRENT),
                // Object Lock has refused the write, so an object exists, as after a failed precondition.
                Err(TransferError::Bucket(BucketError::Retained(_))) if condition == Condition::Absent => {}
                Err(error) => return Err(error),
            }
            found = self.head(before).await?;
            attempts.rejected(found.is_none() && condition == Condition::Absent);
        }
        // The attempts are used up, but the object may be right by now. `Other` checks that without trusting `before`.
        let object = found.ok_or(TransferError::CONCURRENT)?;
        self.reconcile(object, PriorState::Other).await?.break_value().ok_or(TransferError::CONCURRENT)
    }

    async fn head(&self, before: PriorState) -> Result<Option<Object>, TransferError> {
        let Fetcher { destination, put, .. } = self.content;
        let found = destination.bucket().head(&put.key).await?;
        if before == PriorState::Nothing {
            destination.subscription.snapshot.lock().observed.record_head(found.is_some());
        }
        Ok(found)
    }

    async fn store_folder_marker(&self, before: PriorState) -> Result<Stored, TransferError> {
        let Fetcher { destination, put, .. } = self.content;
        let found = destination.bucket().head(&put.key).await?;
        let existing = found.map(|object| Inspection::new(destination, &put.key, &object, Some(put)).existing);
        match existing.map(|existing| existing.on_folder_marker(before)) {
            Some(PutAction::Conflict) => Ok(Stored::Conflict),
            Some(PutAction::Keep) => Ok(Stored::Unchanged),
            _ => {
                let empty = Content::from_bytes(Bytes::new());
                let written = destination.bucket().put(&put.key, empty, &self.metadata, &Condition::None).await?;
                Ok(Stored::Written(written.what))
            }
        }
    }

    /// Deals with an existing object. Continues with the precondition under which it is overwritten.
    async fn reconcile(
        &self,
        mut object: Object,
        before: PriorState,
    ) -> Result<ControlFlow<Stored, Condition>, TransferError> {
        let Fetcher { destination, put, stop, .. } = self.content;
        let bucket = destination.bucket();
        bucket.check_key(&put.key, put.size).await?;
        same_bucket::check_object(&destination.cx, &destination.subscription, put, &object).await?;
        // An earlier attempt has read this version, found other content, and declared a conflict.
        if destination.hashes.get(&put.key, &object.etag, &put.hash) == Some(false) {
            return Box::pin(self.replace_original(object)).await;
        }
        let is_adopted = adoption::resolve(&destination.cx, bucket, &put.key, &mut object).await?;
        let mut inspection = Inspection::new(destination, &put.key, &object, Some(put));
        let is_rewritten = self.is_marker && (before == PriorState::Same || predates(&object, put))
            || self.expendable.is_earlier_write(&object, put);
        let action = inspection
            .decide(stop, |existing, evidence| match is_rewritten {
                true => existing.on_rewritten_marker(put.size, before, evidence),
                false => existing.on_put(put.size, before, evidence),
            })
            .await?;
        let replaces = matches!(action, PutAction::UpdateMetadata | PutAction::Overwrite);
        self.replaces_adopted.store(is_adopted && replaces, Ordering::Relaxed);
        let has_data = object.size > 0 || !self.is_marker;
        let is_kept =
            replaces && has_data && only_copies::keep(destination, &put.key, &object, self.expendable).await?;
        if action == PutAction::Overwrite && !is_kept {
            self.check_overwrite(origin_hash(&object))?;
            backup::keep(destination, &put.key, &object, Some(put.hash)).await?;
        }
        if replaces {
            self.content.set_delta_basis(&object);
        }
        Ok(match action {
            PutAction::Conflict => {
                if inspection.evidence.get(ObjectCheck::MatchesSource) == Ok(false) {
                    destination.hashes.insert_mismatch(&put.key, &object.etag, &put.hash);
                }
                Box::pin(self.replace_original(object)).await?
            }
            PutAction::Keep if self.updates_metadata(&object) => {
                Box::pin(self.update_original_metadata(object)).await?
            }
            PutAction::Keep => Break(Stored::Unchanged),
            // An earlier attempt wrote it and was not confirmed. What is left of its multipart upload is dropped.
            PutAction::Confirm => {
                checkpoint::abort(&destination.cx, bucket, &put.key).await?;
                Break(Stored::Written(object.etag))
            }
            PutAction::Adopt => Break(Stored::Written(self.adopt(object).await?)),
            PutAction::UpdateMetadata => {
                let stays_adopted = is_adopted || bucket.is_adopted(&put.key).await?;
                // Only a copy keeps the mark of an adoption, so a PUT must not replace one that has to wait.
                if stays_adopted {
                    bucket.check_condition(&put.key, WriteKind::Copy, &Condition::Is(object.etag.clone())).await?;
                }
                let provenance = if stays_adopted { Provenance::Adopted } else { Provenance::Replicated };
                match copy::in_place(destination, put, &self.metadata, &object.etag, provenance).await? {
                    Some(etag) => Break(Stored::Written(etag)),
                    None => Continue(Condition::Is(object.etag)),
                }
            }
            PutAction::Overwrite => Continue(Condition::Is(object.etag)),
            PutAction::Repair => self.repair(object).await?,
        })
    }

    fn check_overwrite(&self, stored: Option<BlobHash>) -> Result<(), TransferError> {
        let is_allowed = self.may_overwrite || stored == Some(self.content.put.hash);
        if is_allowed { Ok(()) } else { Err(TransferError::UncountedOverwrite) }
    }

    /// An application's object is a conflict, unless the author's succeeds it.
    async fn replace_original(&self, object: Object) -> Result<ControlFlow<Stored, Condition>, TransferError> {
        let Fetcher { destination, put, .. } = self.content;
        let Some(hash) = originals::succeeded_by(destination, put, &object).await? else {
            return Ok(Break(Stored::Conflict));
        };
        self.check_overwrite(Some(hash))?;
        backup::keep_content(destination, &put.key, &object, hash).await?;
        self.content.set_delta_basis(&object);
        Ok(Continue(Condition::Is(object.etag)))
    }

    /// Whether the author may have changed the metadata of its copy of this object, which has the same content.
    fn updates_metadata(&self, object: &Object) -> bool {
        let Fetcher { destination, put, .. } = self.content;
        let is_metadata = |(name, _): &(&str, &str)| *name != TAGS_ATTRIBUTE;
        destination.subscription.mirror.is_some()
            && !is_replica_of(object, &destination.subscription.author)
            && may_update_metadata(object.modified, put.modified)
            && !object.attributes.iter().filter(is_metadata).eq(put.attributes.iter().filter(is_metadata))
    }

    async fn update_original_metadata(&self, object: Object) -> Result<ControlFlow<Stored, Condition>, TransferError> {
        let Fetcher { destination, put, .. } = self.content;
        if originals::succeeded_by(destination, put, &object).await?.is_none() {
            return Ok(Break(Stored::Unchanged));
        }
        Ok(match copy::in_place(destination, put, &self.metadata, &object.etag, Provenance::Replicated).await? {
            Some(etag) => Break(Stored::Written(etag)),
            None => Continue(Condition::Is(object.etag)),
        })
    }

    /// Adopts an identical object. It gets origin metadata if that changes nothing else, and a state record otherwise.
    async fn adopt(&self, object: Object) -> Result<Etag, TransferError> {
        let Fetcher { destination, put, .. } = self.content;
        let bucket = destination.bucket();
        let marked = match bucket.can_update_metadata(&put.key).await {
            // The members of a shard divide the keys, and each deletes the copies that it fetched but no longer owns.
            // An older release ignores the metadata's adopted flag, so it would delete this object too.
            Ok(_) if destination.subscription.shard().is_some() => None,
            Ok(true) => copy::in_place(destination, put, &self.metadata, &object.etag, Provenance::Adopted).await?,
            Ok(false) => None,
            Err(BucketError::Changed) => return Err(TransferError::CONCURRENT),
            Err(error) => return Err(error.into()),
        };
        // Under a key that this node publishes, a record would be ignored. There, the metadata object of the original
        // rhio, this project's predecessor, marks the object as a replica.
        if let (None, Some(origin)) = (&marked, &self.metadata.origin)
            && !destination.cx.registry.publishes(bucket.name(), &put.key)
        {
            adoption::record(&destination.cx, bucket, &put.key, &object, origin).await?;
        }
        info!(
            parent: destination.subscription.status.span(),
            code = "object_adopted",
            key = %put.key,
            "an identical object already exists in the destination bucket; marked it as replicated"
        );
        Ok(marked.unwrap_or(object.etag))
    }

    /// Reads back a replica of this version that may be corrupt. If it is, it is deleted and must be written again.
    async fn repair(&self, object: Object) -> Result<ControlFlow<Stored, Condition>, TransferError> {
        let Fetcher { destination, put, .. } = self.content;
        let verified = match verify::by_reading(destination, put, object).await {
            Err(error) if error.is_lost_by_bucket() => {
                let message = format!("failed to verify '{}': {error}; fetching it again", put.key);
                destination.subscription.status.report_error(&Diagnostic::from(&error).with_message(message));
                None
            }
            verified => Some(verified?),
        };
        checkpoint::abort(&destination.cx, destination.bucket(), &put.key).await?;
        if let Some(etag) = verified {
            return Ok(Break(Stored::Written(etag)));
        }
        // It still exists if deletes are denied.
        Ok(match destination.bucket().head(&put.key).await? {
            None => Continue(Condition::Absent),
            Some(object) if object.own_origin().is_none() => Break(Stored::Conflict),
            Some(object) => Continue(Condition::Is(object.etag)),
        })
    }

    /// Writes the content with a copy, a single PUT or a multipart upload.
    async fn write(&self, mut condition: Condition) -> Result<Etag, TransferError> {
        let Fetcher { destination, put, stop, .. } = self.content;
        let subscription = &destination.subscription;
        let span = destination.subscription.status.span();
        // A bucket that would refuse the write does so before the download.
        let is_enforced = destination.bucket().check_condition(&put.key, WriteKind::Put, &condition).await?;
        if condition == Condition::Absent {
            subscription.snapshot.lock().detected.conditional_put = Some(is_enforced);
        }
        if let Some(from) = self.copy_from {
            match copy::from_key(destination, from, put, &self.metadata, &condition, stop).await {
                Ok(Some(etag)) => return Ok(etag),
                Ok(None) => {}
                // The copy was corrupt, and is deleted.
                Err(error) if error.is_lost_by_bucket() => condition = Condition::Absent,
                Err(error) => return Err(error),
            }
        }
        if let Some(rejection) = self.rejection {
            return Err(TransferError::NotAttempted(rejection.clone()));
        }
        let name = destination.bucket().name();
        let provider = subscription.provider();
        let meter = destination.cx.store.transfers.begin(Direction::Receive, name, &put.key, put.size, provider);
        let record_rate = || {
            let transfer = meter.report();
            // A delta transfer's rate is not the link's.
            if meter.reused() == 0 {
                subscription.snapshot.lock().observed.record_transfer(transfer.done, transfer.rate as u64);
            }
        };
        if put.size >= LOGGED_SIZE {
            info!(parent: span, code = "object_fetching", key = %put.key, size = put.size, "fetching a large object");
        }
        // The source keeps replacing a volatile object. One open request outlasts that, but later parts would be gone.
        let is_streamed = self.content.is_volatile && put.size <= subscription.capabilities().max_put;
        let needs_parts = subscription.capabilities().needs_multipart_for(precondition(&condition), put.size);
        let single = if !is_streamed
            && (needs_parts || self.prefers_parts().await?)
            && !self.avoids_parts(&condition).await?
        {
            Err(BucketError::NeedsMultipart("the object is too large for a single PUT".to_owned()).into())
        } else {
            self.content.pipe(0..put.size, &meter, |content| self.single_put(content, &condition, is_enforced)).await
        };
        let etag = match single {
            Err(TransferError::Bucket(BucketError::NeedsMultipart(reason))) => {
                debug!(parent: span, key = %put.key, reason, "using a multipart upload");
                destination.bucket().check_condition(&put.key, WriteKind::CompleteUpload, &condition).await?;
                let uploaded = multipart::upload(&self.content, &self.metadata, &condition, &meter).await;
                record_rate();
                uploaded?
            }
            single => {
                let written = single?;
                record_rate();
                let verified_etag = written.checked.then_some(written.what.0.as_str());
                subscription.snapshot.lock().detected.record_etag(&put.etag, verified_etag);
                verify::unless_checksummed(destination, put, written).await?
            }
        };
        meter.done();
        Ok(etag)
    }

    /// Parts survive a crash. So an object of several parts also uses them on a link that drops, or if it has before.
    async fn prefers_parts(&self) -> Result<bool, TransferError> {
        let Fetcher { destination, put, .. } = self.content;
        let subscription = &destination.subscription;
        if subscription.strategy().is_multipart(put.size) {
            return Ok(true);
        }
        if put.size <= subscription.capabilities().part_size(put.size) {
            return Ok(false);
        }
        Ok(destination.admission.was_interrupted()
            || Box::pin(checkpoint::exists(&destination.cx, destination.bucket(), &put.key)).await?)
    }

    /// Whether the object goes in a single PUT, because the server enforces no condition on a multipart upload.
    async fn avoids_parts(&self, condition: &Condition) -> Result<bool, BucketError> {
        let Fetcher { destination, put, .. } = self.content;
        let bucket = destination.bucket();
        match bucket.check_condition(&put.key, WriteKind::CompleteUpload, condition).await {
            Err(BucketError::Unconditional { .. }) if put.size <= bucket.limits().max_put => Ok(true),
            checked => checked.map(|_| false),
        }
    }

    /// Sends one PUT, with its precondition in a header (`by_condition`), checked by a HEAD (`by_head`), or both. A HEAD
    /// never takes the place of a condition that the bucket enforces.
    async fn single_put(
        &self,
        content: Content,
        condition: &Condition,
        is_enforced: bool,
    ) -> Result<Written<Etag>, BucketError> {
        let Fetcher { destination, put, .. } = self.content;
        let subscription = &destination.subscription;
        let Enforcement { by_condition, by_head } =
            match subscription.capabilities().enforcement(precondition(condition), put.size) {
                Enforcement { by_condition: false, .. } if is_enforced => {
                    Enforcement { by_condition: true, by_head: false }
                }
                enforcement => enforcement,
            };
        let sent = if by_condition { condition } else { &Condition::None };
        let send = |content| destination.bucket().put(&put.key, content, &self.metadata, sent);
        if !by_head {
            return send(content).await;
        }
        verify::before_commit(&subscription.bucket, &put.key, condition, content, send).await
    }
}

fn precondition(condition: &Condition) -> Precondition {
    match condition {
        Condition::None | Condition::AbsentWithoutHeader => Precondition::AbsentUnchecked,
        Condition::Absent => Precondition::Absent,
        Condition::Is(_) => Precondition::Version,
    }
}

/// Whether a replica is of an earlier write than the source's object. Its `mtime` is the source's time of that write, unless
/// the source has its own; only then do the two clocks matter.
fn predates(replica: &Object, put: &Put) -> bool {
    let mtime = replica.attributes.get(MTIME_ATTRIBUTE).filter(|_| put.attributes.get(MTIME_ATTRIBUTE).is_none());
    let mtime = mtime.and_then(|seconds| Duration::try_from_secs_f64(seconds.parse().ok()?).ok());
    // The margin absorbs the rounding of the fraction.
    mtime.unwrap_or(Duration::from_millis(replica.modified)).saturating_add(Duration::from_micros(500))
        < Duration::from_millis(put.modified)
}
