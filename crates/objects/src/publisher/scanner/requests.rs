//! Runs one HEAD or GET of a published bucket's scan, and turns the response into a result for the scan's scheduler.
//!
//! `Read` hashes an object, `Find` confirms a delete, `CheckKey` fetches metadata after a notification, and `Witness`
//! checks a known object to prove that the bucket is available. A foreign object was replicated from another node, and
//! is not published. Its metadata shows that, or a side file: a metadata object of the original rhio, this project's
//! predecessor. A key is `Hidden`, and does not count as deleted, if a symbolic link or the like is in its way.

use rhio_blobs::bucket::{BucketError, Listed, Object, Skipped, Unfit};
use rhio_core::object::{ObjectKey, TAGS_ATTRIBUTE};
use rhio_objects_proto::publisher::scan::{ScanRequest, ScanResult, ScannedObject};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};

use crate::bucket::side_files::SideFiles;
use crate::context::Context;
use crate::publication::BucketPublication;
use crate::publisher::hashing::{self, HashError, HashOutcome};
use crate::publisher::ownership::{Ownership, classify, was_fetched_by_original_rhio};

pub(super) fn listed(listed: Listed) -> ScannedObject {
    ScannedObject { key: listed.key, size: listed.size, modified: listed.modified, etag: listed.etag.0 }
}

fn scanned(key: &ObjectKey, object: Object) -> ScannedObject {
    ScannedObject { key: key.clone(), size: object.size, modified: object.modified, etag: object.etag.0 }
}

/// The result for a replicated object. Its author is recorded, to tell subscribers whose objects are not published.
fn foreign(object: Object, publication: &BucketPublication) -> ScanResult {
    if let Some(origin) = object.own_origin() {
        publication.foreign_authors.record(origin.author.as_bytes());
    }
    ScanResult::Foreign(object.etag.0)
}

/// `tagged`: the object had tags when it was last published.
pub(super) async fn run(
    cx: &Context,
    publication: &BucketPublication,
    side_files: &SideFiles,
    request: &ScanRequest,
    tagged: bool,
) -> Result<ScanResult, HashError> {
    let bucket = &*publication.bucket;
    let key = request.key();
    if let ScanRequest::CheckKey(_) = request {
        return describe(cx, publication, key, tagged).await;
    }
    let read = matches!(request, ScanRequest::Read { .. });
    // If a subscription writes to this bucket, under any prefix, most objects are foreign, and a HEAD saves the GET.
    if cx.store.has_destination(bucket.name(), |_| true) || !read {
        let found = match bucket.head(key).await {
            // The error may concern only this object. Any listed object shows that the bucket is not empty.
            Err(_) if matches!(request, ScanRequest::Witness(_)) => {
                let first = bucket.list(None).await?.objects.into_iter().next();
                return Ok(first.map_or(ScanResult::Gone, |first| ScanResult::There(listed(first))));
            }
            found => found?,
        };
        let Some(object) = found else {
            let link = if read { None } else { bucket.obstructs(key).await };
            return Ok(link.map_or(ScanResult::Gone, ScanResult::Hidden));
        };
        if classify(cx, bucket.name(), key, &object).await == Ownership::Foreign {
            return Ok(foreign(object, publication));
        }
        if !read {
            return Ok(ScanResult::There(scanned(key, object)));
        }
    }
    // An `exact` read accepts only the version that was seen, because another one may still be changing.
    let (size, wanted) = match request {
        ScanRequest::Read { seen, exact } => (seen.size, exact.then_some(seen)),
        ScanRequest::Find(_) | ScanRequest::CheckKey(_) | ScanRequest::Witness(_) => (0, None),
    };
    // It is read first, so that a failure does not waste the hashing.
    let side_file = side_files.read(key).await?;
    // With `Some(cx)`, it checks who wrote the version that it reads, and does not hash a foreign one.
    match hashing::hash_object(&cx.store, bucket, key, size, wanted, Some(cx)).await {
        Ok(HashOutcome::Foreign(object)) => Ok(foreign(object, publication)),
        Ok(HashOutcome::Put(put)) if side_file.is_some_and(|file| was_fetched_by_original_rhio(&file, &put, cx.me)) => {
            Ok(ScanResult::Foreign(put.etag))
        }
        Ok(HashOutcome::Put(put)) => {
            failpoint::hit("object-hashed");
            Ok(ScanResult::Put(put))
        }
        Ok(HashOutcome::Other(object)) => Ok(ScanResult::Changed(Some(scanned(key, object)))),
        Ok(HashOutcome::Gone) => Ok(ScanResult::Gone),
        Err(HashError::Bucket(BucketError::Changed)) => Ok(ScanResult::Changed(None)),
        // An archived replica cannot be verified, and its key must not be published as unreadable.
        Err(error @ HashError::Bucket(BucketError::Archived(_))) => match bucket.head(key).await? {
            Some(object) if Ownership::of(&object, cx.me) == Ownership::Foreign => {
                Ok(ScanResult::Foreign(object.etag.0))
            }
            _ => Err(error),
        },
        Err(error) => Err(error),
    }
}

/// Requests an object's metadata and tags. The result omits them if they are incomplete or the object may be foreign.
async fn describe(
    cx: &Context,
    publication: &BucketPublication,
    key: &ObjectKey,
    tagged: bool,
) -> Result<ScanResult, HashError> {
    let bucket = &*publication.bucket;
    let (object, mut is_complete) = hashing::describe(bucket, key).await?;
    let Some(object) = object else { return Ok(ScanResult::Gone) };
    let ownership = classify(cx, bucket.name(), key, &object).await;
    if ownership == Ownership::Foreign {
        return Ok(foreign(object, publication));
    }
    let mut attributes = object.attributes.clone();
    // Not every server reports tags in a HEAD, and S3 does not without the permission to read them.
    if is_complete && tagged && attributes.get(TAGS_ATTRIBUTE).is_none() {
        match bucket.tags(key).await {
            Ok(tags) => attributes = attributes.tagged(tags),
            Err(_) => is_complete = false,
        }
    }
    let is_own = ownership == Ownership::Own
        || publication
            .read_inventory(|it| it.get(key).is_some_and(|known| ownership.is_own_by_catalog(&object, known)))
            == Some(true);
    let seen = scanned(key, object);
    Ok(if is_complete && is_own { ScanResult::Described(seen, attributes) } else { ScanResult::There(seen) })
}

/// Why a listing entry is skipped, and whether it counts as lag: a pipe is not expected to replicate.
pub(super) fn skip_reason(skipped: &Skipped) -> (Diagnostic, bool) {
    let name = &skipped.name;
    let unsuitable = |why| Diagnostic::new(ErrorCode::ObjectUnsuitable, format!("cannot replicate '{name}': {why}"));
    let diagnostic = match &skipped.why {
        Unfit::Name => unsuitable("its name is not a valid object key"),
        Unfit::Version => unsuitable("the server reports no usable ETag for it"),
        Unfit::Kind(what) => Diagnostic::new(ErrorCode::NotAnObject, format!("skipped '{name}': it is {what}")),
        Unfit::Unreadable(why) => {
            Diagnostic::new(ErrorCode::ObjectUnreadable, format!("failed to read the metadata of '{name}': {why}"))
        }
    };
    (diagnostic, !matches!(skipped.why, Unfit::Kind(_)))
}
