//! Manifests: the [body](crate::log::body) of a message log's operation, which lists source positions and digests.
//!
//! | field | bytes |
//! | --- | --- |
//! | canonical bytes of this operation's records | varint |
//! | record count, 1..=[`MAX_RECORDS`] | varint |
//! | first record: sequence number, time in ns | varint, varint |
//! | every later record: sequence delta (at least 1), time delta | varint, zigzag varint |
//! | every record, after its position: digest | 32 |
//! | messages lost at the source between the previous operation and the last record | varint |
//! | messages in that range that cannot be replicated | varint |
//! | upper bound on further losses; omitted if 0 | varint |

#![expect(clippy::indexing_slicing, reason = "`windows(2)` yields two elements")]

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Decoder, bounded_nonzero, put_varint};
use crate::id::{Digest, SourceSeq};
use crate::log::record::Position;
use crate::log::total::Total;

/// Maximum records per operation. At about 40 bytes each, a full manifest stays far below any usual `max_payload`.
pub const MAX_RECORDS: usize = 1024;
/// Maximum encoded manifest length in bytes, with every varint at its longest.
pub const MAX_MANIFEST_LEN: usize = 5 * 10 + MAX_RECORDS * (10 + 10 + 32);

/// One record of a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ManifestEntry {
    /// Where the author's stream holds the record.
    pub position: Position,
    /// The digest of its canonical bytes.
    pub digest: Digest,
}

/// Messages of a publication that could not be signed, so no operation lists them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// Messages that expired, or were discarded or deleted, before the publisher read them.
    pub gone: u64,
    /// Messages that cannot be replicated.
    pub unreplicable: u64,
    /// Upper bound on further losses: missing sequence numbers that may or may not have belonged to the publication.
    pub unclear: u64,
}

impl Losses {
    /// The sum. Saturates, because the counts are untrusted.
    #[must_use]
    pub fn plus(self, more: Self) -> Self {
        Self {
            gone: self.gone.saturating_add(more.gone),
            unreplicable: self.unreplicable.saturating_add(more.unreplicable),
            unclear: self.unclear.saturating_add(more.unclear),
        }
    }

    /// How many messages are lost for certain.
    pub fn items(self) -> u64 {
        self.gone.saturating_add(self.unreplicable)
    }
}

/// Consecutive records of one publication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    bytes: u64,
    entries: Vec<ManifestEntry>,
    losses: Losses,
}

impl Manifest {
    /// Lists `entries`, whose records total `bytes` canonical bytes.
    ///
    /// # Errors
    /// When `entries` is empty, exceeds [`MAX_RECORDS`], or is not in sequence order.
    pub fn new(bytes: u64, entries: Vec<ManifestEntry>) -> Result<Self, DecodeError> {
        bounded_nonzero(entries.len() as u64, MAX_RECORDS, "record count")?;
        if entries.windows(2).any(|pair| pair[0].position.seq >= pair[1].position.seq) {
            return Err(DecodeError::Invalid("record order"));
        }
        Ok(Self { bytes, entries, losses: Losses::default() })
    }

    /// Sets the [losses](Self::losses).
    #[must_use]
    pub fn with_losses(self, losses: Losses) -> Self {
        Self { losses, ..self }
    }

    /// Losses between the previous operation and this manifest's last record.
    pub fn losses(&self) -> Losses {
        self.losses
    }

    /// The listed records; never empty.
    pub fn entries(&self) -> &[ManifestEntry] {
        &self.entries
    }

    /// Items and bytes added to the log's totals. Certain losses count as items.
    pub fn amount(&self) -> Total {
        Total { items: (self.entries.len() as u64).saturating_add(self.losses.items()), bytes: self.bytes }
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        out.reserve(32 + self.entries.len() * 40);
        put_varint(out, self.bytes);
        put_varint(out, self.entries.len() as u64);
        let mut last: Option<Position> = None;
        for entry in &self.entries {
            let Position { seq, time } = entry.position;
            put_varint(out, last.map_or(seq.0, |last| seq.0 - last.seq.0));
            put_varint(out, last.map_or(time, |last| zigzag(time.wrapping_sub(last.time) as i64)));
            out.put_slice(entry.digest.as_bytes());
            last = Some(entry.position);
        }
        put_varint(out, self.losses.gone);
        put_varint(out, self.losses.unreplicable);
        if self.losses.unclear > 0 {
            put_varint(out, self.losses.unclear);
        }
    }

