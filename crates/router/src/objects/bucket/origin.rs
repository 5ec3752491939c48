//! Reads an object's origin: the metadata in which rhio records the content hash and the author (the publishing node)
//! of each object that it replicates. It distinguishes replicas from objects that local applications wrote.

use rhio_blobs::bucket::Object;
use rhio_core::id::{BlobHash, PublicKey};

/// The hash in the metadata. An application may have overwritten the content and kept the metadata.
pub fn origin_hash(object: &Object) -> Option<BlobHash> {
    object.own_origin()?.hash.parse().ok()
}

pub fn is_replica_of(object: &Object, author: &PublicKey) -> bool {
    object.own_origin().is_some_and(|origin| origin.author == author.to_string())
}
