//! Detects whether an object hides those below its key, by writing two one-byte test objects (a probe).
//!
//! Of `d` and `d/e`, some servers keep both and some reject the second. MinIO accepts both, but omits `d/e` from listings while
//! `d` exists. On such a server the client rejects the second.

use rhio_core::object::ObjectKey;

use super::{Prober, in_allowed_folder, key_of};
use crate::bucket::s3::protocol::PROBE_PREFIX;
use crate::bucket::s3::protocol::error::is_permission_denied;
use crate::bucket::s3::read::lookup;
use crate::bucket::{BucketError, Condition, Labels};

impl Prober<'_> {
    /// Fails if an object under this key would be hidden, or would hide another.
    pub(crate) async fn reject_hidden(&self, key: &ObjectKey) -> Result<(), BucketError> {
        let probing = async {
            match in_allowed_folder(&self.client().prefix, key, |folder| probe(self, folder)).await {
                // The server rejects the second object itself, or denies the probe. Neither may block an object.
                Err(error) if is_permission_denied(&error) || !error.is_general() => Ok(false),
                result => result,
            }
        };
        let hides = self.once(&self.state.nesting, |server| &mut server.hides_nested_keys, probing).await;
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

async fn probe(prober: &Prober<'_>, folder: String) -> Result<bool, BucketError> {
    let parent = key_of(format!("{folder}{PROBE_PREFIX}-n"))?;
    let child = key_of(format!("{parent}/k"))?;
    prober.write(&parent, &Labels::default(), &Condition::None).await?;
    let is_hidden = async {
        prober.write(&child, &Labels::default(), &Condition::None).await?;
        let listed = first_keys(prober, parent.as_str()).await?;
        Ok(!listed.contains(&child) && prober.reader().head_boxed(&child).await?.is_some())
    };
    let result = is_hidden.await;
    prober.remove(&child).await;
    prober.remove(&parent).await;
    result
}

/// An object above or below a key.
async fn conflicting_key(prober: &Prober<'_>, key: &ObjectKey) -> Result<Option<ObjectKey>, BucketError> {
    for parent in key.above() {
        if !parent.as_str().starts_with(&prober.client().prefix) {
            continue;
        }
        let found = prober.reader().head_boxed(&parent).await;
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
    let listed = first_keys(prober, &format!("{key}/")).await?;
    Ok(listed.into_iter().find(|other| other.is_below(key)))
}

/// The first few keys with a prefix. With `max-keys=1`, MinIO returns an object of that name even if it is hidden.
async fn first_keys(prober: &Prober<'_>, prefix: &str) -> Result<Vec<ObjectKey>, BucketError> {
    let page = lookup::first_entries(prober.client(), prefix, 10).await?;
    Ok(page.entries.into_iter().filter_map(|entry| ObjectKey::new(entry.name).ok()).collect())
}
