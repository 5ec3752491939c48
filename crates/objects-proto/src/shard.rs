//! Assigns each key of a bucket to some members of a group, by rendezvous hashing.
//!
//! A member's score for a key is `BLAKE3_keyed(key: the member's 32-byte public key, input: the author's object key in
//! UTF-8)`, read as a 256-bit big-endian integer. The `copies` members with the highest scores own the key.
//!
//! The function is frozen: members of different releases must agree on it.

use std::cmp::Reverse;
use std::sync::Arc;

use rhio_core::id::PublicKey;

pub mod handover;

/// A group of subscribers, and how many of them store each object. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shard {
    members: Arc<[PublicKey]>,
    copies: usize,
}

fn score(member: &PublicKey, key: &str) -> [u8; 32] {
    blake3::keyed_hash(member.as_bytes(), key.as_bytes()).into()
}

impl Shard {
    /// The order of `members` and duplicates have no effect. `copies` is clamped to between 1 and their number.
    pub fn new(members: impl IntoIterator<Item = PublicKey>, copies: usize) -> Self {
        let mut members: Vec<_> = members.into_iter().collect();
        members.sort_unstable();
        members.dedup();
        Self { copies: copies.min(members.len()).max(1), members: members.into() }
    }

    /// The members, sorted by key.
    pub fn members(&self) -> &[PublicKey] {
        &self.members
    }

    /// How many members own each key.
    pub fn copies(&self) -> usize {
        self.copies
    }

    pub fn contains(&self, node: &PublicKey) -> bool {
        self.members.binary_search(node).is_ok()
    }

    /// All members, highest score first. The owners lead, and those next in line follow.
    pub fn ranked(&self, key: &str) -> Vec<PublicKey> {
        let mut ranked = self.members.to_vec();
        ranked.sort_by_cached_key(|member| Reverse(score(member, key)));
        ranked
    }

    /// The members that store a key, highest score first.
    pub fn owners(&self, key: &str) -> Vec<PublicKey> {
        let mut owners = self.ranked(key);
        owners.truncate(self.copies);
        owners
    }

    /// Whether a node is among a key's owners. A node outside the group owns nothing.
    pub fn owns(&self, node: &PublicKey, key: &str) -> bool {
        let own = score(node, key);
        let mut higher = self.members.iter().filter(|member| *member != node && score(member, key) > own);
        self.contains(node) && higher.nth(self.copies - 1).is_none()
    }
}

#[cfg(test)]
mod tests;
