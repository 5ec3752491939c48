//! The warnings that each kind of fault causes. From departures to takeovers, each set includes the one before it.
//!
//! None of those has a code that reports a stall, or lost, repeated or reordered data. A test that expects one says so.

use testkit::{Cluster, LogEvent, Rhio};

const DEPARTURES: [LogEvent<'static>; 5] = [
    LogEvent::code("peer_connect_failed"),
    LogEvent::code("peer-not-connected"),
    LogEvent::code("peer-no-address"),
    LogEvent::subscription().text("has no newer"),
    LogEvent::subscription().text("is falling behind the author"),
];

/// The codes of a subscription that makes no progress.
pub const STALLS: [&str; 2] = ["no-progress", "replication_stalled"];

/// Allows the events that a subscriber logs when its author stops first.
pub fn expect_departures(cluster: &mut Cluster) {
    cluster.rhio.allow_events(DEPARTURES);
}

/// Allows the events that a node logs while a peer restarts, or is not ready yet.
pub fn expect_restarts(cluster: &mut Cluster) {
    expect_restarts_at(&mut cluster.rhio);
}

fn expect_restarts_at(rhio: &mut Rhio) {
    rhio.allow_events(DEPARTURES);
    rhio.allow_events(["author-publishes-nothing", "held-by-nobody", "peer-connection-lost", "source-unavailable"]);
    rhio.allow_event("peer-unavailable");
}

/// Allows the events that a node logs while NATS is down, frozen or cut off, at its own site or its author's.
pub fn expect_nats_outage(cluster: &mut Cluster) {
    expect_nats_outage_at(&mut cluster.rhio);
}

/// The same for a node that uses another node's cluster. It may outlive that cluster when the test ends.
pub fn expect_nats_outage_at(rhio: &mut Rhio) {
    expect_restarts_at(rhio);
    rhio.allow_events([
        LogEvent::code("nats_connect_failed"),
        LogEvent::code("nats_disconnected"),
        LogEvent::code("nats_server_error"),
        LogEvent::code("nats-unreachable"),
        LogEvent::containing("cannot connect to NATS at"),
        LogEvent::containing("lost the connection to the destination NATS server"),
        LogEvent::containing("did not acknowledge a message"),
        LogEvent::containing("state stream RHIO: "),
    ]);
    rhio.allow_events([
        "jetstream-disabled",
        "log_restarted_unconfirmed",
        "nats-lost",
        "nats-silent",
        "nats_service_connection_limit",
        "nats_service_failed",
        "previous-leader-connected",
        "state-failed",
        "stream-changed",
        "stream-failed",
        "stream-missing",
        "stream-without-leader",
    ]);
}

/// Allows the events that a node logs while its NATS cluster elects leaders or moves replicas.
pub fn expect_elections(cluster: &mut Cluster) {
    expect_nats_outage(cluster);
    cluster.rhio.allow_events(["nats-overrun", "state-replicas", "stream-does-not-capture", "stream-refuses"]);
}

/// Allows the events that a node logs while one process takes over from another with the same key, at its own site or a peer's.
pub fn expect_takeovers(cluster: &mut Cluster) {
    expect_elections(cluster);
    cluster.rhio.allow_events([
        "background_task_failed",
        "collection_interrupted",
        "forwarding_unavailable",
        "leader_unreachable",
        "leadership_lost",
        "lease_release_failed",
        "lease_unavailable",
        "nats_slow_consumer",
        "router_drain_timeout",
        "same-key-twice",
        "shutdown_timeout",
        "standby_index_failed",
        "stream-full-consumers",
    ]);
}

/// Allows stalls. Only for a fault that can keep a subscription from progressing for 20 s while its peer is connected.
pub fn expect_stalls(cluster: &mut Cluster) {
    cluster.rhio.allow_events(STALLS);
}

/// Allows the events of the subscription with this `field`, whose provider is a script that breaks the protocol. A script
/// answers only the requests that its test needs, so the others time out.
pub fn expect_faulty_peer(cluster: &mut Cluster, field: &'static str, value: &'static str) {
    let codes = [
        "author-publishes-nothing",
        "held-by-nobody",
        "no-progress",
        "peer-connection-lost",
        "peer-no-address",
        "peer-not-connected",
        "peer-unavailable",
        "peer-violation",
        "peer_content_rejected",
        "peer_data_rejected",
    ];
    cluster.rhio.allow_events(codes.map(|code| LogEvent::code(code).field(field, value)));
    cluster.rhio.allow_event("peer_connect_failed");
}
