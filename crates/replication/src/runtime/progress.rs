//! The progress of a long command such as `rhio verify`: its phase, and how many items of that phase are done.

use std::sync::Arc;

use parking_lot::Mutex;
use rhio_api::model::JobProgress;

/// Written by the command and read when its client polls. Clones share one value.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Mutex<JobProgress>>);

impl Progress {
    /// Starts a phase of `total` items.
    pub fn phase(&self, text: &str, total: Option<u64>) {
        *self.0.lock() = JobProgress { phase: text.to_owned(), done: 0, total };
    }

    pub fn add(&self, done: u64) {
        let mut progress = self.0.lock();
        progress.done = progress.done.saturating_add(done);
    }

    pub fn get(&self) -> JobProgress {
        self.0.lock().clone()
    }
}
