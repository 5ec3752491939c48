//! How a mirror's message compares with its source's. NATS drops some headers from every mirror.

use std::borrow::Cow;

use crate::messages::headers::{CRLF, VERSION};

/// The server removes the headers whose line starts with one of these.
const DROPPED: [&[u8]; 3] = [b"Nats-Expected-", b"Nats-Batch-", b"Nats-Request-Info:"];
/// The server takes a message with this start and no payload for a heartbeat.
const CONTROL: &[u8] = b"NATS/1.0 100 ";

/// The header block to push. An application's message that looks like a heartbeat gets a second space before its status.
pub fn deliverable<'a>(headers: &'a [u8], payload: &[u8]) -> Cow<'a, [u8]> {
    match headers.strip_prefix(VERSION) {
        Some(rest) if payload.is_empty() && headers.starts_with(CONTROL) => [VERSION, b" ", rest].concat().into(),
        _ => headers.into(),
    }
}

/// A hash that is equal for a message and its mirrored form.
pub fn digest(subject: &[u8], headers: &[u8], payload: &[u8]) -> u128 {
    let headers = deliverable(headers, payload);
    let lines = headers.split_inclusive(|byte| *byte == b'\n');
    let kept: Vec<u8> =
        lines.filter(|line| !DROPPED.iter().any(|it| line.starts_with(it))).flatten().copied().collect();
    let kept = if kept == [VERSION, CRLF, CRLF].concat() { &[][..] } else { &kept };
    let mut hasher = blake3::Hasher::new();
    for part in [subject, kept, payload] {
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
    }
    u128::from_be_bytes(hasher.finalize().as_bytes().first_chunk().copied().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_mirror_cannot_store_is_left_out_of_the_digest() {
        let of = |headers: &str| digest(b"s", headers.as_bytes(), b"");
        assert_eq!(of("NATS/1.0\r\nNats-Expected-Stream: S\r\n\r\n"), of(""));
        assert_eq!(of("NATS/1.0\r\nNats-Batch-Id: 1\r\nA: b\r\n\r\n"), of("NATS/1.0\r\nA: b\r\n\r\n"));
        assert_eq!(of("NATS/1.0 100 x\r\n\r\n"), of("NATS/1.0  100 x\r\n\r\n"));
        assert_ne!(of("NATS/1.0\r\nA: Nats-Expected-\r\n\r\n"), of(""));
        assert_ne!(digest(b"s", b"", b"a"), digest(b"sa", b"", b""));
    }
}
