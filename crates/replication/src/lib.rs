//! Replicates logs between nodes. A log is an author's chain of signed operations, which list messages or objects.
//!
//! | module | job |
//! | --- | --- |
//! | [`client`], [`server`] | receive and send a log; [`coalescing`] delays their progress reports |
//! | [`forwarding`], [`grants`] | let subscribers serve an author's logs to others, with its signed permission |
//! | [`selection`] | which logs a subscription reads |
//! | [`logs`] | the stored logs: local copies, search, proofs of conflicting versions |
//! | [`recovery`] | returns a log to an author that has lost its end |
//! | [`receipts`], [`receipt_store`] | subscribers' signed statements of what they store |
//! | [`notices`] | warnings about what a publication does not deliver |
//! | [`control`] | pause and resync |
//! | [`consumer_config`] | the configuration of a consumer's standby copy |
//! | [`services`] | requests to a peer's named services |
//! | [`duplicate_keys`], [`instances`] | detect several nodes with one key |
//! | [`clock_skew`], [`peer_clocks`] | measure peers' clocks |
//! | [`peer_records`] | persists discovered addresses |
//! | [`runtime`] | the supervisor, timeouts and memory budgets; imports only [`status`] |
//! | [`status`] | entry status, diagnostics, metrics and traces; imports none of these |
//!
//! [`context`] holds shared stores, such as [`receipt_store`]. Their tasks are separate modules to avoid import cycles.
//!
//! `docs/design/glossary.md` defines the terms that these modules share, such as author, replica and receipt.

pub mod client;
pub mod clock_skew;
pub mod coalescing;
pub mod consumer_config;
pub mod context;
pub mod control;
pub mod duplicate_keys;
pub mod forwarding;
pub mod grants;
pub mod instances;
pub mod logs;
pub mod notices;
mod peer_clocks;
pub mod peer_records;
pub mod receipt_store;
pub mod receipts;
pub mod recovery;
pub mod runtime;
pub mod selection;
pub mod server;
pub mod services;
pub mod session_error;
pub mod status;
pub mod verify;

pub use receipts::audit_queue;
