//! Read access to publications. By default, an unlisted node is denied.

use std::collections::BTreeSet;

use crate::id::PublicKey;

/// The nodes that may read a publication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readers {
    /// Every node of the network.
    Anyone,
    /// These nodes.
    Listed(BTreeSet<PublicKey>),
}

impl Readers {
    /// The readers that either admits.
    #[cfg(feature = "unstable")]
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Listed(one), Self::Listed(other)) => Self::Listed(one | other),
            _ => Self::Anyone,
        }
    }

    /// The rule for one publication: its `allow` list if it has one, else any node if `open`, else the `known` nodes.
    pub fn of(open: bool, known: &BTreeSet<PublicKey>, allow: Option<&[PublicKey]>) -> Self {
        match allow {
            Some(keys) => Self::Listed(keys.iter().copied().collect()),
            None if open => Self::Anyone,
            None => Self::Listed(known.clone()),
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
        assert!(Readers::of(false, &known, None).admit(&key(1)));
        assert!(!Readers::of(false, &known, None).admit(&key(2)));
        assert!(Readers::of(true, &known, None).admit(&key(2)));
        assert!(!Readers::of(true, &known, Some(&[key(3)])).admit(&key(1)));
        assert!(Readers::of(false, &known, Some(&[key(3)])).admit(&key(3)));
        assert!(!Readers::of(true, &known, Some(&[])).admit(&key(1)));
    }
}
