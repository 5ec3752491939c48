//! The destination's messages under the subscription's filter, by source position and by subject.

use std::collections::BTreeMap;

use rhio_core::id::LocalSeq;
use rhio_core::log::record::Position;

use crate::identity::index::{DestinationIndex, IndexLookup, IndexedMessage};
use crate::identity::source::precedes;
use crate::subscriber::dedup::existing_copies::ExistingCopies;
use crate::subscriber::dedup::io::{Io, StreamSettings};
use crate::subscriber::dedup::target::Target;
use crate::subscriber::readers::{MessageReader, StoredMessage};

/// How many subjects are tracked. Further ones explain no hole.
const MAX_SUBJECTS: usize = 1 << 16;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Attribution {
    Attributed,
    /// Unattributed, and from the log's own author and stream.
    Own,
    /// Unattributed, and from another origin.
    ExistingCopy,
}

impl Attribution {
    fn of<I: Io>(existing_copies: &ExistingCopies<'_, I>, message: &StoredMessage) -> Self {
        match existing_copies.position(message) {
            _ if !existing_copies.is_unattributed(message) => Self::Attributed,
            Some(_) => Self::ExistingCopy,
            None => Self::Own,
        }
    }

    /// The inverse of `as usize`, which the index stores.
    fn from_origin(origin: usize) -> Self {
        [Self::Own, Self::ExistingCopy].into_iter().find(|known| *known as usize == origin).unwrap_or(Self::Attributed)
    }
}

/// The message that has a record's position.
#[derive(Clone, Copy)]
pub(super) struct Found {
    pub local: LocalSeq,
    pub attribution: Attribution,
}

/// The source timestamps of a subject's replicated messages.
struct Span {
    oldest: u64,
    newest: u64,
}

#[derive(Default)]
pub(super) struct Inventory {
    index: DestinationIndex,
    /// By [`subject_key`].
    spans: BTreeMap<[u8; 16], Span>,
    /// The last unattributed message that the checkpoint has passed.
    passed: Option<(Position, LocalSeq)>,
    /// The last unattributed message from the log's own author and stream.
    pub last_own: Option<Position>,
}

/// Bounds the memory for a subject. It is long enough that an application cannot choose two subjects that collide.
fn subject_key(subject: &[u8]) -> [u8; 16] {
    blake3::hash(subject).as_bytes().first_chunk().copied().unwrap_or_default()
}

impl Inventory {
    /// The checkpoint is at `through`, and it or a watermark covers all subjects up to the source timestamp `reached`.
    pub async fn scan<I: Io>(
        target: &Target<'_, I>,
        existing_copies: &ExistingCopies<'_, I>,
        through: Position,
        reached: u64,
    ) -> Result<Self, I::Error> {
        let mut inventory = Self::default();
        let last = target.io.last_seq().await?;
        let mut messages = target.io.read_headers(LocalSeq(1), last);
        while let Some(message) = messages.next().await? {
            inventory.add(&message, &target.source_subject(&message));
            let position = message.source_position();
            let attribution = Attribution::of(existing_copies, &message);
            let is_passed = match attribution {
                Attribution::Attributed => false,
                Attribution::Own => precedes(position, through),
                // The search may have paused in an earlier log, whose checkpoint only `reached` shows.
                Attribution::ExistingCopy => precedes(position, through) || position.time <= reached,
            };
            if is_passed {
                inventory.passed = inventory.passed.max(Some((position, message.local)));
            } else if attribution == Attribution::Own {
                inventory.last_own = inventory.last_own.max(Some(position));
            }
        }
        Ok(inventory)
    }

    fn add(&mut self, message: &StoredMessage, subject: &[u8]) {
        self.index.add_to_zone_map(message.local, message.source_position());
        let Some(time) = message.source_header().map(|source| source.position.time) else { return };
        let key = subject_key(subject);
        if self.spans.len() < MAX_SUBJECTS || self.spans.contains_key(&key) {
            let span = self.spans.entry(key).or_insert(Span { oldest: time, newest: time });
            span.oldest = span.oldest.min(time);
            span.newest = span.newest.max(time);
        }
    }

    /// The sequence of the last unattributed message that the checkpoint has passed; 0 for none.
    pub fn last_passed(&self) -> LocalSeq {
        self.passed.map(|(_, local)| local).unwrap_or_default()
    }

    /// Prepares for lookups from the start of the log again.
    pub fn unload(&mut self) {
        self.index.unload();
    }

    pub async fn find<I: Io>(
        &mut self,
        io: &I,
        existing_copies: &ExistingCopies<'_, I>,
        position: Position,
    ) -> Result<Option<Found>, I::Error> {
        loop {
            let mut messages = match self.index.lookup(position) {
                IndexLookup::Load(first, last) => io.read_headers(first, last),
                IndexLookup::Found(IndexedMessage { local, origin }) => {
                    return Ok(Some(Found { local, attribution: Attribution::from_origin(origin) }));
                }
                IndexLookup::Absent => return Ok(None),
            };
            while let Some(message) = messages.next().await? {
                let entry = IndexedMessage {
                    local: message.local,
                    origin: Attribution::of(existing_copies, &message) as usize,
                };
                self.index.insert(message.source_position(), entry);
            }
        }
    }

    /// Whether the subject's own subscriber has passed over a missing record, as when a write is rejected. Without an
    /// older message, it may instead have been ahead of the others, and the record has expired.
    pub fn explains(&self, subject: &[u8], time: u64, settings: StreamSettings) -> bool {
        self.spans.get(&subject_key(subject)).is_some_and(|span| {
            time <= span.newest && (span.oldest <= time || settings.replaces || self.spans.len() == 1)
        })
    }
}
