//! Why a comparison stops a session.

use rhio_core::id::{OpSeq, PublicKey, SourceSeq};
use rhio_core::subject::Filter;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DedupError {
    /// The log has to be compared with the destination again.
    Recheck(Recheck),
    /// An earlier author's checkpoint covers the next messages, if both authors read the same stream.
    Unverified { filter: Filter, through: SourceSeq },
    /// No checkpoint explains the messages up to this sequence, and they cannot stand for all of the subscription's subjects.
    Unrecorded(SourceSeq),
    /// This replica's logs end too early to decide.
    ReplicaExhausted(PublicKey),
    /// The author's logs end too early to decide.
    NothingPublished,
    /// An announced operation did not arrive.
    Stalled,
}

/// How the next attempt compares a log with the destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recheck {
    /// No other subscription may write to the stream meanwhile.
    pub exclusive: bool,
    /// The whole stream is scanned, not only what follows the checkpoint.
    pub full_scan: bool,
    /// An operation that the provider is known to have.
    pub seen: Option<OpSeq>,
}
