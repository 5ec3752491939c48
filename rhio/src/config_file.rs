//! Detects changes to files by polling their content. In Kubernetes a path leads through symbolic links that are
//! swapped, which causes no file system event.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use blake3::Hash;
use rhio_process::signals::{ControlEvent, Signals};

/// How long changed files must stay the same before they count: one may be half written, or the first of several.
const SETTLE: Duration = Duration::from_millis(500);
/// The reason for a reload that no signal asked for.
pub const FILE_CHANGED: &str = "the file changed";

const FORBIDDEN: Hash = Hash::from_bytes([0; 32]);

/// The hash of each file; `None` for one that has never existed.
type Hashes = BTreeMap<PathBuf, Option<Hash>>;

pub struct FileWatcher {
    seen: Hashes,
    /// What the last poll found, if that was a change.
    unsettled: Option<Hashes>,
    interval: tokio::time::Interval,
}

impl FileWatcher {
    /// Starts from the current content.
    pub fn new(path: Option<PathBuf>, every: Duration) -> Self {
        let seen = path.as_deref().and_then(read);
        Self::since(path, seen, every)
    }

    /// Starts from content that was read earlier, so that any later write counts as a change.
    pub fn since(path: Option<PathBuf>, seen: Option<Hash>, every: Duration) -> Self {
        let mut interval = tokio::time::interval(every);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        Self { seen: path.map(|path| (path, seen)).into_iter().collect(), unsettled: None, interval }
    }

    /// Replaces the watched files, and starts new ones from their current content. Returns whether there are new ones.
    pub fn watch(&mut self, paths: impl Iterator<Item = PathBuf>) -> bool {
        let before = std::mem::take(&mut self.seen);
        for path in paths {
            let hash = before.get(&path).copied().unwrap_or_else(|| read(&path));
            self.seen.insert(path, hash);
        }
        self.seen.keys().any(|path| !before.contains_key(path))
    }

    /// The hash of what was last seen in a file.
    pub fn hash(&self, path: &Path) -> Option<Hash> {
        *self.seen.get(path)?
    }

    /// Marks the current content as seen, because it is about to be loaded. Otherwise a file that is loaded on a signal
    /// and changed back before the next poll would never be loaded again.
    pub fn mark_seen(&mut self) {
        (self.seen, self.unsettled) = (self.poll(), None);
    }

    /// Forgets what was seen, so that the next poll finds a change.
    pub fn mark_changed(&mut self) {
        self.seen.values_mut().for_each(|hash| *hash = None);
    }

    /// Waits until content has changed and settled. Cancel-safe.
    pub async fn changed(&mut self) {
        loop {
            self.interval.tick().await;
            let found = self.poll();
            let previous = self.unsettled.take();
            if found == self.seen {
                continue;
            }
            if previous.as_ref() == Some(&found) {
                self.seen = found;
                return;
            }
            self.unsettled = Some(found);
            self.interval.reset_after(SETTLE);
        }
    }

    /// Waits for a signal, or for a change of a watched file. Cancel-safe.
    pub async fn next_event(&mut self, signals: &mut Signals) -> ControlEvent {
        tokio::select! {
            event = signals.next() => event,
            () = self.changed() => ControlEvent::Reload(FILE_CHANGED),
        }
    }

    /// A file that vanishes for a moment has not changed.
    fn poll(&self) -> Hashes {
        self.seen.iter().map(|(path, seen)| (path.clone(), read(path).or(*seen))).collect()
    }
}

/// A file that this process may not read has a hash of its own. Loading it then fails, as the next start would.
fn read(path: &Path) -> Option<Hash> {
    // Reading a pipe would block, or take its content away.
    let content = path.metadata().and_then(|file| file.is_file().then(|| rhio_config::read_file(path)).transpose());
    match content {
        Ok(bytes) => Some(blake3::hash(&bytes?)),
        Err(error) => (error.kind() == ErrorKind::PermissionDenied).then_some(FORBIDDEN),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tokio::time::timeout;

    use super::*;

    const POLL: Duration = Duration::from_secs(2);

    async fn changes_within(watcher: &mut FileWatcher, time: Duration) -> bool {
        timeout(time, watcher.changed()).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn writes_in_quick_succession_are_one_change() {
        let folder = tempfile::tempdir().unwrap();
        let paths = ["user", "password"].map(|name| folder.path().join(name));
        paths.iter().for_each(|path| fs::write(path, "old").unwrap());
        let mut watcher = FileWatcher::new(None, POLL);
        assert!(watcher.watch(paths.iter().cloned()));
        assert!(!watcher.watch(paths.iter().cloned()));
        for (path, content) in [(&paths[0], "ne"), (&paths[0], "new"), (&paths[1], "new")] {
            fs::write(path, content).unwrap();
            assert!(!changes_within(&mut watcher, SETTLE * 9 / 10).await, "{content} has not settled");
        }
        assert!(changes_within(&mut watcher, POLL).await);
        assert_eq!(paths.each_ref().map(|path| watcher.hash(path)), [Some(blake3::hash(b"new")); 2]);
        assert!(!changes_within(&mut watcher, POLL * 3).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_that_vanishes_and_returns_has_not_changed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");
        fs::write(&path, "same").unwrap();
        let mut watcher = FileWatcher::new(Some(path.clone()), POLL);
        fs::remove_file(&path).unwrap();
        assert!(!changes_within(&mut watcher, POLL * 3).await);
        fs::write(&path, "same").unwrap();
        assert!(!changes_within(&mut watcher, POLL * 3).await);
    }
}
