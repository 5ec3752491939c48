//! Maps between the author's object keys and those in a subscription's destination bucket. A local key is
//! `local_prefix` plus the author's key, which must start with `prefix`.

use rhio_blobs::bucket::BucketError;
use rhio_core::object::{MAX_KEY_LEN, ObjectKey, is_side_file};
use rhio_core::settings::router::SubscribeBucket;

use crate::store::KEPT_PREFIX;

/// The transfer plan and the list of failures use the author's keys. Requests to the destination bucket use local keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyMap {
    pub prefix: String,
    pub local_prefix: String,
    /// Local keys under it belong to no key of the author's.
    pub backup_prefix: Option<String>,
    /// So do those under [`KEPT_PREFIX`].
    pub is_mirror: bool,
}

impl KeyMap {
    pub fn of(entry: &SubscribeBucket) -> Self {
        let SubscribeBucket { prefix, local_prefix, backup_prefix, mirror, .. } = entry;
        Self {
            prefix: prefix.clone(),
            local_prefix: local_prefix.clone(),
            backup_prefix: backup_prefix.clone(),
            is_mirror: *mirror,
        }
    }

    pub fn wants(&self, key: &ObjectKey) -> bool {
        self.covers(key.as_str())
    }

    /// Excludes side files, the metadata objects of the original rhio, which authors of earlier releases publish.
    pub fn covers(&self, key: &str) -> bool {
        key.starts_with(&self.prefix) && !is_side_file(key)
    }

    /// What all of its local keys start with.
    pub fn scope(&self) -> String {
        format!("{}{}", self.local_prefix, self.prefix)
    }

    /// `bucket/scope`, or the bucket alone without a scope. Empty without a bucket.
    pub fn destination(&self, bucket: &str) -> String {
        if bucket.is_empty() { String::new() } else { path(bucket, &self.scope()) }
    }

    /// The source and the destination, as they appear in a subscription's id.
    pub fn source_and_destination(&self, remote: &str, local: &str) -> (String, String) {
        (path(remote, &self.prefix), self.destination(local))
    }

    /// The local key for one of the author's. Fails if it would be too long, or is reserved for backups.
    pub fn local(&self, key: &ObjectKey) -> Result<ObjectKey, BucketError> {
        let too_long = |_| BucketError::Unsuitable(format!("with 'local_prefix', its key exceeds {MAX_KEY_LEN} bytes"));
        let local = format!("{}{key}", self.local_prefix);
        if self.is_backup(&local) {
            let reason = "its key is reserved for the subscription's 'backup_prefix'";
            return Err(BucketError::Unsuitable(reason.to_owned()));
        }
        ObjectKey::new(local).map_err(too_long)
    }

    /// The author's key for a local one; `None` outside the scope, and for a backup.
    pub fn remote(&self, local: &str) -> Option<ObjectKey> {
        let key = ObjectKey::new(local.strip_prefix(&self.local_prefix)?).ok()?;
        (self.wants(&key) && !self.is_backup(local)).then_some(key)
    }

    /// Includes the names of the folders above the backups, because an object there would block or hide them.
    fn is_backup(&self, local: &str) -> bool {
        self.backup_prefix.as_deref().into_iter().chain(self.is_mirror.then_some(KEPT_PREFIX)).any(|prefix| {
            local.starts_with(prefix) || prefix.strip_prefix(local).is_some_and(|rest| rest.starts_with('/'))
        })
    }
}

fn path(bucket: &str, prefix: &str) -> String {
    if prefix.is_empty() { bucket.to_owned() } else { format!("{bucket}/{prefix}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_of_the_author_maps_to_a_backup_or_its_folder() {
        let keys = KeyMap {
            prefix: String::new(),
            local_prefix: "a/".into(),
            backup_prefix: Some("a/.old/".into()),
            is_mirror: false,
        };
        for (key, is_mapped) in
            [(".old/k", false), (".old", false), (".ol", true), (".older", true), ("d/.old/k", true)]
        {
            assert_eq!(keys.local(&ObjectKey::new(key).unwrap()).is_ok(), is_mapped, "{key}");
            assert_eq!(keys.remote(&format!("a/{key}")).is_some(), is_mapped, "{key}");
        }
    }
}
