//! Both formats from outside: vectors, damage, forgery and size.

use std::ops::Range;

use bytes::Bytes;
use p2panda_core::SigningKey;
use rhio_core::id::{BlobHash, OpHash, PublicKey, SourceSeq};
use rhio_core::log::body::{Body, BodyContent};
use rhio_core::log::catalog::{Catalog, CatalogEntry, Put};
use rhio_core::log::descriptor::{LogDescriptor, Source};
use rhio_core::log::manifest::{Manifest, ManifestEntry};
use rhio_core::log::operation::{Head, Operation, OperationError};
use rhio_core::log::record::{CanonicalRecord, Position};
use rhio_core::log::total::Total;
use rhio_core::object::{Attributes, ObjectKey};
use rhio_core::receipts::format::{
    Item, ItemSelector, MAX_CHAIN_LEN, MAX_RECEIPT_LEN, NumberSet, Proof, ProofError, Receipt, ReceiptBinding,
    ReceiptClaim, ReceiptScope,
};
use rhio_core::subject::Filter;

const TIME: u64 = 1_700_000_000_000;
const AUTHOR: u8 = 1;

fn key(seed: u8) -> SigningKey {
    SigningKey::from_bytes(&[seed; 32])
}

fn public(seed: u8) -> PublicKey {
    key(seed).verifying_key().into()
}

fn set(range: Range<u64>) -> NumberSet {
    range.collect()
}

fn subjects(filter: &str) -> ReceiptScope {
    ReceiptScope::Messages(Filter::parse(filter).unwrap())
}

fn record(sequence: u64) -> CanonicalRecord {
    CanonicalRecord::encode(format!("s.{sequence}"), b"", b"payload").unwrap()
}

struct Log {
    descriptor: LogDescriptor,
    operations: Vec<Operation>,
}

impl Log {
    fn sign(descriptor: LogDescriptor, first: u64, contents: impl Iterator<Item = BodyContent>) -> Self {
        let mut operations: Vec<Operation> = Vec::new();
        for content in contents {
            let before = operations.last().map_or(Total { items: first, bytes: 0 }, Operation::after);
            let (previous, body) = (operations.last().map(Operation::head), Body { before, content });
            operations.push(Operation::sign(&key(AUTHOR), descriptor.id(), previous, TIME * 1000, body));
        }
        Self { descriptor, operations }
    }

    /// Each operation has a put and a delete. Entries are numbered from `first`.
    fn catalog(first: u64, content: &[u8]) -> Self {
        let contents = (0..MAX_CHAIN_LEN + 2).map(|n| {
            let key = ObjectKey::new(format!("data/{n}")).unwrap();
            let (hash, size) = (BlobHash::from_bytes(blake3::hash(content).into()), content.len() as u64);
            let put = Put { key, hash, size, modified: TIME, etag: "e".into(), attributes: Attributes::default() };
            let delete = CatalogEntry::Delete(ObjectKey::new("old").unwrap());
            Catalog::new(vec![CatalogEntry::Put(put), delete]).unwrap().into()
        });
        Self::sign(LogDescriptor::bucket(public(AUTHOR), TIME, "out"), first, contents)
    }

    /// Three operations with the messages 1 and 2, 3 and 4, 5 and 6.
    fn stream() -> Self {
        let source = Source { stream: "S".into(), created: TIME * 1_000_000, filter: Filter::parse("s.>").unwrap() };
        let entry = |n| ManifestEntry {
            position: Position { seq: SourceSeq(n), time: TIME * 1_000_000 + n },
            digest: record(n).digest(),
        };
        let contents = [1, 3, 5].map(|n| Manifest::new(36, vec![entry(n), entry(n + 1)]).unwrap().into());
        Self::sign(LogDescriptor::messages(public(AUTHOR), TIME, source), 0, contents.into_iter())
    }

    fn claim(&self, head: usize, scope: ReceiptScope) -> ReceiptClaim {
        let (log, head) = (self.descriptor.id(), Some(self.operations[head].head()));
        ReceiptClaim { author: public(AUTHOR), log, subscription: 7, version: 9, time: TIME + 1000, head, scope }
    }

