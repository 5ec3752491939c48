//! Read access to publications. By default, an unlisted node is denied.

use std::collections::BTreeSet;

use crate::id::PublicKey;

/// Who may read a publication without an `allow` list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// The node's peer, if it has only one. It admits nobody until the peers have been counted.
    #[default]
    OnlyPeer,
    /// Every configured or joined peer.
    Known,
    /// Any node with the same network id.
    Open,
}

impl Access {
    /// Whether the operator has chosen it.
    pub fn is_stated(self) -> bool {
        self != Self::OnlyPeer
    }
}

/// The nodes that may read a publication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AllowedPeers {
    /// Every node of the network.
    Anyone,
    /// These nodes.
    Listed(BTreeSet<PublicKey>),
}

impl AllowedPeers {
    /// The readers that either admits.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Listed(one), Self::Listed(other)) => Self::Listed(one | other),
            _ => Self::Anyone,
        }
    }

    /// The rule for one publication: its `allow` list if it has one, else as `access` says.
    pub fn of(access: Access, known: &BTreeSet<PublicKey>, allow: Option<&[PublicKey]>) -> Self {
        match (allow, access) {
            (Some(keys), _) => Self::Listed(keys.iter().copied().collect()),
            (None, Access::Open) => Self::Anyone,
            (None, Access::Known) => Self::Listed(known.clone()),
            (None, Access::OnlyPeer) => Self::Listed(BTreeSet::new()),
        }
    }

    /// Whether `peer` may read.
    pub fn admit(&self, peer: &PublicKey) -> bool {
        match self {
            Self::Anyone => true,
            Self::Listed(keys) => keys.contains(peer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(fill: u8) -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key().into()
    }

    #[test]
    fn an_allow_list_overrides_the_node_default() {
        let known = BTreeSet::from([key(1)]);
        assert!(!AllowedPeers::of(Access::OnlyPeer, &known, None).admit(&key(1)));
        assert!(AllowedPeers::of(Access::Known, &known, None).admit(&key(1)));
        assert!(!AllowedPeers::of(Access::Known, &known, None).admit(&key(2)));
        assert!(AllowedPeers::of(Access::Open, &known, None).admit(&key(2)));
        assert!(!AllowedPeers::of(Access::Open, &known, Some(&[key(3)])).admit(&key(1)));
        assert!(AllowedPeers::of(Access::Known, &known, Some(&[key(3)])).admit(&key(3)));
        assert!(!AllowedPeers::of(Access::Open, &known, Some(&[])).admit(&key(1)));
    }
}
