//! Which of the author's keys a subscription stores, according to its `fetch` setting. The checkpoint includes the
//! encoded selection, so that a change is detected after a restart.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::settings::router::Fetch;
use rhio_objects_proto::shard::Shard;
use rhio_objects_proto::subscriber::transfer_plan::Selector;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    All,
    /// The keys with one of these prefixes, which the operator has pinned.
    Pins(BTreeSet<String>),
    /// The keys that this node owns in a shard, a group of nodes that divide the keys among themselves.
    Shard(PublicKey, Shard),
}

/// A partial selection in a checkpoint.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stored {
    Pins(BTreeSet<String>),
    Shard { node: PublicKey, members: Vec<PublicKey>, copies: usize },
}

impl Selection {
    /// The configured selection, without any pins yet. A shard's members must be given as public keys, not as names.
    pub fn of(fetch: &Fetch, me: PublicKey) -> Self {
        match fetch {
            Fetch::All => Self::All,
            Fetch::OnDemand => Self::Pins(BTreeSet::new()),
            Fetch::Shard { among, copies } => {
                Self::Shard(me, Shard::new(among.iter().filter_map(|member| member.resolve(&[])), *copies))
            }
        }
    }
}

impl Selector for Selection {
    fn selects(&self, key: &str) -> bool {
        match self {
            Self::All => true,
            Self::Pins(pins) => pins.iter().any(|pin| key.starts_with(pin)),
            Self::Shard(me, shard) => shard.owns(me, key),
        }
    }

    /// Whether the author's deletes apply to keys that are no longer selected. An unpinned copy belongs to the user,
    /// while a shard's copy only waits for its new owner.
    fn deletes_unselected(&self) -> bool {
        matches!(self, Self::Shard(..))
    }

    /// The form in a checkpoint: JSON, or empty if every key is selected.
    fn encode(&self) -> Bytes {
        let stored = match self {
            Self::All => return Bytes::new(),
            Self::Pins(pins) => Stored::Pins(pins.clone()),
            Self::Shard(node, shard) => {
                Stored::Shard { node: *node, members: shard.members().to_vec(), copies: shard.copies() }
            }
        };
        // Strings and numbers always serialise.
        serde_json::to_vec(&stored).unwrap_or_else(|_| b"null".to_vec()).into()
    }

    /// Reads the selection of an earlier checkpoint, independently of `self`. `None` if it is invalid.
    fn decode(&self, encoded: &[u8]) -> Option<Arc<dyn Selector>> {
        if encoded.is_empty() {
            return Some(Arc::new(Self::All));
        }
        Some(Arc::new(match serde_json::from_slice(encoded).ok()? {
            Stored::Pins(pins) => Self::Pins(pins),
            Stored::Shard { node, members, copies } => Self::Shard(node, Shard::new(members, copies)),
        }))
    }
}
