//! Compares a log's tail with the source stream.

use rhio_core::id::SourceSeq;
use rhio_core::log::record::Position;
use rhio_core::log::tail::Tail;

use super::recover::TailRecord;

/// Queries about the end of a source stream. The stream may grow between two calls.
pub trait SourceEnd {
    /// A failed request.
    type Error;

    /// The sequence of the first message on any subject stored after `time`, in nanoseconds since the Unix epoch.
    /// `None` if there is none, or the stream does not support lookups by time.
    fn first_after(&self, time: u64) -> impl Future<Output = Result<Option<SourceSeq>, Self::Error>>;

    /// The last sequence that the stream has assigned; 0 for none.
    fn last(&self) -> impl Future<Output = Result<SourceSeq, Self::Error>>;

    /// Like [`Self::last`], with evidence that the response is not a deposed leader's. It may take longer.
    fn confirmed_last(&self) -> impl Future<Output = Result<SourceSeq, Self::Error>> {
        self.last()
    }

    /// The timestamp of the message at `seq`; `None` if there is no message.
    fn time_of(&self, seq: SourceSeq) -> impl Future<Output = Result<Option<u64>, Self::Error>>;
}

/// Checks whether the source stream still holds the log's last record.
///
/// Reading that record is not enough. A truncated stream may have reused its sequence for a message that was then
/// deleted, which looks like expiry. So this also checks that the first message with a later timestamp has a higher
/// sequence.
///
/// # Errors
/// When a stream request fails.
pub async fn tail_record<S: SourceEnd>(source: &S, tail: Tail) -> Result<TailRecord, S::Error> {
    let through = tail.through;
    if tail.head.is_none() {
        return Ok(TailRecord::Stored);
    }
    // Order matters: the second query sees a message stored between the two, so it is not mistaken for a signed one.
    let mut last = source.last().await?;
    if last < through.seq {
        last = source.confirmed_last().await?;
    }
    let later = source.first_after(through.time).await?;
    let stored = match later {
        // Earlier messages have later timestamps when the server's clock has gone back.
        Some(first) if first <= through.seq => match source.time_of(through.seq).await? {
            Some(time) if time == through.time => return Ok(TailRecord::Stored),
            _ => SourceSeq(first.0.saturating_sub(1)),
        },
        _ if last < through.seq => match source.time_of(last).await? {
            // No lookup by time, as below.
            Some(time) if time > through.time => return Ok(TailRecord::Forgotten(Position::default())),
            _ => last,
        },
        _ => {
            return Ok(match source.time_of(through.seq).await? {
                Some(time) if time == through.time => TailRecord::Stored,
                None => TailRecord::Expired,
                // Without a lookup by time, restart from the first message. Subscribers skip duplicates.
                Some(_) => TailRecord::Forgotten(Position::default()),
            });
        }
    };
    Ok(TailRecord::Forgotten(Position { seq: stored, time: through.time }))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use rhio_core::id::{OpHash, OpSeq};
    use rhio_core::log::operation::Head;

    use super::*;

    /// A fake stream of `(sequence, timestamp)` pairs. `by_time` enables lookups by time.
    struct Stream {
        messages: RefCell<Vec<(u64, u64)>>,
        last: u64,
        by_time: bool,
        /// Appends a message with this timestamp after each query.
        grows: Option<u64>,
    }

    impl Stream {
        fn answer<T>(&self, answer: impl FnOnce(&[(u64, u64)]) -> T) -> T {
            let mut messages = self.messages.borrow_mut();
            let answer = answer(&messages);
            let next = messages.last().map_or(self.last, |(seq, _)| *seq).max(self.last) + 1;
            messages.extend(self.grows.map(|time| (next, time)));
            answer
        }
    }

    impl SourceEnd for Stream {
        type Error = !;

        async fn first_after(&self, time: u64) -> Result<Option<SourceSeq>, !> {
            let first = |messages: &[(u64, u64)]| messages.iter().find(|(_, stored)| *stored > time).copied();
            Ok(self.answer(first).filter(|_| self.by_time).map(|(seq, _)| SourceSeq(seq)))
        }

        async fn last(&self) -> Result<SourceSeq, !> {
            Ok(SourceSeq(self.answer(|messages| messages.last().map_or(self.last, |(seq, _)| self.last.max(*seq)))))
        }

        async fn time_of(&self, seq: SourceSeq) -> Result<Option<u64>, !> {
            Ok(self.answer(|messages| messages.iter().find(|(number, _)| *number == seq.0).map(|(_, time)| *time)))
        }
    }

    /// Checks a log whose last record has sequence 5 and timestamp 50.
    fn check(messages: &[(u64, u64)], last: u64, by_time: bool) -> TailRecord {
        check_stream(Stream { messages: messages.to_vec().into(), last, by_time, grows: None })
    }

    fn check_stream(stream: Stream) -> TailRecord {
        let head = Some(Head { seq: OpSeq(0), hash: OpHash::from_bytes([0; 32]) });
        let tail = Tail { head, through: Position { seq: SourceSeq(5), time: 50 }, ..Tail::default() };
        match pin!(tail_record(&stream, tail)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(record)) => record,
            Poll::Pending => panic!("the fakes never return Pending"),
        }
    }

    fn truncated(seq: u64) -> TailRecord {
        TailRecord::Forgotten(Position { seq: SourceSeq(seq), time: 50 })
    }

    #[test]
    fn present_record_is_held_and_removed_record_is_expired() {
        assert_eq!(check(&[(4, 40), (5, 50), (6, 60)], 6, true), TailRecord::Stored);
        assert_eq!(check(&[(6, 60)], 6, true), TailRecord::Expired);
        assert_eq!(check(&[], 5, true), TailRecord::Expired);
    }

    #[test]
    fn shorter_stream_or_reused_sequence_is_truncation() {
        assert_eq!(check(&[(3, 30)], 3, true), truncated(3));
        assert_eq!(check(&[(4, 40), (5, 51)], 5, true), truncated(4));
        assert_eq!(check(&[(3, 30), (4, 55), (6, 60)], 6, true), truncated(3), "the reused sequence was deleted");
        assert_eq!(check(&[(5, 51)], 5, false), TailRecord::Forgotten(Position::default()));
        assert_eq!(check(&[(3, 30), (4, 55)], 4, false), TailRecord::Forgotten(Position::default()));
    }

    #[test]
    fn concurrent_publish_does_not_hide_truncation() {
        let messages = vec![(3, 30)].into();
        assert_eq!(check_stream(Stream { messages, last: 3, by_time: true, grows: Some(60) }), truncated(3));
    }
}
