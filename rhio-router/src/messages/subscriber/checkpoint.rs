//! Lets [`rhio_core::apply::standing`] look at the state stream and at the local stream, and drops commits of copies that
//! nobody goes back to.

use std::cmp::Reverse;
use std::time::Duration;

use rhio_core::apply::standing::{self, Committed, Copies, Earlier, LocalStream, Standing};
use rhio_core::apply::{Cursor, FoundRecords, Lost};
use rhio_core::id::LocalSeq;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::record::Position;
use rhio_core::subject::Filter;
use rhio_core::wire::{Floor, LogState};
use rhio_nats::state::{LogSubject, StateStore, Stored};
use tracing::{info, warn};

use super::error::ApplyError;
use super::identity::Destination;
use super::retry::RetryState;
use crate::messages::context::Context;
use crate::messages::records::{self, Mark};
use crate::messages::subscription::Subscription;
use crate::replication::format1;
use crate::runtime::clock::now_millis;

use rhio_nats::sink::{Look, Presence, Sink};

/// How long servers of a cluster may take to hand on to each other what they have read.
const SETTLE_DELAY: Duration = Duration::from_millis(150);
/// Filters that a subscription had before, the latest, whose copies are looked at.
const MAX_EARLIER: usize = 16;
/// What was stored so long ago no power cut takes back: NATS syncs every two minutes, and systems write sooner.
const DURABLE_AFTER: Duration = Duration::from_secs(600);

/// What is applied.
pub struct Recovery<'a> {
    /// The node.
    pub cx: &'a Context,
    /// The subscription.
    pub subscription: &'a Subscription,
    /// The subscription's name in the state stream.
    pub id: &'a str,
    /// Its names and filters before the present ones: see [`earlier`].
    pub earlier: &'a [(String, Filter)],
    /// The log.
    pub descriptor: &'a LogDescriptor,
    /// The local stream.
    pub sink: &'a Sink,
    /// Its identity.
    pub destination: Destination,
    /// What earlier sessions have learned.
    pub retry: &'a RetryState,
}

impl Recovery<'_> {
    fn subject(&self, log: &LogDescriptor) -> LogSubject {
        self.cx.state.applied(self.subscription.author, log.id(), self.id)
    }
}

impl Copies for Recovery<'_> {
    type Error = ApplyError;

    async fn known(&self) -> Result<Vec<LogDescriptor>, ApplyError> {
        Ok(self.cx.state.descriptors_with_format1(self.subscription.author).await?)
    }

    async fn last(&self, log: &LogDescriptor) -> Result<Option<Committed>, ApplyError> {
        let last = self.cx.state.last(&self.subject(log)).await?;
        last.map(|stored| read(&self.cx.state, &stored)).transpose()
    }

    async fn all(&self, log: &LogDescriptor) -> Result<Vec<Committed>, ApplyError> {
        let state = &self.cx.state;
        let mut commits = Vec::new();
        let mut reader = state.read(&self.subject(log), 1).await?;
        while let Some(stored) = reader.next().await? {
            commits.push(read(state, &stored)?);
        }
        if commits.last().is_some_and(|last| last.cursor.local > LocalSeq(0)) {
            warn!(
                parent: self.subscription.status.span(),
                code = "destination_lost_messages",
                log = %log.id().short(),
                "destination stream lost acknowledged messages; replicating them again"
            );
        }
        Ok(commits)
    }

    async fn repeat(&self, log: &LogDescriptor, commit: u64, end: u64) -> Result<Option<u64>, ApplyError> {
        let (state, subject) = (&self.cx.state, self.subject(log));
        let stored = state.first(&subject, commit).await?;
        let Some(stored) = stored.filter(|stored| stored.seq == commit) else { return Ok(None) };
        let seq = state.append(&subject, &stored.commit, end).await?;
        failpoint::hit("cursor-recommitted");
        Ok(Some(seq))
    }

    async fn forget(&self, log: &LogDescriptor, end: u64) -> Result<(), ApplyError> {
        self.cx.state.prune(&self.subject(log), end + 1).await?;
        failpoint::hit("cursor-forgotten");
        Ok(())
    }

    async fn retire(&self, log: &LogDescriptor, end: u64) -> Result<(), ApplyError> {
        let (state, subject) = (&self.cx.state, self.subject(log));
        if state.last(&subject).await?.is_some_and(|last| is_durable(&last))
            && state.first(&subject, 1).await?.is_some_and(|first| first.seq <= end)
        {
            state.prune(&subject, end + 1).await?;
        }
        Ok(())
    }
}

