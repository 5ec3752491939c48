//! Checksums of uploaded content, which verify what the server has stored.
//!
//! All servers accept MD5, and most use it as the ETag. Newer ones also verify CRC-64/NVME, which takes a tenth of the
//! time or less.

use std::sync::Arc;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest as Crc};
use data_encoding::{BASE64, HEXLOWER};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;

use crate::bucket::{BucketError, CheckedBody, Content, Etag, Part, Written};
use crate::hashing::etag::md5_in_etag;
use crate::hashing::md5::Md5;

const MD5_LEN: usize = 16;

#[derive(Clone, Debug)]
pub(crate) enum Md5Sum {
    Known([u8; MD5_LEN]),
    /// Computed while the content is streamed.
    Streaming(Arc<Mutex<Md5>>),
}

impl Md5Sum {
    /// Wraps content so that it is hashed while it is read.
    pub(crate) fn streaming(content: Content) -> (Self, Content) {
        let sum = Arc::<Mutex<Md5>>::default();
        let hasher = Arc::clone(&sum);
        let body = content.body.inspect(move |chunk| {
            if let Ok(chunk) = chunk {
                hasher.lock().update(chunk);
            }
        });
        (Self::Streaming(sum), Content { len: content.len, body: Box::pin(body) })
    }

    /// `None` if the ETag does not have the form of an MD5.
    pub(crate) fn from_etag(etag: &Etag) -> Option<Self> {
        md5_in_etag(&etag.0).map(Self::Known)
    }

    /// The digest of the bytes read so far.
    fn digest(&self) -> [u8; MD5_LEN] {
        match self {
            Self::Known(sum) => *sum,
            Self::Streaming(sum) => sum.lock().clone().finalize(),
        }
    }

    /// In base64, for `Content-MD5`.
    pub(crate) fn base64(&self) -> String {
        BASE64.encode(&self.digest())
    }

    /// In hex, as in an ETag.
    pub(crate) fn hex(&self) -> String {
        HEXLOWER.encode(&self.digest())
    }

    /// The write is verified if the ETag equals this MD5. Another ETag proves nothing, because not all ETags are MD5s.
    pub(crate) fn verify(&self, what: Etag) -> Written<Etag> {
        Written { checked: md5_in_etag(&what.0) == Some(self.digest()), what }
    }
}

/// Content that is fully in memory, so that it can be checksummed first and sent more than once.
#[derive(Debug)]
pub(crate) struct BufferedContent(Vec<Bytes>);

impl BufferedContent {
    /// Reads the content without copying it. Fails if the body fails or does not have the declared length.
    pub(crate) async fn read(content: Content) -> Result<Self, BucketError> {
        let mut body = CheckedBody::new(content);
        let mut chunks = Vec::new();
        while let Some(chunk) = body.next().await? {
            if !chunk.is_empty() {
                chunks.push(chunk);
            }
        }
        Ok(Self(chunks))
    }

    pub(crate) fn md5(&self) -> Md5Sum {
        let mut sum = Md5::default();
        self.0.iter().for_each(|chunk| sum.update(chunk));
        Md5Sum::Known(sum.finalize())
    }

    /// The CRC-64/NVME in base64, for `x-amz-checksum-crc64nvme`.
    pub(crate) fn crc(&self) -> String {
        let mut crc = Crc::new(CrcAlgorithm::Crc64Nvme);
        self.0.iter().for_each(|chunk| crc.update(chunk));
        BASE64.encode(&crc.finalize().to_be_bytes())
    }

    /// A new stream of the whole content.
    pub(crate) fn content(&self) -> Content {
        let len = self.0.iter().map(|chunk| chunk.len() as u64).sum();
        Content { len, body: Box::pin(stream::iter(self.0.clone().into_iter().map(Ok))) }
    }
}

/// The expected ETag of a multipart object: the MD5 of the parts' MD5s, and their count. `None` if a part's ETag is not
/// an MD5.
pub(crate) fn multipart_etag(parts: &[Part]) -> Option<Etag> {
    let mut sum = Md5::default();
    for part in parts {
        sum.update(&md5_in_etag(&part.etag.0)?);
    }
    Some(Etag(format!("{}-{}", HEXLOWER.encode(&sum.finalize()), parts.len())))
}

pub(crate) fn is_md5(etag: &Etag) -> bool {
    md5_in_etag(&etag.0).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::BodyError;

    fn etag(text: &str) -> Etag {
        Etag(text.into())
    }

    fn chunks(len: u64, chunks: Vec<Result<&'static str, &str>>) -> Content {
        let chunks: Vec<_> =
            chunks.into_iter().map(|c| c.map(Bytes::from).map_err(|e| BodyError(e.to_owned()))).collect();
        Content { len, body: Box::pin(stream::iter(chunks)) }
    }

    #[tokio::test]
    async fn buffered_content_has_its_md5_and_crc() {
        let (sum, content) = Md5Sum::streaming(chunks(5, vec![Ok("he"), Ok(""), Ok("llo")]));
        let content = BufferedContent::read(content).await.unwrap().content();
        assert_eq!(sum.base64(), "XUFAKrxLKna5cZ2REBfFkg==");
        assert!(sum.verify(etag("5d41402abc4b2a76b9719d911017c592")).checked);
        assert!(sum.verify(etag("5D41402ABC4B2A76B9719D911017C592")).checked);
        for other in ["5d41402abc4b2a76b9719d911017c593", "5d41402abc4b2a76b9719d911017c592-1", "x", ""] {
            assert!(!sum.verify(etag(other)).checked, "{other}");
        }
        let buffered = BufferedContent(vec!["12345".into(), "6789".into()]);
        assert_eq!(
            (buffered.crc().as_str(), buffered.md5().hex().as_str()),
            ("rosUhgp5mIg=", "25f9e794323b453885f5181f1b624d0b")
        );
        let pieces: Vec<_> = content.body.map(|chunk| chunk.unwrap()).collect().await;
        assert_eq!(pieces, ["he", "llo"]);
    }

    #[tokio::test]
    async fn a_failed_or_misdeclared_body_is_not_buffered() {
        for (len, all) in [(3, vec![Ok("ab")]), (1, vec![Ok("a"), Ok("b")]), (1, vec![Ok("a"), Err("torn")])] {
            assert!(matches!(BufferedContent::read(chunks(len, all)).await, Err(BucketError::Body(_))));
        }
    }

    #[test]
    fn a_multipart_etag_is_the_md5_of_the_part_md5s() {
        let part = |number, text: &str| Part { number, size: 1, etag: etag(text) };
        let parts = [part(1, "5d41402abc4b2a76b9719d911017c592"), part(2, "7d793037a0760186574b0282f2f435e7")];
        // The digests of `hello` and `world`, concatenated.
        let mut both = Md5::default();
        both.update(&[0x5d, 0x41, 0x40, 0x2a, 0xbc, 0x4b, 0x2a, 0x76, 0xb9, 0x71, 0x9d, 0x91, 0x10, 0x17, 0xc5, 0x92]);
        both.update(&[0x7d, 0x79, 0x30, 0x37, 0xa0, 0x76, 0x01, 0x86, 0x57, 0x4b, 0x02, 0x82, 0xf2, 0xf4, 0x35, 0xe7]);
        assert_eq!(multipart_etag(&parts), Some(etag(&format!("{}-2", hex::encode(both.finalize())))));
        assert_eq!(multipart_etag(&[part(1, "opaque")]), None);
    }
}
