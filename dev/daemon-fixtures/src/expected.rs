//! The warnings that each kind of fault causes. Each set includes the one before it.
//!
//! No set has a code that reports lost, repeated or reordered data. A test that expects one allows it by name.

use testkit::{Cluster, LogEvent};

/// Allows the events that a subscriber logs when its author stops first.
pub fn expect_departures(cluster: &mut Cluster) {
    cluster.rhio.allow_events([
        LogEvent::code("peer_connect_failed").or_released("can't reach node"),
        LogEvent::code("peer-not-connected").or_released("not connected to"),
        LogEvent::code("peer-no-address"),
        LogEvent::subscription().text("has no newer").or_released("has no more of them than there are here"),
        LogEvent::subscription().text("is falling behind the author").or_released("does not keep up with the author"),
    ]);
}

/// Allows the events that a node logs while a peer restarts, or is not ready yet.
pub fn expect_restarts(cluster: &mut Cluster) {
    expect_departures(cluster);
    cluster.rhio.allow_events([
        "author-publishes-nothing",
        "held-by-nobody",
        "no-progress",
        "peer-connection-lost",
        "replication_stalled",
        "source-unavailable",
    ]);
    // The oldest releases log no codes, so their entries' warnings cannot be told apart.
    cluster.rhio.allow_events(
        ["subscription to '", "publication of '"].map(|text| LogEvent::code("peer-unavailable").or_released(text)),
    );
}

/// Allows the events that a node logs while NATS is down, frozen or cut off, at its own site or its author's.
pub fn expect_nats_outage(cluster: &mut Cluster) {
    expect_restarts(cluster);
    cluster.rhio.allow_events([
        LogEvent::code("nats_connect_failed").or_released("no connection to NATS"),
        LogEvent::code("nats_disconnected").or_released("lost the connection to NATS"),
        LogEvent::code("nats_server_error").or_released("NATS says"),
        LogEvent::code("nats-unreachable").or_released("cannot be reached"),
        LogEvent::containing("cannot connect to NATS at"),
        LogEvent::containing("lost the connection to the destination NATS server"),
        LogEvent::containing("did not acknowledge a message"),
        LogEvent::containing("state stream RHIO: "),
    ]);
    cluster.rhio.allow_events([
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