impl LocalStream for Recovery<'_> {
    type Error = ApplyError;

    async fn holds(
        &self,
        log: &LogDescriptor,
        local: LocalSeq,
        through: Position,
        committed: u64,
    ) -> Result<bool, ApplyError> {
        // A commit that wrote nothing may rest on seeded messages, which a restore can have taken away. Repeating it is safe.
        if local == LocalSeq(0) && log.same_origin(self.descriptor) {
            return Ok(committed > self.destination.since);
        }
        // A commit after an overwritten message looks intact, and hides the gap before it.
        if self.retry.overwritten.is_some_and(|(of, overwritten)| of == log.id() && local > overwritten) {
            return Ok(false);
        }
        Ok(self.sink.holds(local, &log.life(), through, committed).await? == Presence::Held)
    }

    async fn find(
        &self,
        log: &LogDescriptor,
        after: LocalSeq,
        floors: &[Floor],
    ) -> Result<(FoundRecords, Option<Position>), ApplyError> {
        let subscription = self.subscription;
        let Some(covered) = log.filter().and_then(|filter| subscription.to_local(filter)) else {
            return Ok((FoundRecords::default(), None));
        };
        let to_local =
            |floor: &Floor| Some(Floor { filter: subscription.to_local(&floor.filter)?, through: floor.through });
        let floors: Vec<Floor> = floors.iter().filter_map(to_local).collect();
        Ok(self.sink.find((&subscription.local_filter, &covered), &log.life(), after, &floors).await?)
    }

    async fn rest(&self) -> Result<(), ApplyError> {
        tokio::time::sleep(SETTLE_DELAY).await;
        Ok(self.sink.settle(&self.subscription.local_filter).await?)
    }

    async fn drops_soon(&self, after: LocalSeq) -> Result<bool, ApplyError> {
        // What was dropped or forbidden was never there.
        let is_sure = !self.sink.capabilities().may_drop && !self.retry.is_denied();
        let keeps_few = is_sure && self.sink.capabilities().is_short_lived;
        Ok(self.sink.capabilities().is_queue || keeps_few && self.sink.first().await? > after.next())
    }

    async fn is_whole(&self) -> Result<bool, ApplyError> {
        Ok(self.sink.is_whole().await?)
    }
}

/// The names and filters that a subscription had before, as far as they overlap with the present one, in the order in which
/// they were first used. Two that overlap never run side by side.
///
/// # Errors
/// When NATS does not answer.
pub async fn earlier(
    cx: &Context,
    subscription: &Subscription,
    local_created: u64,
) -> Result<Vec<(String, Filter)>, ApplyError> {
    let mut filters = cx.state.filters((&subscription.stream, local_created)).await?;
    filters.retain(|filter| *filter != subscription.filter && filter.overlaps(&subscription.filter));
    let latest = filters.split_off(filters.len().saturating_sub(MAX_EARLIER));
    Ok(latest.into_iter().map(|filter| (subscription.cursor_id_under(&filter, local_created), filter)).collect())
}

impl<'a> Recovery<'a> {
    /// The copies that it has under its earlier names.
    fn before(&self) -> Vec<Earlier<Recovery<'a>>> {
        let wanted = &self.subscription.filter;
        let earlier = self.earlier.iter().filter_map(|(id, filter)| {
            let (is_wider, is_narrower) = (!wanted.covers(filter), !filter.covers(wanted));
            let (filter, copies) = (filter.intersection(wanted)?, Recovery { id, ..*self });
            Some(Earlier { filter, is_wider, is_narrower, copies })
        });
        earlier.collect()
    }
}

/// Takes the place of earlier logs about the same messages. Waits until what the last of them had under way is stored, for it may
/// come again now, and returns whether there was any. Drops the copies of those that the author has no longer, where a later
/// copy has come as far and no power cut takes that back.
///
/// # Errors
/// When NATS does not answer, or an earlier connection does not end.
pub async fn succeed(
    (cx, subscription): (&Context, &Subscription),
    (descriptor, id): (&LogDescriptor, &str),
    listed: &[LogState],
    sink: &mut Sink,
) -> Result<bool, ApplyError> {
    let mut copies = subscription.held.all();
    copies.retain(|copy| copy.descriptor.about == descriptor.about && copy.descriptor.epoch < descriptor.epoch);
    copies.sort_by_key(|copy| Reverse(copy.descriptor.epoch));
    let Some(latest) = copies.first() else { return Ok(false) };
    let disturbed = sink.outlive(latest.subject.as_str()).await?;
    let mut certain: Option<Position> = None;
    for copy in copies {
        let through = copy.end().borrow().through;
        let is_passed = |certain: Position| through.seq <= certain.seq && through.time <= certain.time;
        if certain.is_some_and(is_passed) {
            if !listed.iter().any(|log| log.descriptor == copy.descriptor) {
                subscription.held.drop(copy.log);
                let (peaks, _) = cx.state.record::<Vec<Mark>>(&records::peaks(copy.log, id)).await?;
                cx.state.forget(&copy.descriptor, &copy.subject, Some(&peaks)).await?;
            }
        } else if cx.state.last(&copy.subject).await?.is_some_and(|last| is_durable(&last)) {
            certain = Some(through);
        }
    }
    Ok(disturbed)
}

