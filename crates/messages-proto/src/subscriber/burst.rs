//! Writes records in order to a stream that may drop one and store the next.
//!
//! A clustered stream drops messages during a leader election, and stores those sent just after it. Records are
//! therefore sent in bursts: **only one burst is in flight, and the next waits until the outcome of every record is
//! known.** A burst arrives much faster than an election completes, so its stored part is a prefix, and consumers see
//! no reordering. If the connection stalls mid-burst for a whole election, only the rest of that burst can be out of
//! order. This is detected ([`OutOfOrder`]) and repaired on resume.
//!
//! `docs/decisions/0018-bursts-for-replicated-streams.md` explains why conditional writes are not used instead.

#![expect(clippy::indexing_slicing, reason = "the stored count never exceeds the burst length")]

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::burst::{BurstLimit, StreamEnd};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::record::Position;
use thiserror::Error;

/// The server's reply to one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// Stored at this sequence.
    Stored(LocalSeq),
    /// Not stored, because the stream had no responder.
    Dropped,
}

/// A record was dropped, and a later one was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("messages stored out of order: the destination stream dropped a message but stored a later one")]
pub struct OutOfOrder;

/// A destination stream and its connection. Implementations must fail with a timeout instead of waiting indefinitely.
pub trait Target {
    /// A failure that aborts the write.
    type Error: From<OutOfOrder>;

    /// The limits for the next burst.
    fn room(&mut self) -> impl Future<Output = Result<BurstLimit, Self::Error>>;

    /// Sends a burst.
    fn send(&mut self, burst: &[Outgoing]) -> impl Future<Output = Result<(), Self::Error>>;

    /// The next reply to the last burst, with the record's index. `None` if none arrives in time, as when the leader
    /// fails before acknowledging.
    fn answer(&mut self) -> impl Future<Output = Result<Option<(usize, WriteOutcome)>, Self::Error>>;

    /// Queries the stream's end over the same path as the last burst, so that the result covers all of it. `None` if
    /// the stream has no leader.
    fn end(&mut self) -> impl Future<Output = Result<Option<StreamEnd>, Self::Error>>;

    /// Which of `records` were stored after `after` and up to `end`, in destination order, including those since
    /// evicted by a per-subject limit. Other records may precede them.
    fn present(
        &mut self,
        records: &[Outgoing],
        after: LocalSeq,
        end: LocalSeq,
    ) -> impl Future<Output = Result<Vec<(Position, LocalSeq)>, Self::Error>>;

    /// Waits briefly before a retry.
    fn rest(&mut self) -> impl Future<Output = Result<(), Self::Error>>;
}

/// Writes `records` in order. `last` is a destination sequence that precedes them all. Returns the last record's
/// sequence, or `last` if there are no records.
///
/// # Errors
/// When a record is rejected or a stream request fails, which leaves a prefix of the records stored; or on
/// [`OutOfOrder`].
pub async fn write<T: Target>(target: &mut T, records: &[Outgoing], mut last: LocalSeq) -> Result<LocalSeq, T::Error> {
    let mut rest = records;
    while !rest.is_empty() {
        let (burst, remaining) = rest.split_at(burst_len(rest, target.room().await?));
        target.send(burst).await?;
        let stored;
        (stored, last) = outcome(target, burst, last).await?;
        if stored == burst.len() {
            rest = remaining;
        } else {
            rest = &rest[stored..];
            target.rest().await?;
        }
    }
    Ok(last)
}

/// How many of the next records make a burst: at least one.
fn burst_len(records: &[Outgoing], limit: BurstLimit) -> usize {
    let mut bytes = 0;
    let fits = records.iter().take(limit.records).take_while(|record| {
        let parts = &record.parts;
        bytes += parts.subject.len() + parts.headers.len() + parts.payload.len();
        bytes <= limit.bytes
    });
    fits.count().max(1)
}

/// The length of the burst's stored prefix, and its last destination sequence.
async fn outcome<T: Target>(
    target: &mut T,
    burst: &[Outgoing],
    before: LocalSeq,
) -> Result<(usize, LocalSeq), T::Error> {
    let mut replies = vec![None; burst.len()];
    let mut missing = burst.len();
    while missing > 0 {
        let Some((index, reply)) = target.answer().await? else { break };
        if let Some(place @ None) = replies.get_mut(index) {
            *place = Some(reply);
            missing -= 1;
        }
    }
    let mut stored = 0;
    let mut last = before;
    while let Some(Some(WriteOutcome::Stored(seq))) = replies.get(stored) {
        (stored, last) = (stored + 1, *seq);
    }
    if missing > 0 {
        (stored, last) = outcome_from_stream(target, burst, stored, last).await?;
    }
    // A queue only reveals how many records it has stored. The replies show whether those are the first ones.
    let (prefix, rest) = replies.split_at(stored);
    if prefix.contains(&Some(WriteOutcome::Dropped))
        || rest.iter().any(|reply| matches!(reply, Some(WriteOutcome::Stored(_))))
    {
        return Err(OutOfOrder.into());
    }
    Ok((stored, last))
}

/// Completes [`outcome`] from the stream when replies are missing: a failed leader may have stored records without
/// acknowledging them.
async fn outcome_from_stream<T: Target>(
    target: &mut T,
    burst: &[Outgoing],
    stored: usize,
    last: LocalSeq,
) -> Result<(usize, LocalSeq), T::Error> {
    let rest = &burst[stored..];
    loop {
        match target.end().await? {
            Some(end) if end.given <= last => return Ok((stored, last)),
            // An assigned but unstored sequence is in flight, or was lost with the leader, in which case `given` goes
            // back.
            Some(end) if end.stored >= end.given => {
                let present = target.present(rest, last, end.given).await?;
                let in_order = rest
                    .iter()
                    .map(|record| record.position)
                    .zip(&present)
                    .all(|(wanted, (found, _))| wanted == *found);
                if !in_order || present.len() > rest.len() {
                    return Err(OutOfOrder.into());
                }
                return Ok((stored + present.len(), present.last().map_or(last, |(_, local)| *local)));
            }
            _ => target.rest().await?,
        }
    }
}

#[cfg(test)]
mod tests;
