//! A span is the author's signed statement of exactly which messages its stream has in a range of sequences.
//!
//! It travels as its length (u32), the signed [statement](crate::statement), and the messages as
//! [records](crate::log::record). The statement's body:
//!
//! | field | bytes |
//! | --- | --- |
//! | session | 32 |
//! | after, through, pending | varint each |
//! | may evict | u8 |
//! | BLAKE3 hash of the records | 32 |
//! | number of messages | varint |
//! | for each: sequence step, wrapping time step | varint each |

use bytes::{BufMut, Bytes, BytesMut};
use p2panda_core::SigningKey;

use crate::codec::{DecodeError, Decoder, bounded, put_varint};
use crate::id::{PublicKey, SourceSeq};
use crate::log::record::{CanonicalRecord, MAX_RECORD_LEN, Position, RecordParts, SourceRecord};
use crate::statement::{self, Signed, Statement, StatementError};

pub const MAX_MESSAGES: usize = 2048;
/// A span takes no further message once its records have this many bytes.
pub const TARGET_LEN: usize = 256 * 1024;
pub const MAX_LEN: usize = 4 + statement::max_len::<Manifest>() + TARGET_LEN + MAX_RECORD_LEN;
/// NATS parses sequences and timestamps as signed numbers.
const MAX_NUMBER: u64 = i64::MAX as u64;

/// Binds statements to one request for one stream, so that none can be replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionId([u8; 32]);

impl SessionId {
    pub fn new(stream: &str, nonce: u128) -> Self {
        Self(blake3::derive_key("rhio mirror session 1", &[&nonce.to_be_bytes(), stream.as_bytes()].concat()))
    }

    pub fn put(&self, out: &mut BytesMut) {
        out.put_slice(&self.0);
    }

    /// # Errors
    /// If it is truncated.
    pub fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        reader.array32("session").map(Self)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The sequence before the span's first.
    pub after: u64,
    pub through: u64,
    /// The messages that followed it when it was read. With 0, the source had nothing newer.
    pub pending: u64,
    /// The mirror's limits may make room for it, because they remove only what the source has removed too.
    pub may_evict: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub position: Position,
    pub parts: RecordParts,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    pub bounds: Bounds,
    /// In ascending order, within the bounds.
    pub messages: Vec<Message>,
}

struct Manifest {
    session: SessionId,
    bounds: Bounds,
    hash: [u8; 32],
    positions: Vec<Position>,
}

impl Statement for Manifest {
    const CONTEXT: &'static str = "rhio mirror span 1";
    const MAX_LEN: usize = 32 + 3 * 10 + 1 + 32 + 10 + MAX_MESSAGES * 20;

    fn put(&self, out: &mut BytesMut) {
        let Bounds { after, through, pending, may_evict } = self.bounds;
        self.session.put(out);
        [after, through, pending].into_iter().for_each(|number| put_varint(out, number));
        out.put_u8(may_evict.into());
        out.put_slice(&self.hash);
        put_varint(out, self.positions.len() as u64);
        let mut previous = Position { seq: SourceSeq(after), time: 0 };
        for position in &self.positions {
            put_varint(out, position.seq.0.wrapping_sub(previous.seq.0));
            put_varint(out, position.time.wrapping_sub(previous.time));
            previous = *position;
        }
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let session = SessionId::read(reader)?;
        let bounds = Bounds {
            after: reader.varint("after")?,
            through: reader.varint("through")?,
            pending: reader.varint("pending")?,
            may_evict: reader.flag("may evict")?,
        };
        if bounds.after >= bounds.through || bounds.through > MAX_NUMBER {
            return Err(DecodeError::Invalid("bounds"));
        }
        let hash = reader.array32("hash")?;
        let count = bounded(reader.varint("messages")?, MAX_MESSAGES, "messages")?;
        let mut positions = Vec::with_capacity(count);
        let mut previous = Position { seq: SourceSeq(bounds.after), time: 0 };
        for _ in 0..count {
            let seq = previous.seq.0.saturating_add(reader.varint("sequence step")?);
            let time = previous.time.wrapping_add(reader.varint("time step")?);
            if seq == previous.seq.0 || seq > bounds.through || time > MAX_NUMBER {
                return Err(DecodeError::Invalid("position"));
            }
            previous = Position { seq: SourceSeq(seq), time };
            positions.push(previous);
        }
        Ok(Self { session, bounds, hash, positions })
    }
}

