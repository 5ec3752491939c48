//! Streams of frames through the compact codec: plain batches come back exactly, and decoding stays bounded.

use bytes::Bytes;
use rhio_core::wire::packed::Effort;
use rhio_core::wire::{Frame, HEADER_LEN};
use rhio_net::protocol::compact::{Decoder, Encoder, KIND, MAX_PLAIN_LEN};

use crate::seeds;

/// More than the operation with the longest manifest.
const MAX_OPERATION_LEN: usize = 64 * 1024;

pub fn run(input: &[u8]) {
    let (mut encoder, mut decoder, mut untrusted) = (Encoder::default(), Decoder::default(), Decoder::default());
    let mut rest = Bytes::copy_from_slice(input);
    while let Some(&[_, kind, a, b, c, d]) = rest.first_chunk::<HEADER_LEN>() {
        let frame = rest.split_to(rest.len().min(HEADER_LEN + u32::from_be_bytes([a, b, c, d]) as usize));
        if kind == KIND {
            if let Ok(decoded) = untrusted.decode(frame.slice(HEADER_LEN..)) {
                assert!(Frame::Batch(decoded.batch).encode().len() <= MAX_PLAIN_LEN + MAX_OPERATION_LEN);
            }
        } else if let Some(compact) = encoder.encode(&frame, Effort::Little) {
            let decoded = decoder.decode(compact.slice(HEADER_LEN..)).expect("what was encoded decodes");
            assert_eq!(Frame::Batch(decoded.batch).encode()[HEADER_LEN..], frame[HEADER_LEN..]);
        }
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut streams = Vec::new();
    for plain in seeds::frames().chunks(3) {
        let mut encoder = Encoder::default();
        let compact = plain.iter().filter_map(|frame| encoder.encode(&frame.clone().into(), Effort::Little));
        let compact: Vec<u8> = compact.flatten().collect();
        if !compact.is_empty() {
            streams.extend([plain.concat(), compact]);
        }
    }
    streams
}
