//! Names the backups of replaced or deleted objects. The latest is `<prefix><key>`, and older ones are
//! `<prefix><key>.~<hash>~`. If those cannot be used, a backup is `<prefix>.by-hash/<hash>`.

use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;

const BY_HASH: &str = ".by-hash";

/// Where the versions of one local key go. Names that would be too long are left out.
pub struct Names<'a> {
    pub prefix: &'a str,
    pub key: &'a ObjectKey,
}

impl Names<'_> {
    /// The key of the version that was replaced or deleted last.
    pub fn latest(&self) -> Option<ObjectKey> {
        // An author's key must not be able to block the last resort.
        let is_reserved = self.key.as_str().split('/').next() == Some(BY_HASH);
        ObjectKey::new(format!("{}{}", self.prefix, self.key)).ok().filter(|_| !is_reserved)
    }

    /// The keys for any other version, in order of preference.
    pub fn versioned(&self, hash: &BlobHash) -> Vec<ObjectKey> {
        let hash = hash.to_string();
        let suffixed = self.latest().map(|latest| format!("{latest}.~{hash:.16}~"));
        let by_hash = format!("{}{BY_HASH}/{hash}", self.prefix);
        suffixed.into_iter().chain([by_hash]).filter_map(|name| ObjectKey::new(name).ok()).collect()
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::object::MAX_KEY_LEN;

    use super::*;

    fn all(key: &str) -> Vec<String> {
        let key = ObjectKey::new(key).unwrap();
        let names = Names { prefix: ".old/", key: &key };
        let versioned = names.versioned(&BlobHash::from_bytes([0xab; 32]));
        names.latest().iter().chain(&versioned).map(ToString::to_string).collect()
    }

    #[test]
    fn every_key_has_a_backup_name() {
        let by_hash = format!(".old/.by-hash/{}", "ab".repeat(32));
        assert_eq!(all("d/k"), [".old/d/k", ".old/d/k.~abababababababab~", by_hash.as_str()]);
        let longest = "k".repeat(MAX_KEY_LEN);
        for key in [".by-hash", ".by-hash/k", longest.as_str()] {
            assert_eq!(all(key), [by_hash.as_str()]);
        }
        let long = "k".repeat(MAX_KEY_LEN - 5);
        assert_eq!(all(&long), [format!(".old/{long}"), by_hash]);
    }
}
