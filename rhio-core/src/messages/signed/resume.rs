//! Where a key's log under a subject goes on, for a program that was started again.

use thiserror::Error;

use super::Proof;
use crate::log::operation::Head;

/// Two programs have signed with one key under one subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("another process is publishing to this subject with the same key")]
pub struct Forked;

/// What comes next: behind what was noted, or behind what the stream holds, whatever is further.
///
/// # Errors
/// When the two do not belong to one log.
pub fn go_on(noted: Option<Head>, stored: Option<&Proof>) -> Result<Option<Head>, Forked> {
    let (Some(noted), Some(stored)) = (noted, stored) else {
        return Ok(noted.or(stored.map(|proof| proof.head)));
    };
    let same = stored.head.seq == noted.seq && stored.head.hash != noted.hash;
    let next = stored.head.seq == noted.seq.next() && stored.backlink != Some(noted.hash);
    if same || next {
        return Err(Forked);
    }
    Ok(Some(if stored.head.seq > noted.seq { stored.head } else { noted }))
}

/// Whether nobody else has signed with the key, for a program that knows all that it has signed itself: then a stream holds
/// nothing that is further.
///
/// # Errors
/// When somebody has.
pub fn is_alone(noted: Option<Head>, stored: Option<&Proof>) -> Result<(), Forked> {
    let Some(stored) = stored.map(|proof| proof.head) else { return Ok(()) };
    match noted {
        Some(noted) if stored.seq < noted.seq || stored == noted => Ok(()),
        _ => Err(Forked),
    }
}

/// Where a log ends whose last messages may have got lost on their way. `taken`: the last one that did not; `sent`: the last
/// one that was signed; `stored`: the last one that the stream has. What the stream does not have gives its number to the
/// next. But a stream may also have dropped what it had, and then nobody can tell.
///
/// # Errors
/// When the stream has what this log does not.
pub fn survived(taken: Option<Head>, sent: Option<Head>, stored: Option<&Proof>) -> Result<Option<Head>, Forked> {
    match (taken, stored) {
        (None, None) => Ok(None),
        (Some(taken), Some(stored)) if stored.head.seq == taken.seq && stored.head != taken => Err(Forked),
        (taken, Some(stored))
            if taken.is_none_or(|taken| taken.seq <= stored.head.seq)
                && sent.is_some_and(|sent| stored.head.seq < sent.seq) =>
        {
            Ok(Some(stored.head))
        }
        (_, stored) => go_on(sent, stored),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{OpHash, OpSeq};

    fn head(seq: u64, branch: u8) -> Head {
        Head { seq: OpSeq(seq), hash: OpHash::from_bytes([branch; 32]) }
    }

    fn stored(seq: u64, branch: u8, backlink: u8) -> Proof {
        let signer = "8a88e3dd7409f195fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c".parse().unwrap();
        Proof { signer, head: head(seq, branch), backlink: Some(OpHash::from_bytes([backlink; 32])), time: 0 }
    }

    #[test]
    fn a_log_goes_on_behind_what_is_furthest() {
        assert_eq!(go_on(None, None), Ok(None));
        assert_eq!(go_on(Some(head(3, 1)), None), Ok(Some(head(3, 1))));
        assert_eq!(go_on(None, Some(&stored(3, 1, 0))), Ok(Some(head(3, 1))));
        assert_eq!(go_on(Some(head(3, 1)), Some(&stored(3, 1, 0))), Ok(Some(head(3, 1))));
        assert_eq!(go_on(Some(head(3, 1)), Some(&stored(4, 2, 1))), Ok(Some(head(4, 2))));
        assert_eq!(go_on(Some(head(9, 1)), Some(&stored(4, 2, 1))), Ok(Some(head(9, 1))));
    }

    #[test]
    fn what_got_lost_on_its_way_gives_its_number_to_the_next() {
        let (taken, sent) = (Some(head(3, 1)), Some(head(9, 1)));
        let ends = |taken, stored: Option<Proof>| survived(taken, sent, stored.as_ref());
        assert_eq!(ends(taken, Some(stored(3, 1, 0))), Ok(taken), "nothing arrived");
        assert_eq!(ends(taken, Some(stored(5, 7, 6))), Ok(Some(head(5, 7))), "two did");
        assert_eq!(ends(taken, Some(stored(9, 1, 0))), Ok(sent), "all did");
        assert_eq!(ends(None, None), Ok(None));
        assert_eq!(ends(None, Some(stored(0, 4, 0))), Ok(Some(head(0, 4))));
        // What was there has been dropped, or an old message was repeated.
        assert_eq!(ends(taken, None), Ok(sent));
        assert_eq!(ends(taken, Some(stored(1, 1, 0))), Ok(sent));
        // Somebody else's.
        assert_eq!(ends(taken, Some(stored(3, 2, 0))), Err(Forked));
        assert_eq!(ends(taken, Some(stored(9, 2, 0))), Err(Forked));
        assert_eq!(ends(taken, Some(stored(10, 2, 7))), Err(Forked));
    }

    #[test]
    fn another_program_with_the_same_key_is_noticed() {
        assert_eq!(go_on(Some(head(3, 1)), Some(&stored(3, 2, 0))), Err(Forked));
        assert_eq!(go_on(Some(head(3, 1)), Some(&stored(4, 2, 9))), Err(Forked));
        // Who runs knows what is its own, however far the other one is.
        for other in [stored(3, 2, 0), stored(4, 2, 1), stored(9, 2, 0)] {
            assert_eq!(is_alone(Some(head(3, 1)), Some(&other)), Err(Forked));
        }
        assert_eq!(is_alone(None, Some(&stored(0, 1, 0))), Err(Forked));
        for own in [None, Some(stored(3, 1, 0)), Some(stored(2, 7, 0))] {
            assert_eq!(is_alone(Some(head(3, 1)), own.as_ref()), Ok(()));
        }
    }
}
