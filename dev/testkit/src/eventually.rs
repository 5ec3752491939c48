//! Waiting for a condition instead of sleeping.

use std::fmt::{Debug, Display};
use std::time::{Duration, Instant};

const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
/// After a slow attempt, pause for as long as it took, up to this, so that polling does not starve the system under
/// test.
const LONGEST_REST: Duration = Duration::from_secs(1);

/// The result of an attempt: a value, or the reason to retry.
pub trait Verdict {
    /// What a successful attempt yields.
    type Value;
    /// The value, or why there is none yet.
    fn verdict(self) -> Result<Self::Value, String>;
}

impl Verdict for bool {
    type Value = ();
    fn verdict(self) -> Result<(), String> {
        self.then_some(()).ok_or_else(|| "it stayed false".into())
    }
}

impl<T> Verdict for Option<T> {
    type Value = T;
    fn verdict(self) -> Result<T, String> {
        self.ok_or_else(|| "there was none".into())
    }
}

impl<T, E: Debug> Verdict for Result<T, E> {
    type Value = T;
    fn verdict(self) -> Result<T, String> {
        self.map_err(|e| format!("{e:?}"))
    }
}

/// The deadline and backoff of one wait.
#[derive(Debug)]
pub struct Poll {
    started: Instant,
    deadline: Duration,
    pause: Duration,
    /// When the present attempt began.
    attempted: Instant,
    /// The least that has been outstanding so far.
    outstanding: Option<usize>,
}

impl Poll {
    /// Starts the clock.
    pub fn new(deadline: Duration) -> Self {
        let now = Instant::now();
        Self { started: now, deadline, pause: FIRST_PAUSE, attempted: now, outstanding: None }
    }

    /// Starts the clock again if less is outstanding than ever before. The deadline then bounds a stall, and not the
    /// machine's speed.
    pub fn record_outstanding(&mut self, count: usize) {
        if self.outstanding.is_some_and(|least| count < least) {
            self.started = Instant::now();
        }
        self.outstanding = Some(self.outstanding.map_or(count, |least| least.min(count)));
    }

    /// Whether the deadline has passed.
    pub fn is_over(&self) -> bool {
        self.started.elapsed() >= self.deadline
    }

    /// Fails the test when the deadline has passed.
    #[track_caller]
    pub fn check(&self, what: &dyn Display, reason: &str) {
        assert!(!self.is_over(), "waited {:.1} s in vain for {what}: {reason}", self.started.elapsed().as_secs_f64());
    }

    /// Sleeps with increasing backoff.
    pub async fn pause(&mut self) {
        tokio::time::sleep(self.next_pause()).await;
        self.attempted = Instant::now();
    }

    /// Blocking variant of `pause`.
    pub fn pause_blocking(&mut self) {
        std::thread::sleep(self.next_pause());
        self.attempted = Instant::now();
    }

    fn next_pause(&mut self) -> Duration {
        let pause = self.pause.max(self.attempted.elapsed().min(LONGEST_REST));
        self.pause = (self.pause * 3 / 2).min(LONGEST_PAUSE);
        pause
    }
}

/// Evaluates an expression until it is `true`, `Some` or `Ok`, and yields its value; fails the test when that did
/// not happen in time. The expression may use `.await`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// use std::time::Duration;
/// let mut n = 0;
/// testkit::eventually!(Duration::from_secs(5), "the counter to reach 3", {
///     n += 1;
///     n >= 3
/// });
/// # }
/// ```
#[macro_export]
macro_rules! eventually {
    ($deadline:expr, $what:expr, $attempt:expr $(,)?) => {{
        let mut poll = $crate::Poll::new($deadline);
        loop {
            match $crate::Verdict::verdict($attempt) {
                Ok(value) => break value,
                Err(reason) => poll.check(&$what, &reason),
            }
            poll.pause().await;
        }
    }};
}

/// Waits until `attempt` counts no outstanding work. `stall` bounds the time without progress. `attempt` also describes
/// what it has seen, for the failure message.
pub async fn until_drained(stall: Duration, what: &str, mut attempt: impl AsyncFnMut() -> (usize, String)) {
    let mut poll = Poll::new(stall);
    while let (outstanding @ 1.., seen) = attempt().await {
        poll.record_outstanding(outstanding);
        poll.check(&what, &format!("{outstanding} outstanding: {seen}"));
        poll.pause().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn yields_the_value_of_the_attempt_that_worked() {
        let mut attempts = 0;
        let value = eventually!(Duration::from_secs(5), "three attempts", {
            attempts += 1;
            if attempts < 3 { Err("not yet") } else { Ok(attempts) }
        });
        assert_eq!(value, 3);
    }

    #[test]
    fn slow_conditions_are_polled_less_often() {
        let mut poll = Poll::new(Duration::from_secs(5));
        poll.attempted -= Duration::from_millis(400);
        assert!(poll.next_pause() >= Duration::from_millis(400));
        poll.attempted -= Duration::from_secs(5);
        assert_eq!(poll.next_pause(), LONGEST_REST);
    }

    #[test]
    fn only_a_new_low_of_outstanding_work_extends_the_deadline() {
        let mut poll = Poll::new(Duration::from_secs(5));
        poll.started -= Duration::from_secs(5);
        for count in [10, 10, 12, 11] {
            poll.record_outstanding(count);
            assert!(poll.is_over(), "{count}");
        }
        poll.record_outstanding(9);
        assert!(!poll.is_over());
    }

    #[tokio::test]
    #[should_panic(expected = "in vain for pigs to fly: it stayed false")]
    async fn a_timeout_names_the_condition() {
        eventually!(Duration::from_millis(20), "pigs to fly", false);
    }
}
