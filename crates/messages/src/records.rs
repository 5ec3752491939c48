//! The small JSON records that stream publishers and subscribers keep in rhio's state stream, and the subject of each.
//!
//! A stream's `id` is the first `Created` time under which rhio saw it. A log's `incarnation` is a hash of its author
//! and of its stream's name and id. Subjects are hashes of their inputs, so changing a format string here orphans the
//! stored records.

use rhio_core::id::{LogId, PublicKey, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_messages_proto::queue::sent::SubscribedSubjects;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{RecordHandle, StateError, StateStore};
use serde::{Deserialize, Serialize};

/// A message's sequence and timestamp in its source stream, as JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredPosition {
    seq: u64,
    time: u64,
}

impl From<Position> for StoredPosition {
    fn from(position: Position) -> Self {
        Self { seq: position.seq.0, time: position.time }
    }
}

impl From<StoredPosition> for Position {
    fn from(stored: StoredPosition) -> Self {
        Self { seq: SourceSeq(stored.seq), time: stored.time }
    }
}

/// A range of writes to a queue in which one was rejected or dropped, while later ones may be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rejection {
    /// Everything up to here is stored.
    pub acknowledged: StoredPosition,
    /// Nothing after this was sent.
    pub sent: StoredPosition,
}

/// Maps a stream's new `Created` time, as after a restore, to its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alias {
    /// The first `Created` time under which the stream was seen.
    pub id: u64,
    /// When the stream was recognised, in nanoseconds since the Unix epoch.
    pub since: u64,
}

impl Alias {
    /// Stores this alias unless another task has stored one since `handle` was read. Returns the stored alias.
    pub async fn store(
        self,
        state: &StateStore,
        subject: &StateSubject,
        handle: RecordHandle,
    ) -> Result<Self, StateError> {
        match state.write_record(handle, &self).await {
            Err(refused @ StateError::Conflict { .. }) => state.record(subject).await?.1.ok_or(refused),
            written => written.map(|()| self),
        }
    }
}

fn key(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..32].to_owned()
}

pub(crate) fn source_alias(stream: &str, created: u64) -> StateSubject {
    StateSubject::Alias(key(&format!("source {stream} {created}")))
}

pub fn destination_alias(stream: &str, created: u64) -> StateSubject {
    StateSubject::Alias(key(&format!("destination {stream} {created}")))
}

/// Where a source stream holds this node's own messages that were copied back from a subscriber.
pub(crate) fn returned(stream: &str, id: u64, filter: &Filter) -> StateSubject {
    StateSubject::Returned(key(&format!("{stream} {id} {filter}")))
}

/// Which messages of a queue's log were sent to one subscription of a peer.
pub(crate) fn sent(log: &LogDescriptor, peer: PublicKey, subjects: &SubscribedSubjects) -> StateSubject {
    StateSubject::Sent { stream: log.incarnation(), log: log.id(), peer, subjects: key(&subjects.id()) }
}

/// The [`StoredPosition`] up to which a subscription with this filter may have skipped messages of a log's stream.
pub(crate) fn skipped(log: &LogDescriptor, filter: &Filter) -> StateSubject {
    StateSubject::Skipped(key(&format!("{} {filter}", log.incarnation())))
}

/// A subscription's last [`Rejection`] of a publication's messages.
pub(crate) fn rejected(log: &LogDescriptor, subscription: &str) -> StateSubject {
    let filter = log.filter().map_or("", Filter::as_str);
    StateSubject::Rejected(key(&format!("{} {filter} {subscription}", log.incarnation())))
}

/// A subscription's last range of *early* messages: those that the destination has stored ahead of a missing one.
pub(crate) fn early(log: &LogDescriptor, subscription: &str) -> StateSubject {
    let filter = log.filter().map_or("", Filter::as_str);
    StateSubject::Early(key(&format!("{} {filter} {subscription}", log.incarnation())))
}

/// The write-ahead records that assign the next sequences of a destination stream that only rhio writes (`exclusive`).
pub(crate) fn intents(stream: &str, id: u64) -> StateSubject {
    StateSubject::Intents(key(&format!("{stream} {id}")))
}

/// Which of a queue's messages have left it because a subscriber stored them.
pub(crate) fn drained(stream: &str, id: u64, filter: &Filter) -> StateSubject {
    StateSubject::Drained(key(&format!("{stream} {id} {filter}")))
}

/// The [`StoredPosition`] before each point in a log where the source's clock went back.
pub(crate) fn peaks(log: LogId, subscription: &str) -> StateSubject {
    StateSubject::Peaks(key(&format!("{log} {subscription}")))
}

/// What a subscription has found by comparing an author's logs with its destination.
pub(crate) fn history(author: PublicKey, subscription: &str) -> StateSubject {
    StateSubject::History(key(&format!("{author} {subscription}")))
}

/// `true` if the earlier rhio implementation has delivered messages of this author into a destination stream.
pub(crate) fn original(stream: &str, id: u64, author: PublicKey) -> StateSubject {
    StateSubject::Original(key(&format!("{stream} {id} {author}")))
}

/// The consumers that rhio manages in a stream.
pub(crate) fn consumers(stream: &str) -> StateSubject {
    StateSubject::Consumers(key(stream)[..16].to_owned())
}

/// What a destination stream stores of the log whose copy has this subject.
pub(crate) fn coverage(copy: &str) -> StateSubject {
    StateSubject::Coverage(key(copy))
}
