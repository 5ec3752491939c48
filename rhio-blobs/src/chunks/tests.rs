//! Tests of the chunk encoding: round trips, and the rejection of invalid chunks.

use std::io;

use bytes::{Bytes, BytesMut};
use iroh_blobs::util::RecvStream;
use rhio_core::wire::packed::Effort;

use super::encode::MAX_BACKOFF;
use super::*;

const LEN: usize = 64 * 1024;

fn text(len: usize) -> Vec<u8> {
    (0..).flat_map(|n| format!("sensor-{},{}\n", n % 200, n % 7).into_bytes()).take(len).collect()
}

fn random(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    fastrand::Rng::with_seed(1).fill(&mut bytes);
    bytes
}

fn reserved(content: &[u8]) -> BytesMut {
    BytesMut::from(&[&[0; HEADER_LEN], content].concat()[..])
}

async fn decode(chunks: Vec<u8>, len: usize) -> io::Result<Bytes> {
    ChunkReader::new(Bytes::from(chunks), |_| {}).recv_bytes_exact(len).await
}

#[tokio::test]
async fn mixed_content_round_trips_and_compression_resumes() {
    for effort in [Effort::Little, Effort::Much] {
        let parts =
            [vec![text(LEN); 2], vec![random(LEN); 40], vec![text(LEN); 12], vec![text(1000), text(9)]].concat();
        let (mut encoder, mut chunks) = (Encoder::default(), Vec::new());
        for part in &parts {
            let chunk = reserved(part);
            let address = chunk.as_ptr();
            let chunk = encoder.encode(chunk, Some(effort)).await;
            assert_eq!(chunk.as_ptr() == address, chunk.len() > part.len(), "a raw chunk is not copied");
            chunks.push(chunk);
        }
        let shrank: Vec<_> = chunks.iter().zip(&parts).map(|(chunk, part)| chunk.len() < part.len()).collect();
        assert!(shrank[..2] == [true; 2] && shrank[2..42] == [false; 40]);
        assert_eq!(shrank[42 + MAX_BACKOFF as usize..], [true, true, true, true, true, false]);
        let content = parts.concat();
        assert!(decode(chunks.concat(), content.len()).await.unwrap() == content);
    }
}

#[tokio::test]
async fn invalid_chunks_are_rejected() {
    let chunk = |len, frame: &[u8]| [&header(len, frame.len())[..], frame].concat();
    let good = zstd::bulk::compress(&text(LEN), 1).unwrap();
    assert!(decode(chunk(LEN, &good), LEN).await.is_ok());
    let bomb = zstd::bulk::compress(&vec![0; 64 << 20], 1).unwrap();
    // It declares a window of 1 GiB and no size, and has 1,000 blocks of 128 KiB of zeros.
    let unsized_bomb = [&b"\x28\xb5\x2f\xfd\x00\xa0"[..], &[2, 0, 16, 0].repeat(999), &[3, 0, 16, 0]].concat();
    for (what, bytes) in [
        ("a declared bomb", chunk(64 << 20, &bomb)),
        ("an undeclared bomb", chunk(MAX_LEN, &bomb)),
        ("a bomb without a size", chunk(MAX_LEN, &unsized_bomb)),
        ("less than declared", chunk(LEN + 1, &good)),
        ("a truncated frame", chunk(LEN, &good[..good.len() - 1])),
        ("no zstd", chunk(LEN, b"anything")),
        ("an empty chunk", chunk(0, b"")),
        ("a long raw chunk", chunk(MAX_LEN + 1, b"")),
        ("a long frame", header(LEN, u32::MAX as usize).to_vec()),
    ] {
        let error = decode(bytes, 1).await.expect_err(what);
        assert!(error.get_ref().is_some_and(|error| error.is::<InvalidChunk>()), "{what}: {error}");
    }
}
