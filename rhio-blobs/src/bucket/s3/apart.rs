//! Whether a server keeps two keys apart that look alike.
//!
//! Servers that keep objects in folders take `a//b` for `a/b`, `/a` for `a`, and some `a\\b` for `a/b`; of `a/` with
//! content they make `a`, or a folder. Then one object would replace another. So before the first key of such a kind is
//! written, the server is asked: one byte goes under a key like it, is looked for under the plain key, and is removed. What
//! the server did is remembered for the kind.
//!
//! Where nothing may be deleted, such a probe stays. So each question has one key, which is written over by whoever asks it
//! next.

use std::collections::HashMap;
use std::time::SystemTime;

use rhio_core::object::{Attributes, MAX_KEY_LEN, ObjectKey};
use tokio::sync::Mutex;

use super::S3Bucket;
use crate::bucket::{Bucket as _, BucketError, Condition, Content, Denied, Etag, Labels};

/// What the names of all probes begin with.
pub(super) const PROBE: &str = ".rhio-probe";
/// How often a probe is written that somebody else has removed.
pub(super) const TRIES: usize = 3;
/// Bytes that a probe's key has at most, without its folder.
const LONGEST: usize = 32;
/// In how many folders on the way to a key it is tried.
const FOLDERS: usize = 8;

/// What makes a key look like another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Kind {
    doubled: bool,
    leading: bool,
    backslash: bool,
    trailing: bool,
}

/// What servers did with keys of each kind. Held while one is asked about.
#[derive(Debug, Default)]
pub(super) struct Learned(Mutex<HashMap<Kind, bool>>);

impl Kind {
    /// `None` for a key that is like no other. A key that ends with a slash and has no content is a folder's mark, which
    /// every server knows.
    fn of(key: &str, len: u64) -> Option<Self> {
        let kind = Self {
            doubled: key.contains("//"),
            leading: key.starts_with('/'),
            backslash: key.contains('\\'),
            trailing: key.ends_with('/') && len > 0,
        };
        (kind != Self::default()).then_some(kind)
    }

