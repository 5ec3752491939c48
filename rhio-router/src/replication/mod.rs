//! Replicates signed logs between nodes, whatever they describe.
//!
//! [`server`] sends a log and [`client`] receives one, from the peer that [`source_selection`] picks. [`grants`] say who may
//! forward an author's logs.

pub mod client;
pub mod context;
pub mod control;
pub mod forks;
pub mod format1;
pub mod grant_issuer;
pub mod granted_log;
pub mod grants;
pub mod introductions;
pub mod log_watch;
pub mod peer_records;
pub mod readership;
pub mod recovery;
pub mod replica;
pub mod server;
pub mod session_error;
pub mod source_selection;
