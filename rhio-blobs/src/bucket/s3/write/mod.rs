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

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use super::client::BucketClient;
use super::config::WriteOptions;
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

/// Writes an object in one request. The caller must check first that the server stores the key unchanged.
#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    pub(super) client: &'a BucketClient,
    pub(super) state: &'a WriteState,
}
