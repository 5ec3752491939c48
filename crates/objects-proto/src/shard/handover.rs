//! Decides when a member may delete a copy that it does not own.
//!
//! It needs a confirmation from every owner under its own configuration. An owner confirms only a key that it owns under
//! *its* configuration, has verified, and is not deleting. Confirmations are void once the requester's configuration changes.
//!
//! So a member deletes a copy that it has confirmed only in a [`HandoverRound`] that starts after the confirmation. The owners of the
//! last round to start therefore keep their copies, however the configurations differ.

use rhio_core::id::PublicKey;
use serde::{Deserialize, Serialize};

use super::Shard;

/// An owner's response about one copy. The names are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// It owns the key, and has read the content back from its bucket.
    Confirmed,
    /// It owns the key and has replicated this version, but was not asked to verify it.
    Stored,
    /// Its configuration does not assign the key to it.
    NotOwner,
    /// It has not replicated this version yet.
    Pending,
    /// It is still reading the content back.
    Verifying,
    /// It has replicated this version, but its bucket lacks it.
    Lost,
    /// Its bucket is the requester's.
    SameBucket,
    /// It cannot check now. Also stands for a verdict of a later release.
    #[serde(other)]
    Unavailable,
}

/// What a member knows about a copy before it reads its bucket.
#[derive(Clone, Copy, Debug)]
pub struct LocalCopyState {
    /// It has replicated the requested version.
    pub is_stored: bool,
    /// A delete from an earlier configuration may still take effect.
    pub is_deleting: bool,
}

impl Verdict {
    /// A member's verdict from its state. Only [`Stored`](Self::Stored) is worth verifying. A pin does not count: it is
    /// no promise to the group.
    pub fn of(shard: &Shard, me: &PublicKey, key: &str, holding: LocalCopyState) -> Self {
        match holding {
            _ if !shard.owns(me, key) => Self::NotOwner,
            LocalCopyState { is_stored: true, is_deleting: false } => Self::Stored,
            _ => Self::Pending,
        }
    }

    /// The verdict after the content was read back.
    pub fn verified(self, has_content: bool) -> Self {
        match self {
            Self::Stored if has_content => Self::Confirmed,
            Self::Stored => Self::Lost,
            other => other,
        }
    }
}

/// One attempt to hand over one copy. It is never stored, so a restart asks again.
#[derive(Clone, Debug)]
pub struct HandoverRound {
    generation: u64,
    verdicts: Vec<(PublicKey, Option<Verdict>)>,
}

impl HandoverRound {
    /// `None` if the member keeps the copy. `generation` changes with its shard configuration and its pins.
    pub fn begin(shard: &Shard, me: &PublicKey, key: &str, is_pinned: bool, generation: u64) -> Option<Self> {
        let owners = shard.owners(key);
        let is_surplus = !is_pinned && !owners.contains(me) && owners.len() == shard.copies();
        is_surplus.then(|| Self { generation, verdicts: owners.into_iter().map(|owner| (owner, None)).collect() })
    }

    /// The members to ask.
    pub fn owners(&self) -> impl Iterator<Item = PublicKey> + '_ {
        self.verdicts.iter().map(|(owner, _)| *owner)
    }

    /// Records an owner's latest verdict. Those of other nodes are ignored.
    pub fn record(&mut self, from: &PublicKey, verdict: Verdict) {
        if let Some((_, slot)) = self.verdicts.iter_mut().find(|(owner, _)| owner == from) {
            *slot = Some(verdict);
        }
    }

    /// Whether every owner has the copy, so that it is worth having them verify it.
    pub fn is_ready(&self) -> bool {
        self.verdicts.iter().all(|(_, verdict)| matches!(verdict, Some(Verdict::Stored | Verdict::Confirmed)))
    }

    /// Whether the copy may be deleted now. The member must count as [deleting](LocalCopyState::is_deleting) it from before this call.
    pub fn may_delete(&self, generation: u64) -> bool {
        generation == self.generation && self.verdicts.iter().all(|(_, verdict)| *verdict == Some(Verdict::Confirmed))
    }
}

#[cfg(test)]
mod tests;
