//! Commits: operations as stored in the state stream, with the destination sequence that they reached. Each commit is
//! one message, so it is atomic.
//!
//! | field | bytes |
//! | --- | --- |
//! | format version | u8, 1 without omissions, else [`VERSION`] |
//! | last destination sequence that this log wrote, 0 for none | u64 |
//! | cumulative count of records lost at the source before they were sent | u64 |
//! | operation count, 1..=[`MAX_OPERATIONS`] | u16 |
//! | per operation: length, bytes | u32, n |
//! | version 2, per operation: length, bytes of the signed omission, see [`crate::log::omission`] | u16, n |
//!
//! An author commits each operation before sending it, and writes to no destination. A subscriber commits operations
//! once the destination has all their records; a log's last commit is its checkpoint.

use bytes::{BufMut, Bytes, BytesMut};

use super::operation::MAX_OPERATION_LEN;
use crate::codec::{DecodeError, Decoder, bounded, put_bytes16};
use crate::id::LocalSeq;
use crate::log::omission::Omission;
use crate::statement;

/// The latest format version. Version 1 has no omissions, and is written when there are none.
pub const VERSION: u8 = 2;
/// Maximum operations per commit.
pub const MAX_OPERATIONS: usize = 256;
/// A commit takes no further operation once it holds this many bytes, so that it fits a small `max_payload`.
pub const TARGET_LEN: usize = 64 * 1024;

const MAX_OMISSION_LEN: usize = statement::max_len::<Omission>();

/// One message of the state stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// Destination sequence of the log's last written record.
    pub local: LocalSeq,
    /// Records skipped so far because their source no longer had them.
    pub gone: u64,
    /// The operations, in the log's order.
    pub operations: Vec<Bytes>,
    /// The signed omission of each operation, or empty bytes if it has none. The list is empty if no operation has one.
    pub omissions: Vec<Bytes>,
}

/// How many operations of these byte lengths fit within [`MAX_OPERATIONS`] and [`TARGET_LEN`]. The first always fits.
pub fn pack(lengths: impl Iterator<Item = usize>) -> usize {
    let mut len = 0;
    lengths
        .take(MAX_OPERATIONS)
        .enumerate()
        .take_while(|(index, operation)| {
            len += operation;
            *index == 0 || len <= TARGET_LEN
        })
        .count()
}

impl Commit {
    /// An author's commit of one operation, without a destination sequence.
    pub fn own(operation: Bytes) -> Self {
        Self { local: LocalSeq::default(), gone: 0, operations: vec![operation], omissions: Vec::new() }
    }

    /// The signed omission of the operation at `index`, if any.
    pub fn omission(&self, index: usize) -> Option<&Bytes> {
        self.omissions.get(index).filter(|omission| !omission.is_empty())
    }

    /// The message's payload.
    pub fn encode(&self) -> Bytes {
        let has_omissions = self.omissions.iter().any(|omission| !omission.is_empty());
        let len: usize = self.operations.iter().chain(&self.omissions).map(|part| part.len() + 4).sum();
        let mut out = BytesMut::with_capacity(19 + len);
        out.put_u8(if has_omissions { VERSION } else { 1 });
        out.put_u64(self.local.0);
        out.put_u64(self.gone);
        out.put_u16(self.operations.len() as u16);
        for operation in &self.operations {
            out.put_u32(operation.len() as u32);
            out.put_slice(operation);
        }
        if has_omissions {
            for index in 0..self.operations.len() {
                let omission = self.omission(index).map_or(&[][..], |omission| omission);
                put_bytes16(&mut out, omission);
            }
        }
        out.freeze()
    }

    /// Decodes a state message's payload.
    ///
    /// # Errors
    /// When the bytes are malformed or exceed a limit.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Decoder::new(bytes);
        let version = reader.u8("commit version")?;
        if !(1..=VERSION).contains(&version) {
            return Err(DecodeError::Version { what: "commit", got: version, known: VERSION });
        }
        let local = LocalSeq(reader.u64("local sequence")?);
        let gone = reader.u64("gone records")?;
        let count = usize::from(reader.u16("operation count")?);
        if count == 0 || count > MAX_OPERATIONS {
            return Err(DecodeError::Invalid("operation count"));
        }
        let mut operations = Vec::with_capacity(count);
        for _ in 0..count {
            let len = bounded(reader.u32("operation length")?, MAX_OPERATION_LEN, "operation")?;
            operations.push(reader.take(len, "operation")?);
        }
        let mut omissions = Vec::new();
        for _ in 0..(if version == 1 { 0 } else { count }) {
            let len = bounded(reader.u16("omission length")?, MAX_OMISSION_LEN, "omission")?;
            omissions.push(reader.take(len, "omission")?);
        }
        if version > 1 && omissions.iter().all(Bytes::is_empty) {
            return Err(DecodeError::Invalid("commit version"));
        }
        reader.finish()?;
        Ok(Self { local, gone, operations, omissions })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pack_respects_both_limits_and_takes_at_least_one() {
        assert_eq!(pack([].into_iter()), 0);
        assert_eq!(pack([TARGET_LEN * 2, 1].into_iter()), 1);
        assert_eq!(pack([1, TARGET_LEN - 1, 1].into_iter()), 2);
        assert_eq!(pack([1, TARGET_LEN, 1].into_iter()), 1);
        assert_eq!(pack(std::iter::repeat_n(1, MAX_OPERATIONS + 9)), MAX_OPERATIONS);
    }

    #[test]
    fn encoding_matches_test_vector() {
        let commit = Commit {
            local: LocalSeq(258),
            gone: 3,
            operations: vec![Bytes::from_static(b"one"), Bytes::from_static(b"no2")],
            omissions: Vec::new(),
        };
        let encoded = commit.encode();
        assert_eq!(
            hex::encode(&encoded),
            "0100000000000001020000000000000003000200000003\
             6f6e65000000036e6f32"
        );
        assert_eq!(Commit::decode(encoded.clone()), Ok(commit.clone()));
        for len in 0..encoded.len() {
            assert!(Commit::decode(encoded.slice(..len)).is_err());
        }
        let omissions = vec![Bytes::new(), Bytes::from_static(b"b")];
        let with_omissions = Commit { omissions, ..commit }.encode();
        assert_eq!(hex::encode(&with_omissions), format!("02{}0000000162", hex::encode(&encoded[1..])));
        assert_eq!(Commit::decode(with_omissions.clone()).unwrap().omission(1), Some(&Bytes::from_static(b"b")));
        for len in 0..with_omissions.len() {
            assert!(Commit::decode(with_omissions.slice(..len)).is_err());
        }
    }
}
