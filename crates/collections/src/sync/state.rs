//! What the clients and the server of one collection share, and its status.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_crdt::{Digests, FORMAT, Seen};
use tokio::time::Instant;

use super::wire::{self, Summary};
use crate::status::Progress;

/// Non-members that the status shows, and for how long after their last request.
const MAX_UNLISTED: usize = 16;
const UNLISTED_EXPIRY: Duration = Duration::from_secs(12);

/// The relation with another member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberState {
    /// Nothing has been compared yet, the last comparison failed, or one side is not ready.
    #[default]
    Connecting,
    /// This node has every delta that the member had at the last comparison.
    Synced,
    /// The member has deltas that this node lacks.
    Syncing,
    Unreachable,
    /// Its name does not resolve, so it has no access. It may be a former member.
    Unresolved,
    /// It does not list this node, or has no such collection.
    Refused,
    /// Its release lacks a request that this one needs.
    Unsupported,
    /// Its members, schema or resolvers differ.
    Mismatch,
    /// Requests keep failing, or it has deltas that cannot be fetched.
    Failing,
    /// It lists this node as a member, but this node does not list it.
    Unlisted,
}

impl MemberState {
    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connecting => "connecting",
            Self::Synced => "synced",
            Self::Syncing => "syncing",
            Self::Unreachable => "unreachable",
            Self::Unresolved => "unresolved",
            Self::Refused => "refused",
            Self::Unsupported => "unsupported",
            Self::Mismatch => "mismatch",
            Self::Failing => "failing",
            Self::Unlisted => "unlisted",
        }
    }
}

/// Another member, or a node that claims to be one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its name in the configuration; `None` if it is unlisted.
    pub name: Option<String>,
    /// `None` while its name does not resolve.
    pub key: Option<PublicKey>,
    pub state: MemberState,
    /// Which of `members`, `schema` and `resolvers` differ.
    pub differs: Vec<&'static str>,
    /// Deltas that it has and this node lacks.
    pub missing: u64,
    /// Deltas that anti-entropy has fetched from it since the start.
    pub fetched: u64,
    /// What degrades health.
    pub problem: Option<String>,
    /// The generation of the local fold at the last comparison.
    pub(crate) generation: u64,
}

#[derive(Debug)]
pub struct State {
    epoch: u64,
    /// Held while fetching, so that a delta that several members offer is stored once.
    pub(super) fetching: tokio::sync::Mutex<()>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    members: Vec<MemberStatus>,
    /// The summaries of members' requests that the clients have not taken yet.
    announced: BTreeMap<PublicKey, Summary>,
    unlisted: BTreeMap<PublicKey, Instant>,
}

impl Default for State {
    fn default() -> Self {
        Self { epoch: fastrand::u64(..), fetching: Default::default(), inner: Mutex::default() }
    }
}

impl State {
    /// The other members, then the non-members that have asked for the collection lately.
    pub fn members(&self) -> Vec<MemberStatus> {
        let inner = self.inner.lock();
        let recent = inner.unlisted.iter().filter(|(_, at)| at.elapsed() < UNLISTED_EXPIRY);
        let unlisted = recent.map(|(key, _)| MemberStatus {
            key: Some(*key),
            state: MemberState::Unlisted,
            differs: vec!["members"],
            ..MemberStatus::default()
        });
        inner.members.iter().cloned().chain(unlisted).collect()
    }

    pub(super) fn summary(&self, progress: Progress, digests: Digests, seen: Option<&Seen>) -> Summary {
        let epoch = self.epoch.wrapping_add(progress.generation);
        Summary { epoch, digests, seen: seen.map(wire::digest), recovering: progress.is_recovering, format: FORMAT }
    }

    pub(super) fn set_members(&self, members: &[(String, Option<PublicKey>)]) {
        let mut inner = self.inner.lock();
        let status = |(name, key): &(String, Option<PublicKey>)| MemberStatus {
            name: Some(name.clone()),
            key: *key,
            fetched: inner.members.iter().find(|old| old.key == *key).map_or(0, |old| old.fetched),
            ..MemberStatus::default()
        };
        inner.members = members.iter().map(status).collect();
        inner.unlisted.retain(|peer, _| members.iter().all(|(_, key)| *key != Some(*peer)));
        inner.announced.clear();
    }

    pub(super) fn update(&self, peer: PublicKey, change: impl Fn(&mut MemberStatus)) {
        self.inner.lock().members.iter_mut().filter(|member| member.key == Some(peer)).for_each(change);
    }

    pub(super) fn announce(&self, member: PublicKey, summary: Summary) {
        self.inner.lock().announced.insert(member, summary);
    }

    pub(super) fn take_announced(&self, member: &PublicKey) -> Option<Summary> {
        self.inner.lock().announced.remove(member)
    }

    pub(super) fn note_unlisted(&self, peer: PublicKey) {
        let unlisted = &mut self.inner.lock().unlisted;
        unlisted.retain(|other, at| *other != peer && at.elapsed() < UNLISTED_EXPIRY);
        if unlisted.len() < MAX_UNLISTED {
            unlisted.insert(peer, Instant::now());
        }
    }
}
