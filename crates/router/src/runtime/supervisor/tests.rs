use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;

use super::*;
use crate::status::State;
use crate::status::diagnostic::ErrorCode;

struct Work {
    status: EntryStatus,
    stop: CancellationToken,
}

impl Work {
    fn new(name: &str) -> Arc<Self> {
        Arc::new(Self {
            status: EntryStatus::new(String::new(), name.to_owned(), tracing::Span::none()),
            stop: CancellationToken::new(),
        })
    }
}

impl Supervised for Work {
    fn status(&self) -> &EntryStatus {
        &self.status
    }

    fn stop(&self) -> &CancellationToken {
        &self.stop
    }
}

fn diagnostic() -> Diagnostic {
    Diagnostic::new(ErrorCode::NatsSilent, "it hangs")
}

/// The waits after attempts that lasted so many milliseconds, and whether each was told of.
fn policy(attempts: impl IntoIterator<Item = (u64, RetryAction)>) -> Vec<(u128, bool)> {
    let mut policy = RetryPolicy::default();
    let after = |(lasted, action)| {
        let (pause, told) = policy.after(Duration::from_millis(lasted), action);
        (pause.as_millis(), told.is_some())
    };
    attempts.into_iter().map(after).collect()
}

#[test]
fn waits_grow_to_a_bound_and_begin_anew_after_what_worked() {
    let lasted = [0, 0, 0, 0, 0, 0, 0, 0, 6000, 0];
    let backoff = policy(lasted.map(|lasted| (lasted, RetryAction::Backoff(diagnostic()))));
    assert_eq!(backoff, [100, 200, 400, 800, 1600, 3200, 5000, 5000, 100, 200].map(|wait| (wait, true)));
}

#[test]
fn each_verdict_has_its_wait_and_its_word() {
    let quiet = [RetryAction::Immediately, RetryAction::Soon, RetryAction::Soon].map(|action| (0, action));
    assert_eq!(policy(quiet), [(0, false), (100, false), (100, false)]);
    // For a moment it may be; longer it is worth a word; and for a moment again after what worked.
    let passing = [0, 0, 0, 0, 0, 6000].map(|lasted| (lasted, RetryAction::Transient(diagnostic())));
    let expected = [(100, false), (200, false), (400, false), (800, false), (1600, true), (100, false)];
    assert_eq!(policy(passing), expected);
    assert_eq!(policy([(0, RetryAction::Yield(diagnostic()))]), [(10_000, true)]);
}

/// Fails once, and hangs then.
struct Hangs {
    work: Arc<Work>,
    attempts: Arc<AtomicU32>,
    suspended: Arc<AtomicU32>,
}

impl Worker for Hangs {
    type Failure = &'static str;

    fn entry(&self) -> &dyn Supervised {
        &*self.work
    }

    async fn attempt(&mut self) -> Result<Infallible, &'static str> {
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
async fn what_hangs_keeps_its_trouble_and_ends_when_it_is_stopped() {
    let (work, attempts, suspended) = (Work::new("w"), Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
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
fn what_is_wanted_stays_or_begins_and_the_rest_is_stopped() {
    let (a, b) = (Work::new("a"), Work::new("b"));
    let kept = Mutex::new(Vec::new());
    let after = reconcile(
        &[Arc::clone(&a), Arc::clone(&b)],
        &["c", "b", "impossible"],
        |work, wanted| work.status.name() == *wanted,
        |_, wanted| kept.lock().push(*wanted),
        |wanted| (*wanted != "impossible").then(|| Work::new(wanted)),
    );
    let names: Vec<_> = after.iter().map(|work| work.status.name()).collect();
    assert_eq!((names, kept.into_inner()), (vec!["c", "b"], vec!["b"]));
    assert!(Arc::ptr_eq(&after[1], &b) && !b.stop.is_cancelled() && a.stop.is_cancelled());
}
