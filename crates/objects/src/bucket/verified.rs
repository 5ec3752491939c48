//! Remembers the ETags of replicated objects whose content was verified, so that later checks need not read them.
//!
//! rhio normally stores the expected ETag in an object's metadata. A multipart upload or a streamed PUT sends its
//! metadata before the ETag is known, and an application may keep that metadata when it overwrites the object.
//!
//! This is a cache in the state stream (rhio's own JetStream stream). An entry that is evicted, or lost to a concurrent
//! write, costs one read of the object.

use rhio_blobs::bucket::Etag;
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use tracing::debug;

/// Hex digits that select a record. With [`RECORD_LEN`], the cache holds a million versions in 20 MB.
const SHARD_DIGITS: usize = 3;
/// The entries of a record. The oldest is evicted.
const RECORD_LEN: usize = 256;
const ENTRY_DIGITS: usize = 16;

/// The cache entry that states that an object with this key and ETag has this content hash.
pub struct VerifiedVersion {
    subject: StateSubject,
    entry: String,
}

impl VerifiedVersion {
    pub fn new(bucket: &str, key: &ObjectKey, etag: &Etag, hash: &BlobHash) -> Self {
        let digest = blake3::hash(format!("{hash}\n{bucket}\n{}\n{key}", etag.0).as_bytes()).to_hex();
        let (shard, rest) = digest.split_at(SHARD_DIGITS);
        Self { subject: StateSubject::Verified(shard.to_owned()), entry: rest[..ENTRY_DIGITS].to_owned() }
    }

    async fn entries(&self, state: &StateStore) -> Result<Vec<String>, StateError> {
        match state.record(&self.subject).await {
            Err(StateError::Corrupt { .. }) => Ok(Vec::new()),
            stored => Ok(stored?.1.unwrap_or_default()),
        }
    }

    /// `false` also if the state stream does not respond.
    pub async fn is_recorded(&self, state: &StateStore) -> bool {
        let entries = self.entries(state).await.inspect_err(|error| debug!(%error, "failed to read verified ETags"));
        entries.is_ok_and(|all| all.contains(&self.entry))
    }

    pub async fn record(&self, state: &StateStore) {
        let recording = async {
            let mut entries = self.entries(state).await?;
            if entries.contains(&self.entry) {
                return Ok(());
            }
            entries.push(self.entry.clone());
            entries.drain(..entries.len().saturating_sub(RECORD_LEN));
            state.put_record(&self.subject, &entries).await
        };
        if let Err(error) = Box::pin(recording).await {
            debug!(%error, "failed to record a verified ETag; the next audit reads the object");
        }
    }
}
