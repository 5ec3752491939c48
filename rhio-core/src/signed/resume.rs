//! Finds the head at which an application resumes its log for one key and subject.

use thiserror::Error;

use super::Proof;
use crate::log::operation::Head;

/// Two processes have signed with the same key and subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("another process is publishing to this subject with the same key")]
pub struct Forked;

/// The head to resume at: the application's `checkpoint` or the stream's last message, whichever is later.
///
/// # Errors
/// When the two conflict.
pub fn resume_head(checkpoint: Option<Head>, stored: Option<&Proof>) -> Result<Option<Head>, Forked> {
    let (Some(checkpoint), Some(stored)) = (checkpoint, stored) else {
        return Ok(checkpoint.or(stored.map(|proof| proof.head)));
    };
    let same = stored.head.seq == checkpoint.seq && stored.head.hash != checkpoint.hash;
    let next = stored.head.seq == checkpoint.seq.next() && stored.backlink != Some(checkpoint.hash);
    if same || next {
        return Err(Forked);
    }
    Ok(Some(if stored.head.seq > checkpoint.seq { stored.head } else { checkpoint }))
}

/// Checks that no other process has signed with the key. `checkpoint` must be the last message that this process
/// signed, so the stream cannot hold a later one.
///
/// # Errors
/// When the stream's last message is later than `checkpoint` or conflicts with it.
pub fn check_sole_signer(checkpoint: Option<Head>, stored: Option<&Proof>) -> Result<(), Forked> {
    let Some(stored) = stored.map(|proof| proof.head) else { return Ok(()) };
    match checkpoint {
        Some(checkpoint) if stored.seq < checkpoint.seq || stored == checkpoint => Ok(()),
        _ => Err(Forked),
    }
}

/// The head to resume at when messages in flight may have been lost. `acked` is the last message known to have arrived,
/// `sent` the last one signed, and `stored` the stream's last.
///
/// The sequence numbers of lost messages are reused. If the stream has dropped even `acked`, it is unknown which
/// messages arrived, and the log resumes at `sent`.
///
/// # Errors
/// When the stream's last message conflicts with this log.
pub fn head_after_loss(
    acked: Option<Head>,
    sent: Option<Head>,
    stored: Option<&Proof>,
) -> Result<Option<Head>, Forked> {
    match (acked, stored) {
        (None, None) => Ok(None),
        (Some(acked), Some(stored)) if stored.head.seq == acked.seq && stored.head != acked => Err(Forked),
        (acked, Some(stored))
            if acked.is_none_or(|acked| acked.seq <= stored.head.seq)
                && sent.is_some_and(|sent| stored.head.seq < sent.seq) =>
        {
            Ok(Some(stored.head))
        }
        (_, stored) => resume_head(sent, stored),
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
    fn log_resumes_at_the_later_head() {
        assert_eq!(resume_head(None, None), Ok(None));
        assert_eq!(resume_head(Some(head(3, 1)), None), Ok(Some(head(3, 1))));
        assert_eq!(resume_head(None, Some(&stored(3, 1, 0))), Ok(Some(head(3, 1))));
        assert_eq!(resume_head(Some(head(3, 1)), Some(&stored(3, 1, 0))), Ok(Some(head(3, 1))));
        assert_eq!(resume_head(Some(head(3, 1)), Some(&stored(4, 2, 1))), Ok(Some(head(4, 2))));
        assert_eq!(resume_head(Some(head(9, 1)), Some(&stored(4, 2, 1))), Ok(Some(head(9, 1))));
    }

    #[test]
    fn sequences_lost_in_flight_are_reused() {
        let (acked, sent) = (Some(head(3, 1)), Some(head(9, 1)));
        let ends = |acked, stored: Option<Proof>| head_after_loss(acked, sent, stored.as_ref());
        assert_eq!(ends(acked, Some(stored(3, 1, 0))), Ok(acked), "nothing arrived");
        assert_eq!(ends(acked, Some(stored(5, 7, 6))), Ok(Some(head(5, 7))), "two did");
        assert_eq!(ends(acked, Some(stored(9, 1, 0))), Ok(sent), "all did");
        assert_eq!(ends(None, None), Ok(None));
        assert_eq!(ends(None, Some(stored(0, 4, 0))), Ok(Some(head(0, 4))));
        // The stream dropped the stored messages, or an old one was replayed.
        assert_eq!(ends(acked, None), Ok(sent));
        assert_eq!(ends(acked, Some(stored(1, 1, 0))), Ok(sent));
        // Another process signed these.
        assert_eq!(ends(acked, Some(stored(3, 2, 0))), Err(Forked));
        assert_eq!(ends(acked, Some(stored(9, 2, 0))), Err(Forked));
        assert_eq!(ends(acked, Some(stored(10, 2, 7))), Err(Forked));
    }

    #[test]
    fn second_process_with_the_same_key_is_detected() {
        assert_eq!(resume_head(Some(head(3, 1)), Some(&stored(3, 2, 0))), Err(Forked));
        assert_eq!(resume_head(Some(head(3, 1)), Some(&stored(4, 2, 9))), Err(Forked));
        // A running process knows its own head, so it detects a signer that is any distance ahead.
        for other in [stored(3, 2, 0), stored(4, 2, 1), stored(9, 2, 0)] {
            assert_eq!(check_sole_signer(Some(head(3, 1)), Some(&other)), Err(Forked));
        }
        assert_eq!(check_sole_signer(None, Some(&stored(0, 1, 0))), Err(Forked));
        for own in [None, Some(stored(3, 1, 0)), Some(stored(2, 7, 0))] {
            assert_eq!(check_sole_signer(Some(head(3, 1)), own.as_ref()), Ok(()));
        }
    }
}
