//! How a mirror's message compares with its source's. NATS drops some headers from every mirror.

use std::borrow::Cow;

use crate::headers::{CRLF, VERSION, lines};

/// The server removes the headers whose line starts with one of these.
const DROPPED: [&[u8]; 3] = [b"Nats-Expected-", b"Nats-Batch-", b"Nats-Request-Info:"];
/// The server takes a message with this start and no payload for a heartbeat.
const CONTROL: &[u8] = b"NATS/1.0 100 ";
/// The header that says where a stream with `sources` got a message.
const SOURCE: &[u8] = b"Nats-Stream-Source";
/// The number of its fields before the upstream's identity, which NATS 2.15 appends.
const SOURCE_FIELDS: usize = 5;

/// The header block to push. An application's message that looks like a heartbeat gets a second space before its status.
pub fn deliverable<'a>(headers: &'a [u8], payload: &[u8]) -> Cow<'a, [u8]> {
    let headers = without_upstream_identity(headers);
    match headers.strip_prefix(VERSION) {
        Some(rest) if payload.is_empty() && headers.starts_with(CONTROL) => [VERSION, b" ", rest].concat().into(),
        _ => headers,
    }
}

/// The upstream stream of a sourced message, and its sequence there.
pub fn upstream_position(headers: &[u8]) -> Option<(&str, u64)> {
    let mut fields = str::from_utf8(lines(headers).find(|line| line.name == SOURCE)?.value).ok()?.split(' ');
    Some((fields.next()?, fields.next()?.parse().ok()?))
}

/// The upstream has another identity at each site. With the source's, a promoted stream would read all of it again.
fn without_upstream_identity(headers: &[u8]) -> Cow<'_, [u8]> {
    let Some(source) = lines(headers).find(|line| line.name == SOURCE) else { return headers.into() };
    let identity = source.value.split(|byte| *byte == b' ').nth(SOURCE_FIELDS);
    let start = memchr::memmem::find(headers, &[CRLF, source.raw].concat());
    let Some((identity, start)) = identity.filter(|it| source.raw.ends_with(it)).zip(start) else {
        return headers.into();
    };
    let end = start + CRLF.len() + source.raw.len();
    let mut block = headers.to_vec();
    block.drain(end - identity.len() - 1..end);
    block.into()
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

    #[test]
    fn a_sourced_message_loses_only_the_identity_of_its_upstream() {
        let block = |source: &str| format!("NATS/1.0\r\nA: b\r\nNats-Stream-Source: {source}\r\nC: d\r\n\r\n");
        let expected = block("U 7 > > u.a");
        for source in ["U 7 > > u.a", "U 7 > > u.a x1Y2"] {
            assert_eq!(deliverable(block(source).as_bytes(), b""), expected.as_bytes());
            assert_eq!(upstream_position(block(source).as_bytes()), Some(("U", 7)));
        }
    }
}
