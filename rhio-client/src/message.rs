//! A message as an app writes it.

use bytes::Bytes;
use rhio_core::id::BlobHash;
use rhio_core::messages::headers;

pub use rhio_core::messages::headers::{BLOB, Unsendable};

/// A message to publish.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// Where to.
    pub subject: String,
    /// Its headers, names and values. Only one of each name is covered by a signature, so no more are taken.
    pub headers: Vec<(String, String)>,
    /// Its payload: any bytes.
    pub payload: Bytes,
}

impl Message {
    /// A message without headers.
    pub fn new(subject: impl Into<String>, payload: impl Into<Bytes>) -> Self {
        Self { subject: subject.into(), headers: Vec::new(), payload: payload.into() }
    }

    /// The same with a header more.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Announces a blob: its hash is the payload, and in the header [`BLOB`].
    pub fn blob(subject: impl Into<String>, hash: BlobHash) -> Self {
        Self::new(subject, hash.to_string()).header(BLOB, hash.to_string())
    }

    /// The block of its headers with some more behind them.
    pub(crate) fn block(&self, more: &[(&str, &str)]) -> Vec<u8> {
        let own = self.headers.iter().map(|(name, value)| (&**name, &**value));
        headers::block(own.chain(more.iter().copied()))
    }

    /// Whether NATS can carry its headers.
    pub(crate) fn check(&self) -> Result<(), Unsendable> {
        self.headers.iter().try_for_each(|(name, value)| headers::check(name, value))
    }

    /// Whether a stream may refuse this message and take the next one: it demands something of JetStream.
    pub(crate) fn has_demands(&self) -> bool {
        let begins = |name: &str| name.get(..5).is_some_and(|begin| begin.eq_ignore_ascii_case("Nats-"));
        self.headers.iter().any(|(name, _)| begins(name))
    }
}
