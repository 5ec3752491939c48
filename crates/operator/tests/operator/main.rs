//! The operator's decisions, and its commands that need no cluster. `dev/kubernetes` tests it on real pods.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by a panic")]

mod admission;
mod api_access;
mod api_server;
mod commands;
mod empty_fields;
mod extra_config;
mod patterns;
mod reports;
mod restore;
mod restriction;
mod support;
mod workload;
