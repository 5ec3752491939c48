//! Decides from a sample of the stored objects whether a destination bucket was wiped. S3 does not show that a bucket is a
//! new one.
//!
//! An application may delete copies, and those must stay deleted. So only a bucket that was intact before an outage, and has
//! lost most of its copies after it, counts as wiped. About any other large loss, the operator decides.

use rhio_core::object::deletes::MASS_DELETE_THRESHOLD;
use serde::{Deserialize, Serialize};

pub const SAMPLE_LEN: usize = 32;

/// What the samples so far have shown. It is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Presence {
    /// At most a quarter of the copies is missing.
    Intact,
    /// An application or a lifecycle rule deletes the copies.
    Consumed,
    /// Many copies have vanished from an intact bucket. The operator has to decide.
    Emptied,
}

/// Whether the bucket could be watched since the previous sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuity {
    Watched,
    /// The subscription was not running, or the server has failed.
    Interrupted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    Is(Presence),
    Wiped,
}

/// A sample of `len` objects, as far as it is checked.
#[derive(Clone, Copy, Debug)]
pub struct Tally {
    pub len: usize,
    pub present: usize,
    pub missing: usize,
}

impl Tally {
    /// `None` while another object must be checked. Usually the first one decides.
    pub fn finding(self, before: Option<Presence>, continuity: Continuity) -> Option<Finding> {
        let Self { len, present, missing } = self;
        let is_most_missing = missing > 0 && missing * 4 >= len * 3;
        let is_much_missing = missing * 4 > len;
        // A full sample stands for a bucket of any size.
        let is_mass_loss = is_much_missing && (missing > MASS_DELETE_THRESHOLD || len == SAMPLE_LEN);
        Some(Finding::Is(match before {
            Some(Presence::Intact) if present > 0 && missing == 0 => Presence::Intact,
            Some(before @ (Presence::Consumed | Presence::Emptied)) if missing > 0 => before,
            _ if present + missing < len => return None,
            Some(Presence::Intact) if is_most_missing && continuity == Continuity::Interrupted => {
                return Some(Finding::Wiped);
            }
            Some(Presence::Intact) if is_mass_loss => Presence::Emptied,
            // A few copies may only have arrived too recently to be consumed.
            Some(Presence::Consumed) if len <= MASS_DELETE_THRESHOLD => Presence::Consumed,
            _ if is_much_missing => Presence::Consumed,
            _ => Presence::Intact,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::Continuity::{Interrupted, Watched};
    use super::Finding::{Is, Wiped};
    use super::Presence::{Consumed, Emptied, Intact};
    use super::*;

    #[test]
    fn only_an_intact_bucket_counts_as_wiped_and_only_after_an_interruption() {
        for (before, continuity, present, missing, expected) in [
            (Some(Intact), Interrupted, 1, 20, Wiped),
            (Some(Intact), Interrupted, 0, 1, Wiped),
            (Some(Intact), Interrupted, 0, 0, Is(Intact)),
            (Some(Intact), Interrupted, 24, 8, Is(Intact)),
            (Some(Intact), Interrupted, 9, 23, Is(Emptied)),
            (Some(Intact), Watched, 23, 9, Is(Emptied)),
            (Some(Intact), Watched, 10, 10, Is(Consumed)),
            (Some(Intact), Watched, 1, 20, Is(Emptied)),
            (Some(Intact), Watched, 0, 10, Is(Consumed)),
            (None, Interrupted, 0, 32, Is(Consumed)),
            (None, Interrupted, 0, 0, Is(Intact)),
            (Some(Consumed), Interrupted, 0, 32, Is(Consumed)),
            (Some(Consumed), Watched, 10, 0, Is(Consumed)),
            (Some(Consumed), Watched, 11, 0, Is(Intact)),
            (Some(Emptied), Interrupted, 0, 32, Is(Emptied)),
            (Some(Emptied), Watched, 3, 0, Is(Intact)),
        ] {
            let tally = Tally { len: present + missing, present, missing };
            assert_eq!(tally.finding(before, continuity), Some(expected), "{before:?} {continuity:?} {tally:?}");
        }
    }

    #[test]
    fn one_request_confirms_what_is_known() {
        let found = Tally { len: SAMPLE_LEN, present: 1, missing: 0 };
        let absent = Tally { len: SAMPLE_LEN, present: 0, missing: 1 };
        assert_eq!(found.finding(Some(Intact), Interrupted), Some(Is(Intact)));
        assert_eq!(absent.finding(Some(Consumed), Interrupted), Some(Is(Consumed)));
        assert_eq!(absent.finding(Some(Intact), Interrupted), None);
        assert_eq!(found.finding(Some(Consumed), Interrupted), None);
    }
}
