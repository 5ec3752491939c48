//! Recognises the messages that end a value.

use crate::headers;

/// Whether a server wrote the message to mark an emptied subject. Each site's server writes its own.
pub fn is_server_marker(block: &[u8]) -> bool {
    headers::get(block, "Nats-Marker-Reason").is_some()
}

/// Whether the message deletes its key.
pub fn is_tombstone(block: &[u8]) -> bool {
    is_server_marker(block) || matches!(headers::get(block, "KV-Operation"), Some(b"DEL" | b"PURGE"))
}
