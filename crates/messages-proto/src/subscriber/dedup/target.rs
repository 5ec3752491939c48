//! The log that is compared, and the subscription that is about to replicate it.

use std::borrow::Cow;

use rhio_core::id::PublicKey;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::settings::overlap::SubscriptionScope;
use rhio_core::settings::start::Start;
use rhio_core::subject::Filter;
use rhio_core::subject::map::SubjectMap;
use rhio_core::wire::Watermark;

use super::io::Io;
use crate::subscriber::readers::StoredMessage;

/// How many of a subscription's latest previous scopes are searched for checkpoints of its own logs.
const MAX_EARLIER: usize = 16;

/// A scope that the state stream records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredScope {
    /// The id of its checkpoints.
    pub id: String,
    pub scope: SubscriptionScope,
}

/// The scopes that share subjects with a subscription, oldest first.
#[derive(Clone, Debug)]
pub struct Scopes {
    /// Those that it has replaced on this node. None of them still runs.
    pub earlier: Vec<StoredScope>,
    /// Those of every node, and its own.
    pub all: Vec<StoredScope>,
}

impl Scopes {
    /// Selects among the scopes that each node has `recorded` for the destination, oldest first.
    pub fn select(
        me: PublicKey,
        own: &SubscriptionScope,
        recorded: Vec<(PublicKey, SubscriptionScope)>,
        id_of: impl Fn(&SubscriptionScope) -> String,
    ) -> Self {
        let with_id = |scope: &SubscriptionScope| StoredScope { id: id_of(scope), scope: scope.clone() };
        let mut earlier = Vec::new();
        let mut all: Vec<StoredScope> = Vec::new();
        for (node, scope) in recorded {
            if scope == *own || !scope.shares_subjects(own) {
                continue;
            }
            if node == me {
                earlier.push(with_id(&scope));
            }
            if all.iter().all(|known| known.scope != scope) {
                all.push(with_id(&scope));
            }
        }
        all.push(with_id(own));
        Self { earlier: earlier.split_off(earlier.len().saturating_sub(MAX_EARLIER)), all }
    }
}

pub struct Target<'a, I> {
    pub io: &'a I,
    pub log: &'a LogDescriptor,
    /// The author that the subscription names.
    pub author: PublicKey,
    pub scope: &'a SubscriptionScope,
    pub scopes: &'a Scopes,
    pub subjects: &'a SubjectMap,
    pub start: Start,
    /// The position up to which `start` skips the log.
    pub skipped: Option<Position>,
    /// When the destination was recognised as restored, in nanoseconds since the Unix epoch; else 0.
    pub restored_at: u64,
}

impl<I> Target<'_, I> {
    /// A watermark for all of the subscription's subjects.
    pub(super) fn watermark(&self, through: Position) -> Watermark {
        Watermark { filter: self.scope.filter.clone(), through }
    }

    /// Whether a filter has every subject that the log publishes.
    pub(super) fn is_log_within(&self, filter: &Filter) -> bool {
        self.log.filter().is_some_and(|published| filter.covers(published))
    }

    pub(super) fn is_published(&self, subject: &[u8]) -> bool {
        self.log.filter().is_some_and(|published| published.matches(subject))
    }

    pub(super) fn source_subject<'m>(&self, message: &'m StoredMessage) -> Cow<'m, [u8]> {
        self.subjects.to_source(&message.subject).unwrap_or_default()
    }
}

impl<I: Io> Target<'_, I> {
    /// Whether the subscription writes a record that its filter matches.
    pub(super) fn would_write(&self, operation: &Operation, record: &Outgoing) -> bool {
        let subject = &record.parts.subject;
        std::str::from_utf8(subject).is_ok()
            && !self.scope.primaries.iter().any(|filter| filter.matches(subject))
            && self.io.fits(operation, record)
    }
}

/// When a log began, in nanoseconds since the Unix epoch.
pub(super) fn start_time(log: &LogDescriptor) -> u64 {
    log.epoch.saturating_mul(1_000_000)
}
