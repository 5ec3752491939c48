//! What a message's content means for a comparison.

use std::time::Duration;

use rhio_core::codec::decimal;
use rhio_core::headers;
use rhio_core::headers::CRLF;

/// The header that a headers-only consumer appends to each block.
const SIZE: &[u8] = b"Nats-Msg-Size: ";

/// Hashes messages so that a copy and its original agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprinter {
    /// Random for each comparison, so that a collision does not repeat.
    pub salt: u64,
    /// Covers every byte. Otherwise covers the subject, the header lines and the payload size.
    pub deep: bool,
}

impl Fingerprinter {
    /// `subject` is the source's. `payload` is `None` for a delivery of a headers-only consumer.
    pub fn of(self, subject: &[u8], block: &[u8], payload: Option<&[u8]>) -> u64 {
        let sized = if payload.is_none() { split_size(block) } else { None };
        let (block, size) = match &sized {
            Some((block, size)) => (block.as_slice(), *size),
            None => (block, payload.unwrap_or_default().len() as u64),
        };
        let restored = headers::restore(block).map(|(restored, _)| restored);
        let block = restored.as_deref().unwrap_or(block);
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.salt.to_be_bytes()).update(&size.to_be_bytes());
        let mut put = |field: &[u8]| {
            hasher.update(&(field.len() as u64).to_be_bytes()).update(field);
        };
        put(subject);
        if self.deep {
            put(block);
            put(payload.unwrap_or_default());
        } else {
            headers::lines(block).for_each(|line| put(line.raw));
        }
        u64::from_be_bytes(hasher.finalize().as_bytes().first_chunk().copied().unwrap_or_default())
    }
}

/// Splits a headers-only delivery into the stored block and the payload size.
fn split_size(block: &[u8]) -> Option<(Vec<u8>, u64)> {
    let (stored, added) = block.split_at(memchr::memmem::rfind(block, SIZE)?);
    Some(([stored, CRLF].concat(), decimal(added.strip_prefix(SIZE)?.trim_ascii())?))
}

/// Whether a subject is a key of a KV bucket.
pub fn is_kv_key(subject: &[u8]) -> bool {
    subject.starts_with(b"$KV.")
}

/// Whether only a subject's last message counts: it is a key, or an object's metadata.
pub fn is_versioned(subject: &[u8]) -> bool {
    is_kv_key(subject) || subject.starts_with(b"$O.") && subject.split(|byte| *byte == b'.').nth(2) == Some(b"M")
}

/// Whether the message's TTL ends by this age, whether or not the destination applies it.
pub fn expires_by(block: &[u8], age: Duration) -> bool {
    let ttl = headers::get(block, "Nats-TTL").or_else(|| headers::get(block, "X-Rhio-Nats-TTL"));
    let nanos = ttl.and_then(|ttl| headers::ttl_nanos(std::str::from_utf8(ttl).ok()?.trim()));
    nanos.is_some_and(|nanos| nanos <= age.as_nanos() as f64)
}

#[cfg(test)]
mod tests {
    use rhio_core::headers::{Stamp, TtlPolicy};
    use rhio_core::id::OpHash;
    use rhio_core::log::record::Position;

    use super::*;

    const SHALLOW: Fingerprinter = Fingerprinter { salt: 1, deep: false };
    const DEEP: Fingerprinter = Fingerprinter { salt: 1, deep: true };

    #[test]
    fn a_ttl_explains_an_absence_only_once_it_has_ended() {
        let expires = |name, ttl| expires_by(&headers::block([(name, ttl)]), Duration::from_secs(60));
        assert!(expires("Nats-TTL", "60") && expires("X-Rhio-Nats-TTL", "1m"));
        assert!(!expires("Nats-TTL", "1m1s") && !expires("Nats-TTL", "never") && !expires("Other", "1s"));
    }

    #[test]
    fn a_copy_matches_its_original_however_either_is_read() {
        let author = p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into();
        let stamp = Stamp::new(author, "00", OpHash::from_bytes([0; 32]));
        for source in [Vec::new(), headers::block([("Nats-Msg-Id", "1"), ("Nats-Msg-Size", "9")])] {
            let mut copy = Vec::new();
            stamp.put(&mut copy, &source, 0, Position::default(), TtlPolicy::None, None);
            assert_eq!(DEEP.of(b"s", &copy, Some(b"abc")), DEEP.of(b"s", &source, Some(b"abc")));
            for block in [&source, &copy] {
                let delivered = [block.strip_suffix(CRLF).unwrap_or(b"NATS/1.0\r\n"), SIZE, b"3\r\n\r\n"].concat();
                assert_eq!(SHALLOW.of(b"s", &delivered, None), SHALLOW.of(b"s", &source, Some(b"abc")));
            }
        }
    }

    #[test]
    fn only_a_deep_fingerprint_covers_the_payload() {
        let original = SHALLOW.of(b"s", b"", Some(b"abc"));
        assert_ne!(SHALLOW.of(b"t", b"", Some(b"abc")), original);
        assert_ne!(SHALLOW.of(b"s", &headers::block([("A", "1")]), Some(b"abc")), original);
        assert_ne!(SHALLOW.of(b"s", b"", Some(b"ab")), original);
        assert_eq!(SHALLOW.of(b"s", b"", Some(b"abd")), original);
        assert_ne!(DEEP.of(b"s", b"", Some(b"abd")), DEEP.of(b"s", b"", Some(b"abc")));
    }
}
