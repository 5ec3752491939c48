//! A mirror's span: no input panics, and an author that signs anything gets only ascending messages through.

use bytes::{BufMut, Bytes, BytesMut};
use p2panda_core::SigningKey;
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::id::SourceSeq;
use rhio_core::log::record::{CanonicalRecord, Position, SourceRecord};
use rhio_core::mirrors::span::{self, Bounds, SessionId};
use rhio_core::statement::{Signed, Statement};

/// Any bytes, to be signed as a span's statement.
struct Body(Bytes);

impl Statement for Body {
    const CONTEXT: &'static str = "rhio mirror span 1";
    const MAX_LEN: usize = span::MAX_LEN;

    fn put(&self, out: &mut BytesMut) {
        out.put_slice(&self.0);
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self(reader.peek()))
    }
}

fn key() -> SigningKey {
    SigningKey::from_bytes(&[1; 32])
}

fn session() -> SessionId {
    SessionId::new("S", 1)
}

/// The first byte is the length of the statement's body. The records follow that.
pub fn run(input: &[u8]) {
    let author = key().verifying_key().into();
    let _ = span::verify(Bytes::copy_from_slice(input), author, session());
    let Some((body, records)) = input.split_first().and_then(|(len, rest)| rest.split_at_checked((*len).into())) else {
        return;
    };
    let signed = Signed::sign(&key(), Body(Bytes::copy_from_slice(body)));
    let encoded = [&(signed.raw().len() as u32).to_be_bytes()[..], signed.raw(), records].concat();
    if let Ok(span) = span::verify(encoded.into(), author, session()) {
        let seqs = span.messages.iter().map(|message| message.position.seq.0);
        let all = [span.bounds.after].into_iter().chain(seqs).chain([span.bounds.through + 1]);
        assert!(all.is_sorted_by(|one, next| one < next), "{span:?}");
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let record = CanonicalRecord::encode("s.a", b"", b"payload").expect("a valid record");
    let records = [5, 9]
        .map(|seq| SourceRecord { position: Position { seq: SourceSeq(seq), time: seq }, record: record.clone() });
    let mut body = BytesMut::new();
    session().put(&mut body);
    body.put_slice(&[4, 12, 0, 1]);
    let content = [record.as_bytes().as_ref(); 2].concat();
    body.put_slice(blake3::hash(&content).as_bytes());
    body.put_slice(&[2, 1, 5, 4, 4]);
    let mut whole = BytesMut::new();
    span::sign(&key(), session(), Bounds { after: 4, through: 12, pending: 0, may_evict: true }, &records, &mut whole);
    assert!(whole.windows(body.len()).any(|part| part == body), "the seed has the format of a statement");
    vec![[&[body.len() as u8][..], &body, &content].concat(), whole.to_vec()]
}
