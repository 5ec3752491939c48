//! The API of a rhio node: its JSON types, error kinds and operations. No IO.
//!
//! [`operations`] declares each operation once. The daemon's HTTP routes, token checks and NATS subjects, and the [`openapi`]
//! document, are derived from it.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod error;
pub mod limits;
pub mod model;
pub mod openapi;
pub mod operations;
pub mod times;

pub use error::{CommandError, ErrorKind};
