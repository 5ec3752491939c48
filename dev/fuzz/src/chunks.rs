//! Compressed content responses: what a peer's bytes decode to is bounded, and does not depend on how it is read.

use bytes::Bytes;
use rhio_blobs::chunks::{ChunkReader, HEADER_LEN, MAX_LEN, RecvStream, header};

/// A zstd frame without a content size: 1,000 times `a`.
const FRAME: &[u8] = b"\x28\xb5\x2f\xfd\x00\x00\x43\x1f\x00a";
/// Where reading stops, so that an input stays fast.
const MAX_OUTPUT: usize = 8 * MAX_LEN;

pub fn run(input: &[u8]) {
    check(input);
    // Under a header that fits, so that a change of the length is no dead end.
    check(&[&header(1000, input.len()), input].concat());
}

fn check(input: &[u8]) {
    let reader = || ChunkReader::new(Bytes::copy_from_slice(input), |saved| assert!(saved < MAX_LEN as u64));
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(async {
        let (mut first, mut decoded, mut chunks) = (reader(), Vec::new(), 0);
        while decoded.len() < MAX_OUTPUT {
            let Some(chunk) = first.recv_bytes(usize::MAX).await.ok().filter(|chunk| !chunk.is_empty()) else { break };
            chunks += 1;
            assert!(chunk.len() <= MAX_LEN && chunks * HEADER_LEN < input.len());
            decoded.extend_from_slice(&chunk);
        }
        let mut second = reader();
        for part in decoded.chunks(777) {
            assert_eq!(second.recv_bytes_exact(part.len()).await.expect("the same bytes"), part);
        }
    });
}

pub fn seeds() -> Vec<Vec<u8>> {
    let raw = [&header(5, 0)[..], b"hello"].concat();
    let compressed = [&header(1000, FRAME.len())[..], FRAME].concat();
    let text: Vec<u8> =
        (0..).flat_map(|n: u32| format!("sensor-{},ok\n", n * n % 97).into_bytes()).take(1000).collect();
    let text = zstd::bulk::compress(&text, 1).expect("it compresses");
    vec![[&raw[..], &compressed, &raw].concat(), raw, compressed, FRAME.to_vec(), text]
}
