use p2panda_core::SigningKey;
use proptest::prelude::*;

use super::*;

fn key(fill: u8) -> SigningKey {
    SigningKey::from_bytes(&[fill; 32])
}

fn public(fill: u8) -> PublicKey {
    key(fill).verifying_key().into()
}

fn messages(stream: &str, filter: &str) -> Offer {
    Offer::Messages { stream: stream.to_owned(), filter: Filter::parse(filter).unwrap() }
}

fn marked(keys: &[u8]) -> Admission {
    Admission::of(&Readers::Listed(keys.iter().map(|fill| public(*fill)).collect()), [7; 16])
}

fn charter(offer: Offer) -> Grant {
    let head = Head { seq: OpSeq(8), hash: OpHash::from_bytes([9; 32]) };
    let first = Trimmed { first: OpSeq(5), ..Trimmed::default() };
    let (created, trimmed) = match offer {
        Offer::Messages { .. } => (4, Trimmed { from: SourceSeq(6), to: SourceSeq(7), ..first }),
        Offer::Bucket(_) => (0, first),
    };
    let terms = |epoch, closed| LogTerms { epoch, created, closed, trimmed };
    let logs = vec![terms(1, Some(None)), terms(2, Some(Some(head))), terms(3, None)];
    Grant { offer, version: 1_000, until: 2_000, admission: marked(&[2, 3]), logs }
}

#[test]
fn charters_have_the_bytes_that_were_agreed_and_read_back() {
    let open = Grant { admission: Admission::Anyone, until: 0, logs: vec![], ..charter(Offer::Bucket("b".into())) };
    let all = [charter(messages("s", "a.>")), charter(Offer::Bucket("bucket-out".into())), open];
    let signed = all.map(|charter| SignedGrant::sign(&key(1), charter));
    let lines: Vec<_> = signed.iter().map(|signed| hex::encode(signed.raw())).collect();
    assert_eq!(lines.join("\n"), include_str!("../../../tests/vectors/charters.txt").trim());
    for signed in signed {
        assert_eq!(SignedGrant::read(signed.raw().clone()), Ok(signed));
    }
}

#[test]
fn a_charter_admits_whom_it_marks_until_its_time() {
    let charter = charter(messages("s", "a.>"));
    assert!(charter.admits(&public(2), 0) && charter.admits(&public(3), 1_999));
    assert!(!charter.admits(&public(4), 0), "not marked");
    assert!(!charter.admits(&public(2), 2_000), "too late");
    let forbidden = Grant { until: 0, admission: Admission::Anyone, ..charter };
    assert!(!forbidden.admits(&public(2), 0));
}

#[test]
fn a_mark_says_nothing_without_its_salt() {
    let readers = Readers::Listed([public(2)].into());
    let [one, other] = [1, 2].map(|fill| Admission::of(&readers, [fill; 16]));
    assert_ne!(one, other);
    assert!(one.admits(&public(2)) && other.admits(&public(2)));
}

#[test]
fn the_terms_of_a_log_are_found_by_its_name() {
    let charter = charter(messages("s", "a.>"));
    for terms in &charter.logs {
        assert_eq!(charter.terms(public(1), charter.descriptor(public(1), terms).id()), Some(terms));
    }
    let open = charter.descriptor(public(1), &charter.logs[2]);
    assert_eq!(Offer::of(&open), charter.offer);
    assert_eq!(charter.terms(public(2), open.id()), None, "another author's");
}

