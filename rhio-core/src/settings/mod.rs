//! Plain settings: `rhio-config` produces them, and the crates that do IO consume them.

pub mod address;
pub mod nats;
pub mod net;
pub mod only_peer;
#[allow(missing_docs)]
pub mod patterns;
#[allow(missing_docs)]
pub mod router;
#[allow(missing_docs)]
pub mod streams;
#[allow(missing_docs)]
pub mod traces;
