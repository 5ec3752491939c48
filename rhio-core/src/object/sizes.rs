//! The sizes at which objects are transferred differently.

/// Objects up to this many bytes have their own queue, so they never wait for large transfers, which may take hours.
pub const MAX_SMALL_OBJECT_SIZE: u64 = 1 << 20;

/// The size in bytes from which the author serves content to a limited number of subscribers only. Subscribers that
/// lack this much search for replicas.
pub const LARGE_CONTENT: u64 = 16 << 20;
