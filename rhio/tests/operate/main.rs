//! Operating rhio: the command line, the configuration, HTTP, the dashboard, traces, and the process itself.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod check;
mod check_patterns;
mod cli;
mod commands;
mod config;
mod config_limits;
mod credentials;
mod dashboard;
mod effective_config;
mod escaping;
mod false_success;
mod http;
mod init;
mod invalid_config;
mod jobs;
mod join_advice;
mod lifecycle;
mod names;
mod original;
mod panics;
mod process;
mod quoting;
mod relay;
mod relay_logins;
mod reload;
mod s3_gateway;
mod secrets;
mod secure;
mod service;
mod spellings;
mod status;
mod subscribers;
mod tracing;
mod upgrade;
