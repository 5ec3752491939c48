//! Converts the operations of format 1.
//!
//! They differ in their version bytes, and a body for messages lacks the two loss counts at its end. The author's signature
//! covers the body and the log's id, so it cannot be kept. The digests of messages were computed differently. They stay as
//! they are, and nothing compares those of an unsigned operation.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use p2panda_core::{Hash, Header, Signature};
use rhio_core::codec::Decoder;
use rhio_core::id::LogId;
use rhio_core::log::body;
use rhio_core::log::descriptor::Kind;
use rhio_core::log::operation::{self, Head, NO_SIGNATURE, Operation, OperationError};
use rhio_nats::state::{StateError, StateStore, StoredCommit};

use super::read_version;

/// The header extension that names the log.
const LOG_EXTENSION: &str = "rhio";

type AnyHeader = Header<BTreeMap<String, Hash>>;

/// Converts a log's operations, in their stored order, into an unsigned chain of the log with this id.
pub struct Converter {
    log: LogId,
    previous: Option<Head>,
}

impl Converter {
    /// `previous` is the last operation that was converted before.
    pub fn new(log: LogId, previous: Option<Head>) -> Self {
        Self { log, previous }
    }

    pub fn convert_commit(&mut self, state: &StateStore, stored: &StoredCommit) -> Result<Vec<Operation>, StateError> {
        let converted: Result<_, _> = stored.commit.operations.iter().map(|raw| self.convert(raw)).collect();
        converted.map_err(|error| state.corrupt(stored.seq, error))
    }

    fn convert(&mut self, raw: &Bytes) -> Result<Operation, OperationError> {
        let (mut header, body) = split(raw)?;
        let body = convert_body(body)?;
        header.payload_size = body.size();
        header.payload_hash = Some(body.hash());
        header.signature = Some(Signature::from_bytes(&NO_SIGNATURE));
        header.extensions.insert(LOG_EXTENSION.to_owned(), Hash::from_bytes(*self.log.as_bytes()));
        // A gap still breaks the chain. A copy that was rolled back repeats an earlier operation.
        if let Some(previous) = self.previous.filter(|previous| previous.seq.next().0 == header.seq_num) {
            header.backlink = Some(Hash::from_bytes(*previous.hash.as_bytes()));
        }

        let header = header.to_bytes();
        let mut raw = BytesMut::new();
        raw.put_u8(operation::VERSION);
        raw.put_u16(u16::try_from(header.len()).map_err(|_| OperationError::Header)?);
        raw.put_slice(&header);
        raw.put_slice(body.as_bytes());
        let operation = Operation::read_stored(raw.freeze())?;
        self.previous = Some(operation.head());
        Ok(operation)
    }
}

/// The header, and the body that it names.
fn split(raw: &Bytes) -> Result<(AnyHeader, Bytes), OperationError> {
    let mut reader = Decoder::new(raw.clone());
    read_version(&mut reader, "operation")?;
    let len = reader.u16("header length")?;
    let header = reader.take(len.into(), "header")?;
    let header: AnyHeader = p2panda_core::cbor::decode_cbor(&header[..]).map_err(|_| OperationError::Header)?;
    let body = reader.peek();
    if header.payload_hash != Some(p2panda_core::Body::new(&body).hash()) {
        return Err(OperationError::Invalid("body does not match the header".to_owned()));
    }
    Ok((header, body))
}

fn convert_body(body: Bytes) -> Result<p2panda_core::Body, OperationError> {
    let mut reader = Decoder::new(body);
    read_version(&mut reader, "body")?;
    let kind = Kind::read(&mut reader, "body kind")?;
    let no_losses: &[u8] = if kind == Kind::Messages { &[0, 0] } else { &[] };
    Ok(p2panda_core::Body::from([&[body::VERSION, kind.byte()], &reader.peek()[..], no_losses].concat()))
}
