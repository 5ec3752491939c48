//! The timer with which a stream's worker polls JetStream. On a node with many streams, it backs off while the worker
//! is idle, so that the polls do not load NATS. [`Client::idle_interval`] is the limit of that backoff, and zero with
//! few streams.

use std::pin::Pin;
use std::sync::LazyLock;
use std::time::Duration;

use rhio_nats::client::Client;
use tokio::time::{Instant, Sleep, sleep_until};

/// Timers of a node with many streams fire at multiples of this, so that they share wake-ups and requests.
const ALIGNMENT: Duration = Duration::from_secs(1);
/// An idle worker may defer maintenance for this many idle intervals.
const MAINTENANCE_INTERVALS: u32 = 10;

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// How long an idle worker may defer maintenance; zero on a node with few streams.
pub fn max_maintenance_delay(client: &Client) -> Duration {
    client.idle_interval() * MAINTENANCE_INTERVALS
}

/// Rounds a deadline on a node with many streams, so that their workers share a wake-up.
pub fn aligned(client: &Client, deadline: Instant) -> Instant {
    aligned_to(ALIGNMENT, client, deadline)
}

fn aligned_to(step: Duration, client: &Client, deadline: Instant) -> Instant {
    if client.idle_interval().is_zero() {
        return deadline;
    }
    *EPOCH + round(deadline.saturating_duration_since(*EPOCH), step)
}

/// Delays an idle worker's checks by as long as it has been idle, up to the client's [idle
/// interval](Client::idle_interval).
pub struct IdleBackoff {
    client: Client,
    active_at: Instant,
}

impl IdleBackoff {
    pub fn new(client: &Client) -> Self {
        Self { client: client.clone(), active_at: Instant::now() }
    }

    pub fn touch(&mut self) {
        self.active_at = Instant::now();
    }

    /// Zero on a node with few streams.
    pub fn current(&self) -> Duration {
        self.active_at.elapsed().min(self.client.idle_interval())
    }

    /// The interval of work that mostly follows from activity, such as pruning. It grows with the idle time, starting
    /// from `usual`, so the work still runs once on schedule after the last activity.
    pub fn maintenance_interval(&self, usual: Duration) -> Duration {
        self.active_at.elapsed().min(max_maintenance_delay(&self.client)).max(usual)
    }
}

/// Ticks immediately, then every `period` while there is activity. Otherwise the interval doubles, up to the client's
/// [idle interval](Client::idle_interval).
pub struct PollTimer {
    idle: IdleBackoff,
    period: Duration,
    ticked_at: Instant,
    is_backed_off: bool,
    sleep: Pin<Box<Sleep>>,
}

impl PollTimer {
    pub fn new(client: &Client, period: Duration) -> Self {
        let now = Instant::now();
        let sleep = Box::pin(sleep_until(now));
        Self { idle: IdleBackoff::new(client), period, ticked_at: now, is_backed_off: false, sleep }
    }

    /// Waits for the next tick. Cancel-safe.
    pub async fn tick(&mut self) {
        self.sleep.as_mut().await;
        self.ticked_at = Instant::now();
        self.schedule(self.backoff().max(self.period));
    }

    /// Records activity, which ends the backoff.
    pub fn touch(&mut self) {
        self.idle.touch();
        self.cancel_backoff();
    }

    /// Makes the next tick follow the last one after `period`.
    pub fn cancel_backoff(&mut self) {
        if self.is_backed_off {
            self.schedule(self.period);
        }
    }

    pub fn reset_immediately(&mut self) {
        self.sleep.as_mut().reset(Instant::now());
    }

    /// Whether the next tick is more than `period` after the last one.
    pub fn is_backed_off(&self) -> bool {
        self.is_backed_off
    }

    /// The current backoff; zero on a node with few streams.
    pub fn backoff(&self) -> Duration {
        self.idle.current()
    }

    pub fn maintenance_interval(&self, usual: Duration) -> Duration {
        self.idle.maintenance_interval(usual)
    }

    fn schedule(&mut self, interval: Duration) {
        self.is_backed_off = interval > self.period;
        let step = if interval >= ALIGNMENT { ALIGNMENT } else { self.period };
        let deadline = aligned_to(step, &self.idle.client, self.ticked_at + interval);
        self.sleep.as_mut().reset(deadline);
    }
}

/// The nearest multiple of `step`.
fn round(time: Duration, step: Duration) -> Duration {
    let late = time + step / 2;
    let excess = late.as_nanos().checked_rem(step.as_nanos()).unwrap_or_default();
    late.saturating_sub(Duration::from_nanos(u64::try_from(excess).unwrap_or_default()))
}
