//! What a collection's worker reports.

use std::collections::BTreeMap;

use rhio_core::id::PublicKey;
use rhio_nats::fault::ServerFault;

/// Whether a collection serves requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// It opens its streams and replays the deltas after the checkpoint.
    #[default]
    Starting,
    /// It rebuilds its index or its KV bucket.
    Rebuilding,
    /// It serves requests.
    Ready,
    /// It failed, and retries with backoff.
    Failed,
}

/// Why a collection failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// One sentence.
    pub message: String,
    /// Its kind, if it came from NATS.
    pub fault: Option<ServerFault>,
}

/// The worker's state and counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Status {
    pub(crate) state: State,
    pub(crate) error: Option<Failure>,
    /// Changes whenever the fold is reloaded or starts over.
    pub(crate) generation: u64,
    pub(crate) entities: u64,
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
