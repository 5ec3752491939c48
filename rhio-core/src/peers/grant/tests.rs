use p2panda_core::SigningKey;
use proptest::prelude::*;

use super::*;
use crate::id::OpHash;

fn key(fill: u8) -> SigningKey {
    SigningKey::from_bytes(&[fill; 32])
}

fn public(fill: u8) -> PublicKey {
    key(fill).verifying_key().into()
}

fn messages(stream: &str, filter: &str) -> Offer {
    Offer::Messages { stream: stream.to_owned(), filter: Filter::parse(filter).unwrap() }
}

fn admission_of(keys: &[u8]) -> Admission {
    Admission::of(&AllowedPeers::Listed(keys.iter().map(|fill| public(*fill)).collect()), [7; 16])
}

fn grant(offer: Offer) -> Grant {
    let head = Head { seq: OpSeq(8), hash: OpHash::from_bytes([9; 32]) };
    let first = RetainedRange { first: OpSeq(5), ..RetainedRange::default() };
    let (created, trimmed) = match offer {
        Offer::Messages { .. } => (4, RetainedRange { from: SourceSeq(6), to: SourceSeq(7), ..first }),
        Offer::Bucket(_) => (0, first),
    };
    let terms = |epoch, closed| LogTerms { epoch, created, closed, trimmed };
    let logs = vec![terms(1, Some(None)), terms(2, Some(Some(head))), terms(3, None)];
    Grant { offer, version: 1_000, until: 2_000, admission: admission_of(&[2, 3]), logs }
}

#[test]
fn encoding_matches_the_vectors_and_round_trips() {
    let open = Grant { admission: Admission::Anyone, until: 0, logs: vec![], ..grant(Offer::Bucket("b".into())) };
    let all = [grant(messages("s", "a.>")), grant(Offer::Bucket("bucket-out".into())), open];
    let signed = all.map(|grant| SignedGrant::sign(&key(1), grant));
    let lines: Vec<_> = signed.iter().map(|signed| hex::encode(signed.raw())).collect();
    assert_eq!(lines.join("\n"), include_str!("../../../tests/vectors/charters.txt").trim());
    for signed in signed {
        assert_eq!(SignedGrant::read(signed.raw().clone()), Ok(signed));
    }
}

#[test]
fn a_grant_admits_listed_subscribers_until_it_expires() {
    let grant = grant(messages("s", "a.>"));
    assert!(grant.admits(&public(2), 0) && grant.admits(&public(3), 1_999));
    assert!(!grant.admits(&public(4), 0), "not listed");
    assert!(!grant.admits(&public(2), 2_000), "expired");
    let forbidden = Grant { until: 0, admission: Admission::Anyone, ..grant };
    assert!(!forbidden.admits(&public(2), 0));
}

#[test]
fn key_hashes_depend_on_the_salt() {
    let readers = AllowedPeers::Listed([public(2)].into());
    let [one, other] = [1, 2].map(|fill| Admission::of(&readers, [fill; 16]));
    assert_ne!(one, other);
    assert!(one.admits(&public(2)) && other.admits(&public(2)));
}

#[test]
fn terms_are_found_by_log_id() {
    let grant = grant(messages("s", "a.>"));
    for terms in &grant.logs {
        assert_eq!(grant.terms(public(1), grant.descriptor(public(1), terms).id()), Some(terms));
    }
    let open = grant.descriptor(public(1), &grant.logs[2]);
    assert_eq!(Offer::of(&open), grant.offer);
    assert_eq!(grant.terms(public(2), open.id()), None, "another author's log");
}

