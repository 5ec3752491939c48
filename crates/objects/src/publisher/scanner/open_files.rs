//! Delays the read of a file that is open for writing, because a writer's pause does not make it complete. A log stays
//! open for good, so the delay is bounded.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_blobs::bucket::folder::FolderBucket;
use rhio_core::backoff::Backoff;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::publisher::scan::ScanRequest;
use rhio_process::writers::is_open_for_writing;
use rhio_replication::runtime::clock::now_millis;
use tokio::time::{Instant, sleep_until};

const MAX_DELAY: Duration = Duration::from_secs(60);
/// A network drive reports no close, so the file is polled.
const POLLING: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// How long an expired deadline waits for its read, which never comes if the file is deleted.
const MAX_OVERDUE: Duration = Duration::from_secs(3600);

pub(super) struct OpenFiles {
    /// `None` on S3.
    folder: Option<FolderBucket>,
    max_delay: Duration,
    /// When each open file is read anyway.
    deadlines: Mutex<HashMap<ObjectKey, Instant>>,
}

/// A read that has to wait.
pub(super) struct Delay {
    path: PathBuf,
    deadline: Instant,
}

impl OpenFiles {
    pub fn new(folder: Option<FolderBucket>) -> Self {
        let max_delay = failpoint::setting("RHIO_TEST_OPEN_FILE_SECONDS").map_or(MAX_DELAY, Duration::from_secs);
        Self { folder, max_delay, deadlines: Mutex::default() }
    }

    pub async fn delay(&self, request: &ScanRequest) -> Option<Delay> {
        let ScanRequest::Read { seen, .. } = request else { return None };
        let path = self.folder.as_ref()?.path_of(&seen.key);
        let age = Duration::from_millis(now_millis().saturating_sub(seen.modified));
        let is_written = age < self.max_delay && is_open(path.clone()).await;
        let now = Instant::now();
        let mut deadlines = self.deadlines.lock();
        let deadline = deadlines.remove(&seen.key).unwrap_or(now + self.max_delay.saturating_sub(age));
        if !is_written || deadline <= now {
            return None;
        }
        deadlines.retain(|_, deadline| deadline.elapsed() < MAX_OVERDUE);
        deadlines.insert(seen.key.clone(), deadline);
        Some(Delay { path, deadline })
    }
}

impl Delay {
    /// Waits until the file is closed, or until the deadline.
    pub async fn wait(self) {
        for attempt in 0.. {
            sleep_until(self.deadline.min(Instant::now() + POLLING.delay(attempt))).await;
            if Instant::now() >= self.deadline || !is_open(self.path.clone()).await {
                return;
            }
        }
    }
}

/// Where that is unknown, only `s3.settle` applies. A later write then replaces the copy.
async fn is_open(path: PathBuf) -> bool {
    matches!(tokio::task::spawn_blocking(move || is_open_for_writing(&path)).await, Ok(Ok(true)))
}
