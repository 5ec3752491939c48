//! How far the index and the view reflect the delta stream, and whether that still holds.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_crdt::{Definition, Digests, FORMAT, Seen};
use serde::{Deserialize, Serialize};

use crate::status::Recovery;
use crate::store::StreamInfo;

/// The format of the whole index. An index of another version is rebuilt.
const VERSION: u32 = 2;
/// The non-members that are remembered.
const MAX_STRANGERS: usize = 64;

/// A message of the delta stream. It identifies the stream by content, because NATS changes creation times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Anchor {
    /// 0 before the first message.
    pub(super) seq: u64,
    hash: [u8; 16],
}

impl Anchor {
    pub(super) fn new(seq: u64, payload: &[u8]) -> Self {
        Self { seq, hash: blake3::hash(payload).as_bytes().first_chunk().copied().unwrap_or_default() }
    }
}

/// The end of a flush that has begun. Stored states may include deltas up to here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Horizon {
    pub(super) anchor: Anchor,
    /// The entities that exist there. A replay cannot count them, since it skips the states that are ahead.
    pub(super) entities: u64,
    /// The same for the entities that the schema hides.
    #[serde(default)]
    pub(super) hidden: u64,
}

/// What is known of the KV bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ViewMark {
    /// Every message up to here is rhio's, or was checked.
    pub(super) seq: u64,
    /// It holds at least this many messages.
    pub(super) messages: u64,
    /// Every key must be checked.
    pub(super) is_stale: bool,
}

impl ViewMark {
    /// Takes the sequence of an own write. A gap holds a foreign write, so the mark stays before it.
    pub(super) fn wrote(&mut self, seq: u64) {
        self.is_stale |= seq <= self.seq;
        if seq == self.seq + 1 {
            self.seq = seq;
        }
    }

    /// Compares the mark with the bucket.
    pub(super) fn observe(&mut self, info: &StreamInfo) {
        self.is_stale |= info.last_seq < self.seq || info.messages < self.messages;
        self.messages = info.messages;
    }
}

/// The state of the fold, apart from the entities.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    version: u32,
    digests: Digests,
    members: BTreeSet<PublicKey>,
    /// The keys that members' names resolved to.
    pub(super) names: BTreeMap<String, PublicKey>,
    /// Non-members whose deltas were rejected. A full set may be incomplete.
    strangers: BTreeSet<PublicKey>,
    /// The last applied message.
    pub(super) anchor: Anchor,
    pub(super) horizon: Option<Horizon>,
    /// Set from a loss of deltas until the site has caught up.
    pub(super) recovery: Option<Recovery>,
    /// Messages of the delta stream that were read.
    pub(super) messages: u64,
    /// Sequences of the delta stream that have no message. The number changes only when messages are removed.
    holes: u64,
    /// Messages that are being deleted. Any number of them may be holes already.
    #[serde(default)]
    pub(super) deleting: u64,
    /// The first and last sequence of the messages that call for a purge; see [`super::purge`].
    #[serde(default)]
    pub(super) unpurged: Option<(u64, u64)>,
    /// The newest delta format that the fold reads; 0 if 0.3 wrote the checkpoint.
    #[serde(default)]
    format: u64,
    /// States and duplicate markers in the index.
    pub(super) index_entries: u64,
    pub(super) view: ViewMark,
    pub(super) entities: u64,
    #[serde(default)]
    pub(super) hidden: u64,
    pub(super) deltas: BTreeMap<PublicKey, u64>,
    pub(super) rejected: u64,
    pub(super) last_rejection: Option<String>,
    #[serde(skip)]
    pub(super) seen: Seen,
}

impl Checkpoint {
    /// The start of a rebuild from this stream.
    pub(super) fn new(definition: &Definition, deltas: &StreamInfo) -> Self {
        Self {
            version: VERSION,
            digests: definition.digests(),
            members: definition.members.clone(),
            names: BTreeMap::new(),
            strangers: BTreeSet::new(),
            anchor: Anchor::default(),
            horizon: None,
            recovery: None,
            messages: 0,
            holes: holes(deltas),
            deleting: 0,
            unpurged: None,
            format: FORMAT,
            index_entries: 0,
            view: ViewMark { is_stale: true, ..ViewMark::default() },
            entities: 0,
            hidden: 0,
            deltas: BTreeMap::new(),
            rejected: 0,
            last_rejection: None,
            seen: Seen::default(),
        }
    }

    /// One line of JSON, then `seen`.
    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = serde_json::to_vec(self).unwrap_or_default();
        bytes.push(b'\n');
        bytes.extend(self.seen.encode());
        bytes.into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
        let header: Self = serde_json::from_slice(parts.next()?).ok()?;
        let seen = Seen::decode(parts.next()?).ok()?;
        (header.version == VERSION).then_some(Self { seen, ..header })
    }

    /// Adopts a definition, or says why it needs a rebuild.
    pub(super) fn redefine(&mut self, definition: &Definition) -> Result<(), &'static str> {
        let digests = definition.digests();
        if self.format < FORMAT && self.rejected > 0 {
            return Err("an earlier release rejected deltas");
        }
        if digests.schema != self.digests.schema {
            return Err("the schema changed");
        }
        if !self.members.is_subset(&definition.members) {
            return Err("a member was removed");
        }
        let is_incomplete = self.strangers.len() >= MAX_STRANGERS || self.horizon.is_some();
        if definition.members.difference(&self.members).any(|added| is_incomplete || self.strangers.contains(added)) {
            return Err("a member was added whose deltas may have been rejected");
        }
        self.view.is_stale |= digests.resolvers != self.digests.resolvers;
        (self.digests, self.format) = (digests, FORMAT);
        self.members.clone_from(&definition.members);
        Ok(())
    }

    /// Notes the author of a rejected delta. Returns whether `seen` may take its id.
    pub(super) fn track(&mut self, author: PublicKey) -> bool {
        self.members.contains(&author)
            || self.strangers.contains(&author)
            || (self.strangers.len() < MAX_STRANGERS && self.strangers.insert(author))
    }

    /// Whether the delta stream has lost no message, as far as its counts show.
    pub(super) fn fits_deltas(&self, info: &StreamInfo) -> bool {
        self.deleted(info).is_some_and(|deleted| deleted <= self.deleting) && info.last_seq >= self.anchor.seq
    }

    /// The messages that the delta stream has lost since the last deletion.
    pub(super) fn deleted(&self, info: &StreamInfo) -> Option<u64> {
        holes(info).checked_sub(self.holes)
    }

    /// Records that all messages that were being deleted are gone.
    pub(super) fn end_deletion(&mut self) {
        let deleted = std::mem::take(&mut self.deleting);
        self.holes += deleted;
        self.messages = self.messages.saturating_sub(deleted);
    }

    /// Records that a message calls for a purge of its entity.
    pub(super) fn request_purge(&mut self, seq: u64) {
        self.unpurged = Some(self.unpurged.map_or((seq, seq), |(first, last)| (first.min(seq), last.max(seq))));
    }

    /// Whether the index holds every entry, and the checkpoint.
    pub(super) fn fits_index(&self, info: &StreamInfo) -> bool {
        info.messages > self.index_entries
    }
}

fn holes(info: &StreamInfo) -> u64 {
    info.last_seq.saturating_sub(info.messages)
}
