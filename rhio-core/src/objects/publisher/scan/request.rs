//! The requests that the census asks for, and their results.

use crate::log::catalog::Put;
use crate::object::{Attributes, ObjectKey};

/// An object as its bucket tells of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScannedObject {
    /// Its key.
    pub key: ObjectKey,
    /// Bytes of content.
    pub size: u64,
    /// When it was written, in milliseconds since the Unix epoch.
    pub modified: u64,
    /// The bucket's name for this version.
    pub etag: String,
}

impl ScannedObject {
    /// Whether another look at the same object has shown the same, but perhaps for its time.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.size == other.size && self.etag == other.etag
    }
}

/// Something to look at. Whoever does it ends with [`Census::found`](super::ScanScheduler::found).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanRequest {
    /// The object is to be read, which gives its hash.
    Read {
        /// What is known of it.
        seen: ScannedObject,
        /// Only this very version: another one has not been still for long enough.
        exact: bool,
    },
    /// Nobody knows whether there is an object.
    Find(ObjectKey),
    /// Something may have happened to it. That nothing is there proves nothing: a whole bucket may have gone away.
    Glance(ObjectKey),
    /// The bucket listed this object a moment ago and lacks others: is the bucket still there? If it can't be asked for this
    /// one, whatever it lists tells as much.
    Witness(ObjectKey),
}

impl ScanRequest {
    /// The key that it is about.
    pub fn key(&self) -> &ObjectKey {
        match self {
            Self::Read { seen, .. } => &seen.key,
            Self::Find(key) | Self::Glance(key) | Self::Witness(key) => key,
        }
    }
}

/// What a look has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanResult {
    /// The object is there and was read.
    Put(Put),
    /// This node brought it here from elsewhere, as this version.
    Foreign(String),
    /// It is there.
    There(ScannedObject),
    /// The same, with all that travels with it.
    Described(ScannedObject, Attributes),
    /// It changed while it was read, or is not the version that was to be read; with what is there now, where that is
    /// known.
    Changed(Option<ScannedObject>),
    /// The bucket says for certain that it is not there.
    Gone,
    /// Something is in the way, so that nobody can say whether there is an object behind it.
    Hidden(String),
    /// It can't be read, or looked at, for this reason.
    Failed(String),
}
