//! The names of a collection's streams and subjects. Stored data and peers depend on them.

use data_encoding::BASE64URL_NOPAD;
pub use rhio_crdt::names::{bucket, deltas_prefix, deltas_stream, index_stream, streams};
use rhio_crdt::{Delta, Token, entity_token};

/// Hex digits of an id's hash that lead its index subject, one token each.
pub(crate) const SHARD_DEPTH: u32 = 4;
pub(super) const CHECKPOINT: &str = "checkpoint";

/// The subjects that members replicate.
pub fn published_filter(collection: &str) -> String {
    format!("{}.*.*.{}", deltas_prefix(collection), Origin::Written.token())
}

/// How a delta reached the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Its author wrote it here, or replication brought it.
    Written,
    /// Anti-entropy fetched it. It is not published.
    Fetched,
}

impl Origin {
    pub(super) const ALL: [Self; 2] = [Self::Written, Self::Fetched];

    fn token(self) -> &'static str {
        match self {
            Self::Written => "w",
            Self::Fetched => "r",
        }
    }
}

/// Where a delta is filed: its subject's entity and key tokens.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Slot(String);

impl Slot {
    /// The slot of an entity's deltas with this idempotency key, or without one.
    pub fn new(entity: &str, key: Option<&Token>) -> Self {
        let entity = entity_token(entity);
        Self(key.map_or_else(|| format!("{entity}._"), |key| format!("{entity}.{key}")))
    }

    pub fn of(delta: &Delta) -> Self {
        Self::new(&delta.entity, delta.key.as_ref().map(|key| &key.token))
    }

    /// The subject after the stream's prefix.
    pub(super) fn key(&self, origin: Origin) -> String {
        [self.0.as_str(), ".", origin.token()].concat()
    }

    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        let origin = key.strip_prefix(self.0.as_bytes()).and_then(|rest| rest.strip_prefix(b"."));
        Origin::ALL.iter().any(|known| origin == Some(known.token().as_bytes()))
    }
}

/// The index shard of an entity. Shards let a listing read a bounded part of the index.
pub(crate) fn shard(id: &str) -> u16 {
    let [high, low, ..] = *blake3::hash(id.as_bytes()).as_bytes();
    u16::from_be_bytes([high, low])
}

/// `e.` and the first `depth` digits of a shard, each followed by a dot.
pub(super) fn shard_prefix(shard: u16, depth: u32) -> String {
    let digits = (0..SHARD_DEPTH).rev().filter_map(|place| char::from_digit(u32::from(shard >> (4 * place)) & 15, 16));
    std::iter::once('e').chain(digits.take(depth as usize)).flat_map(|token| [token, '.']).collect()
}

/// The index key of an entity's state.
pub(super) fn state_key(id: &str) -> String {
    let mut key = shard_prefix(shard(id), SHARD_DEPTH);
    BASE64URL_NOPAD.encode_append(id.as_bytes(), &mut key);
    key
}

/// The id in a state's subject.
pub(super) fn state_id(subject: &str) -> Option<String> {
    String::from_utf8(BASE64URL_NOPAD.decode(subject.rsplit('.').next()?.as_bytes()).ok()?).ok()
}

/// The index key that marks a message of the delta stream as a duplicate.
pub(super) fn duplicate_key(seq: u64) -> String {
    format!("d.{seq}")
}
