//! Bounds the keys that the scheduler keeps in memory, by backpressure on listings, cursors and hints.

/// Entries that wait to be signed. A new epoch queues unchanged objects without a request, faster than they are signed.
const MAX_READY: usize = 10_000;
/// Objects in their quiet period.
const MAX_DEBOUNCED: usize = 20_000;
/// Busy keys other than buffered markers, such as deletes that wait for their table's listing. Listings stop at twice as many.
const MAX_BUSY: usize = 50_000;
/// Buffered markers at which the bucket's listing is suspended, so that their tables' listings can release them.
pub(super) const MANY_MARKERS: usize = 20_000;
/// The most keys that a cursor examines in one step.
pub(super) const SWEEP_STEP: usize = 1_024;
/// The bucket's cursors pause while this many keys are being checked, and those of tables at twice as many.
const MAX_CHECKS: usize = 2 * SWEEP_STEP;

/// What the scheduler has in memory at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    /// Entries that wait to be signed.
    pub ready: usize,
    /// Objects in their quiet period.
    pub debounced: usize,
    pub busy: usize,
    /// Buffered commit markers, which are among the busy keys.
    pub markers: usize,
    /// Keys whose existence is being checked.
    pub checks: usize,
}

impl Load {
    fn working(self) -> usize {
        self.busy.saturating_sub(self.markers)
    }

    /// Whether the bucket's listing is suspended for keys that wait for other keys.
    pub fn is_congested(self) -> bool {
        self.markers >= MANY_MARKERS || self.working() >= 2 * MAX_BUSY
    }

    pub fn allows_bucket_listing(self) -> bool {
        self.allows_table_listing() && !self.is_congested()
    }

    pub fn allows_table_listing(self) -> bool {
        self.ready < MAX_READY && self.debounced < MAX_DEBOUNCED
    }

    pub fn allows_bucket_sweep(self) -> bool {
        self.checks < MAX_CHECKS && self.working() < MAX_BUSY && self.ready < MAX_READY
    }

    /// Buffered deletes do not pause a table's sweep: they may be waiting for its marker.
    pub fn allows_table_sweep(self) -> bool {
        self.checks < 2 * MAX_CHECKS
    }

    pub fn allows_hints(self) -> bool {
        self.working() + self.debounced < MAX_BUSY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_suspend_only_the_listing_of_the_bucket() {
        let load = Load { busy: MAX_BUSY, markers: MAX_BUSY, ..Load::default() };
        assert!(!load.allows_bucket_listing());
        assert!(load.allows_table_listing() && load.allows_bucket_sweep() && load.allows_hints());
    }

    #[test]
    fn busy_keys_pause_the_sweep_of_the_bucket_before_its_listing() {
        let load = Load { busy: MAX_BUSY, ..Load::default() };
        assert!(!load.allows_bucket_sweep() && !load.allows_hints());
        assert!(load.allows_bucket_listing() && load.allows_table_sweep());
    }
}
