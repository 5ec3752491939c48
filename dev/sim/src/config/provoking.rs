//! Adapts a run to a broken rule.

use rhio_core::jetstream::capabilities::WriteOptions;

use super::{Buckets, Cluster, Config, Destination, Faults, Indexes};
use crate::base::SECOND;
use crate::broken::Broken;

impl Config {
    /// Makes the faults more likely that expose a broken rule.
    #[must_use]
    pub fn provoking(mut self, rule: Option<Broken>) -> Self {
        match (rule, &mut self.buckets) {
            (Some(Broken::ActBeforeStored), Some(buckets)) => {
                // An object is stored and its entry is not. The author deletes it before the entry is sent again.
                buckets.follow = true;
                buckets.mean_change = SECOND / 5;
                self.faults.lost_request = 150;
            }
            (Some(Broken::UnreadIsGone), Some(buckets)) => {
                // A listing must omit the unreadable object, so that the author sends a HEAD for it.
                buckets.follow = true;
                buckets.left_out = 200;
                buckets.mean_change = SECOND / 5;
            }
            (Some(Broken::CountSequences), _) => {
                // An application's message must take the sequence of a dropped one.
                self.faults.lost_request = 30;
                self.destination.capabilities.may_drop = true;
            }
            (Some(Broken::AllowBatchGaps | Broken::SkipBatch), _) => {
                // A write in the middle of a burst must be dropped.
                self.destination.allows_batches = true;
                self.destination.options = WriteOptions::default();
                self.destination.capabilities.may_drop = true;
                self.faults.lost_request = 60;
            }
            (Some(Broken::PresumeConsumed), _) => {
                // A queue must drop a write and store the next, and a power cut undo the record of that.
                self.destination = Destination { max_buffered: Some(1), ..Destination::QUEUE };
                self.faults = Faults { mean_cut: SECOND, cut_depth: 4, ..Faults::default() };
            }
            (Some(Broken::TrustCount), _) => {
                // An application's first message must take the sequence of an unanswered write.
                self.destination = Destination::QUEUE;
                self.destination.capabilities.may_drop = true;
                self.faults = Faults { lost_request: 60, mean_kill: 2 * SECOND, ..Faults::default() };
            }
            (Some(Broken::DeleteOldestFirst), _) => {
                // Writes must reach a re-created stream before the history, and a power cut undo a part of their deletion.
                self.faults = Faults { mean_recreate: SECOND, mean_cut: SECOND, cut_depth: 15, ..Faults::default() };
                self.messages = 70;
            }
            (Some(Broken::TrustRefilledSequence), _) => {
                // One power cut must rewind the checkpoint, and another undo that.
                self.faults =
                    Faults { mean_cut: 3 * SECOND / 2, cut_depth: 8, mean_remove: SECOND, ..Faults::default() };
            }
            (Some(Broken::SkipPastIncarnations), _) => {
                // The destination must lose messages of a log that the author no longer lists.
                self.faults =
                    Faults { mean_cut: SECOND, cut_depth: 15, mean_recreate: 2 * SECOND, ..Faults::default() };
                self.max_closed = 2;
            }
            (Some(Broken::PipelineFirstWrite), _) => {
                // The first write must be dropped, every checkpoint lost, and an earlier message removed.
                self.destination = Destination::SHARED;
                let mean_remove = SECOND / 4;
                self.faults =
                    Faults { lost_request: 60, mean_cut: SECOND, cut_depth: 15, mean_remove, ..Faults::default() };
            }
            (Some(Broken::DropPendingLosses), _) => {
                // A rejection must interrupt an operation of which the source has lost a part.
                self.destination.max_buffered = Some(2);
                self.destination.capabilities.may_reject = true;
                self.faults = Faults { mean_remove: SECOND / 5, mean_part: SECOND, ..Faults::default() };
                self.fetch = 8;
            }
            (Some(Broken::IgnoreSkips | Broken::TrustPosition), _) => {
                // A subscriber must skip messages while a replica serves it.
                self.destination.max_payload = None;
                self.faults.mean_part = SECOND;
            }
            (Some(Broken::SkipJournal), Some(buckets)) => {
                // One process must be behind the other while a key is deleted and put again.
                buckets.follow = true;
                buckets.keys = 2;
                buckets.mean_change = SECOND / 10;
                self.faults.mean_twin = SECOND;
            }
            (Some(Broken::SignFromFailedIndex | Broken::IgnoreIndexFailure), Some(buckets)) => {
                // The store must fail while a compaction or a task reads from it.
                buckets.mean_change = SECOND / 10;
                self.indexes = Indexes { cache_rows: 1, failing: 1000, ..self.indexes };
            }
            (Some(Broken::SkipHeadCheck), Some(buckets)) => {
                // A short copy must be lost and stored again at other sequences, before an old index comes back.
                *buckets = Buckets { keys: 2, mean_change: 3 * SECOND, mean_lose: 2 * SECOND, ..buckets.clone() };
                self.faults = Faults { mean_kill: SECOND / 2, ..Faults::default() };
                self.indexes = Indexes { save_interval: 0, deleted: 0, rolled_back: 700, failing: 0, ..self.indexes };
                self.active = 5 * SECOND;
            }
            (Some(Broken::SkipProbe | Broken::IgnoreLease | Broken::SkipLeaderGate), _) => {
                // Only a leader change may cause the failure.
                self.faults = Faults { mean_kill: 2 * SECOND, ..Faults::default() };
                self.cluster = self.cluster.map(|cluster| Cluster { staggered: 0, ..cluster });
            }
            (Some(Broken::SkipQuorum), _) => {
                // A deposed leader must be behind while its lease lasts.
                self.faults = Faults::default();
                self.cluster =
                    self.cluster.map(|cluster| Cluster { partition_at_write: 100, staggered: 1000, ..cluster });
            }
            _ => {}
        }
        self
    }
}