/// Appends a signed span to `out`.
pub fn sign(key: &SigningKey, session: SessionId, bounds: Bounds, records: &[SourceRecord], out: &mut BytesMut) {
    let mut body = BytesMut::with_capacity(records.iter().map(|it| it.record.as_bytes().len()).sum());
    records.iter().for_each(|it| body.put_slice(it.record.as_bytes()));
    let positions = records.iter().map(|it| it.position).collect();
    let signed = Signed::sign(key, Manifest { session, bounds, hash: *blake3::hash(&body).as_bytes(), positions });
    out.reserve(4 + signed.raw().len() + body.len());
    out.put_u32(signed.raw().len() as u32);
    out.put_slice(signed.raw());
    out.put_slice(&body);
}

/// # Errors
/// Unless `author` has signed exactly these messages for this session.
pub fn verify(encoded: Bytes, author: PublicKey, session: SessionId) -> Result<Span, StatementError> {
    let mut reader = Decoder::new(encoded);
    let len = bounded(reader.u32("statement length")?, statement::max_len::<Manifest>(), "statement")?;
    let signed = Signed::<Manifest>::read(reader.take(len, "statement")?)?;
    let manifest = signed.statement();
    if signed.by() != author || manifest.session != session || blake3::hash(&reader.peek()) != manifest.hash {
        return Err(StatementError::Signature(author));
    }
    let mut messages = Vec::with_capacity(manifest.positions.len());
    for &position in &manifest.positions {
        let (_, parts) = CanonicalRecord::read(&mut reader)?;
        messages.push(Message { position, parts });
    }
    reader.finish()?;
    Ok(Span { bounds: manifest.bounds, messages })
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds { after: 4, through: 12, pending: 3, may_evict: true };

    fn key(fill: u8) -> SigningKey {
        SigningKey::from_bytes(&[fill; 32])
    }

    fn signed(seqs: &[u64]) -> Bytes {
        let record = |&seq: &u64| SourceRecord {
            position: Position { seq: SourceSeq(seq), time: 1000 - seq },
            record: CanonicalRecord::encode("s.a", b"", b"payload").unwrap(),
        };
        let mut out = BytesMut::new();
        sign(&key(1), SessionId::new("S", 7), BOUNDS, &seqs.iter().map(record).collect::<Vec<_>>(), &mut out);
        out.freeze()
    }

    fn read(encoded: Bytes) -> Result<Span, StatementError> {
        verify(encoded, key(1).verifying_key().into(), SessionId::new("S", 7))
    }

    #[test]
    fn a_span_keeps_its_bounds_and_positions() {
        let span = read(signed(&[5, 9])).unwrap();
        let positions: Vec<_> = span.messages.iter().map(|it| (it.position.seq.0, it.position.time)).collect();
        assert_eq!((span.bounds, positions), (BOUNDS, vec![(5, 995), (9, 991)]));
        assert_eq!(read(signed(&[])).unwrap().messages, []);
    }

    #[test]
    fn a_changed_or_replayed_span_is_rejected() {
        let encoded = signed(&[5, 9]);
        for at in 0..encoded.len() {
            let mut changed = encoded.to_vec();
            changed[at] ^= 1;
            assert!(read(changed.into()).is_err(), "bit at {at}");
        }
        let author = key(1).verifying_key().into();
        assert!(verify(encoded.clone(), author, SessionId::new("S", 8)).is_err());
        assert!(verify(encoded.clone(), author, SessionId::new("T", 7)).is_err());
        assert!(verify(encoded, key(2).verifying_key().into(), SessionId::new("S", 7)).is_err());
    }

    #[test]
    fn messages_must_ascend_within_the_bounds() {
        for seqs in [[4, 5], [5, 5], [9, 5], [5, 13]] {
            assert_eq!(read(signed(&seqs)), Err(DecodeError::Invalid("position").into()), "{seqs:?}");
        }
    }
}
