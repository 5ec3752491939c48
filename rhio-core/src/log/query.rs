//! Queries that replicas relay to a log's author. The author signs each answer, so the relays need not be trusted.
//!
//! A query is the log id (32 bytes), the hop limit (u8), a kind (u8) and its fields:
//!
//! | kind | fields | response |
//! | --- | --- | --- |
//! | 0 | nonce (32 bytes) | a signed [`Heartbeat`] |
//! | 1 | filter (string16), list of operations | list of signed [`Omission`]s |
//! | 2 | none | empty |
//!
//! A list runs to the end of the input, and each item has a u32 length.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Decoder, put_string16};
use crate::id::{LogId, OpSeq, SourceSeq};
use crate::log::manifest::MAX_RECORDS;
use crate::log::omission::Omission;
use crate::log::operation::Operation;
use crate::statement::{Signed, Statement};
use crate::subject::Filter;

/// The maximum number of replicas that relay a query.
pub const MAX_HOPS: u8 = 4;
/// The maximum number of operations in a query, and of omissions in its response.
pub const MAX_OPERATIONS: usize = 64;

/// A request to the author of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    pub log: LogId,
    /// How many more replicas may relay it.
    pub hops: u8,
    pub kind: QueryKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryKind {
    Heartbeat([u8; 32]),
    /// The records that the author would no longer send.
    Omissions {
        /// The subscriber's filter.
        filter: Filter,
        /// The signed operations themselves, because the author may have pruned them.
        operations: Vec<Bytes>,
    },
    /// A forwarding grant with the current retained range. It arrives through the watch.
    RefreshGrant,
}

impl Query {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_slice(self.log.as_bytes());
        out.put_u8(self.hops);
        match &self.kind {
            QueryKind::Heartbeat(nonce) => {
                out.put_u8(0);
                out.put_slice(nonce);
            }
            QueryKind::Omissions { filter, operations } => {
                out.put_u8(1);
                put_string16(&mut out, filter.as_str());
                out.put_slice(&encode_list(operations));
            }
            QueryKind::RefreshGrant => out.put_u8(2),
        }
        out.freeze()
    }

    /// Decodes a query, and caps its hop limit.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Decoder::new(bytes);
        let log = LogId::from_bytes(reader.array32("log")?);
        let hops = reader.u8("hops")?.min(MAX_HOPS);
        let kind = match reader.u8("kind")? {
            0 => QueryKind::Heartbeat(reader.array32("nonce")?),
            1 => {
                let filter = reader.filter()?;
                let operations = decode_list(reader.take(reader.remaining(), "operations")?)?;
                QueryKind::Omissions { filter, operations }
            }
            2 => QueryKind::RefreshGrant,
            _ => return Err(DecodeError::Invalid("kind")),
        };
        reader.finish()?;
        Ok(Self { log, hops, kind })
    }
}

/// Encodes operations or omissions.
pub fn encode_list(items: &[Bytes]) -> Bytes {
    let mut out = BytesMut::new();
    for item in items {
        out.put_u32(item.len() as u32);
        out.put_slice(item);
    }
    out.freeze()
}

/// Decodes at most [`MAX_OPERATIONS`] operations or omissions, without verifying them.
pub fn decode_list(bytes: Bytes) -> Result<Vec<Bytes>, DecodeError> {
    let mut reader = Decoder::new(bytes);
    let mut items = Vec::new();
    while reader.remaining() > 0 && items.len() < MAX_OPERATIONS {
        let len = reader.u32("item length")? as usize;
        items.push(reader.take(len, "item")?);
    }
    reader.finish()?;
    Ok(items)
}

pub type SignedHeartbeat = Signed<Heartbeat>;

/// The author's statement that it is writing a log now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub log: LogId,
    /// The query's nonce, which prevents replay.
    pub nonce: [u8; 32],
    /// The operation after the log's head.
    pub next: OpSeq,
}

impl Statement for Heartbeat {
    const CONTEXT: &'static str = "rhio log heartbeat 1";
    const MAX_LEN: usize = 32 + 32 + 8;

