//! The body of an operation: a manifest or catalog entries.
//!
//! | field | bytes |
//! | --- | --- |
//! | format version | u8, [`VERSION`] |
//! | kind | u8, see [`Kind`] |
//! | items in this log before this operation | varint |
//! | bytes in this log before this operation | varint |
//! | content | the rest: see [`crate::log::manifest`] for messages, [`crate::log::catalog`] for a bucket |

use bytes::{BufMut, Bytes, BytesMut};

use super::descriptor::Kind;
use super::total::Total;
use crate::codec::{DecodeError, Decoder, put_varint};
use crate::log::catalog::{Catalog, CatalogEntry};
use crate::log::manifest::{MAX_MANIFEST_LEN, Manifest};

/// Format version that this program writes.
pub const VERSION: u8 = 2;
/// Maximum encoded body length, in bytes. A full manifest is longer than any catalog operation.
pub const MAX_BODY_LEN: usize = 2 + 2 * 10 + MAX_MANIFEST_LEN;

/// The kind-specific part of a body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BodyContent {
    /// Messages of a stream.
    Messages(Manifest),
    /// Objects of a bucket.
    Bucket(Catalog),
}

/// The signed content of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    /// Log totals before this operation.
    pub before: Total,
    /// The items that this operation appends.
    pub content: BodyContent,
}

impl From<Manifest> for BodyContent {
    fn from(manifest: Manifest) -> Self {
        Self::Messages(manifest)
    }
}

impl From<Catalog> for BodyContent {
    fn from(catalog: Catalog) -> Self {
        Self::Bucket(catalog)
    }
}

impl BodyContent {
    /// The kind of log that the content belongs to.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Messages(_) => Kind::Messages,
            Self::Bucket(_) => Kind::Bucket,
        }
    }

    /// Items and bytes added to the log's totals.
    pub fn amount(&self) -> Total {
        match self {
            Self::Messages(manifest) => manifest.amount(),
            Self::Bucket(catalog) => catalog.amount(),
        }
    }
}

impl Body {
    /// Log totals including this operation.
    pub fn after(&self) -> Total {
        self.before.plus(self.content.amount())
    }

    /// The manifest; `None` in a bucket log.
    pub fn manifest(&self) -> Option<&Manifest> {
        match &self.content {
            BodyContent::Messages(manifest) => Some(manifest),
            BodyContent::Bucket(_) => None,
        }
    }

    /// The catalog entries; empty in a message log.
    pub fn entries(&self) -> &[CatalogEntry] {
        match &self.content {
            BodyContent::Bucket(catalog) => catalog.entries(),
            BodyContent::Messages(_) => &[],
        }
    }

    /// The bytes that the operation signs.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(256);
        out.put_u8(VERSION);
        out.put_u8(self.content.kind().byte());
        put_varint(&mut out, self.before.items);
        put_varint(&mut out, self.before.bytes);
        match &self.content {
            BodyContent::Messages(manifest) => manifest.put(&mut out),
            BodyContent::Bucket(catalog) => catalog.put(&mut out),
        }
        out.freeze()
    }

    /// Decodes a body.
    ///
    /// # Errors
    /// When the bytes are malformed or exceed a limit.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Decoder::new(bytes);
        reader.version("body version", "body", VERSION)?;
        let kind = Kind::read(&mut reader, "body kind")?;
        let before = Total { items: reader.varint("items before")?, bytes: reader.varint("bytes before")? };
        let content = match kind {
            Kind::Messages => Manifest::read(&mut reader)?.into(),
            Kind::Bucket => Catalog::read(&mut reader)?.into(),
        };
        reader.finish()?;
        Ok(Self { before, content })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn another_version_and_an_unknown_kind_are_refused() {
        let decode = |bytes: &'static [u8]| Body::decode(Bytes::from_static(bytes)).unwrap_err();
        assert_eq!(decode(&[1, 1]), DecodeError::Version { what: "body", got: 1, known: VERSION });
        assert_eq!(decode(&[VERSION, 3]), DecodeError::Invalid("body kind"));
        assert_eq!(decode(&[VERSION, 1, 0]), DecodeError::Truncated("bytes before"));
    }

    proptest! {
        #[test]
        fn encoding_is_canonical(kind in 1u8..3, bytes in prop::collection::vec(any::<u8>(), 0..120)) {
            let bytes = Bytes::from([&[VERSION, kind], &bytes[..]].concat());
            if let Ok(body) = Body::decode(bytes.clone()) {
                prop_assert_eq!(body.encode(), bytes);
            }
        }
    }
}
