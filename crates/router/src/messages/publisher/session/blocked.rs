//! Tracks a queue's append that was rejected because storage is full.
//!
//! Ending the session would stop the acknowledgements that free storage. So it keeps serving its log, and retries after
//! each poll.

use rhio_nats::state::StateError;

/// The number of rejections after which the session skips new messages.
const SKIP_AFTER: u32 = 5;

pub(super) struct Blocked {
    /// The last rejection.
    pub error: StateError,
    rejections: u32,
}

impl Blocked {
    /// Counts a rejection.
    pub fn after(previous: Option<Self>, error: StateError) -> Self {
        Self { error, rejections: previous.map_or(1, |previous| previous.rejections.saturating_add(1)) }
    }

    /// Whether unsigned messages are read and dropped. A signed message is acknowledged through its redelivery, which can be
    /// behind more of them than the signer buffers. They stay queued, and the next session reads them again.
    pub fn skips_unsigned(&self) -> bool {
        self.rejections >= SKIP_AFTER
    }
}
