//! The MD5 by which most servers name a version of an object: it tells whether what they give is what they have.

use super::md5::Md5;

/// Content that is compared with the name of its version.
#[derive(Clone, Debug)]
pub struct Named {
    expected: [u8; 16],
    sum: Md5,
}

impl Named {
    /// Begins, where the name looks like a sum: an ETag of 32 hex digits. That of an object of parts does not.
    pub fn new(etag: &str) -> Option<Self> {
        Some(Self { expected: sum_in(etag)?, sum: Md5::default() })
    }

    /// Takes the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.sum.update(bytes);
    }

    /// Whether the name is the content's sum.
    pub fn holds(self) -> bool {
        self.sum.finalize() == self.expected
    }
}

/// The sum that a version's name is, if it looks like one.
pub(crate) fn sum_in(etag: &str) -> Option<[u8; 16]> {
    let mut sum = [0; 16];
    hex::decode_to_slice(etag, &mut sum).ok()?;
    Some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_a_sum_tells_whether_the_content_is_right() {
        let holds = |etag: &str, content: &[u8]| {
            Named::new(etag).map(|mut named| {
                content.chunks(2).for_each(|bytes| named.update(bytes));
                named.holds()
            })
        };
        assert_eq!(holds("5d41402abc4b2a76b9719d911017c592", b"hello"), Some(true));
        assert_eq!(holds("5D41402ABC4B2A76B9719D911017C592", b"hello"), Some(true));
        assert_eq!(holds("5d41402abc4b2a76b9719d911017c592", b"hallo"), Some(false));
        for etag in ["", "x", "5d41402abc4b2a76b9719d911017c592-2", "5d41402abc4b2a76b9719d911017c5"] {
            assert_eq!(holds(etag, b"hello"), None, "{etag}");
        }
    }
}
