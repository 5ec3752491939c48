//! Messages that a publication may have lost: its stream dropped them before they were looked at, and its numbers do not tell
//! whose they were.

use rhio_core::id::{LogId, SourceSeq};
use rhio_core::seal::{Held, SeenCheckpoint, Unseen};
use rhio_nats::source::{Bounds, SourceStream, most_within};

use super::error::PublishError;
use crate::messages::context::Context;
use crate::messages::publication::Publication;
use crate::runtime::clock::now_micros;

/// Counts them for one log while it is written.
pub(super) struct PossibleLosses {
    log: LogId,
    unseen: Unseen,
    /// The follower counts losses by itself, from its first message on.
    is_counted: bool,
    /// Nothing was published before: perhaps there was no consumer that kept messages for this node.
    is_first: bool,
    /// Others work off a queue, too. Only what had gone before it was followed is in doubt, until that is known.
    is_over: bool,
    /// When the stream was looked at last, or created, in microseconds since the Unix epoch.
    looked: u64,
    /// So many may be lost, and no operation that is stored says so.
    unsaid: u64,
    /// What is to be kept for the next process, if there is anything that it could not know.
    unkept: Option<SeenCheckpoint>,
    /// What was to be kept last.
    kept: Option<SeenCheckpoint>,
}

impl PossibleLosses {
    /// Goes on where the log was looked at before; `after` is where reading begins.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn recall(
        cx: &Context,
        publication: &Publication,
        (log, after): (LogId, SourceSeq),
        (source, is_counted): (&SourceStream, bool),
    ) -> Result<Self, PublishError> {
        let seen = match publication.seen(log) {
            Some(seen) => seen,
            None => cx.state.seen(log).await?.unwrap_or_default(),
        };
        // An operation that was stored since has said it.
        let unsaid = if after < seen.next { seen.unsaid } else { 0 };
        let next = after.next().max(source.first_ever());
        let unseen = if seen == SeenCheckpoint::default() { Unseen::new(next) } else { Unseen::resume(seen, next) };
        let is_first = after == SourceSeq(0) && seen == SeenCheckpoint::default();
        let looked = source.created() / 1000;
        Ok(Self { log, unseen, is_counted, is_first, is_over: false, looked, unsaid, unkept: None, kept: None })
    }

    /// How many may be lost that the log has still to say.
    pub fn unsaid(&self) -> u64 {
        self.unsaid
    }

    /// A message came.
    pub fn came(&mut self, seq: SourceSeq) {
        self.unseen.came(seq);
    }

    /// An operation is stored that says this of so many.
    pub fn said(&mut self, publication: &Publication, count: u64) {
        if count > 0 {
            self.unsaid = self.unsaid.saturating_sub(count);
            publication.note_seen(self.log, self.seen());
        }
    }

    fn seen(&self) -> SeenCheckpoint {
        SeenCheckpoint { unsaid: self.unsaid, ..self.unseen.seen() }
    }

    /// The stream was looked at. `is_idle`: nothing waits to be delivered or sealed. `is_told`: its numbers tell what is lost.
    /// Returns how many more may be lost, and how many of these the publication has not counted before.
    pub fn look(&mut self, publication: &Publication, bounds: &Bounds, is_idle: bool, is_told: bool) -> (u64, u64) {
        let Bounds { first, last, holes, .. } = *bounds;
        let has_begun = is_idle || self.unseen.has_gaps();
        let from = self.unseen.seen().next;
        let missing = self.unseen.look(Held { first, last, holes }, is_idle);
        let now = now_micros();
        let most = most_within(now.saturating_sub(std::mem::replace(&mut self.looked, now)).saturating_mul(1000));
        let may_lose = bounds.may_lose || bounds.needs_interest && self.is_first;
        let is_known = !may_lose || self.is_over || is_told && self.is_counted;
        self.is_over |= bounds.is_queue && has_begun;
        // More were never there: the stream was told to go on with a higher number.
        let unclear = if is_known || missing > most { 0 } else { missing };
        self.unsaid = self.unsaid.saturating_add(unclear);
        let seen = self.seen();
        publication.note_seen(self.log, seen);
        self.unkept = (may_lose && !(is_told && self.is_counted)).then_some(seen);
        (unclear, if unclear > 0 { publication.may_miss((from, seen.next), unclear) } else { 0 })
    }

    /// What is to be kept for the next process, if that has changed.
    pub fn take_unkept(&mut self) -> Option<(LogId, SeenCheckpoint)> {
        let seen = self.unkept.take().filter(|seen| self.kept != Some(*seen))?;
        self.kept = Some(seen);
        Some((self.log, seen))
    }
}
