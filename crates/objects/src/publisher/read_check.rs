//! Compares the content that the author has read with the server's checksum, before its hash is signed.

use futures_util::StreamExt;
use rhio_blobs::bucket::{Bucket, BucketError, Listed, Object};
use rhio_blobs::hashing::Hasher;
use rhio_blobs::hashing::crc::CrcVerifier;
use rhio_blobs::hashing::etag::EtagVerifier;
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use tokio::time::Instant;
use tracing::warn;

use crate::store::checksums::{ChecksumHistory, EtagKind, Verdict};

/// From this size on, an MD5 takes longer than the HEAD that asks for a CRC.
const MIN_CRC_SIZE: u64 = 8 << 20;
/// The largest object that is read only to test its ETag.
const MAX_SAMPLE_SIZE: u64 = 32 << 20;

/// Computes what the server has stored as the checksum of an object.
pub enum Checksum {
    Crc(CrcVerifier),
    Md5(EtagVerifier),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    CrcMatches,
    CrcDiffers,
    Md5Matches,
    Md5Differs,
}

impl Checksum {
    /// The cheapest one that this version has.
    pub async fn of(bucket: &dyn Bucket, key: &ObjectKey, object: &Object) -> Result<Option<Self>, BucketError> {
        if object.size >= MIN_CRC_SIZE
            && let Some(crc) = bucket.stored_crc(key, &object.etag).await?
        {
            return Ok(Some(Self::Crc(crc)));
        }
        Ok(md5_of(object).map(Self::Md5))
    }

    pub fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Crc(crc) => crc.update(bytes),
            Self::Md5(md5) => md5.update(bytes),
        }
    }

    pub fn compare(self) -> Comparison {
        match self {
            Self::Crc(crc) => {
                if crc.matches() {
                    Comparison::CrcMatches
                } else {
                    Comparison::CrcDiffers
                }
            }
            Self::Md5(md5) => {
                if md5.matches() {
                    Comparison::Md5Matches
                } else {
                    Comparison::Md5Differs
                }
            }
        }
    }
}

fn md5_of(object: &Object) -> Option<EtagVerifier> {
    EtagVerifier::new(&object.etag.0).filter(|_| !object.is_encrypted)
}

/// A completed read of one version.
pub struct ReadCheck<'a> {
    pub history: &'a ChecksumHistory,
    pub bucket: &'a dyn Bucket,
    pub key: &'a ObjectKey,
    pub object: &'a Object,
    pub hash: BlobHash,
}

impl ReadCheck<'_> {
    /// Fails if the read may be corrupt.
    pub async fn run(&self, comparison: Comparison) -> Result<(), BucketError> {
        let name = self.bucket.name();
        let version = format!("{} {}", self.key, self.object.etag.0);
        if comparison == Comparison::Md5Matches {
            self.history.set_etag_kind(name, EtagKind::Md5);
        }
        let (checksum, verdict) = match comparison {
            Comparison::CrcMatches | Comparison::Md5Matches => {
                self.history.on_match(name, &version);
                return Ok(());
            }
            Comparison::CrcDiffers => {
                ("the server's CRC", self.history.on_mismatch(name, &version, self.hash, Instant::now()))
            }
            Comparison::Md5Differs => {
                let verdict = match self.etag_kind().await? {
                    Some(EtagKind::Opaque) => return Ok(()),
                    Some(EtagKind::Md5) => self.history.on_mismatch(name, &version, self.hash, Instant::now()),
                    None => Verdict::ReadAgain,
                };
                ("the MD5 in its ETag", verdict)
            }
        };
        match verdict {
            Verdict::Accept => {
                warn!(
                    code = "object_checksum_ignored",
                    bucket = name,
                    key = %self.key,
                    checksum,
                    "publishing an object that does not match its checksum, because reads a minute apart agree; check \
                     whether it is damaged at the source"
                );
                Ok(())
            }
            Verdict::ReadAgain if self.is_repeatable().await? => Ok(()),
            Verdict::ReadAgain | Verdict::Reject => {
                Err(BucketError::Body(format!("the object's content does not match {checksum}")))
            }
        }
    }

    /// If no read has shown it since the start, another object is tested. `None` if there is no suitable one.
    async fn etag_kind(&self) -> Result<Option<EtagKind>, BucketError> {
        let name = self.bucket.name();
        if self.history.etag_kind(name).is_none() {
            let is_suitable = |listed: &Listed| {
                listed.key != *self.key
                    && (1..=MAX_SAMPLE_SIZE).contains(&listed.size)
                    && EtagVerifier::new(&listed.etag.0).is_some()
            };
            let listed = self.bucket.list(None).await?.objects;
            if let Some(sample) = listed.into_iter().filter(is_suitable).min_by_key(|listed| listed.size)
                && let Some(kind) = test_etag(self.bucket, &sample.key).await
            {
                self.history.set_etag_kind(name, kind);
            }
        }
        Ok(self.history.etag_kind(name))
    }

    async fn is_repeatable(&self) -> Result<bool, BucketError> {
        let failed = |error: &dyn std::error::Error| BucketError::Body(error.to_string());
        let mut content = self.bucket.read(self.key, &self.object.etag, 0..self.object.size).await?;
        let mut hasher = Hasher::new(std::io::sink());
        while let Some(bytes) = content.body.next().await {
            hasher.update(&bytes.map_err(|error| failed(&error))?).map_err(|error| failed(&error))?;
        }
        Ok(hasher.finish().map_err(|error| failed(&error))?.hash == self.hash)
    }
}

/// `None` if the object cannot be read. Its own read reports that.
async fn test_etag(bucket: &dyn Bucket, key: &ObjectKey) -> Option<EtagKind> {
    let (object, mut content) = bucket.open(key).await.ok()??;
    let mut md5 = md5_of(&object).filter(|_| object.size <= MAX_SAMPLE_SIZE)?;
    while let Some(bytes) = content.body.next().await {
        md5.update(&bytes.ok()?);
    }
    Some(if md5.matches() { EtagKind::Md5 } else { EtagKind::Opaque })
}
