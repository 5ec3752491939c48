//! Limits that the servers enforce and the OpenAPI document states.

/// Items in a page of a listing without the `limit` parameter. Collections have page sizes of their own.
pub const DEFAULT_PAGE_LEN: usize = 1000;
/// The largest `limit` of such a listing.
pub const MAX_PAGE_LEN: usize = 10_000;
/// Longest id of an entity, in bytes.
pub const MAX_ENTITY_ID_LEN: usize = 256;
