//! Detects how an S3 server deviates from S3, with probes: test writes of one-byte objects. Each probe runs once, when
//! a write first depends on its result. Where deletes are denied a probe object stays, so each probe has one fixed key
//! that the next run overwrites.
//!
//! *Normalized keys.* Servers that are backed by a file system store `a//b`, `/a` or `a\\b` as `a/b` or `a`, so one
//! object would replace another. Before the first key of such a shape is written, a probe of the same shape is written,
//! and requested under its normalized key.
//!
//! *Metadata that survives an overwrite without metadata.* rhio recognizes the objects that it has written by their
//! metadata, so on such a server it could mistake an application's overwrite for its own copy.
//!
//! *Objects that hide those below their key.* Of `d` and `d/e`, some servers keep both and some reject the second.
//! MinIO accepts both, but omits `d/e` from listings while `d` exists. On such a server the client rejects the second.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::SystemTime;

use futures_util::FutureExt as _;
use rhio_core::object::{Attributes, MAX_KEY_LEN, ObjectKey};
use tokio::sync::Mutex;

use super::client::BucketClient;
use super::protocol::PROBE_PREFIX;
use super::protocol::error::is_permission_denied;
use super::read::{Reader, lookup};
use super::write::{Writer, delete};
use crate::bucket::{BucketError, Condition, Content, Etag, ObjectMetadata, ServerBehavior};

/// How often a probe runs if another node's probe interferes.
const MAX_ATTEMPTS: usize = 3;
/// The longest name of a probe object, without its folder.
const MAX_NAME_LEN: usize = 32;
/// How many of a key's parent folders are tried.
const MAX_FOLDERS: usize = 8;
/// The metadata that only the first of two writes has.
const TEST_ATTRIBUTE: &str = "x-amz-meta-probe";

