//! Decides whether an object in a published bucket is this node's own, or foreign: replicated from another node.
//!
//! Foreign content must never be published as this node's own. rhio writes origin metadata (author, content hash and,
//! if known, the ETag) with everything that it fetches, and that alone decides: the subscription may have been removed
//! since, and rhio's state may be lost. This project's predecessor, the original rhio, wrote a separate metadata object
//! (side file) instead. `is_as_written` says whether an object still has the ETag that its metadata records.

use rhio_blobs::bucket::Object;
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::ObjectVersion;
use rhio_objects_proto::writer::bucket::SideFile;

use crate::bucket::verified::VerifiedVersion;
use crate::bucket::{is_replica_of, origin_hash};
use crate::context::Context;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ownership {
    Own,
    /// Fetched from another node, and unchanged since.
    Foreign,
    /// Published by this node, and since marked as a replica by another: see [`was_adopted`].
    Adopted,
    /// Fetched with this content hash, but its ETag has changed. An application may have overwritten it and kept the
    /// metadata.
    ForeignIf(String),
    /// Fetched with this content hash, but its metadata names no ETag, so it must be hashed to rule out an overwrite.
    /// If an archive storage class prevents that read, the caller treats it as foreign.
    Unverified(BlobHash),
}

impl Ownership {
    /// Metadata travels with every copy that an app makes: a copy under another key has no `own_origin` and is the
    /// app's, and so is one of this node's own objects that came back.
    pub(super) fn of(object: &Object, me: PublicKey) -> Self {
        match object.own_origin().filter(|origin| origin.author != me.to_string()) {
            None => Self::Own,
            Some(origin) if object.is_as_written == Some(false) => Self::ForeignIf(origin.hash.clone()),
            Some(_) => Self::Foreign,
        }
    }

    /// Whether the object is foreign, now that its content hash is known.
    pub(super) fn is_foreign(&self, content: &BlobHash) -> bool {
        match self {
            Self::Own => false,
            Self::Foreign | Self::Adopted => true,
            Self::ForeignIf(hash) => *hash == content.to_string(),
            Self::Unverified(hash) => hash == content,
        }
    }

    /// Whether the catalog's entry shows, without another read, that an object with origin metadata is this node's own.
    ///
    /// That includes an adoption in the second of the original write: listings show no new version, so it stays published.
    pub(super) fn is_own_by_catalog(&self, object: &Object, published: &ObjectVersion) -> bool {
        published.is_version_at_any_time(object.size, &object.etag.0)
            && (published.modified() == object.modified || !self.is_foreign(&published.hash()))
    }
}

/// Like [`Ownership::of`], but origin metadata without an ETag counts only once rhio has verified this version.
pub async fn classify(cx: &Context, bucket: &str, key: &ObjectKey, object: &Object) -> Ownership {
    let ownership = Ownership::of(object, cx.me);
    if ownership == Ownership::Foreign
        && object.is_as_written.is_none()
        && let Some(hash) = origin_hash(object)
        && !VerifiedVersion::new(bucket, key, &object.etag, &hash).is_recorded(&cx.state).await
    {
        return Ownership::Unverified(hash);
    }
    if ownership == Ownership::Foreign && was_adopted(cx, bucket, key, object).await {
        return Ownership::Adopted;
    }
    ownership
}

/// Whether a replica is an object of this node's catalog that another node has adopted. That node cannot know that the key
/// is published. Its author's site may have adopted this node's object in turn, so a delete would remove both.
pub(super) async fn was_adopted(cx: &Context, bucket: &str, key: &ObjectKey, replica: &Object) -> bool {
    let Some(publication) = cx.registry.publication(bucket) else { return false };
    let logged = publication.read_inventory(|it| it.holds(key).then(|| it.get(key).map(|known| known.hash())));
    // Without an inventory, an adoption cannot be ruled out.
    let Some(logged) = logged else { return true };
    let Some(published) = logged else { return false };
    // Folder markers, and objects that are written again in place of a server-side copy, get no flag. The catalog has no
    // hash for a key that it lists as unreadable, as it does once an adoption is reported.
    let has_same_content = published.is_none_or(|hash| Some(hash) == origin_hash(replica));
    // A failed request counts as an adoption, which is checked again after a backoff.
    (has_same_content && !is_subscribed(cx, bucket, key, replica))
        || publication.bucket.is_adopted(key).await.unwrap_or(true)
}

/// Whether one of this node's subscriptions can have written a replica. They adopt no key that this node publishes.
pub(super) fn is_subscribed(cx: &Context, bucket: &str, key: &ObjectKey, replica: &Object) -> bool {
    cx.registry.subscriptions().iter().any(|it| {
        it.bucket.name() == bucket && it.keys.remote(key.as_str()).is_some() && is_replica_of(replica, &it.author)
    })
}

/// Whether the original rhio fetched this content from another node.
pub(super) fn was_fetched_by_original_rhio(side_file: &SideFile, put: &Put, me: PublicKey) -> bool {
    side_file.source(&put.key, put.size).is_some_and(|(author, _)| author != me) && side_file.has_hash(&put.hash)
}
