//! Writes objects: single PUTs, server-side copies, multipart uploads and deletes.
//!
//! Servers differ in the headers that they accept. A rejected write is therefore repeated with fewer optional headers,
//! and [`WriteState`] remembers which ones the server supports.

mod copy;
pub(super) mod delete;
pub(super) mod limits;
mod metadata;
mod multipart;
mod negotiation;
mod object_lock;
mod optional_headers;
mod put;
pub(super) mod versions;

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use rhio_core::object::ObjectKey;

use super::client::BucketClient;
use super::config::WriteOptions;
use crate::bucket::{BucketError, Condition};
pub(super) use multipart::{PartCrcs, Uploader};
use optional_headers::HeaderSupport;

/// A bucket's write options, and what earlier writes with them have shown.
#[derive(Debug, Default)]
pub(super) struct WriteState {
    pub(super) options: WriteOptions,
    /// The server has encrypted a PUT in such a way that the ETag is not an MD5.
    encrypts: AtomicBool,
    support: Mutex<HeaderSupport>,
}

impl WriteState {
    pub(super) fn new(options: WriteOptions) -> Self {
        Self { options, ..Self::default() }
    }
}

/// What enforces the condition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Enforcement {
    /// Possibly nothing. The header is sent unless the server rejects it, and a HEAD takes its place otherwise.
    BestEffort,
    /// Only a HEAD right before the request, which misses a write between the two.
    Head,
    /// The server, so the header is never dropped.
    Header,
    /// A HEAD before the request, and the key's [`versions`] after it.
    Versions,
}

/// Writes an object in one request. The caller must check first that the server stores the key unchanged.
#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    pub(super) client: &'a BucketClient,
    pub(super) state: &'a WriteState,
    pub(super) enforcement: Enforcement,
}

impl Writer<'_> {
    /// With [`Enforcement::Versions`], undoes a write whose condition did not hold, and fails like a conditional one.
    async fn confirm(
        &self,
        key: &ObjectKey,
        condition: &Condition,
        version: Option<String>,
    ) -> Result<(), BucketError> {
        let Some(version) = version.filter(|_| self.enforcement == Enforcement::Versions) else { return Ok(()) };
        let is_kept = Box::pin(versions::keep_if_held(self.client, key, condition, &version)).await?;
        if is_kept { Ok(()) } else { Err(BucketError::Conflict) }
    }
}
