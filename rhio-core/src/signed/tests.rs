use proptest::prelude::*;
use serde_json::Value;

use super::*;

type Headers<'a> = Vec<(&'a [u8], &'a [u8])>;

fn key(fill: u8) -> SigningKey {
    SigningKey::from_bytes(&[fill; 32])
}

fn content<'a>(subject: &'a str, headers: &'a Headers<'a>, payload: &'a str) -> MessageRef<'a> {
    MessageRef { subject: subject.as_bytes(), headers, payload: payload.as_bytes() }
}

/// Verifies a message that has these parts and the signature of `signed`.
fn read_back(signed: &MessageRef<'_>, headers: &[(&str, &str)], subject: &str, payload: &str) -> Result<Proof, Flaw> {
    let signature = sign(&key(1), signed, None, 5).unwrap();
    let mut all: Headers<'_> = headers.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
    all.push((HEADER.as_bytes(), signature.value.as_bytes()));
    let proof = verify(&content(subject, &all, payload)).map_err(|invalid| {
        assert_eq!(invalid.claimed, Some(key(1).verifying_key().into()));
        invalid.why
    })?;
    Ok(proof.expect("it has a signature"))
}

/// Decodes a test vector string as Latin-1: one byte per character.
fn latin(text: &Value) -> Vec<u8> {
    text.as_str().unwrap().chars().map(|c| u8::try_from(u32::from(c)).unwrap()).collect()
}

#[test]
fn signatures_match_test_vectors() {
    let vectors: Vec<Value> = serde_json::from_str(include_str!("../../tests/vectors/signed-messages.json")).unwrap();
    for vector in &vectors {
        let text = |key: &str| vector[key].as_str().unwrap();
        let private: [u8; 32] = hex::decode(text("private_key")).unwrap().try_into().unwrap();
        let pairs: Vec<_> =
            vector["headers"].as_array().unwrap().iter().map(|pair| (latin(&pair[0]), latin(&pair[1]))).collect();
        let mut headers: Headers<'_> = pairs.iter().map(|(name, value)| (&name[..], &value[..])).collect();
        let (subject, payload) = (latin(&vector["subject"]), hex::decode(text("payload")).unwrap());
        let previous = vector["previous"].as_object().map(|previous| Head {
            seq: OpSeq(previous["seq"].as_u64().unwrap()),
            hash: previous["hash"].as_str().unwrap().parse().unwrap(),
        });
        let (key, time) = (SigningKey::from_bytes(&private), vector["time"].as_u64().unwrap());
        let content = MessageRef { subject: &subject, headers: &headers, payload: &payload };
        let signature = sign(&key, &content, previous, time).unwrap();
        assert_eq!((text("value"), text("hash")), (&*signature.value, &*signature.head.hash.to_string()), "{vector}");

        headers.push((HEADER.as_bytes(), signature.value.as_bytes()));
        let proof = verify(&MessageRef { subject: &subject, headers: &headers, payload: &payload }).unwrap().unwrap();
        assert_eq!((proof.signer, proof.head, proof.time), (key.verifying_key().into(), signature.head, time));
        assert_eq!(proof.backlink, previous.map(|head| head.hash));
    }
}

#[test]
fn unsigned_message_is_not_an_error() {
    assert_eq!(verify(&content("a", &vec![(b"A", b"1")], "x")), Ok(None));
    assert_eq!(verify_block(b"a", b"", b"x"), Ok(None));
}

#[test]
fn error_names_the_altered_part() {
    let headers = vec![(&b"Unit"[..], &b"kWh"[..])];
    let signed = content("a.b", &headers, "5");
    let unit = ("Unit", "kWh");
    let ok = |headers: &[(&str, &str)]| read_back(&signed, headers, "a.b", "5").map(drop);
    assert_eq!(ok(&[unit]), Ok(()));
    assert_eq!(read_back(&signed, &[unit], "a.c", "5").err(), Some(Flaw::Subject("a.b".into())));
    assert_eq!(read_back(&signed, &[unit], "a.b", "6").err(), Some(Flaw::Payload));
    assert_eq!(read_back(&signed, &[unit], "a.b", "").err(), Some(Flaw::Payload));
    for changed in [&[("Unit", "Wh")][..], &[("unit", "kWh")], &[], &[unit, ("More", "")], &[unit, unit]] {
        assert_eq!(ok(changed), Err(Flaw::Headers), "{changed:?}");
    }
}

#[test]
fn server_replication_and_tracing_headers_are_not_covered() {
    let headers = vec![(&b"Unit"[..], &b"kWh"[..]), (b"Nats-Msg-Id", b"7"), (b"traceparent", b"00")];
    let signed = content("a.b", &headers, "5");
    for added in
        ["Nats-Sequence", "nats-stream-source", "X-Rhio-PublicKey", "X-Rhio-Msg-Id", "Traceparent", "Xraceparent"]
    {
        assert!(read_back(&signed, &[(added, "x"), ("Unit", " kWh ")], "a.b", "5").is_ok(), "{added}");
    }
}

