//! The daemon's limits and intervals that live in its IO crates. A test compares them with the source. Times are in
//! milliseconds.

/// Connections of one node.
pub const MAX_LINKS: usize = 1024;
/// Inbound connections from peers that only an author's grant admits.
pub const MAX_GUESTS: usize = 256;
/// Peers that a node dials only for discovery.
pub const MAX_DISCOVERY_PEERS: usize = 64;
/// How often a gossip stream sends what is new. It is also the simulation's step, and the time of every hop.
pub const STEP: u64 = 200;
/// Inbound gossip per stream, in bytes per second.
pub const GOSSIP_RATE: usize = 256 * 1024;
/// What each frame counts for on top of its bytes.
pub const FRAME_COST: usize = 1024;
/// How often a node advertises a log that grows.
pub const ADVERTISE_INTERVAL: u64 = 5_000;
/// How often an author checks whether to redirect a stream reader.
pub const REDIRECT_INTERVAL: u64 = 10_000;
/// How long a replica may deliver nothing.
pub const IDLE_TIMEOUT: u64 = 10_000;
