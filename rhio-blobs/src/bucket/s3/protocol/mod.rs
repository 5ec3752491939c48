//! The client side of S3's wire format: builds and signs requests, and parses responses. No IO.

pub(super) mod checksum;
pub(super) mod error;
pub(super) mod headers;
pub(super) mod probe_key;
pub(super) mod request;
pub(super) mod sign;
pub(super) mod xml;
