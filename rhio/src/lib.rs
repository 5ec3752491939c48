//! rhio's daemon and CLI as a library, for `main.rs` and the integration tests.

#![forbid(unsafe_code)]

pub mod app;
mod certificate;
pub mod cli;
pub mod config_file;
mod error_chain;
pub mod node_key;
pub mod relay;
pub mod server;
pub mod shutdown;
pub mod status;
pub mod telemetry;
pub mod terminal;
pub mod validation;
