use proptest::prelude::*;

use super::*;

#[test]
fn encoding_matches_test_vector() {
    let record = CanonicalRecord::encode("a.b", b"NATS/1.0\r\nZeta: 1\r\n\r\n", b"hi").unwrap();
    assert_eq!(hex::encode(record.as_bytes()), "0003612e6200154e4154532f312e300d0a5a6574613a20310d0a0d0a000000026869");
    assert_eq!(record.digest().to_string(), "1219c1f148789a9f07311e14075bb24195bb2bc6a5b46627fd1b5f2538f700db");
    assert_eq!(record.subject(), b"a.b");
    assert_eq!(record.headers(), b"NATS/1.0\r\nZeta: 1\r\n\r\n");
}

#[test]
fn invalid_nats_message_is_rejected() {
    assert_eq!(CanonicalRecord::encode("a..b", b"", b""), Err(RecordError::Subject(SubjectError::EmptyToken)));
    assert_eq!(CanonicalRecord::encode("a b", b"", b""), Err(RecordError::Subject(SubjectError::Whitespace)));
    let long = vec![b'x'; MAX_HEADERS_LEN + 1];
    assert_eq!(CanonicalRecord::encode("a", &long, b""), Err(RecordError::Headers));
}

#[test]
fn subject_cannot_break_a_protocol_line() {
    for subject in [&b"a b"[..], b"a\r\nPUB x 0", b"a\tb", b"", b"a..b"] {
        let mut out = BytesMut::new();
        out.put_u16(subject.len() as u16);
        out.put_slice(subject);
        out.put_slice(&[0; 6]);
        let result = CanonicalRecord::read(&mut Decoder::new(out.freeze()));
        assert_eq!(result, Err(DecodeError::Invalid("subject")), "{subject:?}");
    }
}

#[test]
fn digest_covers_every_field_and_boundary() {
    let record = |subject: &[u8], headers: &[u8], payload: &[u8]| {
        CanonicalRecord::encode(subject, headers, payload).unwrap().digest()
    };
    let all = [
        record(b"a", b"", b"bc"),
        record(b"a", b"b", b"c"),
        record(b"a", b"bc", b""),
        record(b"ab", b"", b"c"),
        record(b"a\xff", b"", b"bc"),
        record(b"a", b"", b"bC"),
    ];
    let different: std::collections::HashSet<_> = all.iter().map(|digest| *digest.as_bytes()).collect();
    assert_eq!(different.len(), all.len());
}

fn subjects() -> impl Strategy<Value = Vec<u8>> {
    let token = prop::collection::vec(any::<u8>().prop_filter("ends a token", |b| !b" .\t\r\n".contains(b)), 1..6);
    prop::collection::vec(token, 1..4).prop_map(|tokens| tokens.join(&b'.'))
}

proptest! {
    #[test]
    fn records_round_trip(
        subject in subjects(),
        headers in prop::collection::vec(any::<u8>(), 0..60),
        payload in prop::collection::vec(any::<u8>(), 0..300),
        rest in prop::collection::vec(any::<u8>(), 0..20),
    ) {
        let record = CanonicalRecord::encode(&subject, &headers, &payload).unwrap();
        let mut bytes = record.as_bytes().to_vec();
        bytes.extend(&rest);
        let mut reader = Decoder::new(bytes.into());
        let (read, parts) = CanonicalRecord::read(&mut reader).unwrap();
        prop_assert_eq!(&read, &record);
        prop_assert_eq!(reader.remaining(), rest.len());
        prop_assert_eq!((&parts.subject[..], &parts.headers[..]), (&subject[..], &headers[..]));
        prop_assert_eq!(&parts.payload[..], &payload[..]);
        prop_assert_eq!((read.subject(), read.headers()), (&subject[..], &headers[..]));
    }

    #[test]
    fn subject_proof_verifies_only_the_real_subject(subject in subjects(), other in subjects()) {
        let record = CanonicalRecord::encode(&subject, b"", b"payload").unwrap();
        let proof = SubjectProof::from_bytes(*record.proof().as_bytes());
        prop_assert_eq!(proof.digest(&subject), record.digest());
        prop_assert_eq!(proof.digest(&other) == record.digest(), other == subject);
    }

    #[test]
    fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = CanonicalRecord::read(&mut Decoder::new(bytes.into()));
    }
}

#[test]
fn a_batch_hasher_agrees_with_each_records_digest() {
    // More subjects than slots, prefixes of each other, and lengths on both sides of the limit.
    let numbered = (0..3 * CACHE_SLOTS).map(|number| format!("s.{number}"));
    let subjects: Vec<_> = numbered.chain((1..2 * MAX_CACHED_LEN).map(|len| "a".repeat(len))).collect();
    let mut hasher = BatchHasher::default();
    for (number, subject) in subjects.iter().flat_map(|subject| [subject, subject, &subjects[0]]).enumerate() {
        let record = CanonicalRecord::encode(subject, b"", &number.to_be_bytes()).unwrap();
        assert_eq!(hasher.digest(&record), record.digest(), "{subject}");
    }
}
