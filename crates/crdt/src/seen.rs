//! The set of deltas that a site has.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rhio_core::id::PublicKey;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::DecodeError;
use crate::ids::DeltaId;
use crate::stored::{self, StoredRanges};

const VERSION: u8 = 1;

/// A set of delta ids, as ranges per session. Without gaps, a session takes about 15 bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen(BTreeMap<PublicKey, BTreeMap<u64, StoredRanges>>);

impl Seen {
    /// Adds an id, and returns whether it is new.
    pub fn insert(&mut self, id: DeltaId) -> bool {
        let is_new = !self.contains(&id);
        self.insert_range(id.author, id.session, id.n..=id.n);
        is_new
    }

    /// Adds consecutive ids of one session.
    pub fn insert_range(&mut self, author: PublicKey, session: u64, range: RangeInclusive<u64>) {
        if !range.is_empty() {
            self.0.entry(author).or_default().entry(session).or_default().insert_inclusive(range);
        }
    }

    pub fn contains(&self, id: &DeltaId) -> bool {
        self.session(&id.author, id.session).is_some_and(|ranges| ranges.contains(id.n))
    }

    pub fn len(&self) -> u64 {
        self.0.keys().map(|author| self.len_of(author)).fold(0, u64::saturating_add)
    }

    pub fn len_of(&self, author: &PublicKey) -> u64 {
        let sessions = self.0.get(author).into_iter().flat_map(BTreeMap::values);
        sessions.map(|ranges| ranges.count()).fold(0, u64::saturating_add)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The ids that `other` lacks.
    pub fn difference(&self, other: &Self) -> Self {
        let mut rest = Self::default();
        let none = StoredRanges::default();
        for (author, sessions) in &self.0 {
            for (session, ranges) in sessions {
                let ranges = ranges.minus(other.session(author, *session).unwrap_or(&none));
                if !ranges.is_empty() {
                    rest.0.entry(*author).or_default().insert(*session, StoredRanges(ranges));
                }
            }
        }
        rest
    }

    pub fn intersection(&self, other: &Self) -> Self {
        self.difference(&self.difference(other))
    }

    pub fn merge(&mut self, other: &Self) {
        other.ranges().for_each(|(author, session, range)| self.insert_range(author, session, range));
    }

    pub fn retain_authors(&mut self, mut keep: impl FnMut(&PublicKey) -> bool) {
        self.0.retain(|author, _| keep(author));
    }

    /// Author, session and `n` of the ids, in order.
    pub fn ranges(&self) -> impl Iterator<Item = (PublicKey, u64, RangeInclusive<u64>)> {
        self.0.iter().flat_map(|(author, sessions)| {
            sessions
                .iter()
                .flat_map(move |(session, ranges)| ranges.iter_inclusive().map(move |range| (*author, *session, range)))
        })
    }

    /// The binary form.
    pub fn encode(&self) -> Vec<u8> {
        let authors: Vec<_> = self.0.iter().map(|(author, sessions)| (author.as_bytes(), sessions)).collect();
        stored::encode(VERSION, &authors)
    }

    /// Reads the binary form. The memory it takes is linear in the length of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut seen = Self::default();
        for (author, sessions) in stored::decode::<Vec<([u8; 32], BTreeMap<u64, StoredRanges>)>>(VERSION, bytes)? {
            if sessions.is_empty() || sessions.values().any(|ranges| ranges.is_empty()) {
                return Err(DecodeError::malformed("an author or session without ids"));
            }
            seen.0.insert(PublicKey::from_bytes(author).map_err(DecodeError::malformed)?, sessions);
        }
        Ok(seen)
    }

    fn session(&self, author: &PublicKey, session: u64) -> Option<&StoredRanges> {
        self.0.get(author)?.get(&session)
    }
}

/// The binary form in hex.
impl Serialize for Seen {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex::encode(self.encode()))
    }
}

impl<'de> Deserialize<'de> for Seen {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = hex::decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)?;
        Self::decode(&bytes).map_err(serde::de::Error::custom)
    }
}

impl FromIterator<DeltaId> for Seen {
    fn from_iter<I: IntoIterator<Item = DeltaId>>(ids: I) -> Self {
        let mut seen = Self::default();
        ids.into_iter().for_each(|id| _ = seen.insert(id));
        seen
    }
}
