//! rhio's daemon and CLI as a library, for `main.rs` and the integration tests.

#![forbid(unsafe_code)]

mod app;
mod certificate;
pub mod cli;
mod config_file;
mod error_chain;
mod node_key;
mod relay;
mod server;
mod status;
pub mod telemetry;
mod terminal;
mod validation;
