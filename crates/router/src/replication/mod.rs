//! Replicates signed logs of any kind between nodes.
//!
//! [`server`] sends a log and [`client`] receives one, from the peer that [`source_selection`] picks. [`grants`] say
//! who may forward an author's logs, and [`redirect`] offloads readers to replicas.

pub mod audit_queue;
pub mod client;
pub mod coalescing;
pub mod context;
pub mod control;
pub mod duplicate_keys;
pub mod forks;
pub mod format1;
pub mod grant_issuer;
pub mod granted_log;
pub mod grants;
pub mod instances;
pub mod log_search;
pub mod log_watch;
pub mod notices;
pub mod peer_records;
pub mod readership;
pub mod receipt_store;
pub mod receipts;
pub mod recovery;
pub mod redirect;
pub mod replica;
pub mod server;
pub mod services;
pub mod session_error;
pub mod source_selection;
pub mod upstream;
