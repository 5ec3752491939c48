//! The frame kinds for sharded buckets, where several subscribers divide a bucket's objects among them. Before one
//! deletes objects that it no longer owns, it asks each owner for a verdict on each copy. Both payloads are JSON.

/// The kind of the request's frame.
pub const REQUEST: u8 = 26;
/// The kind of the response's frame.
pub const RESPONSE: u8 = 27;
/// The most objects in a request.
pub const MAX_OBJECTS: usize = 128;
/// The most bytes of a request. It fits [`MAX_OBJECTS`] keys in which every byte is escaped.
pub const MAX_REQUEST_LEN: usize = 1024 * 1024;
/// The most bytes of a response.
pub const MAX_RESPONSE_LEN: usize = 16 * 1024;
