//! Receipts and proofs: nothing passes that its signers did not sign, and what passes is consistent.

use std::sync::LazyLock;

use bytes::Bytes;
use p2panda_core::SigningKey;
use rhio_core::receipts::format::{NumberSet, Proof, Receipt};

const RECEIPTS: &str = include_str!("../../../rhio-core/tests/vectors/receipts.txt");
const PROOFS: &str = include_str!("../../../rhio-core/tests/vectors/proofs.txt");

/// The bytes of a proof before its contents.
const ENVELOPE_LEN: usize = 8 + 1 + 32 + 8 + 4;
const SIGNATURE_LEN: usize = 64;

static GENUINE_RECEIPTS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| vectors(RECEIPTS));
static GENUINE_PROOFS: LazyLock<Vec<Proof>> =
    LazyLock::new(|| vectors(PROOFS).into_iter().map(|raw| Proof::verify(raw.into()).expect("a vector")).collect());

fn vectors(text: &str) -> Vec<Vec<u8>> {
    text.lines().map(|line| hex::decode(line.split_once(' ').expect("a name").1).expect("hex")).collect()
}

/// A valid statement of a key that no vector uses.
fn statement(context: &str, fields: &[&[u8]]) -> Vec<u8> {
    let key = SigningKey::from_bytes(&[99; 32]);
    let signed = [&[1], &key.verifying_key().as_bytes()[..], &fields.concat()].concat();
    [&signed[..], &key.sign(&blake3::derive_key(context, &signed)).to_bytes()].concat()
}

/// Takes the input as a receipt, and as the only block of a validly signed one.
pub fn receipt(input: &[u8]) {
    if let Ok(receipt) = Receipt::decode(Bytes::copy_from_slice(input)) {
        assert!(GENUINE_RECEIPTS.iter().any(|genuine| genuine == input), "a receipt that nobody signed");
        check_numbers(receipt.numbers());
    }
    let author = GENUINE_PROOFS[0].descriptor().author;
    let root = blake3::derive_key("rhio receipt block 1", input);
    let signed = statement("rhio receipt 1", &[author.as_bytes(), &[0; 56], &[1], &[0; 40], &[2], &root]);
    if let Ok(receipt) = Receipt::decode([&(signed.len() as u16).to_be_bytes(), &signed[..], input].concat().into()) {
        assert!(!receipt.numbers().is_empty());
        check_numbers(receipt.numbers());
    }
}

fn check_numbers(numbers: &NumberSet) {
    assert_eq!(&numbers.ranges().collect::<NumberSet>(), numbers);
    assert!(numbers.count() >= numbers.ranges().count() as u64);
    for range in numbers.ranges().take(16) {
        assert!(numbers.contains(range.start) && numbers.contains(range.end - 1) && !numbers.contains(range.end));
        assert!(range.start.checked_sub(1).is_none_or(|before| !numbers.contains(before)));
        assert!(numbers.contains_range(range));
    }
}

pub fn receipts() -> Vec<Vec<u8>> {
    let blocks = [vec![1, 0, 2, 1, 3, 1, 2], vec![2, 9, 0, 2, 0x55, 0x81]];
    GENUINE_RECEIPTS.iter().cloned().chain(blocks).collect()
}

/// Takes the input as a proof, and as the contents that a dishonest exporter signs.
pub fn proof(input: &[u8]) {
    if let Ok(proof) = Proof::verify(Bytes::copy_from_slice(input)) {
        assert!(GENUINE_PROOFS.contains(&proof), "a proof that nobody signed");
    }
    let signed = statement("rhio proof 1", &[&[0; 8], &(input.len() as u32).to_be_bytes(), input]);
    let Ok(proof) = Proof::verify([b"RHIOPRF\n", &signed[..]].concat().into()) else { return };
    let genuine = GENUINE_PROOFS.iter().find(|genuine| genuine.operation() == proof.operation());
    let genuine = genuine.expect("an operation that the author signed");
    assert_eq!(proof.descriptor(), genuine.descriptor());
    for signer in proof.signers() {
        let mut receipts = GENUINE_PROOFS.iter().flat_map(Proof::signers);
        assert!(receipts.any(|known| (known.key, &known.claim) == (signer.key, &signer.claim)), "a forged receipt");
    }
}

pub fn proofs() -> Vec<Vec<u8>> {
    let with_contents = |raw: Vec<u8>| [raw[ENVELOPE_LEN..raw.len() - SIGNATURE_LEN].to_vec(), raw];
    vectors(PROOFS).into_iter().flat_map(with_contents).collect()
}
