//! Where a subscriber stands in a log: the last commit, if the local stream still bears it out.
//!
//! JetStream may take back what it acknowledged when the power fails, in the local stream and in the state stream, each
//! for itself. If the local stream is shorter, the cursor goes back to the last commit that it still holds; if the state
//! stream is, the records behind the cursor are found in the local stream and are not written again.
//!
//! All logs about one life of the author's stream are looked at together: the author may have forgotten one and have
//! begun another about the same messages.
//!
//! So is what the subscription has brought under other filters, before its own was changed. What it wants more than before
//! comes behind what is there.

use std::slice;

use super::applier::{Cursor, FoundRecords};
use super::found::is_before;
use crate::id::{LocalSeq, OpSeq, SourceSeq};
use crate::log::descriptor::LogDescriptor;
use crate::log::record::Position;
use crate::subject::Filter;
use crate::wire::pull::{Floor, MAX_FLOORS};
use crate::wire::state::LogState;

/// How often the local stream is looked at again while it still changes.
const LOOKS: usize = 10;
/// Logs about earlier lives of the author's stream, the latest, whose copies are compared with the local stream.
const MAX_BYGONE: usize = 32;

/// One commit of this node's copy of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Its sequence number in the state stream.
    pub seq: u64,
    /// When the state stream stored it, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// Where the log stands with it.
    pub cursor: Cursor,
}

/// This node's copies of one author's logs, in its state stream.
pub trait Copies {
    /// Why it does not answer.
    type Error;

    /// The author's logs that this node knows of, oldest epoch first.
    fn known(&self) -> impl Future<Output = Result<Vec<LogDescriptor>, Self::Error>>;

    /// The last commit of a log.
    fn last(&self, log: &LogDescriptor) -> impl Future<Output = Result<Option<Committed>, Self::Error>>;

    /// Every commit of a log, in order. It is asked for only when the local stream has lost what the last one says.
    fn all(&self, log: &LogDescriptor) -> impl Future<Output = Result<Vec<Committed>, Self::Error>>;

    /// Appends the commit with this number again, behind the last one, which has the number `end` (compare-and-set).
    /// Returns its new number; `None` when it is no longer there.
    fn repeat(
        &self,
        log: &LogDescriptor,
        commit: u64,
        end: u64,
    ) -> impl Future<Output = Result<Option<u64>, Self::Error>>;

    /// Drops every commit of a log up to the number `end`.
    fn forget(&self, log: &LogDescriptor, end: u64) -> impl Future<Output = Result<(), Self::Error>>;

    /// Another subscription has everything that these commits tell of: drops them, once the local stream can't forget it
    /// any more.
    fn retire(&self, log: &LogDescriptor, end: u64) -> impl Future<Output = Result<(), Self::Error>>;
}

/// A subscription to the same author's messages into the same local stream, whose filter overlaps with this one's. Such two
/// never run side by side: the filter was changed.
#[derive(Clone, Debug)]
pub struct Earlier<C> {
    /// What both want.
    pub filter: Filter,
    /// It wanted more than that.
    pub is_wider: bool,
    /// This one wants more than that.
    pub is_narrower: bool,
    /// Its copies.
    pub copies: C,
}

/// The local stream, as far as one author's messages are concerned.
pub trait LocalStream {
    /// Why it does not answer.
    type Error;

    /// Whether it still has, at `local`, a record from this life of the author's stream that is not behind `through`, as
    /// a commit says that was stored at `committed`, in nanoseconds since the Unix epoch. What was taken out since by
    /// others than rhio counts as held.
    fn holds(
        &self,
        log: &LogDescriptor,
        local: LocalSeq,
        through: Position,
        committed: u64,
    ) -> impl Future<Output = Result<bool, Self::Error>>;

    /// The records from this life of the author's stream behind `after`, in the local stream's order, but for those that
    /// these floors hold; and where the author's stream had the first of them.
    fn find(
        &self,
        log: &LogDescriptor,
        after: LocalSeq,
        floors: &[Floor],
    ) -> impl Future<Output = Result<(FoundRecords, Option<Position>), Self::Error>>;

