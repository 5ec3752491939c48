//! Bounds on input.

/// Largest request and largest entity that a local write may leave, as compact JSON.
pub const MAX_ENTITY_BYTES: usize = 64 * 1024;
/// Deepest nesting of arrays and objects in a property's value.
pub const MAX_DEPTH: usize = 32;
pub const MAX_ID_BYTES: usize = 256;
pub const MAX_KEY_BYTES: usize = 256;
/// Largest signed delta: a request and what it observed.
pub const MAX_DELTA_BYTES: usize = 512 * 1024;
/// Most authors that one delta may have observed.
pub const MAX_AUTHORS: usize = 256;
/// Idempotency keys that an entity's state lists.
pub const MAX_LISTED_KEYS: usize = 32;
/// Latest time of a delta: the end of the year 9999, which RFC 3339 can still express.
pub const MAX_TIME: u64 = 253_402_300_799_999_999;
