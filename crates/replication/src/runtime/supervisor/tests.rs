use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;

use super::*;
use crate::status::{ErrorCode, State};

struct Entry {
    status: EntryStatus,
    stop: CancellationToken,
}

impl Entry {
    fn new(name: &str) -> Arc<Self> {
        Arc::new(Self {
            status: EntryStatus::new(String::new(), name.to_owned(), tracing::Span::none()),
            stop: CancellationToken::new(),
        })
    }
}

impl Supervised for Entry {
    fn status(&self) -> &EntryStatus {
        &self.status
    }

    fn stop(&self) -> &CancellationToken {
        &self.stop
    }
}

fn diagnostic() -> Diagnostic {
    Diagnostic::new(ErrorCode::NatsTimeout, "it hangs")
}

/// For attempts with these durations in milliseconds: the delay after each, and whether it was reported.
fn policy(attempts: impl IntoIterator<Item = (u64, RetryAction)>) -> Vec<(u128, bool)> {
    let mut policy = RetryPolicy::default();
    let after = |(duration, action)| {
        let (delay, reported) = policy.next(Duration::from_millis(duration), action);
        (delay.as_millis(), reported.is_some())
    };
    attempts.into_iter().map(after).collect()
}

#[test]
fn backoff_is_capped_and_resets_after_a_long_attempt() {
    let duration = [0, 0, 0, 0, 0, 0, 0, 0, 6000, 0];
    let backoff = policy(duration.map(|duration| (duration, RetryAction::Backoff(diagnostic()))));
    assert_eq!(backoff, [100, 200, 400, 800, 1600, 3200, 5000, 5000, 100, 200].map(|delay| (delay, true)));
}

#[test]
fn each_retry_action_has_its_delay_and_report() {
    let quiet = [RetryAction::Immediately, RetryAction::Soon, RetryAction::Soon].map(|action| (0, action));
    assert_eq!(policy(quiet), [(0, false), (100, false), (100, false)]);
    // A transient failure is reported only after the grace period, which a long attempt resets.
    let transient = [0, 0, 0, 0, 0, 6000].map(|duration| (duration, RetryAction::Transient(diagnostic())));
    let expected = [(100, false), (200, false), (400, false), (800, false), (1600, true), (100, false)];
    assert_eq!(policy(transient), expected);
    assert_eq!(policy([(0, RetryAction::Yield(diagnostic()))]), [(10_000, true)]);
}

/// Fails once, then hangs.
struct Hangs {
    work: Arc<Entry>,
    attempts: Arc<AtomicU32>,
    suspended: Arc<AtomicU32>,
}

impl Worker for Hangs {
    type Failure = &'static str;

    fn entry(&self) -> &dyn Supervised {
        &*self.work
    }

    async fn attempt(&mut self) -> Result<!, &'static str> {
        if self.attempts.fetch_add(1, Ordering::Relaxed) > 0 {
            std::future::pending::<()>().await;
        }
        Err("it fails")
    }

    fn suspend(&self) {
        self.suspended.fetch_add(1, Ordering::Relaxed);
    }

    fn classify_error(&mut self, _: &&'static str) -> RetryAction {
        RetryAction::Backoff(diagnostic())
    }
}

#[tokio::test]
async fn hung_worker_keeps_its_error_and_can_be_stopped() {
    let (work, attempts, suspended) = (Entry::new("w"), Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let worker = Hangs { work: Arc::clone(&work), attempts: Arc::clone(&attempts), suspended: Arc::clone(&suspended) };
    let task = tokio::spawn(run(worker));
    while attempts.load(Ordering::Relaxed) < 2 {
        tokio::task::yield_now().await;
    }
    assert_eq!(work.status.report().state, State::Waiting(diagnostic()));
    work.stop.cancel();
    task.await.unwrap();
    assert_eq!(suspended.load(Ordering::Relaxed), 2, "after the failure, and at the end");
}

#[test]
fn reconcile_keeps_starts_and_stops_entries() {
    let (a, b) = (Entry::new("a"), Entry::new("b"));
    let kept = Mutex::new(Vec::new());
    let after = reconcile(
        &[Arc::clone(&a), Arc::clone(&b)],
        &["c", "b", "impossible"],
        |work, wanted| work.status.name() == *wanted,
        |_, wanted| kept.lock().push(*wanted),
        |wanted| (*wanted != "impossible").then(|| Entry::new(wanted)),
    );
    let names: Vec<_> = after.iter().map(|work| work.status.name()).collect();
    assert_eq!((names, kept.into_inner()), (vec!["c", "b"], vec!["b"]));
    assert!(Arc::ptr_eq(&after[1], &b) && !b.stop.is_cancelled() && a.stop.is_cancelled());
}
