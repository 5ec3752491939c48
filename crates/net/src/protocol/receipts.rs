//! The frame kinds for receipts. Subscribers and replicas pass receipts towards the author on a QUIC stream of their
//! own. In an audit, the author asks a subscriber to check its copy.

/// The kind of the frame with which the sender of receipts opens the stream. Its payload is the author's public key.
pub const REQUEST: u8 = 22;
/// The kind of a frame with one receipt. The accepting node first returns those that the sender has signed, and ends
/// that list with an empty frame. The sender signs a higher version of each that is wrong or obsolete, and then sends
/// every receipt that the accepting node lacks.
pub const RECEIPT: u8 = 23;
/// The kind of an author's request for an audit, which has a stream of its own. The payload is JSON.
pub const AUDIT_REQUEST: u8 = 24;
/// The kind of its JSON response, which names the versions of the receipts with the result, or why the audit failed.
pub const AUDIT_RESPONSE: u8 = 25;
/// The longest payload of either.
pub const MAX_AUDIT_LEN: usize = 1 << 20;
