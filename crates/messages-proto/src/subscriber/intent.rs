//! Tracks which uncommitted messages an exclusive stream has stored, even after consumers have removed them.
//!
//! Before a write, an [`Intent`] durably assigns consecutive destination sequences to its messages. Each is then sent
//! with its predecessor's sequence as a condition, so the server stores a prefix, and the stream's last sequence gives
//! that prefix's length. Only one intent per stream is open at a time.

use rhio_core::headers;
use rhio_core::id::{LocalSeq, SourceSeq};
use rhio_core::log::record::Position;
use rhio_core::ranges::Ranges;
use rhio_core::subject::Filter;
use serde::{Deserialize, Serialize};

/// Maximum origins with uncommitted writes. The oldest is evicted; a removed subscription never commits.
const MAX_SPANS: usize = 4096;

/// Identifies the messages that one session writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The source stream's incarnation.
    pub incarnation: String,
    /// The source and local prefixes of the subscription's subject mapping.
    pub mapping: (String, String),
    /// The messages' local subjects.
    pub filter: String,
}

/// A write whose outcome is not known yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// Whose messages it writes.
    pub origin: Origin,
    /// The claim of the connection that sends them.
    pub claim: String,
    /// The stream's last sequence before the write.
    pub base: LocalSeq,
    seqs: Ranges,
}

impl Intent {
    /// The messages' source sequences, in write order.
    pub fn seqs(&self) -> impl Iterator<Item = SourceSeq> {
        self.seqs.iter_inclusive().flatten().map(SourceSeq)
    }

    /// The stream's last sequence after the whole write.
    pub fn end(&self) -> LocalSeq {
        LocalSeq(self.base.0.saturating_add(self.seqs.count()))
    }
}

/// What is known about one destination sequence after an intent's base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// No reply arrived, and no message is there.
    Unknown,
    /// The intended message was acknowledged, or is there.
    Intended,
    /// The intended message was rejected or never sent, or another one is there.
    Foreign,
}

/// Counts the first unknown sequence as foreign, for a stream with a regular foreign writer. Any consumed message may
/// have been that writer's, and a duplicate is better than a loss.
pub fn distrust_unknown(evidence: &mut Vec<Evidence>) {
    let known = evidence.iter().take_while(|evidence| **evidence != Evidence::Unknown).count();
    evidence.splice(known..evidence.len().min(known + 1), [Evidence::Foreign]);
}

/// The outcome of an intent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resolution {
    /// The source sequences that are stored.
    pub stored: Ranges,
    /// The last destination sequence among them.
    pub last: Option<LocalSeq>,
    /// Another client has written to the stream.
    pub has_foreign_writes: bool,
}

/// One origin's uncommitted messages. All from `first` to `last` are stored, except `missing`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Span {
    origin: Origin,
    first: SourceSeq,
    last: SourceSeq,
    /// Their latest source timestamp. After a power cut, the source reuses sequences with later ones.
    time: u64,
    missing: Ranges,
    /// The stream has reached this sequence, unless it has lost some of them.
    local: LocalSeq,
}

/// The uncommitted writes to one stream. It is stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intents {
    spans: Vec<Span>,
    open: Option<Intent>,
}

impl Intents {
    /// The intent to [resolve](Self::resolve) before any other write.
    pub fn open(&self) -> Option<&Intent> {
        self.open.as_ref()
    }

    /// The highest sequence that an uncommitted write has, or may have. A lower end makes messages count as not stored,
    /// so it must not come from a deposed leader.
    pub fn reach(&self) -> LocalSeq {
        self.spans.iter().map(|span| span.local).chain(self.open.iter().map(Intent::end)).max().unwrap_or_default()
    }

