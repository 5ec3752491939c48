//! The frame kinds of the QUIC stream on which a publishing node (the author) tells a subscriber what its publications
//! do not deliver. The payloads are JSON. `CAPABILITY` is the feature name that a node announces after the handshake.

/// The node accepts [`REQUEST`].
pub const CAPABILITY: &str = "publication-notices";
/// The kind of the subscriber's frames. The first is empty and opens the stream; each later one is a report.
pub const REQUEST: u8 = 44;
/// The kind of the author's frames.
pub const NOTICES: u8 = 45;
/// The longest payload of either.
pub const MAX_LEN: usize = 256 * 1024;
