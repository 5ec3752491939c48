//! Frames of the peer protocol: capabilities stay bounded and printable, and extension frames stay bounded.

use bytes::Bytes;
use rhio_core::wire::HEADER_LEN;
use rhio_net::protocol::{Capabilities, content, exists, extension, resume, skipped, source_stream};

use crate::{decode, seeds};

pub fn run(input: &[u8]) {
    decode::frame(input);
    capabilities(Bytes::copy_from_slice(input));
    extension_frame(Bytes::copy_from_slice(input));
    let Some((header, payload)) = input.split_first_chunk::<HEADER_LEN>() else { return };

    // Under a header that fits, so that a change of the length is no dead end.
    let bytes = frame(header[0], header[1], payload);
    capabilities(bytes.clone());
    extension_frame(bytes);
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut frames = seeds::frames();
    frames.push(frame(rhio_core::wire::VERSION, 17, b"\x04warp\x03\x1b[H\x0ateleport-2").to_vec());
    frames.push(extension::encode(content::REQUEST, &[2]).to_vec());
    frames.push(extension::encode(skipped::NOTICE, &[1; skipped::LEN]).to_vec());
    frames.push(extension::encode(source_stream::REQUEST, b"orders").to_vec());
    frames.push(extension::encode(resume::REQUEST, &[1; resume::REQUEST_LEN]).to_vec());
    frames.push(extension::encode(exists::REQUEST, b"\0\x03out\0\x03a/b\0\0\0\0\0\0\0\x07").to_vec());
    frames
}

fn capabilities(bytes: Bytes) {
    let Ok(capabilities) = Capabilities::decode(bytes) else { return };
    assert!(capabilities.names().count() <= Capabilities::MAX_NAMES);
    assert!(capabilities.names().all(|name| name.bytes().all(|byte| byte.is_ascii_graphic())));
    let encoded = capabilities.encode();
    assert!(encoded.len() <= Capabilities::MAX_FRAME_LEN);
    assert_eq!(Capabilities::decode(encoded), Ok(capabilities));
}

fn extension_frame(bytes: Bytes) {
    const MAX_LEN: usize = 64;
    let Some(kind) = bytes.first_chunk().and_then(|header| extension::kind(*header)) else { return };
    let Ok(payload) = extension::decode(kind, MAX_LEN, bytes.clone()) else { return };
    assert!(payload.len() <= MAX_LEN && bytes.len() <= extension::max_frame_len(MAX_LEN) && bytes.ends_with(&payload));
    assert_eq!(extension::decode(kind, MAX_LEN, extension::encode(kind, &payload)).as_ref(), Ok(&payload));
    if let Ok(through) = skipped::decode(payload.clone()) {
        assert!(payload.starts_with(&skipped::encode(through)));
    }
    if let Ok(name) = source_stream::decode(payload.clone()) {
        assert_eq!(name, payload);
    }
    if let Ok(request) = resume::Request::decode(payload.clone()) {
        assert_eq!(request.encode(), payload);
    }
    if let Ok((bucket, key, epoch)) = exists::decode(payload.clone()) {
        assert!(payload.starts_with(&exists::encode(&bucket, &key, epoch)));
    }
    if let Ok(priority) = content::decode(&payload) {
        assert_eq!(content::decode(&content::encode(priority)), Ok(priority));
    }
}

fn frame(format: u8, kind: u8, payload: &[u8]) -> Bytes {
    [&[format, kind][..], &(payload.len() as u32).to_be_bytes(), payload].concat().into()
}
