//! The reserved names of probe objects, the one-byte objects with which the client tests a server's behavior.

use rhio_core::object::ObjectKey;

/// The prefix of every probe object's name.
pub(crate) const PREFIX: &str = ".rhio-probe";

/// Whether a key belongs to a probe. Such an object is never published, even if the server has dropped its metadata.
pub(crate) fn is_probe(key: &ObjectKey) -> bool {
    key.as_str().split('/').any(|name| name.starts_with(PREFIX))
}
