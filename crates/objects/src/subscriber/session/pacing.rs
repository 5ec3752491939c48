//! Decides when a session receives operations of the catalog, passes them to its plan, and saves the plan's index.

use std::time::Duration;

use rhio_core::log::operation::Operation;
use tokio::time::Instant;

/// The encoded size of the received operations that may wait for the state stream. Decoded, they take a few times more.
const MAX_UNSTORED_BYTES: usize = 512 << 10;
/// A shorter pause is not worth a timer.
const MIN_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(250);
/// How long a change may be unsaved. A restart replays what the index lacks.
const SAVE_DELAY: Duration = Duration::from_secs(10);
const IDLE_SAVE_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct Pacing {
    unstored_bytes: usize,
    /// No append starts before this.
    paused_until: Option<Instant>,
    unsaved_since: Option<Instant>,
}

impl Pacing {
    pub fn is_full(&self) -> bool {
        self.unstored_bytes >= MAX_UNSTORED_BYTES
    }

    pub fn received(&mut self, operation: &Operation) {
        self.unstored_bytes += operation.raw().len();
    }

    pub fn stored(&mut self, operations: &[Operation]) {
        let len: usize = operations.iter().map(|operation| operation.raw().len()).sum();
        self.unstored_bytes = self.unstored_bytes.saturating_sub(len);
    }

    /// Leaves the transfers as much of the session's time as the last append has `spent` in the plan.
    pub fn pause(&mut self, spent: Duration) {
        self.paused_until = (spent >= MIN_PAUSE).then(|| Instant::now() + spent.min(MAX_PAUSE));
    }

    pub fn is_paused(&self) -> bool {
        self.paused_until.is_some()
    }

    /// Ends the pause when it is over. Cancel-safe.
    pub async fn resumed(&mut self) {
        let Some(deadline) = self.paused_until else { return std::future::pending().await };
        tokio::time::sleep_until(deadline).await;
        self.paused_until = None;
    }

    pub fn changed(&mut self) {
        self.unsaved_since.get_or_insert_with(Instant::now);
    }

    pub fn is_save_due(&self, is_idle: bool) -> bool {
        self.unsaved_since.is_some_and(|since| since.elapsed() >= if is_idle { IDLE_SAVE_DELAY } else { SAVE_DELAY })
    }

    pub fn saved(&mut self) {
        self.unsaved_since = None;
    }
}