    fn receipt(&self, signer: u8, head: usize, scope: ReceiptScope, numbers: NumberSet) -> Receipt {
        Receipt::sign(&key(signer), self.claim(head, scope), numbers)
    }

    fn export(&self, operation: usize, selector: &ItemSelector, receipts: &[Receipt]) -> Result<Proof, ProofError> {
        let (operation, following) = self.operations[operation..].split_first().unwrap();
        Proof::export(&key(AUTHOR), TIME + 2000, &self.descriptor, operation, selector, following, receipts)
    }
}

fn index(index: usize) -> ItemSelector {
    ItemSelector { index, subject: None }
}

fn with_subject(sequence: u64) -> ItemSelector {
    let record = record(sequence);
    ItemSelector {
        index: (sequence as usize + 1) % 2,
        subject: Some((record.subject().to_vec().into(), record.proof())),
    }
}

fn signers(proof: &Proof) -> Vec<(u8, ReceiptBinding)> {
    let signer = |seed| Some((seed, proof.signers().iter().find(|signer| signer.key == public(seed))?.binding));
    (0..20).filter_map(signer).collect()
}

fn receipts() -> [(&'static str, Receipt); 3] {
    let (stream, catalog) = (Log::stream(), Log::catalog(0, b"content"));
    let scattered = (0..600).step_by(2).chain((5000..5600).step_by(2)).chain(10_000..10_010).collect();
    let empty = ReceiptClaim { head: None, ..catalog.claim(0, ReceiptScope::Objects) };
    [
        ("messages", stream.receipt(2, 2, subjects("s.>"), [1..4, 5..7].into_iter().collect())),
        ("objects", catalog.receipt(2, 1, ReceiptScope::Objects, scattered)),
        ("empty", Receipt::sign(&key(2), empty, set(0..9))),
    ]
}

fn proofs() -> [(&'static str, Proof); 3] {
    let (stream, catalog) = (Log::stream(), Log::catalog(0, b"content"));
    let [(_, messages), (_, objects), _] = receipts();
    let distant = catalog.receipt(3, MAX_CHAIN_LEN + 1, ReceiptScope::Objects, set(0..132));
    [
        ("message", stream.export(1, &with_subject(3), &[messages]).unwrap()),
        ("object", catalog.export(0, &index(0), &[objects, distant]).unwrap()),
        ("bare", stream.export(0, &index(1), &[]).unwrap()),
    ]
}

/// Every single-byte change, truncation, removal and insertion.
fn damaged(bytes: &[u8]) -> impl Iterator<Item = Bytes> {
    let at_each = (0..bytes.len()).flat_map(|at| {
        let (before, byte, after) = (&bytes[..at], bytes[at], &bytes[at + 1..]);
        let changed = [&[byte ^ 1][..], &[byte ^ 0x80], &[], &[0, byte]].map(|middle| [before, middle, after].concat());
        changed.into_iter().chain([before.to_vec()])
    });
    at_each.chain([[bytes, &[0]].concat(), [bytes, bytes].concat()]).map(Bytes::from)
}

/// The contents of a proof: what is between its length field and the exporter's signature.
fn contents(proof: &Proof) -> Vec<u8> {
    let bytes = proof.encode();
    bytes[53..bytes.len() - 64].to_vec()
}

/// Any contents under a valid signature of a dishonest exporter.
fn forge(contents: &[u8]) -> Result<Proof, ProofError> {
    let len = (contents.len() as u32).to_be_bytes();
    let signed = [&[1], &public(9).as_bytes()[..], &TIME.to_be_bytes(), &len, contents].concat();
    let signature = key(9).sign(&blake3::derive_key("rhio proof 1", &signed));
    Proof::verify([b"RHIOPRF\n", &signed[..], &signature.to_bytes()].concat().into())
}

#[test]
fn the_formats_match_their_vectors() {
    let line = |name, bytes| format!("{name} {}\n", hex::encode(bytes));
    let text = receipts().map(|(name, receipt)| line(name, receipt.encode())).concat();
    assert_eq!(text, include_str!("../vectors/receipts.txt"));
    let text = proofs().map(|(name, proof)| line(name, proof.encode())).concat();
    assert_eq!(text, include_str!("../vectors/proofs.txt"));
}

#[test]
fn any_damage_to_a_receipt_or_proof_fails() {
    for (name, receipt) in receipts() {
        assert_eq!(Receipt::decode(receipt.encode()).as_ref(), Ok(&receipt));
        damaged(&receipt.encode()).for_each(|bytes| assert!(Receipt::decode(bytes).is_err(), "{name}"));
    }
    for (name, proof) in proofs() {
        damaged(&proof.encode()).for_each(|bytes| assert!(Proof::verify(bytes).is_err(), "{name}"));
    }
}

#[test]
fn an_exporter_cannot_alter_any_byte_of_the_contents() {
    for (name, proof) in &proofs()[..2] {
        let genuine = contents(proof);
        assert_eq!(forge(&genuine).unwrap().signers(), proof.signers());
        for at in 0..genuine.len() {
            let mut altered = genuine.clone();
            altered[at] ^= 1;
            assert!(forge(&altered).is_err(), "{name}: byte {at}");
        }
    }
}

#[test]
fn a_proof_has_only_receipts_that_cover_its_message() {
    let log = Log::stream();
    let other_log = ReceiptClaim { log: Log::catalog(0, b"").descriptor.id(), ..log.claim(2, subjects(">")) };
    let other_author = ReceiptClaim { author: public(9), ..log.claim(2, subjects(">")) };
    let receipts = [
        log.receipt(2, 1, subjects("s.>"), set(1..5)),
        log.receipt(2, 2, subjects(">"), set(1..7)),
        log.receipt(3, 2, subjects("s.3"), set(1..7)),
        log.receipt(4, 2, subjects("s.4"), set(1..7)),
        log.receipt(5, 2, subjects("s.>"), set(4..7)),
        log.receipt(6, 0, subjects("s.>"), set(1..7)),
        log.receipt(7, 2, ReceiptScope::Objects, set(1..7)),
        Receipt::sign(&key(8), other_log, set(1..7)),
        Receipt::sign(&key(9), other_author, set(1..7)),
    ];
    let proof = log.export(1, &with_subject(3), &receipts).unwrap();
    assert_eq!(
        (signers(&proof), proof.signers().len()),
        (vec![(2, ReceiptBinding::Chain), (3, ReceiptBinding::Chain)], 2)
    );
    assert!(matches!(proof.item(), Item::Message { subject: Some(subject), .. } if subject == "s.3"));
    // Without the subject, only a filter that takes the whole log is sure to include the message.
    assert_eq!(signers(&log.export(1, &index(0), &receipts).unwrap()), [(2, ReceiptBinding::Chain)]);
    assert!(receipts[2].covers_message(SourceSeq(3), b"s.3") && !receipts[2].covers_message(SourceSeq(4), b"s.4"));
    assert!(!receipts[2].covers_entry(3) && !receipts[6].covers_message(SourceSeq(3), b"s.3"));

    // A genuine receipt for message 4 does not pass for message 3.
    let mut spliced = contents(&log.export(1, &index(0), &[]).unwrap());
    let count_at = spliced.len() - 1;
    let donor = contents(&log.export(1, &index(1), &[log.receipt(5, 1, subjects(">"), set(4..5))]).unwrap());
    spliced.splice(count_at.., donor[count_at..].iter().copied());
    assert_eq!(forge(&spliced), Err(ProofError::NotCovered(public(5))));
}

#[test]
fn the_item_must_be_one_that_the_descriptors_author_signed() {
    let (stream, mut catalog) = (Log::stream(), Log::catalog(0, b"content"));
    assert_eq!(stream.export(0, &with_subject(3), &[]), Err(ProofError::Subject));
    assert_eq!(stream.export(0, &index(2), &[]), Err(ProofError::Item));
    assert_eq!(catalog.export(0, &index(1), &[]), Err(ProofError::Item), "a delete is no object");
    assert_eq!(catalog.export(0, &with_subject(1), &[]), Err(ProofError::Subject));
    catalog.descriptor.epoch += 1;
    assert_eq!(catalog.export(0, &index(0), &[]), Err(OperationError::Log.into()));
    catalog.descriptor.author = public(9);
    let expected = OperationError::Author { expected: public(9), got: public(AUTHOR) };
    assert_eq!(catalog.export(0, &index(0), &[]), Err(expected.into()));
}

#[test]
fn a_second_history_never_gets_a_chain_binding() {
    let (seen, other) = (Log::catalog(0, b"delivered"), Log::catalog(0, b"never delivered"));
    let receipts = [(2, 0), (3, MAX_CHAIN_LEN), (4, MAX_CHAIN_LEN + 1)]
        .map(|(signer, head)| seen.receipt(signer, head, ReceiptScope::Objects, set(0..1)));
    let honest = seen.export(0, &index(0), &receipts).unwrap();
    assert_eq!(
        signers(&honest),
        [(2, ReceiptBinding::Chain), (3, ReceiptBinding::Chain), (4, ReceiptBinding::Position)]
    );
    assert_eq!(signers(&other.export(0, &index(0), &receipts).unwrap()), [(4, ReceiptBinding::Position)]);

    let mut spliced = contents(&other.export(0, &index(0), &[]).unwrap());
    let bare_len = contents(&seen.export(0, &index(0), &[]).unwrap()).len();
    spliced.truncate(spliced.len() - 2);
    for (receipt, error) in [(0, ProofError::Fork(public(2))), (1, ProofError::Chain)] {
        let donor = contents(&seen.export(0, &index(0), &receipts[receipt..=receipt]).unwrap());
        assert_eq!(forge(&[&spliced, &donor[bare_len - 2..]].concat()), Err(error));
    }
}

#[test]
fn a_shard_of_a_million_entries_has_a_bounded_receipt_and_a_small_proof() {
    let log = Log::catalog(777_000, b"content");
    let mut noise = vec![0; 1_000_000];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    noise[777_000] = 0;
    for one_in in [2, 3, 16, 128] {
        let owned = || (0..1_000_000).filter(|n| noise[*n as usize].is_multiple_of(one_in));
        let receipt = Receipt::decode(log.receipt(2, 0, ReceiptScope::Objects, owned().collect()).encode()).unwrap();
        assert!(receipt.numbers().ranges().flatten().eq(owned()));
        let proof = log.export(0, &index(0), std::slice::from_ref(&receipt)).unwrap();
        let (receipt_len, proof_len) = (receipt.encode().len(), proof.encode().len());
        assert!(receipt_len < 130_000 && proof_len < 1700, "1 in {one_in}: {receipt_len} and {proof_len} bytes");
        assert_eq!(signers(&proof), [(2, ReceiptBinding::Chain)]);
    }
}

#[test]
fn a_receipt_over_its_limit_says_less() {
    let log = Log::stream();
    let claim = log.claim(2, subjects("s.>"));
    let all: NumberSet = (0..150_000).map(|n| n * 1_000_000).collect();
    for limit in [0, 5000, usize::MAX] {
        let receipt = Receipt::sign_within(&key(2), claim.clone(), all.clone(), limit);
        let (len, kept) = (receipt.encode().len(), receipt.numbers().count() as usize);
        let limit = limit.clamp(300, MAX_RECEIPT_LEN);
        assert!(len <= limit && len + 1100 > limit, "{len} bytes within {limit}");
        assert!(receipt.numbers().ranges().eq(all.ranges().take(kept)));
        assert_eq!(Receipt::decode(receipt.encode()), Ok(receipt));
    }
}

#[test]
fn only_a_higher_version_with_the_same_key_replaces_a_receipt() {
    let log = Log::stream();
    let claim = log.claim(2, subjects("s.>"));
    let old = Receipt::sign(&key(2), claim.clone(), set(1..7));
    let head = Some(Head { hash: OpHash::from_bytes([0; 32]), ..log.operations[0].head() });
    let later = ReceiptClaim { version: 10, head, ..claim };
    let sign = |signer, claim: &ReceiptClaim| Receipt::sign(&key(signer), claim.clone(), NumberSet::default());
    assert!(sign(2, &later).replaces(&old) && !old.replaces(&sign(2, &later)) && !old.replaces(&old));
    assert!(!sign(3, &later).replaces(&old) && !sign(2, &ReceiptClaim { subscription: 8, ..later }).replaces(&old));
}
