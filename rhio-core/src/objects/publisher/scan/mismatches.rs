//! Objects of which a bucket lists another version than it gives. Each is read once; who reads it whenever it is listed would
//! read it for ever.
//!
//! So would who believes every time. Only its time tells that an object was written again with the same content, perhaps with
//! other attributes. But some servers give the time of each answer as the object's. So such a time counts when it stands still.

use std::collections::BTreeMap;

use super::ScannedObject;
use crate::object::ObjectKey;

/// How long a time stands still until it counts, in milliseconds: S3 tells whole seconds.
pub(super) const STILL: u64 = 2_000;

/// One of them.
#[derive(Debug)]
struct Odd {
    listed: ScannedObject,
    /// What was given instead; `None` when only its time was another.
    given: Option<String>,
    /// It was so twice: no change in between.
    sure: bool,
    /// The last time that was told, and since when.
    time: (u64, u64),
}

/// All of a bucket.
#[derive(Debug, Default)]
pub(super) struct Oddities(BTreeMap<ObjectKey, Odd>);

impl Oddities {
    /// Compares what was listed with what is given: size, time and name of the version. Returns whether they differ for
    /// certain.
    pub fn compare(&mut self, listed: &ScannedObject, (size, modified, etag): (u64, u64, &str)) -> bool {
        if (listed.size, listed.modified, listed.etag.as_str()) == (size, modified, etag) {
            self.0.remove(&listed.key);
            return false;
        }
        let is_like = (listed.size, listed.etag.as_str()) == (size, etag);
        let given = (!is_like).then(|| format!("{size} {modified} {etag}"));
        let is_again =
            |odd: &Odd| odd.given == given && (odd.listed == *listed || (is_like && odd.listed.is_like(listed)));
        let sure = self.0.get(&listed.key).is_some_and(is_again);
        self.0.insert(listed.key.clone(), Odd { listed: listed.clone(), given, sure, time: (listed.modified, 0) });
        sure
    }

    /// Whether something was odd about an object when it was looked at last.
    pub fn has(&self, key: &ObjectKey) -> bool {
        self.0.contains_key(key)
    }

    /// Whether there is no point in reading what was listed.
    pub fn is_sure(&mut self, listed: &ScannedObject, now_ms: u64) -> bool {
        let Some(odd) = self.0.get_mut(&listed.key).filter(|odd| odd.sure) else { return false };
        if odd.listed == *listed {
            return true;
        }
        if odd.given.is_some() || !odd.listed.is_like(listed) {
            return false;
        }
        if odd.time.0 != listed.modified {
            odd.time = (listed.modified, now_ms);
        }
        now_ms < odd.time.1.saturating_add(STILL)
    }

    /// It is listed as it is, or gone.
    pub fn clear(&mut self, key: &ObjectKey) {
        self.0.remove(key);
    }

    /// One that is odd for certain, and how many there are.
    pub fn first(&self) -> Option<(&ObjectKey, usize)> {
        let mut sure = self.0.iter().filter(|(_, odd)| odd.sure);
        let (first, _) = sure.next()?;
        Some((first, 1 + sure.count()))
    }
}
