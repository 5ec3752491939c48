//! What an author left out of an operation for somebody who wants less than the log covers, with its signature.
//!
//! A subscriber takes its author's word for the records that it does not get. Whoever gets the log from that subscriber
//! takes nobody's word but the author's. So the author signs what it left out; the subscriber keeps that with the operation
//! and hands it on. An omission is a [`Statement`]:
//!
//! | field | bytes |
//! | --- | --- |
//! | hash of the operation | 32 |
//! | filter of whoever asked | string16 |
//! | index before which what is left out was dropped by the author's stream | u16 |
//! | which records were left out, by their index in the operation, a bit each, the lowest first: byte count, bytes | u8, n |

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Decoder, put_string16};
use crate::id::OpHash;
use crate::log::manifest::MAX_RECORDS;
use crate::statement::{Signed, Statement};
use crate::subject::{Filter, MAX_SUBJECT_LEN};

const MAX_BITS_LEN: usize = MAX_RECORDS / 8;

/// An omission with its author's signature.
pub type SignedOmission = Signed<Omission>;

/// The author had nothing under a filter for these records of an operation: their subjects are others, or they are gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Omission {
    operation: OpHash,
    filter: Filter,
    dropped: u16,
    bits: Vec<u8>,
}

impl Omission {
    /// Leaves these records of an operation out, given by their indexes.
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

    /// The same where the author's stream had dropped what is left out before this index. A stream drops from its beginning.
    #[must_use]
    pub fn dropped_before(self, index: usize) -> Self {
        Self { dropped: index.min(MAX_RECORDS) as u16, ..self }
    }

    /// Whether a record is left out because it was dropped: it may have been under the filter.
    pub fn is_dropped(&self, index: usize) -> bool {
        index < usize::from(self.dropped) && self.has(index)
    }

    /// Whether it says something about this operation to whoever wants what is under this filter.
    pub fn concerns(&self, operation: OpHash, filter: &Filter) -> bool {
        self.operation == operation && self.filter.covers(filter)
    }

    /// Whether a record is left out.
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
        let filter = reader.string16(MAX_SUBJECT_LEN, "filter")?;
        let filter = Filter::parse(&filter).map_err(|_| DecodeError::Invalid("filter"))?;
        let dropped = reader.u16("dropped records")?;
        let len = usize::from(reader.u8("record bits")?);
        let bits = reader.take(len, "record bits")?.to_vec();
        // One set of records has one encoding.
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
    fn it_has_what_was_left_out_and_nothing_else() {
        let omission = Omission::new(OPERATION, filter("a.*"), [0, 9, 1023, MAX_RECORDS].into_iter());
        let has: Vec<usize> = (0..2 * MAX_RECORDS).filter(|index| omission.has(*index)).collect();
        assert_eq!(has, [0, 9, 1023]);
    }

    #[test]
    fn it_speaks_to_whoever_wants_as_much_or_less() {
        let omission = Omission::new(OPERATION, filter("a.*"), [1].into_iter());
        assert!(omission.concerns(OPERATION, &filter("a.*")) && omission.concerns(OPERATION, &filter("a.x")));
        assert!(!omission.concerns(OPERATION, &filter("a.>")), "of the others it says nothing");
        assert!(!omission.concerns(OpHash::from_bytes([8; 32]), &filter("a.*")));
    }

    #[test]
    fn the_encoding_is_the_one_that_was_agreed() {
        let said = Omission::new(OPERATION, filter("a.*"), [0, 9].into_iter()).dropped_before(1);
        let mut out = BytesMut::new();
        said.put(&mut out);
        assert_eq!(hex::encode(&out), format!("{}0003612e2a0001020102", "07".repeat(32)));
        let signed = SignedOmission::sign(&SigningKey::from_bytes(&[1; 32]), said.clone());
        assert_eq!(SignedOmission::read(signed.raw().clone()).unwrap().said(), &said);
        let mut altered = signed.raw().to_vec();
        altered[40] ^= 1;
        assert!(SignedOmission::read(Bytes::from(altered)).is_err());
    }

    #[test]
    fn one_set_of_records_has_one_encoding() {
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
