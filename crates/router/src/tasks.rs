//! Spawns the router's background tasks, so that shutdown can cancel and await them together.

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

#[derive(Clone, Default)]
pub struct Tasks {
    pub stop: CancellationToken,
    pub tracker: TaskTracker,
}

impl Tasks {
    /// Spawns a task that ends by itself once the token is cancelled.
    pub fn spawn<F: Future<Output = ()> + Send + 'static>(&self, task: impl FnOnce(CancellationToken) -> F) {
        self.tracker.spawn(task(self.stop.clone()));
    }

    /// Spawns a task that is dropped at shutdown.
    pub fn spawn_cancellable(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn(self.stop.clone().run_until_cancelled_owned(task));
    }
}
