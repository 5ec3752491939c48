//! Records how a bucket's server deviates from S3, as requests reveal it, so that later requests avoid what it rejects.
//! Also records which deviations have been logged, so that each causes only one warning.

use std::collections::HashSet;

use parking_lot::{Mutex, MutexGuard};

use crate::bucket::ServerBehavior;

#[derive(Debug, Default)]
pub(crate) struct DetectedBehavior {
    behavior: Mutex<ServerBehavior>,
    warned_topics: Mutex<HashSet<&'static str>>,
}

impl DetectedBehavior {
    /// `part_size` is the configured one, which [`ServerBehavior`] reports.
    pub(crate) fn new(part_size: Option<u64>) -> Self {
        Self { behavior: Mutex::new(ServerBehavior { part_size, ..ServerBehavior::default() }), ..Self::default() }
    }

    pub(crate) fn behavior(&self) -> MutexGuard<'_, ServerBehavior> {
        self.behavior.lock()
    }

    /// Records a warning, and returns whether it is the first on its topic.
    pub(crate) fn is_first_warning(&self, topic: &'static str) -> bool {
        self.warned_topics.lock().insert(topic)
    }

    pub(crate) fn has_warned(&self, topic: &'static str) -> bool {
        self.warned_topics.lock().contains(topic)
    }
}
