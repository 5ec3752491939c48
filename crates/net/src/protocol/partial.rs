//! A subscriber's notice to an author that it stores only part of a bucket. The payload is the bucket's name. It has no
//! response, and holds until the subscriber ends the stream.

/// The node accepts [`NOTICE`].
pub const CAPABILITY: &str = "partial-replica";
/// The kind of its frame.
pub const NOTICE: u8 = 28;
/// The most bytes of its payload.
pub const MAX_LEN: usize = 1024;
