//! The limits and intervals of connections, gossip and redirects. The daemon and its scale simulation share them.

use std::time::Duration;

/// Connections with all peers.
pub const MAX_LINKS: usize = 1024;
/// Connections with guests. This reserves most of the table for configured peers; further guests use another replica.
pub const MAX_GUESTS: usize = 256;
/// Peers that are dialled only for discovery.
pub const MAX_DISCOVERY_PEERS: usize = 64;
/// The delay before new gossip statements are sent, which batches them.
pub const GOSSIP_INTERVAL: Duration = Duration::from_millis(200);
/// The read rate of one gossip session, in bytes per second.
pub const MAX_GOSSIP_RATE: u64 = 256 * 1024;
/// Bytes that each gossip frame counts for in addition to its length, because verifying its signature takes time.
pub const GOSSIP_FRAME_COST: usize = 1024;
/// Minimum interval between advertisements of a growing log.
pub const ADVERTISE_INTERVAL: Duration = Duration::from_secs(5);
/// How often an author checks again whether to redirect a subscriber. When it starts, all subscribers arrive before any has
/// advertised the log.
pub const REDIRECT_INTERVAL: Duration = Duration::from_secs(10);
/// How long a replica may deliver nothing before another one is tried.
pub const REPLICA_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
