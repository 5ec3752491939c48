//! Judges the objects of a standby's bucket that the source's catalog does not list. A move must not undo their deletion.

use thiserror::Error;

/// How many keys an error names.
const MAX_NAMED: usize = 10;

#[derive(Clone, Debug, Default)]
pub struct Unlisted {
    /// Replicas that `deletes: keep` retains.
    pub kept: u64,
    first_kept: Vec<String>,
    /// Objects that this site has written and publishes.
    pub originals: u64,
    /// Replicas of any node's objects in the source's bucket. `None` if the source does not report them.
    pub replicas_at_source: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Leftover {
    #[error(
        "this site keeps objects that the source has deleted ({count}, such as '{}'); delete them here, and set 'deletes: \
         follow' for later ones",
        .first.join("', '")
    )]
    Kept { count: u64, first: Vec<String> },
    #[error(
        "the source lacks objects that this site wrote ({0}); `rhio verify` there names them; delete them here too, or run \
         `rhio resync` there"
    )]
    NotAtSource(u64),
    #[error("the author's release does not count its replicas; upgrade it")]
    Uncounted,
}

impl Unlisted {
    pub fn add_kept(&mut self, key: String) {
        self.kept += 1;
        if self.first_kept.len() < MAX_NAMED {
            self.first_kept.push(key);
        }
    }

    pub fn check(self) -> Result<(), Leftover> {
        match self.replicas_at_source {
            _ if self.kept > 0 => Err(Leftover::Kept { count: self.kept, first: self.first_kept }),
            None if self.originals > 0 => Err(Leftover::Uncounted),
            Some(replicas) if replicas < self.originals => Err(Leftover::NotAtSource(self.originals - replicas)),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_original_needs_a_replica_at_the_source() {
        let check =
            |originals, replicas_at_source| Unlisted { originals, replicas_at_source, ..Unlisted::default() }.check();
        assert_eq!(check(3, Some(3)), Ok(()));
        assert_eq!(check(0, None), Ok(()));
        assert_eq!(check(3, Some(1)), Err(Leftover::NotAtSource(2)));
        assert_eq!(check(3, None), Err(Leftover::Uncounted));
    }
}
