//! Handles the objects and the end of a bucket's listing.

use super::{ScanScheduler, ScannedObject};
use crate::publisher::inventory::{Inventory, ListingOutcome, Observed};

impl ScanScheduler {
    /// Records a listed object. `held` means that this node is writing it and will [announce](Self::announce) it.
    pub fn see(&mut self, inventory: &mut Inventory, seen: ScannedObject, held: bool, now_ms: u64) {
        let observed = inventory.observe(&seen.key, seen.size, seen.modified, &seen.etag);
        self.missing.sample(&seen.key);
        if held {
            return;
        }
        if observed == Observed::New && self.is_untracked_failure(inventory, &seen.key) {
            self.retry_untracked(inventory, seen, now_ms);
        } else {
            let changed = (!matches!(observed, Observed::Same | Observed::Foreign)).then(|| seen.key.clone());
            if let Some(key) = &changed {
                self.track_unreported(key);
            }
            self.on_observed(inventory, seen, observed, now_ms);
            changed.iter().for_each(|key| self.on_listed_change(key));
        }
    }

    /// Ends the listing and schedules checks of the keys that it lacked. `complete` means that every page was received.
    pub fn end_listing(&mut self, inventory: &mut Inventory, complete: bool, now_ms: u64) -> ListingOutcome {
        let ended = inventory.end_listing(complete);
        self.on_listing_outcome(&ended);
        if let ListingOutcome::Gone(gone) = &ended {
            self.check_gone(gone, now_ms);
            self.on_complete_listing(inventory, now_ms);
        }
        ended
    }

    /// Like [`end_listing`](Self::end_listing), but schedules the checks as capacity allows, and leaves
    /// [`ListingOutcome::Gone`] empty. [`Inventory::lacks_under`] finds those keys.
    pub fn finish_listing(&mut self, inventory: &mut Inventory, complete: bool, now_ms: u64) -> ListingOutcome {
        let ended = inventory.close_listing(complete).unwrap_or(ListingOutcome::Gone(Vec::new()));
        self.on_listing_outcome(&ended);
        if let ListingOutcome::Gone(_) = ended {
            self.sweep_unlisted(inventory, now_ms);
            self.on_complete_listing(inventory, now_ms);
        }
        ended
    }

    fn on_listing_outcome(&mut self, ended: &ListingOutcome) {
        self.missing.end_listing(matches!(ended, ListingOutcome::Gone(_)));
        match ended {
            ListingOutcome::Gone(_) => self.deletes.known.prune(),
            ListingOutcome::Empty { .. } => self.notifications.on_empty_listing(),
            ListingOutcome::Incomplete => {}
        }
    }

    fn on_complete_listing(&mut self, inventory: &Inventory, now_ms: u64) {
        self.retry_failures(inventory, now_ms);
        self.review_all(inventory);
        if !std::mem::replace(&mut self.listed, true) {
            if !self.complete {
                // After its first failed read, an object is neither busy nor logged.
                let unread = self.failing.iter().filter(|(_, failure)| failure.is_pending() && failure.seen.is_some());
                let unread = unread.map(|(key, _)| key);
                self.unresolved = self.busy.iter().chain(self.debounced.keys()).chain(unread).cloned().collect();
            }
            self.sweep_older(inventory);
        }
        self.on_listed(now_ms);
    }
}
