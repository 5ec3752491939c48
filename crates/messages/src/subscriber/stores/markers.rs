//! Reconstructs KV delete markers that the source has compacted away before they were fetched. No IO.
//!
//! The author's signed log still has each message's digest, and a marker is only a key and one of a few header blocks.
//! So if a marker for one of the destination's keys has that digest, it is exactly what the author signed.

use std::collections::HashMap;

use bytes::Bytes;
use rhio_core::id::Digest;
use rhio_core::log::record::{CanonicalRecord, RecordParts, SubjectProof};
use rhio_core::subject::map::SubjectMap;

/// Maximum indexed keys, at about 250 bytes each.
pub const MAX_KEYS: usize = 100_000;

/// The header blocks that clients write for `delete` and `purge`.
const BLOCKS: [&str; 6] = [
    "NATS/1.0\r\nKV-Operation: DEL\r\n\r\n",
    "NATS/1.0\r\nKV-Operation: PURGE\r\nNats-Rollup: sub\r\n\r\n",
    "NATS/1.0\r\nNats-Rollup: sub\r\nKV-Operation: PURGE\r\n\r\n",
    "NATS/1.0\r\nKV-Operation:DEL\r\n\r\n",
    "NATS/1.0\r\nKV-Operation:PURGE\r\nNats-Rollup:sub\r\n\r\n",
    "NATS/1.0\r\nNats-Rollup:sub\r\nKV-Operation:PURGE\r\n\r\n",
];

/// The possible markers of a set of keys, by digest.
pub struct Markers {
    /// Each header block, with the partial hash from which the digest for any subject can be computed.
    proofs: Vec<(&'static str, SubjectProof)>,
    /// In local subjects. Digests cover the author's.
    keys: Vec<Bytes>,
    subjects: SubjectMap,
    /// From the first bytes of a digest to an index of `keys`.
    index: HashMap<u64, usize>,
}

fn prefix(digest: &Digest) -> u64 {
    digest.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

impl Markers {
    pub fn new(subjects: SubjectMap) -> Self {
        // A proof does not depend on the subject.
        let proof =
            |block: &'static str| Some((block, CanonicalRecord::encode("k", block.as_bytes(), b"").ok()?.proof()));
        let proofs = BLOCKS.into_iter().filter_map(proof).collect();
        Self { proofs, keys: Vec::new(), subjects, index: HashMap::new() }
    }

    pub fn add(&mut self, key: &[u8]) {
        let Some(source) = self.subjects.to_source(key) else { return };
        let mut digests = self.proofs.iter().map(|(_, proof)| prefix(&proof.digest(&source))).peekable();
        if self.keys.len() < MAX_KEYS && digests.peek().is_some_and(|first| !self.index.contains_key(first)) {
            self.index.extend(digests.map(|digest| (digest, self.keys.len())));
            self.keys.push(Bytes::copy_from_slice(key));
        }
    }

    pub fn find(&self, digest: &Digest) -> Option<RecordParts> {
        let key = self.keys.get(*self.index.get(&prefix(digest))?)?;
        let source = self.subjects.to_source(key)?;
        let (block, _) = self.proofs.iter().find(|(_, proof)| proof.digest(&source) == *digest)?;
        Some(RecordParts { subject: key.clone(), headers: Bytes::from_static(block.as_bytes()), payload: Bytes::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_marker_of_a_known_key_is_recovered() {
        let mut markers = Markers::new(SubjectMap::default());
        markers.add(b"$KV.K.a");
        let find = |key: &str, block: &str, payload: &str| {
            markers.find(&CanonicalRecord::encode(key, block.as_bytes(), payload.as_bytes()).unwrap().digest())
        };
        for block in BLOCKS {
            let found = find("$KV.K.a", block, "").unwrap();
            assert_eq!((&*found.subject, &*found.headers), (&b"$KV.K.a"[..], block.as_bytes()));
        }
        assert_eq!(
            [find("$KV.K.b", BLOCKS[0], ""), find("$KV.K.a", "", ""), find("$KV.K.a", "", "v")],
            [None, None, None]
        );
    }
}