    /// Decodes a manifest. It must end the input, because its last field is optional.
    pub(crate) fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let total_bytes = reader.varint("bytes")?;
        let count = bounded_nonzero(reader.varint("record count")?, MAX_RECORDS, "record count")?;
        let mut entries: Vec<ManifestEntry> = Vec::with_capacity(count);
        for _ in 0..count {
            let position = match entries.last() {
                None => Position { seq: SourceSeq(reader.varint("sequence")?), time: reader.varint("time")? },
                Some(last) => {
                    let step = reader.varint("sequence step")?;
                    let seq = last.position.seq.0.checked_add(step).filter(|_| step > 0);
                    let delta = unzigzag(reader.varint("time step")?);
                    Position {
                        seq: SourceSeq(seq.ok_or(DecodeError::Invalid("sequence step"))?),
                        time: last.position.time.wrapping_add(delta as u64),
                    }
                }
            };
            let digest = Digest::from_bytes(reader.array32("digest")?);
            entries.push(ManifestEntry { position, digest });
        }
        let gone = reader.varint("gone")?;
        let unreplicable = reader.varint("unreplicable")?;
        let unclear = match reader.remaining() {
            0 => 0,
            // The canonical encoding omits a zero count.
            _ => Some(reader.varint("unclear")?).filter(|n| *n > 0).ok_or(DecodeError::Invalid("unclear"))?,
        };
        let losses = Losses { gone, unreplicable, unclear };
        Ok(Self { bytes: total_bytes, entries, losses })
    }
}

const fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

const fn unzigzag(value: u64) -> i64 {
    ((value >> 1) as i64) ^ -((value & 1) as i64)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    fn entry(seq: u64, time: u64, fill: u8) -> ManifestEntry {
        ManifestEntry { position: Position { seq: SourceSeq(seq), time }, digest: Digest::from_bytes([fill; 32]) }
    }

    fn encode(manifest: &Manifest) -> Bytes {
        let mut out = BytesMut::new();
        manifest.put(&mut out);
        out.freeze()
    }

    fn decode(bytes: Bytes) -> Result<Manifest, DecodeError> {
        let mut reader = Decoder::new(bytes);
        let manifest = Manifest::read(&mut reader)?;
        reader.finish().map(|()| manifest)
    }

    #[test]
    fn encoding_matches_test_vector() {
        let entries = vec![entry(7, 1_000, 0xaa), entry(9, 1_300, 0xbb), entry(10, 1_299, 0xcc)];
        let losses = Losses { gone: 900, unreplicable: 1, unclear: 0 };
        let manifest = Manifest::new(700, entries).unwrap().with_losses(losses);
        assert_eq!(manifest.amount().items, 904);
        let expected = format!("bc050307e807{}02d804{}0101{}840701", "aa".repeat(32), "bb".repeat(32), "cc".repeat(32));
        assert_eq!(hex::encode(encode(&manifest)), expected);
        assert_eq!(decode(encode(&manifest)), Ok(manifest.clone()));

        let uncertain = manifest.with_losses(Losses { unclear: 300, ..losses });
        assert_eq!(uncertain.amount().items, 904, "possible losses do not count as items");
        assert_eq!(hex::encode(encode(&uncertain)), format!("{expected}ac02"));
        assert_eq!(decode(encode(&uncertain)), Ok(uncertain));
        let none = hex::decode(format!("{expected}00")).unwrap();
        assert_eq!(decode(none.into()), Err(DecodeError::Invalid("unclear")));
    }

    #[test]
    fn a_manifest_is_never_empty_too_long_or_out_of_order() {
        assert!(Manifest::new(0, vec![]).is_err());
        assert!(Manifest::new(0, vec![entry(2, 0, 0), entry(2, 1, 0)]).is_err());
        let many = (0..=MAX_RECORDS as u64).map(|n| entry(n, 0, 0)).collect();
        assert!(matches!(Manifest::new(0, many), Err(DecodeError::TooLarge { .. })));
    }

    proptest! {
        #[test]
        fn manifests_round_trip(
            own in any::<u64>(),
            (gone, unreplicable, unclear) in any::<(u64, u64, u64)>(),
            steps in prop::collection::vec((1u64..1_000_000, any::<u64>(), any::<u8>()), 1..50),
        ) {
            let mut seq = 0;
            let entries: Vec<_> = steps.into_iter().map(|(s, t, d)| { seq += s; entry(seq, t, d) }).collect();
            let manifest = Manifest::new(own, entries).unwrap().with_losses(Losses { gone, unreplicable, unclear });
            prop_assert!(encode(&manifest).len() <= MAX_MANIFEST_LEN);
            prop_assert_eq!(decode(encode(&manifest)), Ok(manifest));
        }
    }
}