#[test]
fn what_comes_through_a_wider_publication_does_not_come_twice() {
    let of = |offer, readers: &[u8]| SignedGrant::sign(&key(1), Grant { admission: marked(readers), ..charter(offer) });
    let all = [of(messages("s", "a.>"), &[2]), of(messages("s", "a.b"), &[2, 3]), of(messages("t", "a.b"), &[2])];
    let governing = |reader, wanted: &str, now| {
        let interest = Interest::Messages(Filter::parse(wanted).unwrap());
        let found = governing(all.iter(), &interest, &public(reader), now);
        found.iter().map(|c| all.iter().position(|of| of == *c).unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(governing(2, ">", 0), [0, 2]);
    assert_eq!(governing(2, "a.c", 0), [0]);
    assert_eq!(governing(3, ">", 0), [1], "the wider one is not for this reader");
    assert!(
        governing(2, "b.>", 0).is_empty() && governing(4, ">", 0).is_empty() && governing(2, ">", 2_000).is_empty()
    );
}

#[test]
fn what_a_holder_says_closes_no_log_and_adds_none() {
    let charter = SignedGrant::sign(&key(1), charter(messages("s", "a.>")));
    let open = charter.said().descriptor(public(1), &charter.said().logs[2]);
    let head = Some(Head { seq: OpSeq(3), hash: OpHash::from_bytes([3; 32]) });
    let (through, total) = (Default::default(), Default::default());
    let lie = LogState {
        descriptor: open.clone(),
        closed: true,
        head,
        through,
        total,
        pending: Some(0),
        consumed: false,
        settled: None,
    };
    let unknown = LogState { descriptor: LogDescriptor { epoch: 99, ..open }, ..lie.clone() };
    let logs = listed(&[&charter], &[lie, unknown]);
    let seen: Vec<_> = logs.iter().map(|log| (log.descriptor.epoch, log.closed, log.head.map(|h| h.seq.0))).collect();
    assert_eq!(seen, [(1, true, None), (2, true, Some(8)), (3, false, Some(3))]);
    assert!(logs.iter().all(|log| log.pending.is_none()), "what waits at the author, only that one knows");
}

proptest! {
    #[test]
    fn whatever_reads_is_written_to_the_same_bytes(bytes in prop::collection::vec(any::<u8>(), 0..200), kind in 1u8..3) {
        let bytes: bytes::Bytes = [&[kind, 0, 1, b'a'], &bytes[..]].concat().into();
        let mut reader = Decoder::new(bytes.clone());
        if let Ok(charter) = Grant::read(&mut reader) {
            let mut out = BytesMut::new();
            charter.put(&mut out);
            prop_assert_eq!(out.freeze(), bytes.slice(..bytes.len() - reader.remaining()));
        }
    }

    #[test]
    fn a_charter_keeps_its_bounds(readers in 0usize..40, logs in 0usize..70) {
        let keys = (0..readers).map(|n| public(n as u8 + 1)).collect();
        let all = charter(messages(&"s".repeat(MAX_STREAM_NAME_LEN), "a.>"));
        let logs = std::iter::repeat_n(all.logs[1], logs).collect();
        let signed = SignedGrant::sign(&key(1), Grant { admission: Admission::of(&Readers::Listed(keys), [0; 16]), logs, ..all });
        let read = SignedGrant::read(signed.raw().clone()).unwrap();
        prop_assert!(read.said().logs.len() <= MAX_LOGS);
    }
}

#[test]
fn it_is_known_whether_a_reader_was_struck_off_since() {
    let listed = |fills: &[u8]| Readers::Listed(fills.iter().map(|fill| key(*fill).verifying_key().into()).collect());
    let of = |readers| Admission::of(&readers, [3; 16]);
    assert!(of(listed(&[1, 2])).is_kept_by(&listed(&[1, 2, 3])) && of(listed(&[1])).is_kept_by(&Readers::Anyone));
    assert!(!of(listed(&[1, 2])).is_kept_by(&listed(&[1, 3])));
    assert!(!of(Readers::Anyone).is_kept_by(&listed(&[1])), "it is not known who they are");
    assert!(of(listed(&[1, 2])).is_of(&listed(&[2, 1])) && of(Readers::Anyone).is_of(&Readers::Anyone));
    assert!(!of(listed(&[1, 2])).is_of(&listed(&[1])) && !of(listed(&[1])).is_of(&listed(&[1, 2])));
    assert!(!of(Readers::Anyone).is_of(&listed(&[])) && !of(listed(&[])).is_of(&Readers::Anyone));
}
