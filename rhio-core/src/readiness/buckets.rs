//! The differences between a standby's bucket and its source that `rhio verify` excuses and a move does not.

use std::fmt;

use thiserror::Error;

/// How many keys an error names.
const MAX_NAMED: usize = 10;

/// A count of keys, and the first of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySample {
    pub count: u64,
    first: Vec<String>,
}

impl KeySample {
    pub fn add(&mut self, key: String) {
        self.count += 1;
        if self.first.len() < MAX_NAMED {
            self.first.push(key);
        }
    }
}

impl fmt::Display for KeySample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, such as '{}'", self.count, self.first.join("', '"))
    }
}

#[derive(Clone, Debug, Default)]
pub struct BucketGaps {
    /// Replicas that `deletes: keep` retains.
    pub kept: KeySample,
    /// Objects that this site has written and publishes, and whose replica the source lacks.
    pub not_at_source: KeySample,
    pub other_tags: KeySample,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BucketGap {
    #[error(
        "this site keeps objects that the source has deleted ({0}); delete them here, and set 'deletes: follow' for later \
         ones"
    )]
    Kept(KeySample),
    #[error(
        "the source lacks objects that this site wrote ({0}); to keep them, run `rhio resync` there; if they were \
         deleted on purpose, delete them here too, with `rhio confirm-deletes` if they are held"
    )]
    NotAtSource(KeySample),
    #[error(
        "objects have other tags at the source (at least {0}); set the same tags at both sites, or leave the bucket out \
         of 'remote_bucket'"
    )]
    OtherTags(KeySample),
}

impl BucketGaps {
    pub fn check(self) -> Result<(), BucketGap> {
        if self.kept.count > 0 {
            Err(BucketGap::Kept(self.kept))
        } else if self.not_at_source.count > 0 {
            Err(BucketGap::NotAtSource(self.not_at_source))
        } else if self.other_tags.count > 0 {
            Err(BucketGap::OtherTags(self.other_tags))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_counts_all_keys_and_names_the_first() {
        let mut gaps = BucketGaps::default();
        assert_eq!(gaps.clone().check(), Ok(()));
        (0..12).for_each(|key| gaps.not_at_source.add(key.to_string()));
        let error = gaps.check().unwrap_err().to_string();
        assert!(error.contains("(12, such as '0', '1', ") && error.contains("'9');"), "{error}");
    }
}
