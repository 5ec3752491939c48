//! A subscriber's notice to a bucket's publisher that it stores only some of the objects. The payload is the bucket's
//! name. The notice has no response, and applies until the subscriber ends the QUIC stream. While it applies, a busy
//! publisher does not redirect the bucket's other subscribers to this one.

/// The kind of its frame.
pub const NOTICE: u8 = 28;
/// The most bytes of its payload.
pub const MAX_LEN: usize = 1024;
