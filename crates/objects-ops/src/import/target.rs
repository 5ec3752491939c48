//! Selects the bucket for a file import, an upload or a fetched blob, and writes the object. In a published bucket,
//! this node's own content is also added to the catalog, the signed log that subscribers follow.

use std::sync::Arc;

use rhio_api::CommandError;
use rhio_blobs::bucket::{Bucket, Condition, ObjectMetadata};
use rhio_blobs::hashing::Hashed;
use rhio_core::log::catalog::Put;
use rhio_core::object::{Attributes, MTIME_ATTRIBUTE, ObjectKey, is_side_file};
use rhio_core::settings::router::Import;

use super::source::{Source, cache_error};
use super::{origin_probe, upload};
use rhio_objects::context::Context;
use rhio_objects::publication::BucketPublication;
use rhio_objects::publisher::hashing;
use rhio_objects::store::transfers::TransferMeter;

pub(crate) struct ImportTarget {
    pub(crate) bucket: Arc<dyn Bucket>,
    /// Set if the bucket is published.
    pub(crate) publication: Option<Arc<BucketPublication>>,
}

impl ImportTarget {
    fn published(publication: Arc<BucketPublication>) -> Self {
        Self { bucket: Arc::clone(&publication.bucket), publication: Some(publication) }
    }
}

/// The published bucket that is `requested`, else the configured one, else the first that is listed by name.
pub(crate) fn find(cx: &Context, config: &Import, requested: Option<&str>) -> Result<ImportTarget, CommandError> {
    let Some(name) = requested.or(config.bucket.as_deref()) else {
        let all = cx.registry.publications();
        // A pattern's first match changes as buckets are created.
        let first = all.iter().find(|one| all.len() == 1 || one.status.pattern().is_none()).cloned();
        if first.is_none() && !all.is_empty() {
            return Err(CommandError::invalid("patterns publish several buckets; name one, or set 'import.bucket'"));
        }
        let message = "this node publishes no bucket; if several nodes share a NATS account, address the one that does";
        return first.map(ImportTarget::published).ok_or_else(|| CommandError::not_found(message));
    };
    let message = || format!("bucket '{name}' is not published by this node; import into a published bucket");
    cx.registry.publication(name).map(ImportTarget::published).ok_or_else(|| CommandError::not_found(message()))
}

/// Writes an object. If `metadata` names an origin, the content is another node's, and
/// stays out of the catalog.
pub(crate) async fn store(
    cx: &Context,
    target: &ImportTarget,
    key: &ObjectKey,
    source: Source,
    metadata: &ObjectMetadata,
    condition: &Condition,
    progress: &TransferMeter,
) -> Result<Put, CommandError> {
    let bucket = &target.bucket;
    let name = bucket.name();
    if cx.store.is_backup(name, key.as_str()) {
        return Err(CommandError::invalid(format!("key '{key}' is under a 'backup_prefix'; use another key")));
    }
    let catalog = target.publication.as_ref().filter(|_| metadata.origin.is_none());
    if let Some(filter) = catalog.map(|publication| &publication.filter).filter(|filter| !filter.admits(key.as_str())) {
        let reason = match key.as_str().starts_with(&filter.prefix) {
            _ if is_side_file(key.as_str()) => "is reserved for a side file of the original rhio".to_owned(),
            true if !filter.exclude.matches(key.as_str()) => "does not match the publication's 'include'".to_owned(),
            true => "matches the publication's 'exclude'".to_owned(),
            false => format!("is outside the published prefix '{}'", filter.prefix),
        };
        let message = format!("key '{key}' {reason}; set \"key\" to one that bucket '{name}' publishes");
        return Err(CommandError::invalid(message));
    }
    let in_progress = || {
        let message =
            format!("another import to key '{key}' in bucket '{name}' is in progress; retry when it has finished");
        CommandError::conflict(message)
    };
    // The guard keeps the publisher from reading the key meanwhile.
    let _guard = match &target.publication {
        Some(publication) => Some(publication.begin_import(key).ok_or_else(in_progress)?),
        None => None,
    };
    let (object, Hashed { hash, size, sink: hash_tree }) =
        upload::store(cx, bucket, key, source, metadata, condition, progress).await?;
    progress.done();
    if catalog.is_some() {
        hash_tree.keep(hash, size).map_err(cache_error)?;
    }
    let lacks_origin = target.publication.is_some() && metadata.origin.is_some() && object.own_origin().is_none();
    // The bucket has passed a probe, so the object is another client's, unless a new probe shows that it has changed.
    if lacks_origin && matches!(origin_probe::keeps_origin(cx, &**bucket, key, size, metadata).await, Ok(false)) {
        // The next listing would publish the object as this node's own.
        bucket.delete_version(key, &object.etag).await.map_err(|error| CommandError::unavailable(error.to_string()))?;
        return Err(origin_probe::refusal(&**bucket));
    }
    let put = hashing::put(key, &object, hash);
    failpoint::hit("import-stored");
    // After a drill, a listing finds the object if it is still there.
    if let Some(publication) = catalog.filter(|_| cx.is_publishing(name))
        && !publication.announce(put.clone()).await
    {
        return Err(CommandError::unavailable(format!(
            "the file is stored in bucket '{name}', but the catalog update is delayed; rhio publishes the object once \
             the catalog is writable"
        )));
    }
    Ok(put)
}

/// The attributes of a new object. Without a content type, it is guessed from the key.
pub(crate) fn attributes(key: &ObjectKey, content_type: Option<String>, time: Option<String>) -> Attributes {
    let content_type = content_type.or_else(|| mime_guess::from_path(key.as_str()).first_raw().map(str::to_owned));
    let content_type = content_type.map(|value| ("content-type".to_owned(), value));
    Attributes::keep(content_type.into_iter().chain(time.map(|time| (MTIME_ATTRIBUTE.to_owned(), time))))
}
