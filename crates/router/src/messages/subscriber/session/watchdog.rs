//! How far a subscription is behind, and whether it goes on.

use std::time::Duration;

use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_core::log::total::Total;
use rhio_core::wire::LogState;
use rhio_net::stream::FrameReader;
use tokio::time::Instant;
use tracing::info;

use super::{ADVERTISEMENT_TTL, Session, replica_may_lag};
use crate::messages::context::Context;
use crate::messages::subscriber::error::{ApplyError, STALL_TIMEOUT};
use crate::messages::subscriber::recovery::dedup::Guard;
use crate::replication::source_selection::Provider;
use crate::runtime::poll_timer::PollTimer;
use crate::runtime::timeouts::{FRAME_TIMEOUT, IdleTimeout};
use crate::status::Lag;

/// How often the watchdog runs.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// How often the local stream is looked at.
pub(super) const STREAM_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often the copy of the log is pruned.
const PRUNE_INTERVAL: Duration = Duration::from_secs(30);
/// How often a lag is logged.
const LAG_LOG_INTERVAL: Duration = Duration::from_secs(30);
/// A lag below this is not worth a line.
const MIN_LOGGED_LAG: u64 = 10_000;

/// Notices when nothing moves.
pub(super) struct Watchdog {
    timer: PollTimer,
    /// The last poll of the local stream was put off.
    is_poll_deferred: bool,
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
    pub(super) fn new(cx: &Context, next: OpSeq) -> Self {
        let now = Instant::now();
        let prune = failpoint::setting("RHIO_TEST_PRUNE_SECONDS").map_or(PRUNE_INTERVAL, Duration::from_secs);
        let patience = IdleTimeout::new(STALL_TIMEOUT, FRAME_TIMEOUT);
        let timer = PollTimer::new(&cx.client, TICK_INTERVAL);
        Self {
            timer,
            is_poll_deferred: false,
            moved: (0, 0, 0),
            patience,
            next,
            fed: now,
            logged: now,
            lag: 0,
            looked: now,
            pruned: now,
            prune,
        }
    }

    /// Waits until the next check is due. Cancel-safe.
    pub(super) async fn tick(&mut self) {
        self.timer.tick().await;
    }

    /// Records activity, which ends the backoff.
    pub(super) fn touch(&mut self) {
        if self.timer.is_backed_off() {
            // Nothing was outstanding during the backoff.
            self.patience.came(Instant::now());
        }
        self.is_poll_deferred |= self.timer.backoff() > STREAM_POLL_INTERVAL;
        self.timer.touch();
    }

    /// Whether a backoff has put off a poll of the local stream. The caller makes up for it.
    pub(super) fn take_overdue_poll(&mut self) -> bool {
        let is_overdue = std::mem::take(&mut self.is_poll_deferred) && self.looked.elapsed() > STREAM_POLL_INTERVAL;
        if is_overdue {
            self.looked = Instant::now();
        }
        is_overdue
    }

    /// Whether it is time to look at the local stream; and then, whether the copy of the log is to be pruned too.
    pub(super) fn take_due_poll(&mut self, is_stored: bool) -> Option<bool> {
        // Half of the backoff, so that every tick of a timer that has backed off polls.
        if self.looked.elapsed() < STREAM_POLL_INTERVAL.min(self.prune).max(self.timer.backoff() / 2) {
            return None;
        }
        self.looked = Instant::now();
        let is_due = is_stored && self.pruned.elapsed() >= self.timer.maintenance_interval(self.prune);
        if is_due {
            self.pruned = self.looked;
        }
        Some(is_due)
    }
}

/// How far `applied` is behind the author's log, which the provider lists as `state`.
pub fn lag(
    cx: &Context,
    provider: &Provider,
    author: PublicKey,
    log: LogId,
    state: Option<&LogState>,
    applied: Total,
) -> Lag {
    let end = if provider.is_replica() {
        // A replica may be behind itself, so only the author's advertisement counts.
        let advertised = cx
            .replication
            .gossip
            .advertiser()
            .and_then(|advertiser| advertiser.author_total(&author, log, ADVERTISEMENT_TTL));
        // The author may have written more since it disconnected, so its last advertisement cannot show a lag of zero.
        let is_connected = cx.replication.links.get(&author).is_some();
        advertised.filter(|total| is_connected || total.items > applied.items).map(|total| (total, Some(0)))
    } else {
        state.map(|state| (state.total, state.pending))
    };
    end.map_or_else(Lag::default, |(total, pending)| {
        Lag::new(total.items.saturating_sub(applied.items), total.bytes.saturating_sub(applied.bytes), pending)
    })
}

impl Session<'_> {
    /// A closed log whose end is applied.
    pub(super) fn is_complete(&self, state: Option<&LogState>) -> bool {
        let Some(state) = state.filter(|state| state.closed && self.applier.is_idle()) else { return false };
        state.head.is_none_or(|head| self.applier.durable().next() > head.seq)
    }

    pub(super) fn report_lag(&self, state: Option<&LogState>) {
        let lag = lag(self.cx, self.provider, self.subscription.author, self.log, state, self.applier.durable().total);
        self.subscription.set_lag(self.log, Some(lag));
    }

    pub(super) fn check(
        &mut self,
        watchdog: &mut Watchdog,
        reader: &FrameReader,
        state: Option<&LogState>,
    ) -> Result<(), ApplyError> {
        self.report_lag(state);
        if self.writer.is_overdue() {
            return Err(ApplyError::Unacknowledged);
        }
        let durable = self.applier.durable();
        let behind = state.and_then(|state| state.head).is_some_and(|head| head.seq >= durable.next());
        let moved = (durable.next().0, reader.received(), self.writer.state().sent());
        if state.is_some() && !behind {
            self.subscription.status.active();
        }
        if behind || !self.applier.is_idle() {
            watchdog.timer.touch();
        } else if self.provider.is_replica() || self.guard.as_ref().is_some_and(Guard::is_exclusive) {
            // Advertisements do not wake the session, and rival subscriptions wait for its next check.
            watchdog.timer.cancel_backoff();
        }
        self.check_holder(watchdog, behind)?;
        if moved != watchdog.moved || !behind {
            watchdog.moved = moved;
            watchdog.patience.came(Instant::now());
        } else if watchdog.patience.is_over(&self.provider.connection) {
            return Err(ApplyError::Stalled);
        }
        let lag = state.map_or(0, |s| s.total.items.saturating_sub(durable.total.items));
        if watchdog.logged.elapsed() > LAG_LOG_INTERVAL {
            watchdog.logged = Instant::now();
            if lag > MIN_LOGGED_LAG {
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
    fn check_holder(&mut self, watchdog: &mut Watchdog, behind: bool) -> Result<(), ApplyError> {
        let Some(turn) = self.provider.idle_timeout() else { return Ok(()) };
        let (durable, peer) = (self.applier.durable(), self.provider.peer);
        let is_fed = durable.next() > watchdog.next;
        if is_fed {
            self.writer.retry.replica_delivered();
        }
        if is_fed || !replica_may_lag(self.cx, self.provider, self.subscription, self.log, durable.total) {
            (watchdog.next, watchdog.fed) = (durable.next(), Instant::now());
        }
        let waited = watchdog.fed.elapsed();
        if !behind && waited > turn {
            return Err(ApplyError::Exhausted(peer));
        }
        if behind && self.provider.has_others && self.writer.retry.is_replica_overdue(waited) {
            return Err(ApplyError::Slow(peer));
        }
        Ok(())
    }
}
