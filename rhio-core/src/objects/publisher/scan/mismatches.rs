//! Tracks objects whose listed version differs from the one that the server returns, so that they are read once instead
//! of after every listing.
//!
//! Only the mtime reveals a rewrite with the same content, which may have changed the attributes. But some servers
//! report the response time as the mtime, so a new mtime counts only once it is stable.

use std::collections::BTreeMap;

use super::ScannedObject;
use crate::object::ObjectKey;

/// How long an mtime must stay the same to be trusted. S3 reports whole seconds.
pub(super) const MTIME_STABLE_MS: u64 = 2_000;

/// A difference between an object's listed and served versions.
#[derive(Debug)]
struct Mismatch {
    listed: ScannedObject,
    /// The served version; `None` if only its mtime differed.
    served: Option<String>,
    /// The same mismatch occurred twice, which rules out a concurrent write.
    confirmed: bool,
    /// The last listed mtime, and when it was first seen.
    mtime: (u64, u64),
}

#[derive(Debug, Default)]
pub(super) struct Mismatches(BTreeMap<ObjectKey, Mismatch>);

impl Mismatches {
    /// Compares a listed version with the served size, mtime and ETag. Returns whether that confirms a mismatch.
    pub fn compare(&mut self, listed: &ScannedObject, served: (u64, u64, &str)) -> bool {
        let (size, modified, etag) = served;
        if (listed.size, listed.modified, listed.etag.as_str()) == (size, modified, etag) {
            self.0.remove(&listed.key);
            return false;
        }
        let is_like = (listed.size, listed.etag.as_str()) == (size, etag);
        let served = (!is_like).then(|| format!("{size} {modified} {etag}"));
        let is_repeat = |mismatch: &Mismatch| {
            mismatch.served == served && (mismatch.listed == *listed || (is_like && mismatch.listed.is_like(listed)))
        };
        let confirmed = self.0.get(&listed.key).is_some_and(is_repeat);
        let mismatch = Mismatch { listed: listed.clone(), served, confirmed, mtime: (listed.modified, 0) };
        self.0.insert(listed.key.clone(), mismatch);
        confirmed
    }

    /// Whether the object's last comparison found a mismatch.
    pub fn has(&self, key: &ObjectKey) -> bool {
        self.0.contains_key(key)
    }

    /// Whether a confirmed mismatch accounts for this listed version, so that it need not be read.
    pub fn explains(&mut self, listed: &ScannedObject, now_ms: u64) -> bool {
        let Some(mismatch) = self.0.get_mut(&listed.key).filter(|mismatch| mismatch.confirmed) else { return false };
        if mismatch.listed == *listed {
            return true;
        }
        if mismatch.served.is_some() || !mismatch.listed.is_like(listed) {
            return false;
        }
        if mismatch.mtime.0 != listed.modified {
            mismatch.mtime = (listed.modified, now_ms);
        }
        now_ms < mismatch.mtime.1.saturating_add(MTIME_STABLE_MS)
    }

    pub fn clear(&mut self, key: &ObjectKey) {
        self.0.remove(key);
    }

    /// The first key with a confirmed mismatch, and the number of such keys.
    pub fn first(&self) -> Option<(&ObjectKey, usize)> {
        let mut confirmed = self.0.iter().filter(|(_, mismatch)| mismatch.confirmed);
        let (first, _) = confirmed.next()?;
        Some((first, 1 + confirmed.count()))
    }
}
