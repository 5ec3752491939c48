//! How far a subscription is behind, and whether it goes on.

use std::time::Duration;

use rhio_core::id::OpSeq;
use rhio_core::log::total::Total;
use rhio_core::wire::LogState;
use rhio_net::stream::FrameReader;
use tokio::time::Instant;
use tracing::info;

use super::{HEARD, Session, is_short};
use crate::messages::subscriber::error::{ACK, ApplyError, STALL};
use crate::runtime::timeouts::{FRAME_TIMEOUT, IdleTimeout};
use crate::status::Lag;

/// How often the local stream is looked at.
const LOOK: Duration = Duration::from_secs(2);
/// How often the copy of the log is pruned.
const PRUNE: Duration = Duration::from_secs(30);
/// How often a lag is logged.
const LAG_LOG: Duration = Duration::from_secs(30);
/// A lag below this is not worth a line.
const LAG_WORTH: u64 = 10_000;

/// Notices when nothing moves.
pub(super) struct Watchdog {
    moved: (u64, u64, u64),
    patience: IdleTimeout,
    /// What a holder has to bring next, and since when.
    next: OpSeq,
    fed: Instant,
    logged: Instant,
    lag: u64,
    looked: Instant,
    pruned: Instant,
    /// Between two prunings.
    prune: Duration,
}

impl Watchdog {
    /// Begins when `next` is the first operation that is not committed.
    pub(super) fn new(next: OpSeq) -> Self {
        let now = Instant::now();
        let prune = failpoint::setting("RHIO_TEST_PRUNE_SECONDS").map_or(PRUNE, Duration::from_secs);
        let patience = IdleTimeout::new(STALL, FRAME_TIMEOUT);
        Self { moved: (0, 0, 0), patience, next, fed: now, logged: now, lag: 0, looked: now, pruned: now, prune }
    }

    /// Whether it is time to look at the local stream; and then, whether the copy of the log is to be pruned too.
    pub(super) fn looks(&mut self, is_stored: bool) -> Option<bool> {
        if self.looked.elapsed() < LOOK.min(self.prune) {
            return None;
        }
        self.looked = Instant::now();
        let is_due = is_stored && self.pruned.elapsed() >= self.prune;
        if is_due {
            self.pruned = self.looked;
        }
        Some(is_due)
    }
}

impl Session<'_> {
    /// A closed log whose end is applied.
    pub(super) fn is_complete(&self, state: Option<&LogState>) -> bool {
        let Some(state) = state.filter(|state| state.closed && self.applier.is_idle()) else { return false };
        state.head.is_none_or(|head| self.applier.durable().next() > head.seq)
    }

    pub(super) fn note_lag(&self, state: Option<&LogState>) {
        let applied = self.applier.durable().total;
        let lag_behind = |total: Total, pending| {
            Lag::new(total.items.saturating_sub(applied.items), total.bytes.saturating_sub(applied.bytes), pending)
        };
        let lag = if self.provider.is_holder() {
            // A holder may be behind itself. How much there is, the author says, as long as it is heard.
            let claiming = self.cx.replication.gossip.claiming();
            let end = claiming.and_then(|claiming| claiming.end(&self.subscription.author, self.log, HEARD));
            end.map_or_else(Lag::default, |total| lag_behind(total, Some(0)))
        } else {
            state.map_or_else(Lag::default, |state| lag_behind(state.total, state.pending))
        };
        self.subscription.set_lag(self.log, lag);
    }

    pub(super) fn check(
        &self,
        watchdog: &mut Watchdog,
        reader: &FrameReader,
        state: Option<&LogState>,
    ) -> Result<(), ApplyError> {
        self.note_lag(state);
        if self.local.is_overdue(ACK) {
            return Err(ApplyError::Unacknowledged);
        }
        let durable = self.applier.durable();
        let behind = state.and_then(|state| state.head).is_some_and(|head| head.seq >= durable.next());
        let moved = (durable.next().0, reader.received(), self.local.sent());
        if state.is_some() && !behind {
            self.subscription.status.active();
        }
        self.check_holder(watchdog, behind)?;
        if moved != watchdog.moved || !behind {
            watchdog.moved = moved;
            watchdog.patience.came(Instant::now());
        } else if watchdog.patience.is_over(&self.provider.connection) {
            return Err(ApplyError::Stalled);
        }
        let lag = state.map_or(0, |s| s.total.items.saturating_sub(durable.total.items));
        if watchdog.logged.elapsed() > LAG_LOG {
            watchdog.logged = Instant::now();
            if lag > LAG_WORTH {
                let trend = if lag > watchdog.lag { "growing" } else { "shrinking" };
                info!(
                    parent: self.subscription.status.span(),
                    code = "subscription_lagging",
                    messages = lag,
                    trend,
                    "subscription is behind the author; catching up"
                );
            }
            watchdog.lag = lag;
        }
        Ok(())
    }

    /// Whether a holder is to be left for another one. Only what is committed counts: anybody can say to have more, and send
    /// bytes that never become an operation.
    fn check_holder(&self, watchdog: &mut Watchdog, behind: bool) -> Result<(), ApplyError> {
        let Some(turn) = self.provider.turn() else { return Ok(()) };
        let (durable, peer) = (self.applier.durable(), self.provider.peer);
        let is_fed = durable.next() > watchdog.next;
        if is_fed {
            self.subscription.note_fed(self.log);
        }
        if is_fed || !is_short(self.cx, &self.provider, self.subscription.author, self.log, durable.total) {
            (watchdog.next, watchdog.fed) = (durable.next(), Instant::now());
        }
        let waited = watchdog.fed.elapsed();
        if !behind && waited > turn {
            return Err(ApplyError::Exhausted(peer));
        }
        if behind && self.provider.has_others && self.subscription.loses_patience(self.log, waited) {
            return Err(ApplyError::Slow(peer));
        }
        Ok(())
    }
}
