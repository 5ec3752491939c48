//! Verifies downloaded content against its ETag, which on most servers is the content's MD5.

use super::md5::Md5;

/// Computes the MD5 of content, to compare it with an ETag.
#[derive(Clone, Debug)]
pub struct EtagVerifier {
    expected: [u8; 16],
    digest: Md5,
}

impl EtagVerifier {
    /// `None` unless the ETag has the form of an MD5: 32 hex digits. A multipart ETag does not.
    pub fn new(etag: &str) -> Option<Self> {
        Some(Self { expected: md5_in_etag(etag)?, digest: Md5::default() })
    }

    /// Hashes the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.digest.update(bytes);
    }

    /// Whether the content's MD5 equals the ETag.
    pub fn matches(self) -> bool {
        self.digest.finalize() == self.expected
    }
}

/// Decodes an ETag that has the form of an MD5.
pub(crate) fn md5_in_etag(etag: &str) -> Option<[u8; 16]> {
    let mut digest = [0; 16];
    hex::decode_to_slice(etag, &mut digest).ok()?;
    Some(digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_md5_etag_verifies_content() {
        let matches = |etag: &str, content: &[u8]| {
            EtagVerifier::new(etag).map(|mut verifier| {
                content.chunks(2).for_each(|bytes| verifier.update(bytes));
                verifier.matches()
            })
        };
        assert_eq!(matches("5d41402abc4b2a76b9719d911017c592", b"hello"), Some(true));
        assert_eq!(matches("5D41402ABC4B2A76B9719D911017C592", b"hello"), Some(true));
        assert_eq!(matches("5d41402abc4b2a76b9719d911017c592", b"hallo"), Some(false));
        for etag in ["", "x", "5d41402abc4b2a76b9719d911017c592-2", "5d41402abc4b2a76b9719d911017c5"] {
            assert_eq!(matches(etag, b"hello"), None, "{etag}");
        }
    }
}
