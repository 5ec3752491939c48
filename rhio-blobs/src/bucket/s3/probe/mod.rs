//! Detects how an S3 server deviates from S3, with probes: test writes of one-byte objects. Each probe runs once, when
//! a write first depends on its result.
//!
//! Where deletes are denied a probe object stays, so each probe has one fixed key that the next run overwrites.

mod keys;
mod metadata;
mod nesting;

use std::collections::HashMap;

use futures_util::FutureExt as _;
use rhio_core::object::{MAX_KEY_LEN, ObjectKey};
use tokio::sync::Mutex;

use super::client::BucketClient;
use super::protocol::error::is_permission_denied;
use super::read::Reader;
use super::write::{Writer, delete};
use crate::bucket::{BucketError, Condition, Content, Etag, Labels, ServerBehavior};

/// How often a probe runs if another node's probe interferes.
const MAX_ATTEMPTS: usize = 3;
/// The longest name of a probe object, without its folder.
const MAX_NAME_LEN: usize = 32;
/// How many of a key's parent folders are tried.
const MAX_FOLDERS: usize = 8;

/// The locks that let one task at a time run each probe.
#[derive(Debug, Default)]
pub(super) struct ProbeState {
    /// Whether keys of each shape are stored unchanged.
    key_shapes: Mutex<HashMap<keys::KeyShape, bool>>,
    metadata: Mutex<()>,
    nesting: Mutex<()>,
}

/// Runs the probes, and checks keys against their results.
pub(super) struct Prober<'a> {
    pub(super) writer: Writer<'a>,
    pub(super) state: &'a ProbeState,
}

impl<'a> Prober<'a> {
    fn client(&self) -> &'a BucketClient {
        self.writer.client
    }

    fn reader(&self) -> Reader<'a> {
        Reader::new(self.client())
    }

    /// Returns a field of the detected behavior. While it is unknown, one caller at a time runs the probe.
    async fn once(
        &self,
        lock: &Mutex<()>,
        field: fn(&mut ServerBehavior) -> &mut Option<bool>,
        probe: impl Future<Output = Result<bool, BucketError>>,
    ) -> Result<bool, BucketError> {
        let _probing = lock.lock().await;
        let known = *field(&mut self.client().detected.behavior());
        let value = match known {
            Some(value) => value,
            None => probe.await?,
        };
        *field(&mut self.client().detected.behavior()) = Some(value);
        Ok(value)
    }

    async fn write(&self, key: &ObjectKey, labels: &Labels, condition: &Condition) -> Result<Etag, BucketError> {
        // Boxed, because the future of every write contains a probe's.
        Ok(Box::pin(self.writer.put(key, Content::from_bytes("1".into()), labels, condition)).await?.what)
    }

    async fn remove(&self, key: &ObjectKey) {
        if let Err(error) = delete::delete(self.client(), key).boxed().await {
            tracing::debug!(bucket = self.client().name, %key, %error, "failed to delete probe object");
        }
    }
}

/// Runs a probe directly below the bucket's prefix, or else in the first of a key's parent folders where the policy
/// allows it.
async fn in_allowed_folder<F>(prefix: &str, key: &ObjectKey, probe: impl Fn(String) -> F) -> Result<bool, BucketError>
where
    F: Future<Output = Result<bool, BucketError>>,
{
    // Only a whole path segment is recognized as a probe.
    let root = if prefix.is_empty() || prefix.ends_with('/') { prefix.to_owned() } else { format!("{prefix}/") };
    let mut result = probe(root.clone()).await;
    for folder in folders(key).filter(|folder| folder.starts_with(prefix) && *folder != root) {
        if !result.as_ref().is_err_and(is_permission_denied) {
            break;
        }
        result = probe(folder).await;
    }
    result
}

/// A key's parent folders, from the top.
fn folders(key: &ObjectKey) -> impl Iterator<Item = String> {
    let (folder, _) = key.as_str().rsplit_once('/').unwrap_or_default();
    let parts = folder.split(['/', '\\']).filter(|part| !part.is_empty()).take(MAX_FOLDERS);
    let folders = parts.scan(String::new(), |path, part| {
        *path = format!("{path}{part}/");
        Some(path.clone())
    });
    folders.take_while(|path| path.len() + MAX_NAME_LEN <= MAX_KEY_LEN)
}

fn key_of(text: String) -> Result<ObjectKey, BucketError> {
    ObjectKey::new(text).map_err(|error| BucketError::Unsuitable(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fallback_folders_are_the_parents_of_the_key() {
        let of = |key: &str| folders(&ObjectKey::new(key).unwrap()).collect::<Vec<_>>();
        assert_eq!(of("k"), Vec::<String>::new());
        assert_eq!(of("//"), Vec::<String>::new());
        assert_eq!(of("/a//b\\c/k"), ["a/", "a/b/", "a/b/c/"]);
        assert_eq!(of("a/"), ["a/"]);
        assert_eq!(of(&("d/".repeat(511) + "d")).len(), MAX_FOLDERS);
        assert_eq!(of(&format!("a/{}/k", "b".repeat(1000))), ["a/"]);
    }
}
