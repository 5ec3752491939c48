//! Spawns the router's tasks by name, so that shutdown can cancel and await them together, and log those that are slow
//! to stop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::debug;

/// How often a shutdown logs the tasks that it still waits for.
const SHUTDOWN_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The number of running tasks of each name.
type Counts = BTreeMap<&'static str, usize>;

#[derive(Clone)]
pub struct Tasks {
    pub stop: CancellationToken,
    tracker: TaskTracker,
    counts: Arc<Mutex<Counts>>,
}

impl Tasks {
    /// Shutdown also awaits the unnamed tasks that others spawn on `tracker`.
    pub fn new(tracker: TaskTracker) -> Self {
        Self { stop: CancellationToken::new(), tracker, counts: Arc::default() }
    }

    /// Spawns a task that ends by itself once [`Self::stop`], or a child of it, is cancelled.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        *self.counts.lock().entry(name).or_default() += 1;
        let running = Running { name, counts: Arc::clone(&self.counts) };
        // An async block around the task would double its size.
        self.tracker.spawn(task.map(move |()| drop(running)));
    }

    /// Like [`Self::spawn`], for a task that takes the token.
    pub fn spawn_with_stop<F>(&self, name: &'static str, task: impl FnOnce(CancellationToken) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn(name, task(self.stop.clone()));
    }

    /// Spawns a task that is dropped at shutdown.
    pub fn spawn_cancellable(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_until(name, self.stop.clone(), task);
    }

    /// Spawns a task that is dropped once `stop` is cancelled. That must be [`Self::stop`] or a child of it.
    pub fn spawn_until(
        &self,
        name: &'static str,
        stop: CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn(name, stop.run_until_cancelled_owned(task).map(drop));
    }

    /// Cancels all tasks, and waits until they have ended. The caller sets the timeout.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tracker.close();
        while timeout(SHUTDOWN_LOG_INTERVAL, self.tracker.wait()).await.is_err() {
            debug!(total = self.tracker.len(), named = ?self.running(), "waiting for tasks to stop");
        }
    }

    fn running(&self) -> Counts {
        let mut counts = self.counts.lock().clone();
        counts.retain(|_, count| *count > 0);
        counts
    }
}

/// Counts a task until it ends or is dropped.
struct Running {
    name: &'static str,
    counts: Arc<Mutex<Counts>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.counts.lock().entry(self.name).and_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn shutdown_awaits_and_names_a_task_that_is_slow_to_stop() {
        let tasks = Tasks::new(TaskTracker::new());
        tasks.spawn_cancellable("endless", pending());
        tasks.spawn_with_stop("slow", |stop| async move {
            stop.cancelled().await;
            sleep(Duration::from_secs(10)).await;
        });
        assert!(timeout(Duration::from_secs(5), tasks.shutdown()).await.is_err());
        assert_eq!(tasks.running(), Counts::from([("slow", 1)]));
        tasks.shutdown().await;
        assert_eq!(tasks.running(), Counts::new());
    }
}