    /// Opens an intent for the origin's next messages, in source order. Store it before they are sent.
    pub fn begin(&mut self, origin: &Origin, claim: &str, base: LocalSeq, positions: &[Position]) {
        let Some(first) = positions.first().map(|first| first.seq) else { return };
        let previous = self.spans.extract_if(.., |span| span.origin == *origin).next();
        // After a rewind, the messages between these and the previous span are not stored.
        let mut span = previous.filter(|span| span.first <= first).unwrap_or_else(|| Span {
            origin: origin.clone(),
            first,
            last: first,
            time: 0,
            missing: Ranges::default(),
            local: LocalSeq(0),
        });
        let mut seqs = Ranges::default();
        for position in positions {
            seqs.insert_one(position.seq.0);
            span.last = span.last.max(position.seq);
            span.time = span.time.max(position.time);
        }
        span.missing = span.missing.union(&seqs);
        if self.spans.len() >= MAX_SPANS {
            self.spans.remove(0);
        }
        self.spans.push(span);
        self.open = Some(Intent { origin: origin.clone(), claim: claim.to_owned(), base, seqs });
    }

    /// Closes the open intent. `end` is the stream's last sequence once nothing is in flight, and `evidence` starts at
    /// the sequence after the intent's base. Where a foreign write leaves doubt, a message counts as not stored.
    pub fn resolve(&mut self, end: LocalSeq, evidence: &[Evidence]) -> Resolution {
        self.spans.retain(|span| span.local <= end);
        let Some(intent) = self.open.take() else { return Resolution::default() };
        let at = |local: u64| {
            let index = usize::try_from(local - intent.base.0 - 1).ok();
            index.and_then(|index| evidence.get(index).copied()).unwrap_or(Evidence::Unknown)
        };
        // A surplus message that is gone shows that others before it may have been foreign too.
        let mut is_doubtful = (intent.end().0..end.0).any(|before| at(before + 1) == Evidence::Unknown);
        let mut resolution = Resolution::default();
        for (local, seq) in (intent.base.next().0..=end.0).zip(intent.seqs()) {
            is_doubtful |= at(local) == Evidence::Foreign;
            if at(local) == Evidence::Intended || !is_doubtful {
                resolution.stored.insert_one(seq.0);
                resolution.last = Some(LocalSeq(local));
            }
        }
        resolution.has_foreign_writes = is_doubtful || end > intent.end();
        if let Some(span) = self.spans.iter_mut().find(|span| span.origin == intent.origin) {
            span.missing = span.missing.minus(&resolution.stored);
            span.local = resolution.last.unwrap_or(span.local);
        }
        resolution
    }

    /// Whether the message at [`reach`](Self::reach) is the recorded one, given its `X-Rhio-Source` header. If not, the
    /// stream has lost the write, and an application or another node has reused its sequence.
    pub fn is_last_write(&self, source_header: Option<&[u8]>) -> bool {
        let Some((incarnation, position)) = source_header.and_then(headers::read_source) else { return false };
        let reach = self.reach();
        self.spans.iter().any(|span| {
            span.local == reach && span.origin.incarnation.as_bytes() == incarnation && position.seq <= span.last
        })
    }

    /// Forgets the origin's messages that a checkpoint covers.
    pub fn committed(&mut self, origin: &Origin, through: SourceSeq) {
        self.spans.retain(|span| span.origin != *origin || span.last > through);
        if let Some(span) = self.spans.iter_mut().find(|span| span.origin == *origin) {
            span.first = span.first.max(through.next());
            span.missing = span.missing.within(span.first.0..u64::MAX);
        }
    }

    /// What is stored of the origin's source stream. Writes under other filters count, since a filter can change.
    pub fn stored(&self, origin: &Origin) -> Stored {
        let is_related =
            |span: &&Span| span.origin.incarnation == origin.incarnation && span.origin.mapping == origin.mapping;
        let spans = self.spans.iter().filter(is_related);
        Stored(spans.filter_map(|span| Some((Filter::parse(&span.origin.filter).ok()?, span.clone()))).collect())
    }
}

/// Uncommitted messages that must not be written again.
#[derive(Clone, Debug, Default)]
pub struct Stored(Vec<(Filter, Span)>);

impl Stored {
    /// Whether no write is known.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the message with this source position and local subject is stored.
    pub fn contains(&self, position: Position, subject: &[u8]) -> bool {
        self.0.iter().any(|(filter, span)| {
            (span.first..=span.last).contains(&position.seq)
                && position.time <= span.time
                && !span.missing.contains(position.seq.0)
                && filter.matches(subject)
        })
    }
}

#[cfg(test)]
mod tests;
