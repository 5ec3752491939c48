//! The request and the response of a delta transfer. Only the true proof of a range may verify.

use std::sync::LazyLock;

use blake3::hazmat::HasherExt;
use bytes::Bytes;
use rhio_blobs::blocks::{BLOCK, BlockHashes};
use rhio_core::id::BlobHash;
use rhio_net::priority::Priority;
use rhio_net::protocol::delta::{HashRequest, MAX_BLOCKS, REQUEST_LEN};

const BLOCKS: u64 = 5;
static CONTENT: LazyLock<Vec<u8>> = LazyLock::new(|| (0..BLOCKS * BLOCK - 99).map(|at| (at % 251) as u8).collect());
static HASH: LazyLock<BlobHash> = LazyLock::new(|| BlobHash::from_bytes(*blake3::hash(&CONTENT).as_bytes()));

/// A request, followed by a proof.
pub fn run(input: &[u8]) {
    let (request, proof) = input.split_at(input.len().min(REQUEST_LEN));
    assert!(proof.is_empty() || HashRequest::decode(Bytes::copy_from_slice(input)).is_err());
    let Ok(request) = HashRequest::decode(Bytes::copy_from_slice(request)) else { return };
    assert!((1..=MAX_BLOCKS).contains(&(request.blocks.end - request.blocks.start)));
    assert_eq!(HashRequest::decode(request.encode().into()).as_ref(), Ok(&request));

    // Any size, as an author may claim it.
    let size = request.hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    assert!(BlockHashes::verify(BlobHash::from_bytes([0; 32]), size, request.blocks.clone(), proof).is_none());
    if let Some(hashes) = BlockHashes::verify(*HASH, CONTENT.len() as u64, request.blocks.clone(), proof) {
        for (block, content) in (0..).zip(CONTENT.chunks(BLOCK as usize)) {
            assert_eq!(hashes.matches(block, content), request.blocks.contains(&block));
        }
    }
}

fn subtree(first: u64, end: u64) -> [u8; 32] {
    let content = &CONTENT[(first * BLOCK) as usize..CONTENT.len().min((end * BLOCK) as usize)];
    blake3::Hasher::new().set_input_offset(first * BLOCK).update(content).finalize_non_root()
}

/// Ranges with their proofs, which are given by the bounds of their subtrees.
pub fn seeds() -> Vec<Vec<u8>> {
    let cases: [(_, &[u64]); 3] = [(0..5, &[0, 1, 2, 3, 4, 5]), (2..3, &[0, 2, 3, 4, 5]), (4..5, &[0, 4, 5])];
    let seed = |(blocks, bounds): (_, &[u64])| {
        let request = HashRequest { hash: BlobHash::from_bytes([0; 32]), blocks, priority: Priority::Live };
        let proof: Vec<u8> = bounds.windows(2).flat_map(|pair| subtree(pair[0], pair[1])).collect();
        assert!(BlockHashes::verify(*HASH, CONTENT.len() as u64, request.blocks.clone(), &proof).is_some());
        let mut bytes = [request.encode(), proof].concat();
        // The claimed size.
        bytes[2] = 1;
        bytes
    };
    cases.map(seed).into()
}
