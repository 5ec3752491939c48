//! The scan scheduler's requests and their results.

use rhio_core::log::catalog::Put;
use rhio_core::object::{Attributes, ObjectKey};

/// How long an mtime must stay the same to be trusted. S3 reports whole seconds.
pub(super) const MTIME_STABLE_MS: u64 = 2_000;

/// An object as a listing or a HEAD reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScannedObject {
    /// The object key.
    pub key: ObjectKey,
    /// The size in bytes.
    pub size: u64,
    /// The modification time, in milliseconds since the Unix epoch.
    pub modified: u64,
    /// The ETag.
    pub etag: String,
}

impl ScannedObject {
    /// Whether size and ETag are equal, ignoring the mtime.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.size == other.size && self.etag == other.etag
    }
}

/// A request to run against the bucket. The caller must pass its result to
/// [`ScanScheduler::on_result`](super::ScanScheduler::on_result).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanRequest {
    /// Read and hash the object.
    Read {
        /// The expected version.
        seen: ScannedObject,
        /// Read only that version. Another one may still be in its quiet period.
        exact: bool,
    },
    /// Check whether the object exists.
    Find(ObjectKey),
    /// Fetch the version and attributes after a hint or a notification. Absence does not prove a delete, as the whole
    /// bucket may be unavailable.
    CheckKey(ObjectKey),
    /// Check a recently listed object, to prove that the bucket is available. If the HEAD fails, any listed object will
    /// do.
    Witness(ObjectKey),
}

impl ScanRequest {
    /// The requested key.
    pub fn key(&self) -> &ObjectKey {
        match self {
            Self::Read { seen, .. } => &seen.key,
            Self::Find(key) | Self::CheckKey(key) | Self::Witness(key) => key,
        }
    }
}

/// The result of a [`ScanRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanResult {
    /// The object was read and hashed.
    Put(Put),
    /// This node replicated the object from a peer. Holds its ETag.
    Foreign(String),
    /// The object exists.
    There(ScannedObject),
    /// The object exists and has these attributes.
    Described(ScannedObject, Attributes),
    /// The object changed during the read, or is not the requested version. Holds the current version, if known.
    Changed(Option<ScannedObject>),
    /// The bucket reports that the object does not exist.
    Gone,
    /// The path is inaccessible for this reason, so the object may or may not exist.
    Hidden(String),
    /// The request failed with this error.
    Failed(String),
}
