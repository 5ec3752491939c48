//! Simulates a power cut by restoring an earlier copy of the NATS store.

use testkit::{Cluster, LogEvent, StoreCopy};

use crate::crash::support::expect_crashes;

/// The part of the store that is rolled back.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum What {
    Whole,
    /// Stream S.
    Data,
    /// Stream RHIO.
    State,
}

pub use What::{Data, State, Whole};

/// Whether rhio runs during the cut.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rhio {
    Runs,
    Stopped,
}

pub use Rhio::{Runs, Stopped};

/// Rolls the server's store back to `copy`.
pub async fn cut(cluster: &mut Cluster, copy: &StoreCopy, what: What, rhio: Rhio) {
    if rhio == Stopped {
        cluster.rhio.kill();
    }
    cluster.nats.kill();
    match what {
        Whole => cluster.nats.restore_store(copy),
        Data => cluster.nats.restore_stream(copy, "S"),
        State => cluster.nats.restore_stream(copy, "RHIO"),
    }
    cluster.nats.restart().await;
}

/// Starts rhio if it is not running.
pub async fn back(cluster: &mut Cluster) {
    if !cluster.rhio.is_running() {
        cluster.start().await;
    }
}

/// Allows the log events that power cuts cause.
pub fn expect_cuts(a: &mut Cluster, b: &mut Cluster) {
    expect_crashes([&mut *a, &mut *b]);
    for cluster in [a, b] {
        cluster.rhio.allow_events([
            LogEvent::code("destination_lost_messages"),
            LogEvent::code("log_entries_recovered"),
            LogEvent::code("log_recovered"),
            LogEvent::code("source_lost_messages"),
            LogEvent::code("log_restarted_unconfirmed"),
            LogEvent::code("subscriber_log_mismatch").field("reason", "ahead of this node"),
            // The author ends the session of a subscriber that is ahead of it.
            LogEvent::code("peer-violation"),
            LogEvent::code("state_stream_recreated"),
            LogEvent::code("messages-lost"),
        ]);
    }
}
