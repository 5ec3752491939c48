//! Plain settings: `rhio-config` produces them, and the crates that do IO consume them.

pub mod address;
pub mod nats;
pub mod net;
pub mod only_peer;
pub mod overlap;
pub mod patterns;
pub mod router;
pub mod start;
pub mod streams;
pub mod traces;
