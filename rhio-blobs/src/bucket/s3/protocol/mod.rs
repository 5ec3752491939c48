//! The client side of S3's wire format: builds and signs requests, and parses responses. No IO.

pub(super) mod checksum;
pub(super) mod error;
pub(super) mod headers;
pub(super) mod request;
pub(super) mod sign;
pub(super) mod xml;

use rhio_core::object::ObjectKey;

/// The reserved name prefix of probes: the one-byte objects with which the client tests a server's behavior.
pub(super) const PROBE_PREFIX: &str = ".rhio-probe";

/// Whether a key belongs to a probe, which must never be replicated. The name decides, as a server may drop metadata.
pub(super) fn is_probe_key(key: &ObjectKey) -> bool {
    key.as_str().split('/').any(|name| name.starts_with(PROBE_PREFIX))
}
