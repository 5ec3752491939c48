//! Decides whether a read that does not match the server's checksum is corrupt. Otherwise a transient fault of a server,
//! disk or proxy would be signed, and replicated as verified content.
//!
//! Some ETags look like an MD5 and are not, on some servers or for encrypted objects. So a mismatch does not count in a
//! bucket where only mismatches were seen, and content that is unchanged a minute later is accepted.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::BlobHash;
use tokio::time::Instant;

/// How long content must be unchanged to be accepted despite a mismatch.
const STABLE_PERIOD: Duration = Duration::from_secs(60);
/// The most mismatches that are tracked per bucket.
const MAX_MISMATCHES: usize = 10_000;

/// What a bucket's ETags are, of those that look like an MD5.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EtagKind {
    /// Two objects have not matched theirs, and none has.
    Opaque,
    /// One has been the MD5 of its content.
    Md5,
}

/// What to do with a read that does not match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Reject,
    /// Reads a minute apart have returned this content.
    Accept,
    /// It cannot be tracked, so a second read decides at once.
    ReadAgain,
}

/// By bucket name.
#[derive(Debug, Default)]
pub struct ChecksumHistory(Mutex<HashMap<String, BucketState>>);

#[derive(Debug, Default)]
struct BucketState {
    etags: Option<EtagKind>,
    /// The versions that do not match, each with its content hash and the time of its first read.
    mismatches: HashMap<String, (BlobHash, Instant)>,
}

impl ChecksumHistory {
    pub fn etag_kind(&self, bucket: &str) -> Option<EtagKind> {
        self.0.lock().get(bucket)?.etags
    }

    /// [`EtagKind::Md5`] is final.
    pub fn set_etag_kind(&self, bucket: &str, kind: EtagKind) {
        let mut all = self.0.lock();
        let state = all.entry(bucket.to_owned()).or_default();
        state.etags = state.etags.max(Some(kind));
    }

    /// `version` names the key and the ETag.
    pub fn on_match(&self, bucket: &str, version: &str) {
        if let Some(state) = self.0.lock().get_mut(bucket) {
            state.mismatches.remove(version);
        }
    }

    pub fn on_mismatch(&self, bucket: &str, version: &str, content: BlobHash, now: Instant) -> Verdict {
        let mut all = self.0.lock();
        let mismatches = &mut all.entry(bucket.to_owned()).or_default().mismatches;
        match mismatches.get(version) {
            Some((before, since)) if *before == content => {
                if now.saturating_duration_since(*since) < STABLE_PERIOD {
                    return Verdict::Reject;
                }
                mismatches.remove(version);
                Verdict::Accept
            }
            None if mismatches.len() >= MAX_MISMATCHES => Verdict::ReadAgain,
            _ => {
                mismatches.insert(version.to_owned(), (content, now));
                Verdict::Reject
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mismatch_is_accepted_once_the_content_is_stable() {
        let history = ChecksumHistory::default();
        let start = Instant::now();
        let verdict = |seconds: u64, version: &str, fill| {
            history.on_mismatch("b", version, BlobHash::from_bytes([fill; 32]), start + Duration::from_secs(seconds))
        };
        assert_eq!(verdict(0, "a 3", 3), Verdict::Reject);
        assert_eq!(verdict(50, "a 3", 4), Verdict::Reject, "the content differs between reads");
        assert_eq!(verdict(100, "a 3", 4), Verdict::Reject);
        assert_eq!(verdict(110, "a 3", 4), Verdict::Accept);
        assert!((0..MAX_MISMATCHES).all(|number| verdict(110, &number.to_string(), 1) == Verdict::Reject));
        assert_eq!(verdict(110, "a 4", 1), Verdict::ReadAgain);
    }

    #[test]
    fn one_match_shows_that_a_buckets_etags_are_md5s() {
        let history = ChecksumHistory::default();
        for kind in [EtagKind::Opaque, EtagKind::Md5, EtagKind::Opaque] {
            history.set_etag_kind("b", kind);
        }
        assert_eq!(history.etag_kind("b"), Some(EtagKind::Md5));
        assert_eq!(history.etag_kind("other"), None);
    }
}
