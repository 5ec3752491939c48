//! DNS lookups and TCP connections that survive a slow name server and a dead address.

mod dns;
mod tcp;

#[cfg(feature = "reqwest")]
pub use dns::HttpResolver;
pub use dns::{lookup, slow_lookups};
pub use tcp::{connect, race};
