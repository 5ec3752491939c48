//! Writes records to a stream that may drop one and take the next.
//!
//! A stream with replicas has no leader for a moment whenever that changes. What is sent then is dropped, and what is sent
//! a moment later is stored. So records go out in bursts: **what is under way is one burst, sent at once, and nothing
//! follows before it is known what became of every record of it.** A burst arrives much faster than a leader is elected,
//! so the part of it that is stored is its beginning, and no consumer ever sees a record before one that is still to come.
//! Should the way to the server stand still in the middle of a burst for as long as an election takes, no more than the
//! rest of that burst can be out of place; that is noticed ([`OutOfOrder`]), and mended at the next start.
//!
//! Why no conditions are put into the messages instead:
//! [0018](../../../docs/decisions/0018-bursts-for-replicated-streams.md).

#![expect(clippy::indexing_slicing, reason = "no more is stored than was sent")]

use thiserror::Error;

use super::applier::Outgoing;
use crate::id::LocalSeq;
use crate::log::record::Position;

/// Most records of a burst.
pub const MAX_RECORDS: usize = 128;
/// Most bytes of a burst. One record may have more, alone.
pub const MAX_BYTES: usize = 64 * 1024;

/// What became of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// It is stored, under this number.
    Stored(LocalSeq),
    /// Nobody was there to take it.
    Dropped,
}

/// Where a stream ends, behind everything that was sent to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamEnd {
    /// The last number that it gave, also to what it has not stored yet.
    pub given: LocalSeq,
    /// The last number of what is stored.
    pub stored: LocalSeq,
}

/// A record was dropped, and a later one was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("messages stored out of order: the destination stream dropped a message but stored a later one")]
pub struct OutOfOrder;

/// How much a burst may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BurstLimit {
    /// Records; one is always sent.
    pub records: usize,
    /// Bytes.
    pub bytes: usize,
}

impl Default for BurstLimit {
    fn default() -> Self {
        Self { records: MAX_RECORDS, bytes: MAX_BYTES }
    }
}

/// A stream that is written to, and the way there. Whoever implements it gives up, with an error, what takes too long.
pub trait Target {
    /// Why it can't go on.
    type Error: From<OutOfOrder>;

    /// How much may be sent at once now.
    fn room(&mut self) -> impl Future<Output = Result<BurstLimit, Self::Error>>;

    /// Sends a burst.
    fn send(&mut self, burst: &[Outgoing]) -> impl Future<Output = Result<(), Self::Error>>;

    /// The next answer about the last burst: the record's index, and what became of it. `None` when none has come for a
    /// while, as when a leader went with what it had taken.
    fn answer(&mut self) -> impl Future<Output = Result<Option<(usize, WriteOutcome)>, Self::Error>>;

    /// Asks the stream where it ends, on the way that the last burst took, so that the answer covers all of it. `None`
    /// when nobody leads the stream.
    fn end(&mut self) -> impl Future<Output = Result<Option<StreamEnd>, Self::Error>>;

    /// Which of these records the stream has stored, in its order, under numbers above `after` and up to `end`, also when they
    /// had to make room for newer ones of their subject. There may be others before them.
    fn held(
        &mut self,
        records: &[Outgoing],
        after: LocalSeq,
        end: LocalSeq,
    ) -> impl Future<Output = Result<Vec<(Position, LocalSeq)>, Self::Error>>;

    /// Waits a moment.
    fn rest(&mut self) -> impl Future<Output = Result<(), Self::Error>>;
}

/// Writes records in their order. `last` is a number that the stream gave before any of them. Returns the number of the
/// last record, or `last` when there is none.
///
/// # Errors
/// When a record is refused, or the stream can't be asked. A beginning of the records is stored then.
pub async fn write<T: Target>(target: &mut T, records: &[Outgoing], mut last: LocalSeq) -> Result<LocalSeq, T::Error> {
    let mut rest = records;
    while !rest.is_empty() {
        let (burst, behind) = rest.split_at(count(rest, target.room().await?));
        target.send(burst).await?;
        let stored;
        (stored, last) = outcome(target, burst, last).await?;
        if stored == burst.len() {
            rest = behind;
        } else {
            rest = &rest[stored..];
            target.rest().await?;
        }
    }
    Ok(last)
}

/// How many of the next records make a burst: at least one.
fn count(records: &[Outgoing], room: BurstLimit) -> usize {
    let mut bytes = 0;
    let fits = records.iter().take(room.records).take_while(|record| {
        let parts = &record.parts;
        bytes += parts.subject.len() + parts.headers.len() + parts.payload.len();
        bytes <= room.bytes
    });
    fits.count().max(1)
}

/// How many records of a burst are stored, from its first one on, and the last number.
async fn outcome<T: Target>(
    target: &mut T,
    burst: &[Outgoing],
    before: LocalSeq,
) -> Result<(usize, LocalSeq), T::Error> {
    let mut fates = vec![None; burst.len()];
    let mut missing = burst.len();
    while missing > 0 {
        let Some((index, fate)) = target.answer().await? else { break };
        if let Some(place @ None) = fates.get_mut(index) {
            *place = Some(fate);
            missing -= 1;
        }
    }
    let (mut stored, mut last) = (0, before);
    while let Some(Some(WriteOutcome::Stored(seq))) = fates.get(stored) {
        (stored, last) = (stored + 1, *seq);
    }
    if missing > 0 {
        (stored, last) = look(target, burst, (stored, last)).await?;
    }
    // A queue only reveals how many records it has stored. The replies show whether those are the first ones.
    let (prefix, rest) = fates.split_at(stored);
    if prefix.contains(&Some(WriteOutcome::Dropped))
        || rest.iter().any(|fate| matches!(fate, Some(WriteOutcome::Stored(_))))
    {
        return Err(OutOfOrder.into());
    }
    Ok((stored, last))
}

/// The same for a burst of which not every record was answered for: a leader that goes may have stored what it says
/// nothing of any more.
async fn look<T: Target>(
    target: &mut T,
    burst: &[Outgoing],
    (stored, last): (usize, LocalSeq),
) -> Result<(usize, LocalSeq), T::Error> {
    let rest = &burst[stored..];
    loop {
        match target.end().await? {
            Some(end) if end.given <= last => return Ok((stored, last)),
            // What is given and not stored is on its way, or was lost with its leader. Then fewer are given.
            Some(end) if end.stored >= end.given => {
                let held = target.held(rest, last, end.given).await?;
                let in_order =
                    rest.iter().map(|record| record.position).zip(&held).all(|(wanted, (found, _))| wanted == *found);
                if !in_order || held.len() > rest.len() {
                    return Err(OutOfOrder.into());
                }
                return Ok((stored + held.len(), held.last().map_or(last, |(_, local)| *local)));
            }
            _ => target.rest().await?,
        }
    }
}

#[cfg(test)]
mod tests;
