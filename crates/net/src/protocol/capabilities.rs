//! The frame in which a node lists its capabilities: the optional protocol features that it supports. Each side sends
//! it once, after the QUIC handshake. Its payload is the names, each after its length as u8.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::wire::{HEADER_LEN, VERSION};

use super::header::{MAX_FIELDS_OVERHEAD, payload_of};
use super::join;

/// What this node advertises. A feature that adds a frame or a request adds its name here.
const LOCAL: &[&str] = &[
    super::compact::CAPABILITY,
    super::content::CAPABILITY,
    super::content::ZSTD_CAPABILITY,
    super::delta::CAPABILITY,
    super::exists::CAPABILITY,
    super::exists::EPOCH_CAPABILITY,
    join::CAPABILITY,
    super::mirror::CAPABILITY,
    super::notices::CAPABILITY,
    super::partial::CAPABILITY,
    super::receipts::CAPABILITY,
    super::resume::CAPABILITY,
    super::service::BACKLOG,
    super::service::BUCKET_LISTING,
    super::service::BUCKET_STAMP,
    super::service::CAPABILITY,
    super::service::CLOCK,
    super::service::CONFIRM_DELETE,
    super::service::COPIES_DELETED,
    super::service::DELETE_STATUS,
    super::service::DESCRIBE,
    super::service::DIGESTS,
    super::service::INSTANCE,
    super::service::LOCATE,
    super::service::OBJECT_TAGS,
    super::service::OMISSIONS,
    super::service::PREDECESSOR,
    super::service::PUBLICATIONS,
    super::service::STORED_COPIES,
    super::shard::CAPABILITY,
    super::skipped::CAPABILITY,
    super::source_stream::CAPABILITY,
];
/// Listed only by a node with `network.metered`, which asks its peers to dial metered connections.
pub const METERED: &str = "metered";
const KIND: u8 = 17;
/// Most bytes of a name.
const MAX_NAME_LEN: usize = 64;

/// The capabilities of a node, including those that this release does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Capabilities(BTreeSet<String>);

impl Capabilities {
    /// Most names in a frame.
    pub const MAX_NAMES: usize = 128;
    /// Most bytes of a frame, with its header.
    pub const MAX_FRAME_LEN: usize = HEADER_LEN + MAX_FIELDS_OVERHEAD + Self::MAX_NAMES * (1 + MAX_NAME_LEN);

    pub fn local() -> Self {
        Self(LOCAL.iter().map(|name| (*name).to_owned()).collect())
    }

    /// Adds [`METERED`] if `is_metered`.
    pub(crate) fn with_metered(mut self, is_metered: bool) -> Self {
        self.0.extend(is_metered.then(|| METERED.to_owned()));
        self
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.contains(name)
    }

    /// The names, sorted.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// The frame, with its header.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_slice(&[VERSION, KIND]);
        out.put_u32(self.names().map(|name| 1 + name.len() as u32).sum());
        for name in self.names() {
            out.put_u8(name.len() as u8);
            out.put_slice(name.as_bytes());
        }
        out.freeze()
    }

    /// Reads exactly one frame. Invalid names are skipped, so the result is safe to print.
    pub fn decode(frame: Bytes) -> Result<Self, DecodeError> {
        let mut payload = Decoder::new(payload_of(KIND, frame)?);
        let mut names = BTreeSet::new();
        let mut count = 0;
        let max = Self::MAX_NAMES as u64;
        while payload.remaining() > 0 {
            count += 1;
            if count > max {
                return Err(DecodeError::TooLarge { what: "capability count", got: count, max });
            }
            let len = payload.u8("a capability")?;
            let name = payload.take(len.into(), "a capability")?;
            if is_name(&name) {
                names.insert(String::from_utf8_lossy(&name).into_owned());
            }
        }
        Ok(Self(names))
    }
}

fn is_name(name: &[u8]) -> bool {
    (1..=MAX_NAME_LEN).contains(&name.len()) && name.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}
