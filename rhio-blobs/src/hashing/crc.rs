//! Verifies downloaded content against a CRC that the server has stored with it. That is much cheaper than an MD5.

use crc_fast::{CrcAlgorithm, Digest};
use data_encoding::BASE64;

/// Computes the CRC of content, to compare it with the server's.
#[derive(Clone, Debug)]
pub struct CrcVerifier {
    expected: u64,
    digest: Box<Digest>,
}

impl CrcVerifier {
    /// From the headers of a response that was requested with `x-amz-checksum-mode`. `None` without a CRC of the whole
    /// content. That of a multipart object may be one of its parts' CRCs, unless the server says otherwise.
    pub(crate) fn from_headers<'a>(header: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let is_whole = match header("x-amz-checksum-type") {
            Some(kind) => kind == "FULL_OBJECT",
            None => header("etag").is_some_and(|etag| !etag.contains('-')),
        };
        let algorithms = [
            ("x-amz-checksum-crc64nvme", CrcAlgorithm::Crc64Nvme, 8),
            ("x-amz-checksum-crc32c", CrcAlgorithm::Crc32Iscsi, 4),
            ("x-amz-checksum-crc32", CrcAlgorithm::Crc32IsoHdlc, 4),
        ];
        algorithms.into_iter().filter(|_| is_whole).find_map(|(name, algorithm, len)| {
            let bytes = BASE64.decode(header(name)?.as_bytes()).ok().filter(|bytes| bytes.len() == len)?;
            let expected = bytes.into_iter().fold(0, |sum, byte| (sum << 8) | u64::from(byte));
            Some(Self { expected, digest: Box::new(Digest::new(algorithm)) })
        })
    }

    /// Hashes the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.digest.update(bytes);
    }

    /// Whether the content's CRC equals the server's.
    pub fn matches(self) -> bool {
        Digest::finalize(&self.digest) == self.expected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(headers: &[(&str, &str)], content: &[u8]) -> Option<bool> {
        let header = |name: &str| headers.iter().find(|(found, _)| *found == name).map(|(_, value)| *value);
        let mut verifier = CrcVerifier::from_headers(header)?;
        content.chunks(2).for_each(|bytes| verifier.update(bytes));
        Some(verifier.matches())
    }

    #[test]
    fn only_a_crc_of_the_whole_content_verifies_it() {
        let single = ("etag", "\"e\"");
        let multipart = ("etag", "\"e-2\"");
        for crc in [
            ("x-amz-checksum-crc64nvme", "rosUhgp5mIg="),
            ("x-amz-checksum-crc32c", "4waSgw=="),
            ("x-amz-checksum-crc32", "y/Q5Jg=="),
        ] {
            assert_eq!(matches(&[single, crc], b"123456789"), Some(true), "{crc:?}");
            assert_eq!(matches(&[single, crc], b"123456780"), Some(false), "{crc:?}");
            assert_eq!(matches(&[multipart, crc, ("x-amz-checksum-type", "FULL_OBJECT")], b"123456789"), Some(true));
            assert_eq!(matches(&[single, crc, ("x-amz-checksum-type", "COMPOSITE")], b"123456789"), None);
            assert_eq!(matches(&[multipart, crc], b"123456789"), None);
        }
        assert_eq!(matches(&[single, ("x-amz-checksum-crc32", "y/Q5Jg==-2")], b"123456789"), None);
    }
}
