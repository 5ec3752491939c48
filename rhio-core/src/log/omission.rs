//! Omissions: an author's signed list of the records that it left out under a filter narrower than the log's.
//!
//! A subscriber trusts the author about records that it does not receive, but does not trust a replica. So the author
//! signs each omission, and a replica stores and forwards it with the operation. An omission is a [`Statement`]:
//!
//! | field | bytes |
//! | --- | --- |
//! | hash of the operation | 32 |
//! | the subscriber's filter | string16 |
//! | index before which the omitted records were dropped by the source stream | u16 |
//! | bitmap of the omitted record indexes, least significant bit first: byte count, bytes | u8, n |

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Decoder, put_string16};
use crate::id::OpHash;
use crate::log::manifest::MAX_RECORDS;
use crate::statement::{Signed, Statement};
use crate::subject::{Filter, MAX_SUBJECT_LEN};

const MAX_BITS_LEN: usize = MAX_RECORDS / 8;

/// An omission with its author's signature.
pub type SignedOmission = Signed<Omission>;

/// The records of an operation that the author did not send under a filter, because they do not match it or are gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Omission {
    operation: OpHash,
    filter: Filter,
    dropped: u16,
    bits: Vec<u8>,
}

impl Omission {
    /// Marks the records at `indexes` as omitted.
    pub fn new(operation: OpHash, filter: Filter, indexes: impl Iterator<Item = usize>) -> Self {
        let mut bits = Vec::new();
        for index in indexes.filter(|index| *index < MAX_RECORDS) {
            if bits.len() <= index / 8 {
                bits.resize(index / 8 + 1, 0);
            }
            if let Some(byte) = bits.get_mut(index / 8) {
                *byte |= 1 << (index % 8);
            }
        }
        Self { operation, filter, dropped: 0, bits }
    }

    /// Marks the omitted records before `index` as dropped by the source stream, which drops its oldest messages first.
    #[must_use]
    pub fn dropped_before(self, index: usize) -> Self {
        Self { dropped: index.min(MAX_RECORDS) as u16, ..self }
    }

    /// Whether the record was omitted because the source dropped it. It may have matched the filter.
    pub fn is_dropped(&self, index: usize) -> bool {
        index < usize::from(self.dropped) && self.has(index)
    }

    /// Whether the omission applies to `operation` for a subscriber with `filter`.
    pub fn concerns(&self, operation: OpHash, filter: &Filter) -> bool {
        self.operation == operation && self.filter.covers(filter)
    }

    /// Whether the record at `index` is omitted.
    pub fn has(&self, index: usize) -> bool {
        self.bits.get(index / 8).is_some_and(|byte| byte >> (index % 8) & 1 == 1)
    }
}

impl Statement for Omission {
    const CONTEXT: &'static str = "rhio omission 2";
    const MAX_LEN: usize = 32 + 2 + MAX_SUBJECT_LEN + 2 + 1 + MAX_BITS_LEN;

    fn put(&self, out: &mut BytesMut) {
        out.put_slice(self.operation.as_bytes());
        put_string16(out, self.filter.as_str());
        out.put_u16(self.dropped);
        out.put_u8(self.bits.len() as u8);
        out.put_slice(&self.bits);
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let operation = OpHash::from_bytes(reader.array32("operation")?);
        let filter = reader.filter()?;
        let dropped = reader.u16("dropped records")?;
        let len = usize::from(reader.u8("record bits")?);
        let bits = reader.take(len, "record bits")?.to_vec();
        // The canonical bitmap has no trailing zero byte.
        if len > MAX_BITS_LEN || bits.last() == Some(&0) {
            return Err(DecodeError::Invalid("record bits"));
        }
        Ok(Self { operation, filter, dropped, bits })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use p2panda_core::SigningKey;

    use super::*;

    const OPERATION: OpHash = OpHash::from_bytes([7; 32]);

    fn filter(text: &str) -> Filter {
        Filter::parse(text).unwrap()
    }

    #[test]
    fn contains_exactly_the_omitted_indexes() {
        let omission = Omission::new(OPERATION, filter("a.*"), [0, 9, 1023, MAX_RECORDS].into_iter());
        let has: Vec<usize> = (0..2 * MAX_RECORDS).filter(|index| omission.has(*index)).collect();
        assert_eq!(has, [0, 9, 1023]);
    }

    #[test]
    fn applies_to_equal_or_narrower_filters() {
        let omission = Omission::new(OPERATION, filter("a.*"), [1].into_iter());
        assert!(omission.concerns(OPERATION, &filter("a.*")) && omission.concerns(OPERATION, &filter("a.x")));
        assert!(!omission.concerns(OPERATION, &filter("a.>")), "a wider filter is not covered");
        assert!(!omission.concerns(OpHash::from_bytes([8; 32]), &filter("a.*")));
    }

    #[test]
    fn encoding_matches_test_vector() {
        let omission = Omission::new(OPERATION, filter("a.*"), [0, 9].into_iter()).dropped_before(1);
        let mut out = BytesMut::new();
        omission.put(&mut out);
        assert_eq!(hex::encode(&out), format!("{}0003612e2a0001020102", "07".repeat(32)));
        let signed = SignedOmission::sign(&SigningKey::from_bytes(&[1; 32]), omission.clone());
        assert_eq!(SignedOmission::read(signed.raw().clone()).unwrap().statement(), &omission);
        let mut altered = signed.raw().to_vec();
        altered[40] ^= 1;
        assert!(SignedOmission::read(Bytes::from(altered)).is_err());
    }

    #[test]
    fn non_canonical_bitmap_is_rejected() {
        let read = |bits: &[u8]| {
            let mut out = BytesMut::new();
            Omission::new(OPERATION, filter("a"), std::iter::empty()).put(&mut out);
            out.truncate(out.len() - 1);
            out.put_u8(bits.len() as u8);
            out.put_slice(bits);
            Omission::read(&mut Decoder::new(out.freeze()))
        };
        assert!(read(&[]).is_ok() && read(&[0, 1]).is_ok());
        assert!(read(&[1, 0]).is_err());
        assert!(read(&[1; MAX_BITS_LEN + 1]).is_err());
    }
}
