//! Wall-clock and monotonic time as integers, and steps of the wall clock.

use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// How far the sites' clocks may differ. Within this, the writes to a KV key converge.
pub const MAX_SKEW: Duration = Duration::from_secs(2);
/// The smallest step that is noticed, in microseconds.
const MIN_STEP: i128 = 500_000;

/// Milliseconds since the Unix epoch.
pub fn now_millis() -> u64 {
    now_micros() / 1000
}

/// Microseconds since the Unix epoch.
pub fn now_micros() -> u64 {
    now_nanos() / 1000
}

/// Nanoseconds since the Unix epoch.
pub fn now_nanos() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// Monotonic milliseconds since the first call.
pub fn monotonic_millis() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(START.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// [`now_micros`] for comparisons with other clocks. Tests shift it.
pub fn compared_micros() -> u64 {
    let shift = failpoint::live_setting("RHIO_TEST_CLOCK_SECONDS_FILE").unwrap_or(0);
    now_micros().saturating_add_signed(shift.saturating_mul(1_000_000))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Forward(Duration),
    Back,
}

/// Notices when the wall clock moves against the monotonic one: it was set, or the host was suspended.
#[derive(Debug)]
pub struct StepDetector {
    /// The wall clock minus the monotonic one after the last step, in microseconds.
    difference: i128,
}

impl Default for StepDetector {
    fn default() -> Self {
        Self { difference: i128::from(compared_micros()) - i128::from(monotonic_millis()) * 1000 }
    }
}

impl StepDetector {
    /// The step since the last one that was returned. Small ones add up.
    pub fn check(&mut self) -> Option<Step> {
        let current = Self::default();
        let step = current.difference - self.difference;
        if step.abs() < MIN_STEP {
            return None;
        }
        *self = current;
        Some(u64::try_from(step).map_or(Step::Back, |micros| Step::Forward(Duration::from_micros(micros))))
    }
}

/// A difference between clocks, rounded, for a message.
pub fn describe_span(span: Duration) -> String {
    let seconds = span.as_secs_f64();
    match span.as_secs() {
        ..120 => format!("{seconds:.1} seconds"),
        120..7_200 => format!("{:.0} minutes", seconds / 60.0),
        7_200..172_800 => format!("{:.0} hours", seconds / 3_600.0),
        _ => format!("{:.0} days", seconds / 86_400.0),
    }
}
