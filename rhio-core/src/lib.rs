//! The part of rhio that decides: formats, rules and state machines, without IO, clock or randomness.
#![forbid(unsafe_code)]

pub mod budget;
pub mod codec;
mod compat;
pub mod id;
#[cfg(feature = "unstable")]
pub mod json;
#[cfg(feature = "unstable")]
pub mod lease;
pub mod log;
pub mod messages;
pub mod object;
pub mod objects;
pub mod peers;
#[cfg(feature = "unstable")]
pub mod ranges;
#[cfg(feature = "unstable")]
pub mod receipts;
pub mod secret;
pub mod sources;
pub mod statement;
pub mod subject;
pub mod text;
pub mod wire;

pub use compat::*;
