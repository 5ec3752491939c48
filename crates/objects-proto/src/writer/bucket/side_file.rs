//! The JSON side file that the original rhio keeps for each object. Nothing else shows that it fetched an object.
//!
//! A side file outlives its object: it is written before a download starts, and stays when the object is overwritten. So it
//! counts only for content that has its hash.

use data_encoding::BASE32_NOPAD;
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::object::{ObjectKey, SIDE_FILE_FOLDER};
use serde::Deserialize;

/// A side file's content. Its signature is ignored: write access to a side file implies write access to the object.
#[derive(Clone, Debug, Deserialize)]
pub struct SideFile {
    /// The BLAKE3 hash, in base32. The original rhio also reads hex.
    hash: String,
    size: u64,
    /// `false` until the download has finished.
    complete: bool,
    key: String,
    remote_bucket_name: String,
    /// The author. Absent for the node's own objects.
    public_key: Option<PublicKey>,
}

impl SideFile {
    /// The most bytes that are read. That fits the longest key with every byte escaped.
    pub const MAX_LEN: u64 = 16 * 1024;

    /// The key of an object's side file. `None` if it would be too long.
    pub fn key_for(key: &ObjectKey) -> Option<ObjectKey> {
        ObjectKey::new(format!("{SIDE_FILE_FOLDER}{key}.rhio.json")).ok()
    }

    /// The author and the source bucket, if it records a finished download of this key and size.
    pub fn source(&self, key: &ObjectKey, size: u64) -> Option<(PublicKey, &str)> {
        let author = self.public_key.filter(|_| self.complete && self.key == key.as_str() && self.size == size)?;
        Some((author, &self.remote_bucket_name))
    }

    /// Whether it records this content.
    pub fn has_hash(&self, hash: &BlobHash) -> bool {
        [base32(hash), hash.to_string()].iter().any(|text| self.hash.eq_ignore_ascii_case(text))
    }
}

/// RFC 4648, without padding.
fn base32(hash: &BlobHash) -> String {
    BASE32_NOPAD.encode(hash.as_bytes()).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_encoded_as_the_original_rhio_does() {
        let empty = BlobHash::from_bytes(*blake3::hash(b"").as_bytes());
        assert_eq!(base32(&empty), "v4jutopv7gq2nicajxvdnxgjjgn4wjojvxarfn6mtkj4vza7gjra");
    }
}