    /// The key of this kind in a folder that it is tried with. None is where another one needs a folder.
    fn probe(self, folder: &str) -> String {
        let mut name = format!("{PROBE}-");
        for (is, letter) in [(self.doubled, 'd'), (self.leading, 'l'), (self.backslash, 'b'), (self.trailing, 't')] {
            name.extend(is.then_some(letter));
        }
        let leading = if self.leading { "/" } else { "" };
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

/// The key that a server with folders takes it for.
fn plain(key: &str) -> String {
    let key = key.replace('\\', "/");
    key.split('/').filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
}

/// The folders on the way to a key, from the top: where a probe goes that [is not allowed](is_forbidden) above.
pub(super) fn folders(key: &ObjectKey) -> impl Iterator<Item = String> {
    let (folder, _) = key.as_str().rsplit_once('/').unwrap_or_default();
    let parts = folder.split(['/', '\\']).filter(|part| !part.is_empty()).take(FOLDERS);
    let folders = parts.scan(String::new(), |path, part| {
        *path = format!("{path}{part}/");
        Some(path.clone())
    });
    folders.take_while(|path| path.len() + LONGEST <= MAX_KEY_LEN)
}

/// Whether a probe may not be written where it was tried.
pub(super) fn is_forbidden(answer: &Result<bool, BucketError>) -> bool {
    matches!(answer, Err(BucketError::Forbidden { why: Denied::Permission | Denied::Unknown, .. }))
}

/// Whether it is a probe, or the plain key of one. Nobody is to publish it, whatever the server has kept of its note.
pub(super) fn is_probe(key: &ObjectKey) -> bool {
    key.as_str().split('/').any(|name| name.starts_with(PROBE))
}

pub(super) fn key_of(text: String) -> Result<ObjectKey, BucketError> {
    ObjectKey::new(text).map_err(|error| BucketError::Unsuitable(error.to_string()))
}

impl S3Bucket {
    /// Fails for a key that this server takes for another one.
    pub(super) async fn check_apart(&self, key: &ObjectKey, len: u64) -> Result<(), BucketError> {
        let Some(kind) = Kind::of(key.as_str(), len) else { return Ok(()) };
        let mut learned = self.learned.0.lock().await;
        let is_apart = match learned.get(&kind) {
            Some(is_apart) => *is_apart,
            None => {
                let mut answer = self.is_apart(kind, "").await;
                for folder in folders(key) {
                    if !is_forbidden(&answer) {
                        break;
                    }
                    answer = self.is_apart(kind, &folder).await;
                }
                *learned.entry(kind).or_insert(answer?)
            }
        };
        match is_apart {
            true => Ok(()),
            false => {
                let other = plain(key.as_str());
                Err(BucketError::Unsuitable(format!("the server normalizes this key to '{other}'")))
            }
        }
    }

    async fn is_apart(&self, kind: Kind, folder: &str) -> Result<bool, BucketError> {
        let probe = key_of(kind.probe(folder))?;
        let plain = key_of(plain(probe.as_str()))?;
        // As if it came from elsewhere, so that nobody publishes it; and known from what others write who ask the same.
        let seed = format!("{:?}", (std::process::id(), SystemTime::now()));
        let hash = blake3::hash(seed.as_bytes()).to_hex().to_string();
        let labels = Labels::of_author(Attributes::default(), hash, "0".repeat(64));
        for _ in 0..TRIES {
            self.write_probe(&probe, &labels, &Condition::None).await?;
            let taken = self.head(&plain).await?.is_some();
            let there = self.look_at(&probe).await?;
            self.remove_probe(&probe).await;
            match there {
                _ if taken => return Ok(false),
                // Where no note is kept, the size must do.
                Some(object) if object.origin.is_none() || object.origin == labels.origin => {
                    return Ok(object.size == 1);
                }
                // Somebody else asks at the same time.
                _ => {}
            }
        }
        Err(self.unavailable(format!("probe object '{probe}' was not stored as written")))
    }

    /// Writes one byte.
    pub(super) async fn write_probe(
        &self,
        probe: &ObjectKey,
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Etag, BucketError> {
        let written = self.put_plainly(probe, Content::from_bytes("1".into()), labels, condition).await;
        written.map(|written| written.what)
    }

    /// Where nothing may be deleted, it stays.
    pub(super) async fn remove_probe(&self, probe: &ObjectKey) {
        if let Err(error) = self.delete(probe).await {
            tracing::debug!(bucket = self.name, key = %probe, %error, "failed to delete probe object");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_look_like_others_are_asked_about() {
        for key in ["a", "a/b", "a/", ".a", "a.", "\u{e9} +%", "a/.../b"] {
            assert_eq!(Kind::of(key, 0), None, "{key}");
        }
        assert_eq!(Kind::of("a/", 1), Some(Kind { trailing: true, ..Kind::default() }));
        for (key, other) in [("a//b", "a/b"), ("/a", "a"), ("x\\y", "x/y"), ("a/b//", "a/b"), ("//", "")] {
            assert_eq!(plain(key), other);
        }
    }

    #[test]
    fn each_kind_has_one_probe_which_is_of_that_kind() {
        let mut names = std::collections::BTreeSet::new();
        for bits in 1..16 {
            let [doubled, leading, backslash, trailing] = [1, 2, 4, 8].map(|bit| bits & bit > 0);
            let kind = Kind { doubled, leading, backslash, trailing };
            for folder in ["", "a/b/"] {
                let probe = kind.probe(folder);
                assert_eq!(Kind::of(&probe, 1), Some(kind), "{probe}");
                assert!(probe.len() - folder.len() <= LONGEST && plain(&probe) != probe, "{probe}");
                assert!([&probe, &plain(&probe)].iter().all(|key| is_probe(&ObjectKey::new(key.as_str()).unwrap())));
                // None is a folder of another one's.
                names.insert(plain(&probe).split('/').find(|name| name.starts_with(PROBE)).unwrap().to_owned());
            }
        }
        assert_eq!(names.len(), 15);
    }

    #[test]
    fn a_probe_that_is_not_allowed_goes_nearer_to_the_key() {
        let of = |key: &str| folders(&ObjectKey::new(key).unwrap()).collect::<Vec<_>>();
        assert_eq!(of("k"), Vec::<String>::new());
        assert_eq!(of("//"), Vec::<String>::new());
        assert_eq!(of("/a//b\\c/k"), ["a/", "a/b/", "a/b/c/"]);
        assert_eq!(of("a/"), ["a/"]);
        assert_eq!(of(&("d/".repeat(511) + "d")).len(), FOLDERS);
        assert_eq!(of(&format!("a/{}/k", "b".repeat(1000))), ["a/"]);
    }
}
