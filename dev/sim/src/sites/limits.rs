//! The daemon's [limits](rhio_core::peers::limits), with times in milliseconds.

use rhio_core::peers::limits;
pub use rhio_core::peers::limits::{GOSSIP_FRAME_COST as FRAME_COST, MAX_DISCOVERY_PEERS, MAX_GUESTS, MAX_LINKS};

/// The gossip interval is also the simulation's step, and the time of every hop.
pub const STEP: u64 = limits::GOSSIP_INTERVAL.as_millis() as u64;
pub const GOSSIP_RATE: usize = limits::MAX_GOSSIP_RATE as usize;
pub const ADVERTISE_INTERVAL: u64 = limits::ADVERTISE_INTERVAL.as_millis() as u64;
pub const REDIRECT_INTERVAL: u64 = limits::REDIRECT_INTERVAL.as_millis() as u64;
pub const IDLE_TIMEOUT: u64 = limits::REPLICA_IDLE_TIMEOUT.as_millis() as u64;