    fn put(&self, out: &mut BytesMut) {
        out.put_slice(self.log.as_bytes());
        out.put_slice(&self.nonce);
        out.put_u64(self.next.0);
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let log = LogId::from_bytes(reader.array32("log")?);
        Ok(Self { log, nonce: reader.array32("nonce")?, next: OpSeq(reader.u64("next operation")?) })
    }
}

/// What the author found in its source stream for a query.
#[derive(Debug)]
pub struct SourceGaps {
    /// The subscriber's filter.
    pub filter: Filter,
    /// The filter covers the log's filter.
    pub covers_log: bool,
    /// The listed sequences that have no message under the filter.
    pub absent: BTreeSet<SourceSeq>,
    pub first: SourceSeq,
    pub last: SourceSeq,
    /// Newer messages replace older ones in this stream.
    pub replaces: bool,
}

impl SourceGaps {
    /// The omission to sign, if any. Messages that retention has trimmed or a power cut has taken are not omitted,
    /// because another replica may have them.
    pub fn omission(&self, operation: &Operation) -> Option<Omission> {
        let records = operation.records();
        let is_omitted =
            |seq: SourceSeq| self.absent.contains(&seq) && seq <= self.last && (self.replaces || seq >= self.first);
        let omitted = records.iter().enumerate().filter(|(_, entry)| is_omitted(entry.position.seq));
        let mut indexes = omitted.map(|(index, _)| index).peekable();
        indexes.peek()?;
        // The subscriber counts the same records as gone as when the author serves it.
        let dropped = match self.covers_log {
            true => MAX_RECORDS,
            false => records.partition_point(|entry| entry.position.seq < self.first),
        };
        Some(Omission::new(operation.hash(), self.filter.clone(), indexes).dropped_before(dropped))
    }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;
    use crate::log::body::Body;
    use crate::log::manifest::{Manifest, ManifestEntry};
    use crate::log::record::{CanonicalRecord, Position};
    use crate::log::total::Total;

    const LOG: LogId = LogId::from_bytes([1; 32]);

    /// The omitted and the dropped indexes of an operation with sequences 1 to 5, of which the stream holds 2 and 4.
    fn omitted(replaces: bool, covers_log: bool) -> (Vec<usize>, Vec<usize>) {
        let digest = CanonicalRecord::encode("s.x", b"", b"").unwrap().digest();
        let entry = |seq| ManifestEntry { position: Position { seq: SourceSeq(seq), time: seq }, digest };
        let content = Manifest::new(10, (1..=5).map(entry).collect()).unwrap().into();
        let body = Body { before: Total::default(), content };
        let operation = Operation::sign(&SigningKey::from_bytes(&[7; 32]), LOG, None, 1, body);
        let (filter, absent) = (Filter::parse("s.>").unwrap(), BTreeSet::from([1, 3, 5].map(SourceSeq)));
        let gaps = SourceGaps { filter, covers_log, absent, first: SourceSeq(2), last: SourceSeq(4), replaces };
        let omission = gaps.omission(&operation).unwrap();
        ((0..5).filter(|at| omission.has(*at)).collect(), (0..5).filter(|at| omission.is_dropped(*at)).collect())
    }

    #[test]
    fn only_replaced_deleted_and_filtered_records_are_omitted() {
        assert_eq!(omitted(true, true), (vec![0, 2], vec![0, 2]));
        assert_eq!(omitted(false, true), (vec![2], vec![2]), "another replica may have the trimmed prefix");
        assert_eq!(omitted(true, false), (vec![0, 2], vec![0]), "a later gap may be another subject");
    }

    #[test]
    fn queries_round_trip_within_their_limits() {
        let omissions = |count| QueryKind::Omissions {
            filter: Filter::parse("s.>").unwrap(),
            operations: vec![Bytes::from_static(b"operation"); count],
        };
        for kind in [QueryKind::Heartbeat([3; 32]), omissions(MAX_OPERATIONS), QueryKind::RefreshGrant] {
            let query = Query { log: LOG, hops: u8::MAX, kind };
            let decoded = Query::decode(query.encode());
            assert_eq!(decoded, Ok(Query { hops: MAX_HOPS, ..query }));
        }
        assert!(Query::decode(Query { log: LOG, hops: 0, kind: omissions(MAX_OPERATIONS + 1) }.encode()).is_err());
    }
}