#[test]
fn a_wider_grant_hides_the_grants_that_it_covers() {
    let of =
        |offer, readers: &[u8]| SignedGrant::sign(&key(1), Grant { admission: admission_of(readers), ..grant(offer) });
    let all = [of(messages("s", "a.>"), &[2]), of(messages("s", "a.b"), &[2, 3]), of(messages("t", "a.b"), &[2])];
    let governing = |reader, wanted: &str, now| {
        let interest = Interest::Messages(Filter::parse(wanted).unwrap());
        let found = governing(all.iter(), &interest, &public(reader), now);
        found.iter().map(|c| all.iter().position(|of| of == *c).unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(governing(2, ">", 0), [0, 2]);
    assert_eq!(governing(2, "a.c", 0), [0]);
    assert_eq!(governing(3, ">", 0), [1], "the wider grant does not admit this subscriber");
    assert!(
        governing(2, "b.>", 0).is_empty() && governing(4, ">", 0).is_empty() && governing(2, ">", 2_000).is_empty()
    );
}

#[test]
fn a_replica_cannot_close_or_add_logs() {
    let grant = SignedGrant::sign(&key(1), grant(messages("s", "a.>")));
    let open = grant.statement().descriptor(public(1), &grant.statement().logs[2]);
    let head = Some(Head { seq: OpSeq(3), hash: OpHash::from_bytes([3; 32]) });
    let (through, total) = (Default::default(), Default::default());
    let forged = LogState {
        descriptor: open.clone(),
        closed: true,
        head,
        through,
        total,
        pending: Some(0),
        consumed: false,
        settled: None,
    };
    let unknown = LogState { descriptor: LogDescriptor { epoch: 99, ..open }, ..forged.clone() };
    let logs = listed(&[&grant], &[forged, unknown]);
    let seen: Vec<_> = logs.iter().map(|log| (log.descriptor.epoch, log.closed, log.head.map(|h| h.seq.0))).collect();
    assert_eq!(seen, [(1, true, None), (2, true, Some(8)), (3, false, Some(3))]);
    assert!(logs.iter().all(|log| log.pending.is_none()), "only the author knows its pending count");
}

proptest! {
    #[test]
    fn decoded_grants_encode_to_the_same_bytes(bytes in prop::collection::vec(any::<u8>(), 0..200), kind in 1u8..3) {
        let bytes: bytes::Bytes = [&[kind, 0, 1, b'a'], &bytes[..]].concat().into();
        let mut reader = Decoder::new(bytes.clone());
        if let Ok(grant) = Grant::read(&mut reader) {
            let mut out = BytesMut::new();
            grant.put(&mut out);
            prop_assert_eq!(out.freeze(), bytes.slice(..bytes.len() - reader.remaining()));
        }
    }

    #[test]
    fn encoding_enforces_the_limits(readers in 0usize..40, logs in 0usize..70) {
        let keys = (0..readers).map(|n| public(n as u8 + 1)).collect();
        let all = grant(messages(&"s".repeat(MAX_STREAM_NAME_LEN), "a.>"));
        let logs = std::iter::repeat_n(all.logs[1], logs).collect();
        let signed = SignedGrant::sign(&key(1), Grant { admission: Admission::of(&AllowedPeers::Listed(keys), [0; 16]), logs, ..all });
        let read = SignedGrant::read(signed.raw().clone()).unwrap();
        prop_assert!(read.statement().logs.len() <= MAX_LOGS);
    }
}

#[test]
fn changes_to_the_access_rule_are_detected() {
    let allow =
        |fills: &[u8]| AllowedPeers::Listed(fills.iter().map(|fill| key(*fill).verifying_key().into()).collect());
    let of = |readers| Admission::of(&readers, [3; 16]);
    assert!(of(allow(&[1, 2])).is_kept_by(&allow(&[1, 2, 3])) && of(allow(&[1])).is_kept_by(&AllowedPeers::Anyone));
    assert!(!of(allow(&[1, 2])).is_kept_by(&allow(&[1, 3])));
    assert!(!of(AllowedPeers::Anyone).is_kept_by(&allow(&[1])), "an open grant admits unlisted nodes");
    assert!(of(allow(&[1, 2])).is_of(&allow(&[2, 1])) && of(AllowedPeers::Anyone).is_of(&AllowedPeers::Anyone));
    assert!(!of(allow(&[1, 2])).is_of(&allow(&[1])) && !of(allow(&[1])).is_of(&allow(&[1, 2])));
    assert!(!of(AllowedPeers::Anyone).is_of(&allow(&[])) && !of(allow(&[])).is_of(&AllowedPeers::Anyone));
}
