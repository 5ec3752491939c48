//! The checksum of what is sent, which says whether a server has kept it.
//!
//! All servers know MD5, and most call an object by it. Newer ones compare CRC-64/NVME as well, which takes a tenth of the
//! time or less.

use std::sync::Arc;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest as Crc};
use data_encoding::{BASE64, HEXLOWER};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;

use crate::bucket::{BucketError, Content, Etag, Part, Written};
use crate::hashing::md5::Md5;
use crate::hashing::etag::md5_in_etag;

/// Bytes of an MD5.
const LEN: usize = 16;

/// The MD5 of content.
#[derive(Clone, Debug)]
pub(super) enum Sum {
    /// It is known.
    Known([u8; LEN]),
    /// It is taken while the content passes.
    Passing(Arc<Mutex<Md5>>),
}

impl Sum {
    /// Takes the sum of content while it passes.
    pub(super) fn of(content: Content) -> (Self, Content) {
        let sum = Arc::<Mutex<Md5>>::default();
        let taken = Arc::clone(&sum);
        let body = content.body.inspect(move |chunk| {
            if let Ok(chunk) = chunk {
                taken.lock().update(chunk);
            }
        });
        (Self::Passing(sum), Content { len: content.len, body: Box::pin(body) })
    }

    /// The sum that a name is, if it looks like one.
    pub(super) fn named(name: &Etag) -> Option<Self> {
        decoded(name).map(Self::Known)
    }

    /// The sum of what has passed so far.
    fn now(&self) -> [u8; LEN] {
        match self {
            Self::Known(sum) => *sum,
            Self::Passing(sum) => sum.lock().clone().finalize(),
        }
    }

    /// The same as `Content-MD5` has it.
    pub(super) fn header(&self) -> String {
        BASE64.encode(&self.now())
    }

    /// The same as servers call an object with this content.
    pub(super) fn name(&self) -> String {
        HEXLOWER.encode(&self.now())
    }

    /// What the server has stored, which is checked if it calls that by this sum. It may call it otherwise, which says
    /// nothing.
    pub(super) fn check(&self, what: Etag) -> Written<Etag> {
        Written { checked: decoded(&what) == Some(self.now()), what }
    }
}

/// Content in memory, whole.
#[derive(Debug)]
pub(super) struct Held(Vec<Bytes>);

impl Held {
    /// Takes it there.
    ///
    /// # Errors
    /// When it ends early, fails, or is more than was announced.
    pub(super) async fn of(content: Content) -> Result<Self, BucketError> {
        let Content { len, mut body } = content;
        let (mut missing, mut chunks) = (len, Vec::new());
        while let Some(chunk) = body.next().await {
            let chunk = chunk.map_err(|error| BucketError::Body(error.0))?;
            missing = missing
                .checked_sub(chunk.len() as u64)
                .ok_or_else(|| BucketError::Body(format!("body is longer than the declared {len} bytes")))?;
            if !chunk.is_empty() {
                chunks.push(chunk);
            }
        }
        match missing {
            0 => Ok(Self(chunks)),
            missing => Err(BucketError::Body(format!("body is truncated: {missing} of {len} bytes are missing"))),
        }
    }

    /// Its sum.
    pub(super) fn sum(&self) -> Sum {
        let mut sum = Md5::default();
        self.0.iter().for_each(|chunk| sum.update(chunk));
        Sum::Known(sum.finalize())
    }

    /// Its CRC-64/NVME, as `x-amz-checksum-crc64nvme` has it.
    pub(super) fn crc(&self) -> String {
        let mut crc = Crc::new(CrcAlgorithm::Crc64Nvme);
        self.0.iter().for_each(|chunk| crc.update(chunk));
        BASE64.encode(&crc.finalize().to_be_bytes())
    }

    /// All of it, each time.
    pub(super) fn content(&self) -> Content {
        let len = self.0.iter().map(|chunk| chunk.len() as u64).sum();
        Content { len, body: Box::pin(stream::iter(self.0.clone().into_iter().map(Ok))) }
    }
}

/// What servers call an object of these parts: the sum of the parts' sums, and how many there are. `None` when what
/// they call a part is no sum.
pub(super) fn composite(parts: &[Part]) -> Option<Etag> {
    let mut sum = Md5::default();
    for part in parts {
        sum.update(&decoded(&part.etag)?);
    }
    Some(Etag(format!("{}-{}", HEXLOWER.encode(&sum.finalize()), parts.len())))
}

/// Whether a server calls an object by the sum of its content, as it seems.
pub(super) fn is_one(etag: &Etag) -> bool {
    decoded(etag).is_some()
}

fn decoded(etag: &Etag) -> Option<[u8; LEN]> {
    md5_in_etag(&etag.0)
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
    async fn content_is_held_whole_with_its_sum() {
        let (sum, content) = Sum::of(chunks(5, vec![Ok("he"), Ok(""), Ok("llo")]));
        let content = Held::of(content).await.unwrap().content();
        assert_eq!(sum.header(), "XUFAKrxLKna5cZ2REBfFkg==");
        assert!(sum.check(etag("5d41402abc4b2a76b9719d911017c592")).checked);
        assert!(sum.check(etag("5D41402ABC4B2A76B9719D911017C592")).checked);
        for other in ["5d41402abc4b2a76b9719d911017c593", "5d41402abc4b2a76b9719d911017c592-1", "x", ""] {
            assert!(!sum.check(etag(other)).checked, "{other}");
        }
        let held = Held(vec!["12345".into(), "6789".into()]);
        assert_eq!(
            (held.crc().as_str(), held.sum().name().as_str()),
            ("rosUhgp5mIg=", "25f9e794323b453885f5181f1b624d0b")
        );
        let pieces: Vec<_> = content.body.map(|chunk| chunk.unwrap()).collect().await;
        assert_eq!(pieces, ["he", "llo"]);
    }

    #[tokio::test]
    async fn what_is_not_as_announced_is_not_held() {
        for (len, all) in [(3, vec![Ok("ab")]), (1, vec![Ok("a"), Ok("b")]), (1, vec![Ok("a"), Err("torn")])] {
            assert!(matches!(Held::of(chunks(len, all)).await, Err(BucketError::Body(_))));
        }
    }

    #[test]
    fn an_object_of_parts_has_the_sum_of_their_sums() {
        let part = |number, text: &str| Part { number, size: 1, etag: etag(text) };
        let parts = [part(1, "5d41402abc4b2a76b9719d911017c592"), part(2, "7d793037a0760186574b0282f2f435e7")];
        // As `printf 'hello' | md5sum` and `printf 'world' | md5sum`, put together.
        let mut both = Md5::default();
        both.update(&[0x5d, 0x41, 0x40, 0x2a, 0xbc, 0x4b, 0x2a, 0x76, 0xb9, 0x71, 0x9d, 0x91, 0x10, 0x17, 0xc5, 0x92]);
        both.update(&[0x7d, 0x79, 0x30, 0x37, 0xa0, 0x76, 0x01, 0x86, 0x57, 0x4b, 0x02, 0x82, 0xf2, 0xf4, 0x35, 0xe7]);
        assert_eq!(composite(&parts), Some(etag(&format!("{}-2", hex::encode(both.finalize())))));
        assert_eq!(composite(&[part(1, "opaque")]), None);
    }
}