/// The locks that let one task at a time run each probe.
#[derive(Debug, Default)]
pub(super) struct ProbeState {
    /// Whether keys of each shape are stored unchanged.
    key_shapes: Mutex<HashMap<KeyShape, bool>>,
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
        let value = if let Some(value) = known { value } else { probe.await? };
        *field(&mut self.client().detected.behavior()) = Some(value);
        Ok(value)
    }

    async fn write(
        &self,
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        condition: &Condition,
    ) -> Result<Etag, BucketError> {
        // Boxed, because the future of every write contains a probe's.
        Ok(Box::pin(self.writer.put(key, Content::from_bytes("1".into()), metadata, condition)).await?.what)
    }

    async fn remove(&self, key: &ObjectKey) {
        if let Err(error) = delete::delete(self.client(), key).boxed().await {
            tracing::debug!(bucket = self.client().name, %key, %error, "failed to delete probe object");
        }
    }

    /// Fails for a key that the server would store under another one.
    pub(crate) async fn reject_normalized(&self, key: &ObjectKey, len: u64) -> Result<(), BucketError> {
        let Some(shape) = KeyShape::of(key.as_str(), len) else { return Ok(()) };
        let mut shapes = self.state.key_shapes.lock().await;
        if let Entry::Vacant(unknown) = shapes.entry(shape) {
            unknown.insert(
                in_allowed_folder(&self.client().prefix, key, |folder| is_preserved(self, shape, folder)).await?,
            );
            self.client().detected.behavior().normalizes_keys = Some(shapes.values().any(|is_preserved| !is_preserved));
        }
        if shapes.get(&shape) == Some(&true) {
            return Ok(());
        }
        Err(BucketError::Unsuitable(format!("the server normalizes this key to '{}'", normalized(key.as_str()))))
    }

    /// Whether metadata survives an overwrite. While the probe fails, as in a full bucket, the answer is `true`: the
    /// caller then verifies an object's content instead of trusting its metadata, and can still delete it.
    pub(crate) async fn keeps_stale_metadata(&self, key: &ObjectKey) -> bool {
        let probe = in_allowed_folder(&self.client().prefix, key, |folder| probe_metadata(self, folder));
        let result = self.once(&self.state.metadata, |server| &mut server.keeps_stale_metadata, probe).await;
        result.unwrap_or_else(|error| {
            tracing::debug!(bucket = self.client().name, %error, "failed to probe whether the bucket preserves metadata");
            true
        })
    }

    /// Fails if an object under this key would be hidden, or would hide another.
    pub(crate) async fn reject_hidden(&self, key: &ObjectKey) -> Result<(), BucketError> {
        let probing = async {
            match in_allowed_folder(&self.client().prefix, key, |folder| probe_nesting(self, folder)).await {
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

/// Runs a probe directly below the bucket's prefix, or else in the first of a key's parent folders where the policy
/// allows it.
pub(super) async fn in_allowed_folder<F>(
    prefix: &str,
    key: &ObjectKey,
    probe: impl Fn(String) -> F,
) -> Result<bool, BucketError>
where
    F: Future<Output = Result<bool, BucketError>>,
{
    let root = root_folder(prefix);
    let mut result = probe(root.clone()).await;
    for folder in folders(key).filter(|folder| folder.starts_with(prefix) && *folder != root) {
        if !result.as_ref().is_err_and(is_permission_denied) {
            break;
        }
        result = probe(folder).await;
    }
    result
}

/// The folder for probes directly below a prefix.
pub(super) fn root_folder(prefix: &str) -> String {
    // Only a whole path segment is recognized as a probe. The prefix itself may be no folder: it can be an object's key, or
    // end in a `.` segment.
    if prefix.is_empty() || prefix.ends_with('/') { prefix.to_owned() } else { format!("{prefix}_/") }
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

/// What a server may normalize in a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct KeyShape {
    doubled: bool,
    leading: bool,
    backslash: bool,
    trailing: bool,
}

impl KeyShape {
    /// `None` for an ordinary key, and for a folder marker, which every server supports.
    fn of(key: &str, len: u64) -> Option<Self> {
        let shape = Self {
            doubled: key.contains("//"),
            leading: key.starts_with('/'),
            backslash: key.contains('\\'),
            trailing: key.ends_with('/') && len > 0,
        };
        (shape != Self::default()).then_some(shape)
    }

    /// The probe key of this shape in a folder. No probe key is a parent folder of another.
    fn probe(self, folder: &str) -> String {
        let mut name = format!("{PROBE_PREFIX}-");
        for (is, letter) in [(self.doubled, 'd'), (self.leading, 'l'), (self.backslash, 'b'), (self.trailing, 't')] {
            name.extend(is.then_some(letter));
        }
        let leading = if self.leading && !folder.starts_with('/') { "/" } else { "" };
        let backslash = if self.backslash { "\\k" } else { "" };
        let end = match (self.doubled, self.trailing) {
            (true, true) => "//",
            (true, false) => "//k",
            (false, true) => "/",
            (false, false) => "",
        };
        format!("{leading}{folder}{name}{backslash}{end}")
    }
}

/// The key under which a server that is backed by a file system stores it.
fn normalized(key: &str) -> String {
    let key = key.replace('\\', "/");
    key.split('/').filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
}

async fn is_preserved(prober: &Prober<'_>, shape: KeyShape, folder: String) -> Result<bool, BucketError> {
    let probe = key_of(shape.probe(&folder))?;
    let normalized = key_of(normalized(probe.as_str()))?;
    // rhio's origin metadata, a content hash and an author's key (all zeros here), keeps the probe from being
    // replicated. A unique hash distinguishes it from another node's probe.
    let seed = format!("{:?}", (std::process::id(), SystemTime::now()));
    let hash = blake3::hash(seed.as_bytes()).to_hex().to_string();
    let metadata = ObjectMetadata::of_author(Attributes::default(), hash, "0".repeat(64));
    for _ in 0..MAX_ATTEMPTS {
        prober.write(&probe, &metadata, &Condition::None).await?;
        let is_normalized = prober.reader().head_boxed(&normalized).await?.is_some();
        let stored = Box::pin(prober.reader().stat(&probe)).await?;
        prober.remove(&probe).await;
        match stored {
            _ if is_normalized => return Ok(false),
            // A server may drop the metadata.
            Some(object) if object.origin.is_none() || object.origin == metadata.origin => return Ok(object.size == 1),
            // Another node is probing too.
            _ => {}
        }
    }
    Err(prober.client().unavailable(format!("probe object '{probe}' was not stored as written")))
}

async fn probe_metadata(prober: &Prober<'_>, folder: String) -> Result<bool, BucketError> {
    let probe = key_of(format!("{folder}{PROBE_PREFIX}"))?;
    let with_attribute = ObjectMetadata {
        attributes: Attributes::keep([(TEST_ATTRIBUTE.to_owned(), "1".to_owned())]),
        ..ObjectMetadata::default()
    };
    for _ in 0..MAX_ATTEMPTS {
        let first = match prober.write(&probe, &with_attribute, &Condition::None).await {
            // Nothing can be overwritten in this bucket.
            Err(BucketError::Retained(_)) => return Ok(false),
            written => written?,
        };
        // No metadata at all: a server may replace all of it as soon as there is any.
        match prober.write(&probe, &ObjectMetadata::default(), &Condition::Is(first)).await {
            Err(BucketError::Retained(_)) => return Ok(false),
            // Another node's probe has deleted it.
            Err(BucketError::Conflict | BucketError::Changed) => continue,
            written => written?,
        };
        let stored = prober.reader().head_boxed(&probe).await?;
        prober.remove(&probe).await;
        if let Some(object) = stored {
            return Ok(object.attributes.get(TEST_ATTRIBUTE).is_some());
        }
    }
    Err(prober.client().unavailable(format!("probe object '{probe}' was not stored as written")))
}

async fn probe_nesting(prober: &Prober<'_>, folder: String) -> Result<bool, BucketError> {
    let parent = key_of(format!("{folder}{PROBE_PREFIX}-n"))?;
    let child = key_of(format!("{parent}/k"))?;
    prober.write(&parent, &ObjectMetadata::default(), &Condition::None).await?;
    let is_hidden = async {
        prober.write(&child, &ObjectMetadata::default(), &Condition::None).await?;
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
        match prober.reader().head_boxed(&parent).await {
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

#[cfg(test)]
mod tests {

    use super::*;
    use crate::bucket::s3::protocol::is_probe_key;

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

    #[test]
    fn only_ambiguous_keys_are_probed() {
        for key in ["a", "a/b", "a/", ".a", "a.", "\u{e9} +%", "a/.../b"] {
            assert_eq!(KeyShape::of(key, 0), None, "{key}");
        }
        assert_eq!(KeyShape::of("a/", 1), Some(KeyShape { trailing: true, ..KeyShape::default() }));
        for (key, other) in [("a//b", "a/b"), ("/a", "a"), ("x\\y", "x/y"), ("a/b//", "a/b"), ("//", "")] {
            assert_eq!(normalized(key), other);
        }
    }

    #[test]
    fn each_shape_has_its_own_probe_key() {
        let mut names = std::collections::BTreeSet::new();
        for bits in 1..16 {
            let [doubled, leading, backslash, trailing] = [1, 2, 4, 8].map(|bit| bits & bit > 0);
            let shape = KeyShape { doubled, leading, backslash, trailing };
            for folder in ["", "a/b/"] {
                let probe = shape.probe(folder);
                assert_eq!(KeyShape::of(&probe, 1), Some(shape), "{probe}");
                assert!(probe.len() - folder.len() <= MAX_NAME_LEN && normalized(&probe) != probe, "{probe}");
                assert!(
                    [&probe, &normalized(&probe)]
                        .iter()
                        .all(|key| is_probe_key(&ObjectKey::new(key.as_str()).unwrap()))
                );
                // None is a folder of another one's.
                names.insert(
                    normalized(&probe).split('/').find(|name| name.starts_with(PROBE_PREFIX)).unwrap().to_owned(),
                );
            }
        }
        assert_eq!(names.len(), 15);
    }
}
