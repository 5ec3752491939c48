//! The Merkle tree over the blocks of a receipt, which lets a proof carry one block instead of all.

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Decoder, bounded};

pub(crate) type Hash = [u8; 32];

/// Most levels above the leaves.
pub(crate) const MAX_DEPTH: usize = 12;
/// Longest encoded [`Path`].
pub(crate) const MAX_PATH_LEN: usize = 1 + MAX_DEPTH * 33;

pub(crate) fn leaf(block: &[u8]) -> Hash {
    blake3::derive_key("rhio receipt block 1", block)
}

fn parent(left: &Hash, right: &Hash) -> Hash {
    blake3::derive_key("rhio receipt node 1", [*left, *right].as_flattened())
}

/// The next level up. An unpaired last node moves up unchanged.
fn parents(level: &[Hash]) -> Vec<Hash> {
    let (pairs, unpaired) = level.as_chunks();
    pairs.iter().map(|[left, right]| parent(left, right)).chain(unpaired.iter().copied()).collect()
}

/// The root; all zeros without leaves.
pub(crate) fn root(mut level: Vec<Hash>) -> Hash {
    while level.len() > 1 {
        level = parents(&level);
    }
    level.first().copied().unwrap_or_default()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sibling {
    is_left: bool,
    hash: Hash,
}

/// The siblings between a leaf and the root, lowest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Path(Vec<Sibling>);

impl Path {
    pub(crate) fn new(mut level: Vec<Hash>, mut index: usize) -> Self {
        let mut siblings = Vec::new();
        while level.len() > 1 {
            siblings.extend(level.get(index ^ 1).map(|hash| Sibling { is_left: index % 2 == 1, hash: *hash }));
            (level, index) = (parents(&level), index / 2);
        }
        Self(siblings)
    }

    /// The root of the tree that has `leaf` at the start of this path.
    pub(crate) fn root(&self, leaf: Hash) -> Hash {
        self.0.iter().fold(leaf, |node, sibling| match sibling {
            Sibling { is_left: true, hash } => parent(hash, &node),
            Sibling { is_left: false, hash } => parent(&node, hash),
        })
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        out.put_u8(self.0.len() as u8);
        for sibling in &self.0 {
            out.put_u8(sibling.is_left.into());
            out.put_slice(&sibling.hash);
        }
    }

    pub(crate) fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let len = bounded(reader.u8("path length")?, MAX_DEPTH, "path length")?;
        let mut sibling = |_| Ok(Sibling { is_left: reader.flag("sibling side")?, hash: reader.array32("sibling")? });
        (0..len).map(&mut sibling).collect::<Result<_, _>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_leaf_and_no_other_leads_to_the_root() {
        for count in 1..20u8 {
            let leaves: Vec<_> = (0..count).map(|n| leaf(&[n])).collect();
            let expected = root(leaves.clone());
            for index in 0..leaves.len() {
                let path = Path::new(leaves.clone(), index);
                let matching: Vec<_> = (0..leaves.len()).filter(|n| path.root(leaves[*n]) == expected).collect();
                assert_eq!(matching, [index], "{count} leaves");
            }
        }
    }
}
