//! An application's message, before it is signed.

use bytes::Bytes;
use rhio_core::headers;
use rhio_core::id::BlobHash;

pub use rhio_core::headers::{BLOB, Unsendable};

/// A message to publish.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The subject to publish to.
    pub subject: String,
    /// The header names and values. A signature covers only one header of each name, so a repeated name is rejected.
    pub headers: Vec<(String, String)>,
    /// The payload, which may be any bytes.
    pub payload: Bytes,
}

impl Message {
    /// A message without headers.
    pub fn new(subject: impl Into<String>, payload: impl Into<Bytes>) -> Self {
        Self { subject: subject.into(), headers: Vec::new(), payload: payload.into() }
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// A message that announces a blob. The hash is both its payload and its [`BLOB`] header.
    pub fn blob(subject: impl Into<String>, hash: BlobHash) -> Self {
        Self::new(subject, hash.to_string()).header(BLOB, hash.to_string())
    }

    /// Encodes the message's headers, followed by `extra`.
    pub(crate) fn block(&self, extra: &[(&str, &str)]) -> Vec<u8> {
        let own = self.headers.iter().map(|(name, value)| (&**name, &**value));
        headers::block(own.chain(extra.iter().copied()))
    }

    /// Checks that the headers are valid in NATS.
    pub(crate) fn check(&self) -> Result<(), Unsendable> {
        self.headers.iter().try_for_each(|(name, value)| headers::check(name, value))
    }

    /// Whether it has a `Nats-` header, for which a stream may reject this message and still accept the next.
    pub(crate) fn has_jetstream_headers(&self) -> bool {
        let is_jetstream = |name: &str| name.get(..5).is_some_and(|prefix| prefix.eq_ignore_ascii_case("Nats-"));
        self.headers.iter().any(|(name, _)| is_jetstream(name))
    }
}
