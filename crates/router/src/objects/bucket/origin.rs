//! Reads an object's origin mark: the metadata with which rhio records the hash and the author of a replica.

use rhio_blobs::bucket::Object;
use rhio_core::id::{BlobHash, PublicKey};

/// The content hash in the mark. An application may have overwritten the object and kept its metadata.
pub fn origin_hash(object: &Object) -> Option<BlobHash> {
    object.own_origin()?.hash.parse().ok()
}

/// Whether the object is marked as a replica of one of this author's.
pub fn is_replica_of(object: &Object, author: &PublicKey) -> bool {
    object.own_origin().is_some_and(|origin| origin.author == author.to_string())
}
