//! Detects a corrupt read of an object that is about to be published, by comparing the content's MD5 with its ETag.
//! Otherwise a transient fault of a server, disk or proxy would be signed, and replicated as verified content.
//!
//! Some ETags look like an MD5 and are not, on some servers or for encrypted objects. So a mismatch counts only in a
//! bucket where another ETag has matched, and content that is unchanged a minute later is accepted.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::BlobHash;
use tokio::time::Instant;

/// How long content must be unchanged to be accepted despite a mismatch.
const STABLE_PERIOD: Duration = Duration::from_secs(60);
/// The most mismatches that are tracked per bucket. Further ones are accepted.
const MAX_MISMATCHES: usize = 1000;

/// By bucket name.
#[derive(Debug, Default)]
pub struct EtagChecks(Mutex<HashMap<String, BucketState>>);

#[derive(Debug, Default)]
struct BucketState {
    /// An ETag of this bucket has been the MD5 of its content.
    has_md5_etags: bool,
    /// The versions whose ETags do not match, each with its content hash and the time of its first read.
    mismatches: HashMap<String, (BlobHash, Instant)>,
}

impl EtagChecks {
    /// Whether to accept a read. `version` names the key and the ETag. `md5_matches` is `None` if the ETag is no MD5.
    pub fn accepts(
        &self,
        bucket: &str,
        version: &str,
        content: BlobHash,
        md5_matches: Option<bool>,
        now: Instant,
    ) -> bool {
        let Some(md5_matches) = md5_matches else { return true };
        let mut all = self.0.lock();
        let state = all.entry(bucket.to_owned()).or_default();
        if md5_matches {
            state.has_md5_etags = true;
            state.mismatches.remove(version);
            return true;
        }
        if !state.has_md5_etags {
            return true;
        }
        match state.mismatches.get(version) {
            Some((before, since)) if *before == content => {
                let is_stable = now.saturating_duration_since(*since) >= STABLE_PERIOD;
                if is_stable {
                    state.mismatches.remove(version);
                }
                is_stable
            }
            None if state.mismatches.len() >= MAX_MISMATCHES => true,
            _ => {
                state.mismatches.insert(version.to_owned(), (content, now));
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_etag_mismatch_is_accepted_once_the_content_is_stable() {
        let checksums = EtagChecks::default();
        let start = Instant::now();
        let accepts = |seconds: u64, version, fill, md5_matches| {
            let now = start + Duration::from_secs(seconds);
            checksums.accepts("b", version, BlobHash::from_bytes([fill; 32]), md5_matches, now)
        };
        assert!(accepts(0, "a 1", 1, None));
        assert!(accepts(0, "a 1", 1, Some(false)), "its ETags may not be MD5s");
        assert!(accepts(0, "a 2", 2, Some(true)));
        assert!(!accepts(0, "a 3", 3, Some(false)));
        assert!(!accepts(50, "a 3", 4, Some(false)), "the content differs between reads");
        assert!(!accepts(100, "a 3", 4, Some(false)));
        assert!(accepts(110, "a 3", 4, Some(false)));
        assert!(checksums.accepts("other", "a 3", BlobHash::from_bytes([3; 32]), Some(false), start));
    }
}
