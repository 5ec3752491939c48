//! Messages that an app has signed: whatever is changed about one, it says what was signed, or proves nothing.

use std::sync::OnceLock;

use bytes::Bytes;
use data_encoding::BASE64;
use p2panda_core::SigningKey;
use rhio_core::codec::Decoder;
use rhio_core::headers::{block, get};
use rhio_core::log::record::CanonicalRecord;
use rhio_core::signed::{HEADER, MessageRef, Order, Place, Signature, sign, verify_block};

/// First byte of an input whose rest is a message.
const MESSAGE: u8 = 0;
/// First byte of an input whose rest is the p2panda header of one.
const BARE: u8 = 1;

/// A message that was really signed.
struct Genuine {
    record: CanonicalRecord,
    payload: &'static [u8],
    signature: Signature,
}

fn key() -> SigningKey {
    SigningKey::from_bytes(&[9; 32])
}

fn genuine() -> &'static [Genuine] {
    static GENUINE: OnceLock<Vec<Genuine>> = OnceLock::new();
    GENUINE.get_or_init(|| {
        let mut previous = None;
        let mut make = |unit: Option<&str>, payload: &'static [u8]| {
            let headers: Vec<_> = unit.map(|unit| (&b"Unit"[..], unit.as_bytes())).into_iter().collect();
            let content = MessageRef { subject: b"a.b", headers: &headers, payload };
            let signature = sign(&key(), &content, previous, 1).expect("a message that can be signed");
            previous = Some(signature.head);
            let own = unit.map(|unit| ("Unit", unit));
            let block = block(own.into_iter().chain([(HEADER, &*signature.value), ("Nats-X", "1")]));
            let record = CanonicalRecord::encode("a.b", &block, payload).expect("a record");
            Genuine { record, payload, signature }
        };
        vec![make(None, b"x"), make(Some("kWh"), b""), make(Some(""), b"12345")]
    })
}

/// A message, or a header for one.
pub fn run(input: &[u8]) {
    match input.split_first() {
        Some((&BARE, header)) => {
            let value = BASE64.encode(header);
            check(b"a.b", &block([(HEADER, &*value)]), b"x");
        }
        Some((_, message)) => {
            let mut reader = Decoder::new(Bytes::copy_from_slice(message));
            if let Ok((_, parts)) = CanonicalRecord::read(&mut reader) {
                check(&parts.subject, &parts.headers, &parts.payload);
            }
        }
        None => {}
    }
}

fn check(subject: &[u8], block: &[u8], payload: &[u8]) {
    let Ok(Some(proof)) = verify_block(subject, block, payload) else { return };
    let mut order = Order::default();
    assert_eq!(order.place(subject, &proof), Place::First(proof.head.seq.0));
    assert_eq!(order.place(subject, &proof), Place::Repeated);
    if proof.signer != key().verifying_key().into() {
        return;
    }
    let said = genuine().iter().find(|genuine| genuine.signature.head == proof.head).expect("it was never signed");
    assert_eq!((subject, payload), (said.record.subject(), said.payload));
    assert_eq!(get(block, "Unit"), get(said.record.headers(), "Unit"));
}

pub fn seeds() -> Vec<Vec<u8>> {
    let bare = genuine().iter().map(|genuine| BASE64.decode(genuine.signature.value.as_bytes()).expect("Base64"));
    let bare = bare.map(|header| [&[BARE], &header[..]].concat());
    genuine().iter().map(|genuine| [&[MESSAGE], &genuine.record.as_bytes()[..]].concat()).chain(bare).collect()
}
