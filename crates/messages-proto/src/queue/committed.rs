//! What the subscribers of a queue have acknowledged, with the evidence of what they were sent.

use std::sync::Arc;

use rhio_core::id::PublicKey;
use rhio_core::log::record::Position;

use super::LogOffset;
use super::sent::{Sent, SubscribedSubjects};
use crate::identity::source::precedes;

/// Subscriptions that are tracked per publication. The least recent one is dropped, and returns with its next commit.
const MAX_COMMITS: usize = 256;

#[derive(Clone, Debug)]
pub struct SubscriberAck {
    pub peer: PublicKey,
    /// What the subscription writes.
    pub subjects: SubscribedSubjects,
    /// It has committed everything up to here.
    pub offset: LogOffset,
    /// It reports that it has skipped messages up to here, so a payload that it was sent may never have been stored.
    pub skipped: Position,
    /// What it was sent of each log of the stream.
    pub sent: Vec<Arc<Sent>>,
}

/// The latest acknowledgement of each subscription.
#[derive(Clone, Debug, Default)]
pub struct SubscriberAcks(Vec<SubscriberAck>);

impl SubscriberAcks {
    pub fn record(&mut self, new: SubscriberAck) {
        self.0.retain(|old| old.peer != new.peer || old.subjects != new.subjects || old.offset > new.offset);
        self.0.drain(..(self.0.len() + 1).saturating_sub(MAX_COMMITS));
        self.0.push(new);
    }

    pub(super) fn furthest(&self) -> Option<LogOffset> {
        self.0.iter().map(|commit| commit.offset).max()
    }

    /// The subscriptions of this subject that are past the operation at `offset`.
    pub(super) fn past(&self, offset: LogOffset, subject: &[u8]) -> impl Iterator<Item = &SubscriberAck> {
        self.0.iter().filter(move |commit| offset <= commit.offset && commit.subjects.matches(subject))
    }

    /// Whether one of them has stored this message.
    pub(super) fn has_stored(&self, position: Position, offset: LogOffset, subject: &[u8]) -> bool {
        let trusted = self.past(offset, subject).filter(|commit| !precedes(position, commit.skipped));
        trusted.flat_map(|commit| &commit.sent).any(|sent| sent.covers(position, offset, subject))
    }
}
