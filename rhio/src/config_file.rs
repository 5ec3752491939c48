//! Notices when the configuration file changes. Its content is compared, because in Kubernetes the path leads through
//! symbolic links that are exchanged, and no event tells of that.

use std::path::{Path, PathBuf};
use std::time::Duration;

/// A file that is polled for changes.
pub struct Watched {
    path: Option<PathBuf>,
    seen: Option<blake3::Hash>,
    interval: tokio::time::Interval,
}

impl Watched {
    /// Takes what is there now as seen.
    pub fn new(path: Option<PathBuf>, every: Duration) -> Self {
        let seen = path.as_deref().and_then(read);
        Self::since(path, seen, every)
    }

    /// Takes as seen what was read before: what has been written since then counts as a change.
    pub fn since(path: Option<PathBuf>, seen: Option<blake3::Hash>, every: Duration) -> Self {
        let mut interval = tokio::time::interval(every);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        Self { path, seen, interval }
    }

    /// Takes what is there now as seen, because it is about to be loaded. Otherwise a file that is loaded on a signal and
    /// changed back before the next poll would never be loaded again.
    pub fn mark_seen(&mut self) {
        self.seen = self.path.as_deref().and_then(read);
    }

    /// Waits until the content is another one. A file that vanishes for a moment has not changed. Cancel-safe.
    pub async fn changed(&mut self) {
        loop {
            self.interval.tick().await;
            let Some(found) = self.path.as_deref().and_then(read) else { continue };
            if self.seen != Some(found) {
                self.seen = Some(found);
                return;
            }
        }
    }
}

fn read(path: &Path) -> Option<blake3::Hash> {
    crate::config::read_file(path).ok().map(|bytes| blake3::hash(&bytes))
}
