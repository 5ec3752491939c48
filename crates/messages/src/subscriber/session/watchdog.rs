//! The periodic checks while a signed log is replicated: reports the lag, polls the destination stream, detects stalls.
//!
//! A slow replica is left for another provider. Availability advertisements show how much of the log each peer has. The
//! applier is idle when all operations are committed, and `durable` is its checkpoint.

use std::time::Duration;

use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_core::log::total::Total;
use rhio_core::wire::LogState;
use rhio_messages_proto::subscriber::dedup::DedupGuard;
use rhio_messages_proto::subscriber::writer::ELECTION_TIMEOUT;
use rhio_nats::client::Client;
use rhio_nats::sink::{Sink, SinkError};
use rhio_net::stream::FrameReader;
use rhio_replication::client::source_selection::Provider;
use rhio_replication::runtime::poll_timer::PollTimer;
use rhio_replication::runtime::timeouts::{FRAME_TIMEOUT, IdleTimeout};
use rhio_replication::status::{ErrorCode, Lag, State};
use tokio::time::Instant;
use tracing::info;

use super::{Session, advertised_total, replica_may_lag};
use crate::context::Context;
use crate::journal::Journal;
use crate::subscriber::error::{ApplyError, STALL_TIMEOUT};

const TICK_INTERVAL: Duration = Duration::from_millis(500);
const STREAM_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often old checkpoints are pruned.
const PRUNE_INTERVAL: Duration = Duration::from_secs(30);
const LAG_LOG_INTERVAL: Duration = Duration::from_secs(30);
/// A lag of up to this many messages is not logged.
const MIN_LOGGED_LAG: u64 = 10_000;
/// How long the destination may be missing. A restore or a move hides it briefly.
const MISSING_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Progress {
    committed_operations: u64,
    received_bytes: u64,
    sent_records: u64,
}

pub(super) struct Watchdog {
    timer: PollTimer,
    /// The timer's backoff has deferred a poll of the destination.
    is_poll_deferred: bool,
    progress: Progress,
    stall: IdleTimeout,
    /// The operation that a replica has to deliver next, and since when.
    awaited: OpSeq,
    awaited_since: Instant,
    lag_logged_at: Instant,
    /// The lag at that time, in messages.
    logged_lag: u64,
    polled_at: Instant,
    pruned_at: Instant,
    prune_interval: Duration,
}

impl Watchdog {
    /// `next` is the first operation that is not committed.
    pub(super) fn new(cx: &Context, next: OpSeq) -> Self {
        let now = Instant::now();
        Self {
            timer: PollTimer::new(&cx.client, TICK_INTERVAL),
            is_poll_deferred: false,
            progress: Progress::default(),
            stall: IdleTimeout::new(STALL_TIMEOUT, FRAME_TIMEOUT),
            awaited: next,
            awaited_since: now,
            lag_logged_at: now,
            logged_lag: 0,
            polled_at: now,
            pruned_at: now,
            prune_interval: failpoint::setting("RHIO_TEST_PRUNE_SECONDS").map_or(PRUNE_INTERVAL, Duration::from_secs),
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
            self.stall.restart(Instant::now());
        }
        self.is_poll_deferred |= self.timer.backoff() > STREAM_POLL_INTERVAL;
        self.timer.touch();
    }

    /// Whether a backoff has deferred a poll of the destination. The caller then polls at once.
    pub(super) fn take_overdue_poll(&mut self) -> bool {
        let is_overdue = std::mem::take(&mut self.is_poll_deferred) && self.polled_at.elapsed() > STREAM_POLL_INTERVAL;
        if is_overdue {
            self.polled_at = Instant::now();
        }
        is_overdue
    }