#[test]
fn replicated_message_still_verifies() {
    let headers = vec![(&b"Unit"[..], &b"kWh"[..]), (b"Nats-Msg-Id", b"7")];
    let signature = sign(&key(1), &content("a.b", &headers, "5"), None, 5).unwrap();
    let block = format!("NATS/1.0\r\nUnit: kWh\r\nNats-Msg-Id: 7\r\n{HEADER}: {}\r\n\r\n", signature.value);
    let stamp = headers::Stamp::new(key(9).verifying_key().into(), "0123456789abcdef", signature.head.hash);
    let mut replicated = Vec::new();
    stamp.put(&mut replicated, block.as_bytes(), 3, Default::default(), headers::TtlPolicy::None, None);
    assert_eq!(verify_block(b"a.b", &replicated, b"5").unwrap().unwrap().head, signature.head);
}

#[test]
fn malformed_or_repeated_signature_is_rejected() {
    let headers = Vec::new();
    let signed = content("a", &headers, "x");
    let value = sign(&key(1), &signed, None, 5).unwrap().value;
    let flaw = |headers: &[&str]| {
        let headers: Headers<'_> = headers.iter().map(|value| (HEADER.as_bytes(), value.as_bytes())).collect();
        verify(&MessageRef { headers: &headers, ..signed }).map_err(|invalid| invalid.why)
    };
    assert!(flaw(&[&value]).is_ok());
    assert_eq!(flaw(&[&value, &value]), Err(Flaw::Signatures));
    let long = "A".repeat(1 << 16);
    for unreadable in ["", "x", &value[4..], &value[..value.len() - 4], &format!("{value}AAAA"), &long] {
        assert_eq!(flaw(&[unreadable]), Err(Flaw::Unreadable), "{unreadable}");
    }
    // A log operation also has a p2panda header, but with a different extension.
    let operation = hex::decode(include_str!("../../tests/vectors/operation-0.hex").trim()).unwrap();
    let len = usize::from(u16::from_be_bytes([operation[1], operation[2]]));
    assert_eq!(flaw(&[&BASE64.encode(&operation[3..3 + len])]), Err(Flaw::Unreadable));
}

#[test]
fn invalid_subjects_and_headers_are_not_signed() {
    let refused = |subject: &str, headers: Headers<'_>| sign(&key(1), &content(subject, &headers, ""), None, 5).err();
    assert_eq!(refused("a b", Vec::new()), Some(Unsignable::Subject(SubjectError::Whitespace)));
    assert_eq!(refused("a", vec![(b"x", b"1"), (b"y", b""), (b"X", b"2")]), Some(Unsignable::Repeated("x".into())));
    assert_eq!(refused("a", vec![(b"p2panda-header", b"1")]), Some(Unsignable::Signed));
    assert_eq!(refused("a", vec![(b"x-rhio-publickey", b"1")]), Some(Unsignable::Replicated));
    for wildcard in ["*", "a.>", "a.*.b"] {
        assert_eq!(refused(wildcard, Vec::new()), Some(Unsignable::Wildcard(wildcard.into())));
    }
    assert_eq!(refused("a.b*.c>", Vec::new()), None, "wildcard characters inside a token are literal");
    assert_eq!(refused("a", vec![(b"Nats-X", b"1"), (b"Nats-X", b"2")]), None, "they are not covered");
}

proptest! {
    #[test]
    fn any_bit_flip_invalidates_the_signature(at in 0_usize..10_000, bit in 0_u8..8) {
        let headers = vec![(&b"a"[..], &b"b"[..])];
        let signed = content("a.b", &headers, "x");
        let first = sign(&key(1), &signed, None, 5).unwrap();
        let mut bytes = BASE64.decode(sign(&key(1), &signed, Some(first.head), 6).unwrap().value.as_bytes()).unwrap();
        let at = at % bytes.len();
        bytes[at] ^= 1 << bit;
        let value = BASE64.encode(&bytes);
        let all = vec![headers[0], (HEADER.as_bytes(), value.as_bytes())];
        prop_assert!(verify(&content("a.b", &all, "x")).is_err());
    }

    #[test]
    fn any_signed_message_verifies(
        subject in "[a-z]{1,4}(\\.[a-z*>]{1,3}){0,3}",
        headers in prop::collection::btree_map("[a-zA-Z0-9 ]{1,5}", prop::collection::vec(any::<u8>(), 0..9), 0..5),
        payload in prop::collection::vec(any::<u8>(), 0..99),
    ) {
        let mut all: Headers<'_> = headers.iter().map(|(name, value)| (name.as_bytes(), &value[..])).collect();
        let signed = MessageRef { subject: subject.as_bytes(), headers: &all, payload: &payload };
        match sign(&key(1), &signed, None, 5) {
            Err(refused) => prop_assert!(matches!(refused, Unsignable::Repeated(_) | Unsignable::Wildcard(_)), "{refused}"),
            Ok(signature) => {
                all.reverse();
                all.push((HEADER.as_bytes(), signature.value.as_bytes()));
                let received = MessageRef { subject: subject.as_bytes(), headers: &all, payload: &payload };
                prop_assert_eq!(verify(&received).unwrap().unwrap().head, signature.head);
            }
        }
    }
}
