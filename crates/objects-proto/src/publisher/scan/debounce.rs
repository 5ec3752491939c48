//! Delays the read of an object until it has been unchanged for the quiet period.

use rhio_core::object::ObjectKey;

use super::mismatches::MTIME_STABLE_MS;
use super::{MAX_CHANGES, REASON_CHANGING, ScanRequest, ScanScheduler, ScannedObject};
use crate::publisher::inventory::Inventory;

/// An object that is waiting out its quiet period.
#[derive(Debug)]
pub(super) struct Debounced {
    seen: ScannedObject,
    /// When the object may be read, unless it changes again.
    due: u64,
    /// The deadline of its timer. Unlike `due`, it is not extended by changes.
    timer: u64,
}

impl ScanScheduler {
    /// Returns whether the object's quiet period is over. If not, a timer schedules the read.
    pub(super) fn debounce(&mut self, inventory: &Inventory, seen: &ScannedObject, now_ms: u64) -> bool {
        // The bucket's clock may be ahead of ours.
        let mut due = seen.modified.min(now_ms).saturating_add(self.quiet_period_ms);
        if self.known(inventory, seen).is_some() {
            // Only the mtime differs, and some servers report the response time as the mtime.
            due = due.max(now_ms.saturating_add(MTIME_STABLE_MS));
        }
        if due <= now_ms {
            self.end_debounce(&seen.key);
            return true;
        }
        match self.debounced.get_mut(&seen.key) {
            Some(debounced) if debounced.seen.is_like(seen) => {}
            // Keep the timer, so that an object that never stops changing is still reported.
            Some(debounced) => (debounced.seen, debounced.due) = (seen.clone(), due),
            None => self.start_debounce(seen.clone(), due),
        }
        false
    }

    fn start_debounce(&mut self, seen: ScannedObject, due: u64) {
        self.timers.insert((due, seen.key.clone()));
        self.debounced.insert(seen.key.clone(), Debounced { seen, due, timer: due });
    }

    /// Removes an object from `debounced`, with its timer.
    pub(super) fn end_debounce(&mut self, key: &ObjectKey) -> Option<Debounced> {
        let debounced = self.debounced.remove(key)?;
        self.timers.remove(&(debounced.timer, key.clone()));
        Some(debounced)
    }

    /// Schedules the reads of the objects whose quiet period is over.
    pub(super) fn expire_timers(&mut self, inventory: &Inventory, now_ms: u64) {
        while let Some((_, key)) = self.timers.first().filter(|(due, _)| *due <= now_ms).cloned() {
            let Some(Debounced { seen, due, .. }) = self.end_debounce(&key) else { break };
            if due > now_ms {
                let request = ScanRequest::Read { seen: seen.clone(), exact: true };
                self.fail(inventory, &request, REASON_CHANGING, MAX_CHANGES, 0, now_ms);
                self.start_debounce(seen, due);
            } else if !self.busy.contains(&key) {
                self.enqueue(ScanRequest::Read { seen, exact: true });
            }
        }
    }
}
