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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_are_the_daemons() {
        let seconds = |ms: u64| format!("Duration::from_secs({})", ms / 1000);
        let all = [
            ("crates/net/src/links.rs", "MAX_LINKS", MAX_LINKS.to_string()),
            ("crates/net/src/links.rs", "MAX_DISCOVERY_PEERS", MAX_DISCOVERY_PEERS.to_string()),
            ("crates/net/src/links/guests.rs", "MAX_GUESTS", MAX_GUESTS.to_string()),
            ("crates/net/src/gossip.rs", "PACE", format!("Duration::from_millis({STEP})")),
            ("crates/net/src/gossip.rs", "RATE", format!("{} * 1024", GOSSIP_RATE / 1024)),
            ("crates/net/src/gossip.rs", "PER_FRAME", FRAME_COST.to_string()),
            ("crates/net/src/advertiser.rs", "ADVERTISE_INTERVAL", seconds(ADVERTISE_INTERVAL)),
            ("crates/router/src/messages/publisher/redirect.rs", "CHECK_INTERVAL", seconds(REDIRECT_INTERVAL)),
            ("crates/router/src/replication/source_selection.rs", "IDLE_TIMEOUT", seconds(IDLE_TIMEOUT)),
        ];
        for (file, name, value) in all {
            let source = std::fs::read_to_string(format!("{}/../../{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
            let line = source.lines().find(|line| line.contains(&format!("const {name}:")));
            assert!(line.is_some_and(|line| line.ends_with(&format!("= {value};"))), "{name} in {file}: {line:?}");
        }
    }
}