    /// Waits until what the server has read is stored.
    fn rest(&self) -> impl Future<Output = Result<(), Self::Error>>;

    /// Whether messages behind `after` may have left it already: once they are consumed, or because it keeps few.
    fn drops_soon(&self, after: LocalSeq) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Whether it still has every message that it ever had.
    fn is_whole(&self) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Whether it is known to hold a message at every sequence between these two, both exclusive.
    #[doc(hidden)]
    fn is_contiguous(&self, _after: LocalSeq, _before: LocalSeq) -> impl Future<Output = Result<bool, Self::Error>> {
        async { Ok(false) }
    }

    /// If `found` may have overtaken a rejected write: the last record that was acknowledged before that one.
    #[doc(hidden)]
    fn gap_before(&self, _found: Position) -> impl Future<Output = Result<Option<Position>, Self::Error>> {
        async { Ok(None) }
    }
}

/// Where to go on.
#[derive(Clone, Debug)]
pub struct ResumePoint {
    /// The cursor.
    pub cursor: Cursor,
    /// Sequence number of its commit in the state stream; 0 for none.
    pub state_seq: u64,
    /// What the local stream holds behind every commit.
    pub found: FoundRecords,
    /// What need not come, because it was there before.
    pub floors: Vec<Floor>,
    /// So many records at most, from earlier lives of the author's stream, the local stream was just found to have lost. The
    /// author can't send them again. It is said once.
    pub bygone: u64,
}

/// Where a log stands on its own.
#[derive(Clone, Copy, Debug, Default)]
struct Line {
    cursor: Cursor,
    /// Sequence number of its commit in the state stream; 0 for none.
    state_seq: u64,
    /// It had commits, none of which the local stream bears out.
    forgotten: bool,
    /// How far the last commit had come, if the local stream has lost it.
    lost: Option<Position>,
}

/// What the other logs about the same messages say.
struct Others {
    floors: Vec<Floor>,
    /// How far anything has come in the author's stream.
    through: Position,
    /// How far they have come in the local stream.
    local: LocalSeq,
    /// None of them has a cursor.
    none: bool,
}

/// What an earlier subscription has brought of one log.
struct Brought<'a, C> {
    copies: &'a C,
    log: &'a LogDescriptor,
    line: Line,
    /// What of that is wanted now, and may come through another log.
    floor: Floor,
    /// That is not all that it brought.
    is_part: bool,
    /// It left out what is wanted now.
    is_narrower: bool,
}

impl<C> Brought<'_, C> {
    /// Whether it is nothing new to whoever has these floors, and whose records end there in the local stream.
    fn is_within(&self, floors: &[Floor], local: LocalSeq) -> bool {
        let Floor { filter, through } = &self.floor;
        let holds = |floor: &Floor| {
            floor.filter.covers(filter) && floor.through.seq >= through.seq && floor.through.time >= through.time
        };
        self.line.cursor.local <= local && floors.iter().any(holds)
    }
}

fn furthest(one: Position, other: Position) -> Position {
    Position { seq: one.seq.max(other.seq), time: one.time.max(other.time) }
}

/// Whether a log has nothing more to give. A closed log may even end before what this node holds of it: its author
/// forgot the rest, so it is not asked for more.
pub fn is_done(state: &LogState, cursor: &Cursor) -> bool {
    state.closed && state.head.is_none_or(|head| cursor.next() > head.seq)
}

/// Reads a log's last commit and makes it agree with what the local stream holds. `limit` is how far other logs about
/// the same messages have come.
async fn settle<C, L>(copies: &C, local: &L, log: &LogDescriptor, limit: Position) -> Result<Line, C::Error>
where
    C: Copies,
    L: LocalStream<Error = C::Error>,
{
    let Some(last) = copies.last(log).await? else { return Ok(Line::default()) };
    if holds(local, log, &last, limit).await? {
        return Ok(Line { cursor: last.cursor, state_seq: last.seq, ..Line::default() });
    }
    Ok(Line { lost: Some(last.cursor.through), ..go_back(copies, local, log, last.seq, limit).await? })
}

