//! Names the probe objects that detect whether two nodes use the same physical bucket. A subscriber writes an empty
//! probe to its destination, and the author or another subscriber checks for it with a HEAD in its own bucket.

use rhio_blobs::bucket::BucketError;
use rhio_core::id::PublicKey;
use rhio_core::object::ObjectKey;

const PREFIX: &str = ".rhio-probe-bucket-";

/// How a subscription's destination can overlap with its source bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overlap {
    /// Each destination key is the source's object itself.
    Same,
    /// The copies are in the source bucket under a `local_prefix`, where the author would publish them again.
    Nested,
}

impl Overlap {
    fn prefix(self, subscriber: &PublicKey) -> String {
        let kind = match self {
            Self::Same => "same",
            Self::Nested => "nested",
        };
        format!("{PREFIX}{kind}-{}-", subscriber.short())
    }

    /// A fixed name, so that a probe which could not be deleted is overwritten by the next.
    pub fn probe_name(self, subscriber: &PublicKey, subscription: &str) -> String {
        format!("{}{subscription}", self.prefix(subscriber))
    }

    pub fn is_probed_by(self, key: &ObjectKey, subscriber: &PublicKey) -> bool {
        file_name(key).starts_with(&self.prefix(subscriber))
    }
}

/// The fixed name of the object that another subscriber checks for in its own destination.
pub fn marker_name(subscriber: &PublicKey, subscription: &str) -> String {
    format!("{PREFIX}shared-{}-{subscription}", subscriber.short())
}

/// The name of the object with which the import of a blob tests whether its bucket preserves metadata.
pub fn origin_name(blob: &ObjectKey) -> String {
    format!("{PREFIX}origin-{blob}")
}

/// The key of a node's [stamp](crate::publication::stamp), inside the prefix that it publishes.
pub fn stamp_name(prefix: &str, node: &PublicKey) -> String {
    name_in(prefix, &format!("stamp-{}", node.short()))
}

/// The key of a destination's [move stamp](rhio_objects_proto::move_stamp). It names no node, so a rebuilt one finds it.
pub fn move_stamp_key(scope: &str) -> Result<ObjectKey, BucketError> {
    ObjectKey::new(name_in(scope, "moves")).map_err(|error| BucketError::Unsuitable(error.to_string()))
}

fn name_in(prefix: &str, name: &str) -> String {
    let separator = if prefix.is_empty() || prefix.ends_with('/') { "" } else { "/" };
    format!("{prefix}{separator}{PREFIX}{name}")
}

/// It names no object. It stands for an empty bucket that is known to be the published one.
pub const EMPTY_WITNESS: &str = ".rhio-probe-bucket-empty";

/// Whether a key is any subscriber's probe. It is never published.
pub fn is_probe(key: &ObjectKey) -> bool {
    file_name(key).starts_with(PREFIX)
}

fn file_name(key: &ObjectKey) -> &str {
    key.as_str().rsplit('/').next().unwrap_or_default()
}
