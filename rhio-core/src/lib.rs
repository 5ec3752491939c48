//! rhio's formats, rules and state machines, without IO, clock or randomness.
//!
//! [`log`] has the signed formats and [`wire`] the frames between nodes. [`messages`] and [`objects`] decide what a publisher signs
//! and what a subscriber writes. [`peers`] covers discovery and access, and [`sources`] selects the node to fetch from.
//!
//! The `unstable` feature adds the daemon's internals, which may change in any release. They are documented where a name
//! does not say enough, so their modules allow `missing_docs`.
#![cfg_attr(not(feature = "unstable"), allow(dead_code, reason = "some state is read only by unstable items"))]
#![forbid(unsafe_code)]
#![warn(missing_docs)]

#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod backoff;
#[cfg(not(feature = "unstable"))]
#[allow(missing_docs)]
mod backoff;
pub mod budget;
pub mod codec;
mod compat;
pub mod id;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod json;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod lease;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod lines;
pub mod log;
pub mod messages;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod mirrors;
#[allow(missing_docs)]
pub mod notation;
pub mod object;
pub mod objects;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod patterns;
pub mod peers;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod ranges;
#[cfg(not(feature = "unstable"))]
#[allow(missing_docs)]
mod ranges;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod readiness;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod receipts;
pub mod secret;
#[cfg(feature = "unstable")]
pub mod settings;
#[cfg(feature = "unstable")]
pub mod shell;
pub mod sources;
pub mod statement;
pub mod subject;
pub mod text;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod throttle;
pub mod wire;

pub use compat::*;