async fn holds<L: LocalStream>(
    local: &L,
    log: &LogDescriptor,
    commit: &Committed,
    limit: Position,
) -> Result<bool, L::Error> {
    let through = furthest(commit.cursor.through, limit);
    local.holds(log, commit.cursor.local, through, commit.time).await
}

/// Finds the last commit that the local stream still bears out, and makes it the cursor again.
async fn go_back<C, L>(copies: &C, local: &L, log: &LogDescriptor, end: u64, limit: Position) -> Result<Line, C::Error>
where
    C: Copies,
    L: LocalStream<Error = C::Error>,
{
    let commits = copies.all(log).await?;
    // A commit behind one that is refuted is refuted too, though its place may be taken by another record now: an
    // earlier cut has left such commits between those that hold.
    let mut refuted: Option<OpSeq> = None;
    let mut kept = None;
    for commit in commits.iter().rev() {
        let at = commit.cursor.head.map(|head| head.seq);
        if refuted.is_some() && at >= refuted {
            continue;
        }
        if holds(local, log, commit, limit).await? {
            kept = Some(commit);
            break;
        }
        refuted = at;
    }
    if let Some(commit) = kept
        && let Some(state_seq) = copies.repeat(log, commit.seq, end).await?
    {
        return Ok(Line { cursor: commit.cursor, state_seq, ..Line::default() });
    }
    copies.forget(log, end).await?;
    Ok(Line { forgotten: true, ..Line::default() })
}

/// How far a log has come, when what it and the earlier subscriptions say is made to agree with the local stream: see [`load`].
///
/// # Errors
/// When a stream does not answer, or another process writes to a copy.
pub async fn end<C, L>(
    copies: &C,
    earlier: &[Earlier<C>],
    local: &L,
    descriptor: &LogDescriptor,
) -> Result<Cursor, C::Error>
where
    C: Copies,
    L: LocalStream<Error = C::Error>,
{
    let mut limit = Position::default();
    if !earlier.is_empty() {
        look_at_earlier(earlier, local, descriptor, &copies.known().await?, &mut limit).await?;
    }
    Ok(settle(copies, local, descriptor, limit).await?.cursor)
}

/// Where to go on with a log, when everything that any log says is made to agree with the local stream. `earlier`: the
/// subscriptions whose place this one has taken, in the order in which they began. `disturbed` says that an earlier
/// connection has only just ended.
///
/// # Errors
/// When a stream does not answer, or another process writes to a copy.
pub async fn load<C, L>(
    copies: &C,
    earlier: &[Earlier<C>],
    local: &L,
    descriptor: &LogDescriptor,
    disturbed: bool,
) -> Result<ResumePoint, C::Error>
where
    C: Copies,
    L: LocalStream<Error = C::Error>,
{
    let all = copies.known().await?;
    let mut limit = Position::default();
    let brought = look_at_earlier(earlier, local, descriptor, &all, &mut limit).await?;
    let others = look_at_others(copies, local, descriptor, &all, limit).await?;
    let line = settle(copies, local, descriptor, others.through).await?;
    let mut cursor = line.cursor;
    // What this log leaves out because another one brought it stands or falls with what that one wrote.
    cursor.local = cursor.local.max(others.local);
    let is_first = !all.contains(descriptor) && others.none && brought.is_empty();
    let forgotten = (is_first || line.forgotten) && cursor.head.is_none();
    let has_begun = cursor.head.is_some() || !others.none;

    let mut floors = others.floors;
    let own = descriptor.filter().filter(|_| cursor.head.is_some());
    let own = own.map(|filter| Floor { filter: filter.clone(), through: cursor.through });
    let mut held: Vec<Floor> = floors.iter().cloned().chain(own).collect();
    let ahead = overtake(brought, &held, cursor.local).await?;
    // Whoever wrote what no commit covers did so behind the end of its own records.
    let ends = ahead.iter().map(|copy| copy.line.cursor.local);
    let after = ends.clone().chain(has_begun.then_some(cursor.local)).min().unwrap_or_default();
    cursor.local = ends.fold(cursor.local, LocalSeq::max);
    let news = ahead.iter().map(|copy| copy.floor.clone());
    floors.extend(news.clone());
    // An earlier subscription may have committed much behind the place where this one ended: only the rest is to be known.
    held.extend(news);
    let held = if ahead.is_empty() { &[][..] } else { &held };
    let (mut found, first) = find(local, descriptor, (after, held), disturbed).await?;
    // What an app has sent again tells nothing of what went since.
    let is_new = |position: &Position| *position != cursor.through && !is_before(*position, cursor.through);
    let first = first.and_then(|first| match is_new(&first) {
        true => Some(first),
        false => found.since(cursor.through).map(|(position, _)| position).find(is_new),
    });
    floors = floors.split_off(floors.len().saturating_sub(MAX_FLOORS - 1));
    // A record beyond the lost commit was written after a restore, and says nothing about those before it.
    if let Some(first) = first.filter(|first| line.lost.is_none_or(|lost| !is_before(lost, *first)))
        && let Some(filter) = written_under(&ahead, descriptor, first)
        && (forgotten || local.drops_soon(after).await?)
        && may_have_expired(local, after, found.local_of(first)).await?
    {
        // The records before the first one found were stored and have expired or been consumed since. If nothing was removed
        // there, they were rejected, dropped, or written to an earlier incarnation of the stream, and must be written again.
        let before = Position { seq: SourceSeq(first.seq.0.saturating_sub(1)), time: first.time };
        floors.push(Floor { filter: filter.clone(), through: local.gap_before(first).await?.unwrap_or(before) });
        found.presumed_start = forgotten.then_some(first);
    }
    if ahead.iter().any(|copy| copy.is_narrower) {
        // It was in order without what is wanted only now, and apps may have it.
        found = found.fixed();
    }
    let bygone = look_at_bygone(copies, local, descriptor, &all).await?;
    Ok(ResumePoint { cursor, state_seq: line.state_seq, found, floors, bygone })
}

