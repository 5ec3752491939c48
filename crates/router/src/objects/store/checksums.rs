//! Whether an object was read as its bucket has it. Most servers name a version by the MD5 of its content. What a server, a
//! disk or a proxy gives wrongly for a moment would be signed otherwise, and then everybody would have it, verified.
//!
//! Some name a version by another sum that looks the same, all of them or those of some objects (encrypted ones, say). So a
//! name that does not fit says something only in a bucket where another did; and content that is the same a minute later is
//! what the bucket has.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::BlobHash;
use tokio::time::Instant;

/// How long content must stay the same before it is taken against the name of its version.
const SURE: Duration = Duration::from_secs(60);
/// Objects of one bucket that are doubted; any further one is believed.
const MAX_DOUBTED: usize = 1000;

/// What is known of each bucket.
#[derive(Debug, Default)]
pub struct Checksums(Mutex<HashMap<String, Known>>);

#[derive(Debug, Default)]
struct Known {
    /// A name was the sum of its content.
    has_fitted: bool,
    /// Versions whose names do not fit: their content, and when it was read first.
    doubted: HashMap<String, (BlobHash, Instant)>,
}

impl Checksums {
    /// Whether content is to be believed. `version` names key and version; `fits`: whether that is the content's sum, where it
    /// looks like one.
    pub fn believes(
        &self,
        (bucket, version): (&str, &str),
        content: BlobHash,
        fits: Option<bool>,
        now: Instant,
    ) -> bool {
        let Some(fits) = fits else { return true };
        let mut all = self.0.lock();
        let known = all.entry(bucket.to_owned()).or_default();
        if fits {
            known.has_fitted = true;
            known.doubted.remove(version);
            return true;
        }
        if !known.has_fitted {
            return true;
        }
        match known.doubted.get(version) {
            Some((before, since)) if *before == content => {
                let is_sure = now.saturating_duration_since(*since) >= SURE;
                if is_sure {
                    known.doubted.remove(version);
                }
                is_sure
            }
            None if known.doubted.len() >= MAX_DOUBTED => true,
            _ => {
                known.doubted.insert(version.to_owned(), (content, now));
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_that_does_not_fit_its_name_is_believed_when_it_stays_the_same() {
        let (sums, begun) = (Checksums::default(), Instant::now());
        let believes = |seconds: u64, version, fill, fits| {
            let now = begun + Duration::from_secs(seconds);
            sums.believes(("b", version), BlobHash::from_bytes([fill; 32]), fits, now)
        };
        assert!(believes(0, "a 1", 1, None));
        assert!(believes(0, "a 1", 1, Some(false)), "its names may never be sums");
        assert!(believes(0, "a 2", 2, Some(true)));
        assert!(!believes(0, "a 3", 3, Some(false)));
        assert!(!believes(50, "a 3", 4, Some(false)), "another each time");
        assert!(!believes(100, "a 3", 4, Some(false)));
        assert!(believes(110, "a 3", 4, Some(false)));
        assert!(sums.believes(("other", "a 3"), BlobHash::from_bytes([3; 32]), Some(false), begun));
    }
}
