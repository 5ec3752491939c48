//! Reads the log operations that the first release stored in JetStream, so that an upgraded node can resume from them.
//! An operation is a signed p2panda header with a body that lists messages or objects; a commit stores one or more.
//!
//! Format 1 differs in its version bytes, and a body for messages lacks the two loss counts at its end. The converted
//! operation keeps a signature that no longer matches, so it must never be stored or sent.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use p2panda_core::{Hash, Header};
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::id::{LogId, OpHash};
use rhio_core::log::body;
use rhio_core::log::descriptor::{Kind, LogDescriptor};
use rhio_core::log::operation::{self, Operation, OperationError};
use rhio_nats::state::format1::VERSION;
use rhio_nats::state::{StateError, StateStore, StoredCommit};

/// The header extension that names the log.
const LOG: &str = "rhio";

/// The operations of a commit in either format.
pub fn operations(state: &StateStore, stored: &StoredCommit) -> Result<Vec<Operation>, StateError> {
    let read = |raw: Bytes| match raw.first() {
        Some(&VERSION) => convert(raw, |_| {}),
        _ => Operation::read_stored(raw),
    };
    stored.operations_with(state, read)
}

pub fn last_operation(state: &StateStore, stored: &StoredCommit) -> Result<Option<Operation>, StateError> {
    Ok(operations(state, stored)?.pop())
}

/// Purges a subscription's format 1 checkpoints, once its copy of `log` has reached them in a commit that `is_durable`.
/// Progress is compared by `through`, the position in the source stream of a commit's last message.
pub async fn purge_superseded(
    state: &StateStore,
    log: &LogDescriptor,
    subscription: &str,
    is_durable: fn(&StoredCommit) -> bool,
) -> Result<(), StateError> {
    let through =
        |stored: &StoredCommit| Ok(last_operation(state, stored)?.map(|last| last.through()).unwrap_or_default());
    state.drop_passed_format1(log, subscription, through, is_durable).await
}

/// Converts the consecutive operations of a format 1 log into a chain of the log with this id.
pub struct Converter {
    log: LogId,
    previous: Option<OpHash>,
}

impl Converter {
    pub fn new(log: LogId) -> Self {
        Self { log, previous: None }
    }

    /// Converts the next operation. It keeps its number, so a gap still breaks the chain.
    pub fn convert(&mut self, raw: Bytes) -> Result<Operation, OperationError> {
        let operation = convert(raw, |header| {
            header.extensions.insert(LOG.to_owned(), Hash::from_bytes(*self.log.as_bytes()));
            if let Some(previous) = self.previous {
                header.backlink = Some(Hash::from_bytes(*previous.as_bytes()));
            }
        })?;
        self.previous = Some(operation.hash());
        Ok(operation)
    }
}

fn convert(raw: Bytes, relink: impl FnOnce(&mut Header<BTreeMap<String, Hash>>)) -> Result<Operation, OperationError> {
    let mut reader = Decoder::new(raw);
    read_version(&mut reader, "operation")?;
    let len = reader.u16("header length")?;
    let header = reader.take(len.into(), "header")?;
    let mut header: Header<BTreeMap<String, Hash>> =
        p2panda_core::cbor::decode_cbor(&header[..]).map_err(|_| OperationError::Header)?;
    if header.payload_hash != Some(p2panda_core::Body::new(&reader.peek()).hash()) {
        return Err(OperationError::Invalid("body does not match the header".to_owned()));
    }

    read_version(&mut reader, "body")?;
    let kind = Kind::read(&mut reader, "body kind")?;
    let no_losses: &[u8] = if kind == Kind::Messages { &[0, 0] } else { &[] };
    let body = p2panda_core::Body::from([&[body::VERSION, kind.byte()], &reader.peek()[..], no_losses].concat());
    (header.payload_size, header.payload_hash) = (body.size(), Some(body.hash()));
    relink(&mut header);

    let header = header.to_bytes();
    let mut raw = BytesMut::new();
    raw.put_u8(operation::VERSION);
    raw.put_u16(u16::try_from(header.len()).map_err(|_| OperationError::Header)?);
    raw.put_slice(&header);
    raw.put_slice(body.as_bytes());
    Operation::read_stored(raw.freeze())
}

fn read_version(reader: &mut Decoder, what: &'static str) -> Result<(), DecodeError> {
    match reader.u8("version")? {
        VERSION => Ok(()),
        got => Err(DecodeError::Version { what, got, known: VERSION }),
    }
}
