//! A burst: records that are sent together, and confirmed before the next are sent.

use crate::id::LocalSeq;

/// Maximum records per burst.
pub const MAX_RECORDS: usize = 128;

/// Maximum bytes per burst. A larger record is sent alone.
pub const MAX_BYTES: usize = 64 * 1024;

/// The size limits of a burst.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BurstLimit {
    /// Maximum records. At least one is always sent.
    pub records: usize,
    /// Maximum bytes.
    pub bytes: usize,
}

impl Default for BurstLimit {
    fn default() -> Self {
        Self { records: MAX_RECORDS, bytes: MAX_BYTES }
    }
}

/// A stream's last sequences, after everything that was sent to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamEnd {
    /// The last assigned sequence, including messages that are not stored yet.
    pub given: LocalSeq,
    /// The last stored sequence.
    pub stored: LocalSeq,
}

/// The result of waiting for a sole stream leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderWait {
    /// There has been one since the last wait, or the stream is unavailable for a reason that the next request reports.
    Unchanged,
    /// There is one again, after a time with none or two.
    Elected,
    /// There is still none, or two.
    TimedOut,
}