/// Whether the log has nothing more to give, by what its author says of it.
///
/// # Errors
/// When NATS does not answer.
pub async fn is_done(recovery: &Recovery<'_>, state: &LogState) -> Result<bool, ApplyError> {
    if !state.closed {
        return Ok(false);
    }
    Ok(standing::is_done(state, &standing::end(recovery, &recovery.before(), recovery, recovery.descriptor).await?))
}

/// Where to go on with a log: see [`standing::load`].
///
/// # Errors
/// When NATS does not answer.
pub async fn load(recovery: &Recovery<'_>, disturbed: bool) -> Result<Standing, ApplyError> {
    // A stream that grows may still be storing what its server has read from an earlier connection.
    let disturbed = disturbed || recovery.sink.last().await? > recovery.sink.end_when_opened();
    let standing = standing::load(recovery, &recovery.before(), recovery, recovery.descriptor, disturbed).await?;
    format1::drop_passed(&recovery.cx.state, recovery.descriptor, recovery.id, is_durable).await?;
    if !standing.found.is_empty() {
        info!(
            parent: recovery.subscription.status.span(),
            code = "uncommitted_messages_found",
            messages = standing.found.len(),
            "found messages in the destination stream that were written after the last checkpoint; no action needed"
        );
    }
    if standing.bygone > 0 {
        let count = standing.bygone;
        warn!(
            parent: recovery.subscription.status.span(),
            code = "destination_loss_unrecoverable",
            at_most = count,
            "destination stream lost messages that cannot be replicated again, because the author no longer has \
             their source stream; restore the destination from a backup if you need them"
        );
        recovery.subscription.status.may_have_lost(Lost { unfetched: count, ..Lost::default() });
    }
    Ok(standing)
}

fn read(state: &StateStore, stored: &Stored) -> Result<Committed, ApplyError> {
    let last = format1::last_operation(state, stored)?;
    let cursor = last.map(|operation: Operation| Cursor {
        head: Some(operation.head()),
        through: operation.through(),
        total: operation.after(),
        local: stored.commit.local,
        gone: stored.commit.gone,
    });
    Ok(Committed { seq: stored.seq, time: stored.time, cursor: cursor.unwrap_or_default() })
}

/// Whether no power cut takes it back any more.
fn is_durable(stored: &Stored) -> bool {
    let certain = failpoint::setting("RHIO_TEST_CERTAIN_SECONDS").map_or(DURABLE_AFTER, Duration::from_secs);
    Duration::from_millis(now_millis()).saturating_sub(Duration::from_nanos(stored.time)) >= certain
}

/// Prunes the copy of a log before anything is written, when the state stream was full: it takes nothing before there is room, and
/// without that nothing begins that would prune it later.
///
/// # Errors
/// When NATS does not answer.
pub async fn make_room(recovery: &Recovery<'_>, last: (u64, u64)) -> Result<(), ApplyError> {
    if !recovery.subscription.status.lacks_room() {
        return Ok(());
    }
    match recovery.sink.look().await {
        Ok(look) => prune(&recovery.cx.state, look, &recovery.subject(recovery.descriptor), last).await,
        // Whoever writes to it says what is wrong.
        Err(_) => Ok(()),
    }
}

/// Drops commits whose records the local stream no longer holds: nothing can be found wanting there any more. Where newer
/// messages replace older ones, most are gone behind a first one that stays: then those go that nobody has to go back to. The
/// last of them stays, and so does the last commit of all: it is the cursor. `last`: its number, and how many records the log
/// has told of up to there.
///
/// # Errors
/// When NATS does not answer.
pub async fn prune(
    state: &StateStore,
    look: Look,
    subject: &LogSubject,
    (last, told): (u64, u64),
) -> Result<(), ApplyError> {
    let Some(oldest) = state.first(subject, 1).await? else { return Ok(()) };
    let is_outgrown = match look.newest {
        Some(messages) => state.is_outgrown(subject, told, messages).await?,
        None => false,
    };
    let is_over = |stored: &Stored| stored.commit.local < look.first || is_outgrown && is_durable(stored);
    if oldest.seq >= last || !is_over(&oldest) {
        return Ok(());
    }
    // Invariant: the commit `keep` can be dropped, and everything before it; what is at or behind `high` is kept.
    let (mut low, mut high, mut keep) = (oldest.seq, last, oldest.seq);
    while low + 1 < high {
        let middle = low + (high - low) / 2;
        match state.first(subject, middle).await? {
            Some(stored) if stored.seq < high && is_over(&stored) => {
                (low, keep) = (stored.seq, stored.seq);
            }
            _ => high = middle,
        }
    }
    if keep > oldest.seq {
        state.prune(subject, keep).await?;
        failpoint::hit("copy-pruned");
    }
    Ok(())
}
