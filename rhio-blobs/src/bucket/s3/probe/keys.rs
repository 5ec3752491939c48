//! Detects whether a server normalizes keys.
//!
//! Servers that are backed by a file system store `a//b`, `/a` or `a\\b` as `a/b` or `a`, so one object would replace another.
//! Before the first key of such a shape is written, a one-byte test object (a probe) of the same shape is written,
//! and requested under its normalized key.

use std::collections::hash_map::Entry;
use std::time::SystemTime;

use rhio_core::object::{Attributes, ObjectKey};

use super::{MAX_ATTEMPTS, Prober, in_allowed_folder, key_of};
use crate::bucket::s3::protocol::PROBE_PREFIX;
use crate::bucket::{BucketError, Condition, Labels};

/// What a server may normalize in a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct KeyShape {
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

impl Prober<'_> {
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
}

async fn is_preserved(prober: &Prober<'_>, shape: KeyShape, folder: String) -> Result<bool, BucketError> {
    let probe = key_of(shape.probe(&folder))?;
    let normalized = key_of(normalized(probe.as_str()))?;
    // rhio's origin metadata keeps the probe from being replicated, and a unique hash distinguishes it from another
    // node's probe.
    let seed = format!("{:?}", (std::process::id(), SystemTime::now()));
    let hash = blake3::hash(seed.as_bytes()).to_hex().to_string();
    let labels = Labels::of_author(Attributes::default(), hash, "0".repeat(64));
    for _ in 0..MAX_ATTEMPTS {
        prober.write(&probe, &labels, &Condition::None).await?;
        let is_normalized = prober.reader().head_boxed(&normalized).await?.is_some();
        let stored = Box::pin(prober.reader().stat(&probe)).await?;
        prober.remove(&probe).await;
        match stored {
            _ if is_normalized => return Ok(false),
            // A server may drop the metadata.
            Some(object) if object.origin.is_none() || object.origin == labels.origin => return Ok(object.size == 1),
            // Another node is probing too.
            _ => {}
        }
    }
    Err(prober.client().unavailable(format!("probe object '{probe}' was not stored as written")))
}

#[cfg(test)]
mod tests {
    use super::super::MAX_NAME_LEN;
    use super::*;
    use crate::bucket::s3::protocol::is_probe_key;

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
