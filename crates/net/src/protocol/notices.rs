//! The frame kinds of the QUIC stream on which an author reports to a subscriber what it will not get: data that the
//! author has itself replicated from other nodes, and publications that have not started. The payloads are JSON.

/// The kind of the subscriber's frames. The first is empty, and opens the stream. Later ones report which of that data
/// the subscriber does not get from the original publisher either. The author warns only of that part.
pub const REQUEST: u8 = 44;
/// The kind of the author's frames, sent at first and after each change. The subscriber warns of what it lacks.
pub const NOTICES: u8 = 45;
/// The longest payload of either.
pub const MAX_LEN: usize = 256 * 1024;
