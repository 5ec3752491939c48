//! A write, with its precondition and idempotency key.

use std::fmt;
use std::pin::Pin;

use bytes::Bytes;
use http::header::IF_MATCH;
use http::{Method, Request, Response};

use super::client::{Client, IDEMPOTENCY_KEY, request};
use super::error::Error;
use super::model::Version;

/// The method, the path and the JSON body.
pub(super) type Parts = (Method, String, Option<String>);

/// A write that is sent when it is awaited. Once it has succeeded, it is durable and readable at that node.
#[must_use = "a write is sent only when it is awaited"]
pub struct Write<T> {
    client: Client,
    parts: Result<Parts, Error>,
    if_match: Option<Version>,
    idempotency_key: Option<String>,
    decode: fn(&Response<Bytes>) -> Result<T, Error>,
}

impl<T> Write<T> {
    pub(super) fn new(
        client: Client,
        parts: Result<Parts, Error>,
        decode: fn(&Response<Bytes>) -> Result<T, Error>,
    ) -> Self {
        Self { client, parts, if_match: None, idempotency_key: None, decode }
    }

    /// Fails with [`Error::VersionMismatch`] unless the entity has this version at this node. Writes at other nodes still merge.
    pub fn if_match(self, version: &Version) -> Self {
        Self { if_match: Some(version.clone()), ..self }
    }

    /// Replaces the random key, so that the write is applied once even if the program restarts and repeats it at this node.
    pub fn idempotency_key(self, key: impl Into<String>) -> Self {
        Self { idempotency_key: Some(key.into()), ..self }
    }

    async fn send(self) -> Result<T, Error> {
        let (method, path, json) = self.parts?;
        let key = self.idempotency_key.map_or_else(random_key, Ok)?;
        let mut head = Request::builder().method(method).uri(path).header(IDEMPOTENCY_KEY, key);
        if let Some(version) = self.if_match.map(|version| version.to_string()) {
            head = head.header(IF_MATCH, if version == "*" { version } else { format!("\"{version}\"") });
        }
        (self.decode)(&self.client.send(request(head, json)?).await?)
    }
}

impl<T: 'static> IntoFuture for Write<T> {
    type Output = Result<T, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

impl<T> fmt::Debug for Write<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Write").field("if_match", &self.if_match).finish_non_exhaustive()
    }
}

fn random_key() -> Result<String, Error> {
    let mut bytes = [0; 16];
    let filled = rustls::crypto::ring::default_provider().secure_random.fill(&mut bytes);
    filled.map_err(|_| Error::argument("failed to generate an idempotency key; supply one"))?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}