/// Whether the destination may have removed a message between the checkpoint at `after` and the first record found after it.
async fn may_have_expired<L: LocalStream>(
    local: &L,
    after: LocalSeq,
    first: Option<LocalSeq>,
) -> Result<bool, L::Error> {
    if first == Some(after.next()) || local.is_whole().await? {
        return Ok(false);
    }
    match first {
        Some(first) => Ok(!local.is_contiguous(after, first).await?),
        None => Ok(true),
    }
}

/// Makes the copies of logs about earlier lives of the author's stream agree with the local stream, and returns how many
/// records they cover no longer. Once the author lists such a log no more, nobody else looks at its copy.
async fn look_at_bygone<C, L>(
    copies: &C,
    local: &L,
    descriptor: &LogDescriptor,
    all: &[LogDescriptor],
) -> Result<u64, C::Error>
where
    C: Copies,
    L: LocalStream<Error = C::Error>,
{
    // Such logs have had their turn, so nobody applies them now.
    let is_bygone =
        |log: &&LogDescriptor| log.epoch < descriptor.epoch && log.overlaps(descriptor) && !log.same_origin(descriptor);
    // Any record of that life will do: whichever log has written it, it had this one's copy compared first.
    let limit = Position { seq: SourceSeq(u64::MAX), time: u64::MAX };
    let mut lost = 0_u64;
    for log in all.iter().rev().filter(is_bygone).take(MAX_BYGONE) {
        if let Some(last) = copies.last(log).await?
            && !holds(local, log, &last, limit).await?
        {
            let line = go_back(copies, local, log, last.seq, limit).await?;
            lost = lost.saturating_add(last.cursor.total.items.saturating_sub(line.cursor.total.items));
        }
    }
    Ok(lost)
}

