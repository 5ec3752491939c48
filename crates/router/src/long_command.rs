//! A command that can outlast the request that starts it: a job, a wait, or a resync of many subscriptions. A task
//! runs it and publishes its state. Each request polls: it waits a limited time for the end, and then takes the state.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

/// The error of a command that a shutdown has cancelled.
pub const STOPPING: &str = "the node is stopping or failing over; repeat the command";

pub trait CommandState: Clone {
    fn is_finished(&self) -> bool;
}

/// The state of a command that only has a result.
impl<T: Clone> CommandState for Option<T> {
    fn is_finished(&self) -> bool {
        self.is_some()
    }
}

/// How long a command may go without a poll.
#[derive(Clone, Copy)]
pub enum PollTimeout {
    /// From the start of the latest poll. It must exceed the longest poll.
    FromStart(Duration),
    /// From the end of the last poll, for a command whose polls may last longer.
    FromEnd(Duration),
}

struct LatestPoll {
    started: Instant,
    ended: Instant,
}

/// Clones share one command.
#[derive(Clone)]
pub struct LongCommand<S> {
    state: watch::Sender<S>,
    latest_poll: Arc<Mutex<LatestPoll>>,
}

impl<S: CommandState> LongCommand<S> {
    pub fn new(state: S) -> Self {
        let now = Instant::now();
        let latest_poll = Arc::new(Mutex::new(LatestPoll { started: now, ended: now }));
        Self { state: watch::Sender::new(state), latest_poll }
    }

    pub fn state(&self) -> watch::Ref<'_, S> {
        self.state.borrow()
    }

    pub fn update(&self, change: impl FnOnce(&mut S)) {
        self.state.send_modify(change);
    }

    /// Starts a poll, which lasts until the result is dropped.
    pub fn poll(&self) -> Poll<S> {
        self.latest_poll.lock().started = Instant::now();
        Poll { state: self.state.subscribe(), latest: Arc::clone(&self.latest_poll) }
    }

    pub fn is_polled(&self) -> bool {
        self.state.receiver_count() > 0
    }

    /// Returns once the timeout has expired.
    pub async fn abandoned(&self, timeout: PollTimeout) {
        while let deadline = self.deadline(timeout)
            && Instant::now() < deadline
        {
            sleep_until(deadline).await;
        }
    }

    fn deadline(&self, timeout: PollTimeout) -> Instant {
        match timeout {
            PollTimeout::FromStart(limit) => self.latest_poll.lock().started + limit,
            PollTimeout::FromEnd(limit) if self.is_polled() => Instant::now() + limit,
            PollTimeout::FromEnd(limit) => self.latest_poll.lock().ended + limit,
        }
    }
}

pub struct Poll<S> {
    state: watch::Receiver<S>,
    latest: Arc<Mutex<LatestPoll>>,
}

/// The response to a poll.
pub struct Polled<S> {
    pub state: S,
    /// The command was dropped before it finished.
    pub is_cancelled: bool,
}

impl<S: CommandState> Poll<S> {
    /// Returns once the command has ended, or after `limit`.
    pub async fn wait(mut self, limit: Duration) -> Polled<S> {
        let is_cancelled = matches!(timeout(limit, self.state.wait_for(S::is_finished)).await, Ok(Err(_)));
        Polled { state: self.state.borrow().clone(), is_cancelled }
    }
}

impl<S> Drop for Poll<S> {
    fn drop(&mut self) {
        self.latest.lock().ended = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_poll_tells_a_running_a_finished_and_a_cancelled_command_apart() {
        let running = LongCommand::new(None::<u8>);
        assert!(matches!(running.poll().wait(SECOND).await, Polled { state: None, is_cancelled: false }));
        let poll = running.poll();
        drop(running);
        assert!(matches!(poll.wait(SECOND).await, Polled { state: None, is_cancelled: true }));

        let finished = LongCommand::new(None);
        let poll = finished.poll();
        finished.update(|result| *result = Some(7));
        drop(finished);
        assert!(matches!(poll.wait(SECOND).await, Polled { state: Some(7), is_cancelled: false }));
    }

    #[tokio::test(start_paused = true)]
    async fn the_poll_timeout_counts_from_the_start_or_the_end_of_a_poll() {
        for (limit, seconds) in [(PollTimeout::FromStart(60 * SECOND), 60), (PollTimeout::FromEnd(10 * SECOND), 25)] {
            let command = LongCommand::new(None::<u8>);
            let started = Instant::now();
            tokio::join!(command.poll().wait(15 * SECOND), command.abandoned(limit));
            assert_eq!(started.elapsed().as_secs(), seconds);
        }
    }
}
