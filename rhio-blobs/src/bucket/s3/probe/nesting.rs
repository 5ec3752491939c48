//! Detects whether an object hides those below its key.
//!
//! Of `d` and `d/e`, some servers keep both and some reject the second. MinIO accepts both, but omits `d/e` from listings while
//! `d` exists. On such a server the client rejects the second.

use rhio_core::object::ObjectKey;

use super::{PREFIX, S3Bucket, in_allowed_folder, is_forbidden, key_of, remove, write};
use crate::bucket::{Bucket as _, BucketError, Condition, Labels};

impl S3Bucket {
    /// Fails if an object under this key would be hidden, or would hide another.
    pub(in super::super) async fn reject_hidden(&self, key: &ObjectKey) -> Result<(), BucketError> {
        let probing = async {
            match in_allowed_folder(&self.prefix, key, |folder| probe(self, folder)).await {
                // The server rejects the second object itself, or denies the probe. Neither may block an object.
                Err(error) if is_forbidden(&error) || !error.is_general() => Ok(false),
                result => result,
            }
        };
        let detected = &self.detected;
        let hides = detected.once(&detected.nesting_probe, |server| &mut server.hides_nested_keys, probing).await;
        if matches!(hides, Ok(false)) {
            return Ok(());
        }
        let Some(other) = conflicting_key(self, key).await? else { return Ok(()) };
        // A failed probe matters only if there is a conflict.
        hides?;
        Err(BucketError::Unsuitable(format!(
            "its key conflicts with existing key '{other}'; the server would list only one of the two"
        )))
    }
}

async fn probe(bucket: &S3Bucket, folder: String) -> Result<bool, BucketError> {
    let parent = key_of(format!("{folder}{PREFIX}-n"))?;
    let child = key_of(format!("{parent}/k"))?;
    write(bucket, &parent, &Labels::default(), &Condition::None).await?;
    let is_hidden = async {
        write(bucket, &child, &Labels::default(), &Condition::None).await?;
        let listed = first_keys(bucket, parent.as_str()).await?;
        Ok(!listed.contains(&child) && bucket.head(&child).await?.is_some())
    };
    let result = is_hidden.await;
    remove(bucket, &child).await;
    remove(bucket, &parent).await;
    result
}

/// An object above or below a key.
async fn conflicting_key(bucket: &S3Bucket, key: &ObjectKey) -> Result<Option<ObjectKey>, BucketError> {
    for parent in key.above() {
        if !parent.as_str().starts_with(&bucket.prefix) {
            continue;
        }
        let found = bucket.head(&parent).await;
        match found {
            Ok(Some(_)) => return Ok(Some(parent)),
            // A policy may allow only what is inside a folder.
            Ok(None) | Err(BucketError::Forbidden { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    if key.as_str().ends_with('/') {
        return Ok(None);
    }
    let listed = first_keys(bucket, &format!("{key}/")).await?;
    Ok(listed.into_iter().find(|other| other.is_below(key)))
}

/// The first few keys with a prefix. With `max-keys=1`, MinIO returns an object of that name even if it is hidden.
async fn first_keys(bucket: &S3Bucket, prefix: &str) -> Result<Vec<ObjectKey>, BucketError> {
    let page = bucket.first_entries(prefix, 10).await?;
    Ok(page.entries.into_iter().filter_map(|entry| ObjectKey::new(entry.name).ok()).collect())
}
