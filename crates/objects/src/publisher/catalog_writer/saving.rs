//! Saves the index, so that the next load replays only the entries after it, and stops the writer once it has failed.

use std::time::Duration;

use rhio_objects_proto::index::StoreError;
use rhio_objects_proto::publisher::scan::ScanScheduler;
use tokio::time::Instant;

use super::scope_marks::ScopeMarks;
use super::{CatalogWriter, history};

const MIN_INTERVAL: Duration = Duration::from_secs(10);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// Publishing pauses during a save, so the next one follows after this many times its duration.
const INTERVAL_FACTOR: u32 = 20;

impl CatalogWriter {
    /// Fails if this or the older epochs' index has failed. Nothing that was computed since may leave the process.
    pub fn check_index(&self, scheduler: &ScanScheduler) -> Result<(), StoreError> {
        let failure = self.publication.inventory().failure();
        failure.or_else(|| scheduler.failure()).map_or(Ok(()), Err)
    }

    pub(super) fn save_if_due(&mut self) {
        let started = Instant::now();
        if started >= self.next_save {
            self.save();
            self.next_save = Instant::now() + (started.elapsed() * INTERVAL_FACTOR).clamp(MIN_INTERVAL, MAX_INTERVAL);
        }
    }

    /// It writes nothing if nothing has changed.
    fn save(&self) {
        // A compaction has taken the tombstones, and the inventory may belong to either epoch.
        if self.snapshot.is_none() {
            let marks = self.marks.as_ref();
            let note =
                history::note(marks.map(ScopeMarks::scope), &self.other_scope, marks.map(ScopeMarks::tombstones));
            self.publication.inventory_mut().save(&note);
        }
    }
}

impl Drop for CatalogWriter {
    /// The next writer opens the same file.
    fn drop(&mut self) {
        self.save();
        self.publication.drop_inventory();
    }
}