async fn look_at_others<C, L>(
    copies: &C,
    local: &L,
    descriptor: &LogDescriptor,
    all: &[LogDescriptor],
    through: Position,
) -> Result<Others, C::Error>
where
    C: Copies,
    L: LocalStream<Error = C::Error>,
{
    let mut found = Others { floors: Vec::new(), through, local: LocalSeq(0), none: true };
    let related =
        |other: &&LogDescriptor| *other != descriptor && other.same_origin(descriptor) && other.overlaps(descriptor);
    for other in all.iter().filter(related) {
        let Line { cursor, .. } = settle(copies, local, other, found.through).await?;
        if cursor.head.is_some() {
            found.none = false;
            found.through = furthest(found.through, cursor.through);
            found.local = found.local.max(cursor.local);
            let floor = |filter: &Filter| Floor { filter: filter.clone(), through: cursor.through };
            found.floors.extend(other.filter().map(floor));
        }
    }
    Ok(found)
}

/// What earlier subscriptions have brought of the same messages. `limit` is how far anything has come.
async fn look_at_earlier<'a, C, L>(
    earlier: &'a [Earlier<C>],
    local: &L,
    descriptor: &LogDescriptor,
    all: &'a [LogDescriptor],
    limit: &mut Position,
) -> Result<Vec<Brought<'a, C>>, C::Error>
where
    C: Copies,
    L: LocalStream<Error = C::Error>,
{
    let mut brought = Vec::new();
    for by in earlier {
        for log in all.iter().filter(|log| log.same_origin(descriptor)) {
            let both = log.filter().and_then(|covered| covered.intersection(&by.filter));
            let wanted = both.as_ref().zip(descriptor.filter()).and_then(|(both, covered)| both.intersection(covered));
            let Some(filter) = wanted else { continue };
            let line = settle(&by.copies, local, log, *limit).await?;
            if line.cursor.head.is_some() {
                *limit = furthest(*limit, line.cursor.through);
                let is_part = by.is_wider || both.is_some_and(|both| !filter.covers(&both));
                let floor = Floor { filter, through: line.cursor.through };
                let (copies, is_narrower) = (&by.copies, by.is_narrower);
                brought.push(Brought { copies, log, line, floor, is_part, is_narrower });
            }
        }
    }
    Ok(brought)
}

/// Picks what is new to whoever has these floors, and whose records end there in the local stream. The rest is retired; but
/// where it ended counts again when somebody wants what only that one did.
async fn overtake<'a, C: Copies>(
    brought: Vec<Brought<'a, C>>,
    floors: &[Floor],
    local: LocalSeq,
) -> Result<Vec<Brought<'a, C>>, C::Error> {
    let mut ahead: Vec<Brought<'a, C>> = Vec::new();
    for copy in brought {
        let end = copy.line.state_seq;
        let is_within = |other: &Brought<'a, C>| copy.is_within(slice::from_ref(&other.floor), other.line.cursor.local);
        if copy.is_within(floors, local) {
            copy.copies.retire(copy.log, end - u64::from(copy.is_part)).await?;
        } else if !ahead.iter().any(is_within) {
            ahead.retain(|other| !other.is_within(slice::from_ref(&copy.floor), copy.line.cursor.local));
            ahead.push(copy);
        }
    }
    Ok(ahead)
}

/// The filter under which everything was written that comes before this record: it may be of an earlier subscription, or of
/// this one. `None` when nobody can say whose it is.
fn written_under<'a, C>(
    ahead: &'a [Brought<'_, C>],
    descriptor: &'a LogDescriptor,
    first: Position,
) -> Option<&'a Filter> {
    let mut writers = ahead.iter().filter(|copy| is_before(copy.floor.through, first));
    match (writers.next(), writers.next()) {
        (None, _) => descriptor.filter(),
        (Some(writer), None) => Some(&writer.floor.filter),
        (Some(_), Some(_)) => None,
    }
}

/// What the local stream holds behind every commit, once nothing more is on its way there.
async fn find<L: LocalStream>(
    local: &L,
    log: &LogDescriptor,
    (after, floors): (LocalSeq, &[Floor]),
    disturbed: bool,
) -> Result<(FoundRecords, Option<Position>), L::Error> {
    let mut found = local.find(log, after, floors).await?;
    for _ in 0..LOOKS {
        if found.0.is_empty() && !disturbed {
            break;
        }
        local.rest().await?;
        let again = local.find(log, after, floors).await?;
        let settled = again.0 == found.0;
        found = again;
        if settled {
            break;
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests;
