//! The formats, settings and rules that streams and buckets share, without IO, clock or randomness.
//!
//! [`log`] has the signed formats and [`wire`] the frames between nodes. [`peers`] covers discovery and access, and
//! [`sources`] selects the node to fetch from. What a publisher signs and a subscriber writes is decided in
//! `rhio-messages-proto` and `rhio-objects-proto`.

#![forbid(unsafe_code)]

pub mod backoff;
pub mod budget;
pub mod codec;
pub mod headers;
pub mod id;
pub mod jetstream;
pub mod json;
pub mod lease;
pub mod lines;
pub mod log;
pub mod mirrors;
pub mod notation;
pub mod object;
pub mod patterns;
pub mod peers;
pub mod ranges;
pub mod readiness;
pub mod receipts;
pub mod secret;
pub mod settings;
pub mod shell;
pub mod signed;
pub mod sources;
pub mod statement;
pub mod subject;
pub mod text;
pub mod throttle;
pub mod wire;
