//! What a collection's worker reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rhio_core::id::PublicKey;
use rhio_nats::fault::ServerFault;
use serde::{Deserialize, Serialize};

use crate::store::StoreError;

/// Whether a collection serves requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// It opens its streams and replays the deltas after the checkpoint.
    #[default]
    Starting,
    /// It rebuilds its index or its KV bucket.
    Rebuilding,
    /// It lost deltas, and holds requests while it gets them from other members.
    Recovering,
    /// It serves requests.
    Ready,
    /// It failed, and retries with backoff.
    Failed,
}

/// The stage of a collection that lost deltas and has not caught up with a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Recovery {
    /// Requests wait, and the KV bucket is left as it is.
    Holding,
    /// No member helped in time, so it serves what it has.
    Serving,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// One sentence.
    pub message: String,
    /// Its kind, if it came from NATS.
    pub fault: Option<ServerFault>,
}

/// What the index lacks because storage is full. A query takes it before it reads the index.
#[derive(Debug, Default)]
pub(crate) struct Unindexed {
    pub(crate) ids: Vec<String>,
    pub(crate) duplicates: BTreeSet<u64>,
}

/// The delta stream has no space for a write.
#[derive(Clone, Debug)]
pub(crate) struct Shortage {
    pub(crate) cause: StoreError,
    /// The free space that ends it.
    pub(crate) bytes: u64,
}

/// The size of the delta stream, which only erasures reduce.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Its bytes on one stream replica.
    pub bytes: u64,
    /// The size at which the stream's or the account's limit is reached; `None` if neither has one.
    pub max_bytes: Option<u64>,
    /// Its subjects, which NATS keeps in memory.
    pub subjects: u64,
}

/// The worker's state and counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Status {
    pub(crate) state: State,
    pub(crate) error: Option<Failure>,
    pub(crate) shortage: Option<Shortage>,
    /// Why the index or the KV bucket cannot be written.
    pub(crate) blocked: Option<StoreError>,
    /// As of the last flush that a query requested.
    pub(crate) unindexed: Arc<Unindexed>,
    /// Followers serve KV gets.
    pub(crate) has_stale_reads: bool,
    /// Changes whenever the fold is reloaded or starts over.
    pub(crate) generation: u64,
    pub(crate) recovery: Option<Recovery>,
    /// The members that a recovery has caught up with in this generation.
    pub(crate) caught_up: BTreeMap<PublicKey, Source>,
    /// Counts the signs that a recovery is making progress.
    pub(crate) refills: u64,
    /// Why erased deltas cannot be purged.
    pub(crate) purge_failure: Option<String>,
    pub(crate) history: Option<History>,
    pub(crate) entities: u64,
    pub(crate) hidden: u64,
    /// Admitted, distinct deltas by author.
    pub(crate) deltas: BTreeMap<PublicKey, u64>,
    /// The size of `Seen`.
    pub(crate) seen: u64,
    pub(crate) rejected: u64,
    pub(crate) last_rejection: Option<String>,
    pub(crate) rebuilds: u64,
    pub(crate) view_repairs: u64,
    pub(crate) writes: u64,
}

/// The state of the fold that anti-entropy polls. It changes whenever the set of stored deltas does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    /// What can be compared.
    pub(crate) phase: Phase,
    /// Changes when the fold is reloaded or starts over.
    pub(crate) generation: u64,
    /// The number of ids.
    pub(crate) deltas: u64,
    /// Whether it lost deltas and has not caught up.
    pub(crate) is_recovering: bool,
    /// Whether requests wait for that.
    pub(crate) is_holding: bool,
}

/// A member that a recovery has caught up with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// It knows of no loss.
    Intact,
    /// It is recovering too.
    Recovering,
}

/// What can be compared with other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Nothing: the collection is starting or has failed.
    Unavailable,
    /// The definition.
    Rebuilding,
    /// The definition and the deltas.
    Ready,
}