    /// `Some` if a poll of the destination is due, with whether to prune the log replica too.
    pub(super) fn take_due_poll(&mut self, has_commits: bool) -> Option<bool> {
        // Half of the backoff, so that every tick of a timer that has backed off polls.
        if self.polled_at.elapsed() < STREAM_POLL_INTERVAL.min(self.prune_interval).max(self.timer.backoff() / 2) {
            return None;
        }
        self.polled_at = Instant::now();
        let is_due = has_commits && self.pruned_at.elapsed() >= self.timer.maintenance_interval(self.prune_interval);
        if is_due {
            self.pruned_at = self.polled_at;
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
        // A replica may be behind itself, so only the author's advertisement counts. That does not include the
        // messages that the author has yet to sign (`pending`), so they are taken to be 0.
        let advertised = advertised_total(cx, &author, log);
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
    /// Whether the log is closed and applied to its end.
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
        let is_behind = state.and_then(|state| state.head).is_some_and(|head| head.seq >= durable.next());
        let progress = Progress {
            committed_operations: durable.next().0,
            received_bytes: reader.received(),
            sent_records: self.writer.state().sent(),
        };
        let is_receiving = progress.received_bytes > watchdog.progress.received_bytes && self.applier.is_idle();
        if state.is_some() && !is_behind || is_receiving && self.awaits_only_the_author() {
            self.subscription.status.set_active();
        }
        if is_behind || !self.applier.is_idle() {
            watchdog.timer.touch();
        } else if self.provider.is_replica() || self.guard.as_ref().is_some_and(DedupGuard::is_exclusive) {
            // Keep ticking at full rate. With a replica, the author's advertisements do not wake this session. And if
            // the duplicate check (`guard`) has locked the destination, other subscriptions wait for the next tick.
            watchdog.timer.cancel_backoff();
        }
        self.check_replica(watchdog, is_behind)?;
        if progress != watchdog.progress || !is_behind {
            watchdog.progress = progress;
            watchdog.stall.restart(Instant::now());
        } else if watchdog.stall.is_expired(&self.provider.connection) {
            return Err(ApplyError::Stalled);
        }
        let lag = state.map_or(0, |s| s.total.items.saturating_sub(durable.total.items));
        if watchdog.lag_logged_at.elapsed() > LAG_LOG_INTERVAL {
            watchdog.lag_logged_at = Instant::now();
            if lag > MIN_LOGGED_LAG {
                let trend = if lag > watchdog.logged_lag { "growing" } else { "shrinking" };
                info!(
                    parent: self.subscription.status.span(),
                    code = "subscription_lagging",
                    messages = lag,
                    trend,
                    "subscription is behind the author; catching up"
                );
            }
            watchdog.logged_lag = lag;
        }
        Ok(())
    }

    /// Whether the author's bytes show that the subscription works. On a slow link, one batch may take minutes. Any
    /// other problem, such as the destination's, ends only with a commit.
    fn awaits_only_the_author(&self) -> bool {
        !self.provider.is_replica()
            && match self.subscription.status.report().state {
                State::Starting => !self.subscription.status.is_waiting(),
                State::Waiting(why) => matches!(why.error_code(), ErrorCode::NotConnected | ErrorCode::NoAddress),
                State::Active | State::Paused => false,
            }
    }

    /// Fails if the provider is a replica that should be left for another. Only commits count as progress: any peer can
    /// advertise more, and send bytes that never become an operation.
    fn check_replica(&mut self, watchdog: &mut Watchdog, is_behind: bool) -> Result<(), ApplyError> {
        let Some(idle_timeout) = self.provider.idle_timeout() else { return Ok(()) };
        let durable = self.applier.durable();
        let peer = self.provider.peer;
        let has_delivered = durable.next() > watchdog.awaited;
        if has_delivered {
            self.writer.retry.replica_delivered();
        }
        // Waiting counts against the replica only while the author advertises more, or is not heard from at all.
        if has_delivered || !replica_may_lag(self.cx, self.provider, self.subscription, self.log, durable.total) {
            watchdog.awaited = durable.next();
            watchdog.awaited_since = Instant::now();
        }
        let waited = watchdog.awaited_since.elapsed();
        if !is_behind && waited > idle_timeout {
            return Err(ApplyError::ReplicaExhausted(peer));
        }
        if is_behind && self.provider.has_others && self.writer.retry.is_replica_overdue(waited) {
            return Err(ApplyError::ReplicaSlow(peer));
        }
        Ok(())
    }
}

/// Decides when consecutive failed polls end an idle session, which has no write that could fail instead.
#[derive(Default)]
pub(super) struct PollFailures {
    since: Option<Instant>,
}

impl PollFailures {
    /// The destination has responded to a poll or stored a message.
    pub fn clear(&mut self) {
        self.since = None;
    }

    /// Records a failed poll, and returns its error if polls have failed for too long.
    pub fn record(&mut self, error: SinkError, now: Instant) -> Result<(), SinkError> {
        let timeout = if matches!(error, SinkError::Missing(_)) { MISSING_TIMEOUT } else { ELECTION_TIMEOUT };
        if now - *self.since.get_or_insert(now) >= timeout { Err(error) } else { Ok(()) }
    }
}

/// Polls the destination of a session that has not started to pull, until it is gone or has changed.
pub(super) async fn watch_destination(client: &Client, sink: &Sink, journal: &Journal) -> Result<!, ApplyError> {
    let mut timer = PollTimer::new(client, STREAM_POLL_INTERVAL);
    let mut failures = PollFailures::default();
    loop {
        timer.tick().await;
        match sink.poll_state().await {
            Ok(polled) if polled.is_unchanged => {
                failures.clear();
                journal.polled(&polled);
            }
            Ok(_) => return Err(ApplyError::DestinationChanged),
            Err(error) => failures.record(error, Instant::now())?,
        }
    }
}
