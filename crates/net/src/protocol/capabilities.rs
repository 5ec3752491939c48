//! The frame in which a node lists its capabilities: the protocol features that it supports. Each side sends
//! it once, after the QUIC handshake. Its payload is the names, each after its length as u8.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use rhio_core::codec::{DecodeError, Decoder};

use super::{extension, service};

/// What every supported peer has, so nothing checks these. They are sent because 0.6 does check them.
const BASELINE: [&str; 30] = [
    "batch-resume",
    "block-hashes",
    "bucket-listing",
    "clock",
    "compact-batches",
    "consumer-backlog",
    "content-priority",
    "content-zstd",
    "instance-id",
    "join",
    "log-omissions",
    SINCE_0_6,
    "object-confirm-delete",
    "object-copies-deleted",
    "object-delete-status",
    "object-exists",
    "object-exists-epoch",
    "object-predecessor",
    "object-tags",
    "partial-replica",
    "publication-notices",
    "publications",
    "receipts",
    "services",
    "shard",
    "skip-notice",
    "source-stream",
    "stream-describe",
    "stream-digests",
    "stream-locate",
];
/// What a supported peer may lack. A feature that adds a frame, a request or a service adds its name here.
const OPTIONAL: &[&str] = &[service::BUCKET_STAMP, service::STORED_COPIES];
/// No release before 0.6 lists this one.
const SINCE_0_6: &str = "mirrors";
/// Why a peer without the baseline is refused.
pub const OUTDATED_PEER: &str = "the peer runs a release of rhio before 0.6";
/// Listed only by a node with `network.metered`, which asks its peers to dial metered connections.
pub const METERED: &str = "metered";
const KIND: u8 = 17;
/// Most bytes of a name.
const MAX_NAME_LEN: usize = 64;

/// Whether a peer must have announced this capability before it is used.
pub fn is_optional(name: &str) -> bool {
    OPTIONAL.contains(&name)
}

/// The capabilities of a node, including those that this release does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Capabilities(BTreeSet<String>);

impl Capabilities {
    /// Most names in a frame.
    pub const MAX_NAMES: usize = 128;
    const MAX_PAYLOAD_LEN: usize = Self::MAX_NAMES * (1 + MAX_NAME_LEN);
    /// Most bytes of a frame, with its header.
    pub const MAX_FRAME_LEN: usize = extension::max_frame_len(Self::MAX_PAYLOAD_LEN);

    pub fn local() -> Self {
        BASELINE.iter().chain(OPTIONAL).copied().collect()
    }

    /// Whether the node is too old to replicate with.
    pub fn is_outdated(&self) -> bool {
        !self.contains(SINCE_0_6)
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
        let mut payload = BytesMut::new();
        for name in self.names() {
            payload.put_u8(name.len() as u8);
            payload.put_slice(name.as_bytes());
        }
        extension::encode(KIND, &payload)
    }

    /// Reads exactly one frame. Invalid names are skipped, so the result is safe to print.
    pub fn decode(frame: Bytes) -> Result<Self, DecodeError> {
        let mut payload = Decoder::new(extension::decode(KIND, Self::MAX_PAYLOAD_LEN, frame)?);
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

impl<'a> FromIterator<&'a str> for Capabilities {
    fn from_iter<I: IntoIterator<Item = &'a str>>(names: I) -> Self {
        Self(names.into_iter().map(str::to_owned).collect())
    }
}

fn is_name(name: &[u8]) -> bool {
    (1..=MAX_NAME_LEN).contains(&name.len()) && name.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}
