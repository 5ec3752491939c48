//! The `stream-digests` service: each message has one encoding, and any header block has a fingerprint.

use bytes::Bytes;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_messages_proto::verify::content::Fingerprinter;
use rhio_messages_proto::verify::wire::{FingerprintEntry, PublishedMessage, Query, Request, Response};

const FINGERPRINTER: Fingerprinter = Fingerprinter { salt: 7, deep: false };

/// A request, a response or a header block.
pub fn run(data: &[u8]) {
    if let Ok(request) = Request::decode(Bytes::copy_from_slice(data)) {
        assert_eq!(request.encode(), data);
    }
    if let Ok(response) = Response::decode(Bytes::copy_from_slice(data)) {
        assert_eq!(response.encode(), data);
    }
    assert_ne!(FINGERPRINTER.of(b"a", data, None), FINGERPRINTER.of(b"b", data, None));
}

/// One input of each kind.
pub fn seeds() -> Vec<Vec<u8>> {
    let queries = [
        Query::List { from: 1, through: 300, fingerprinter: FINGERPRINTER },
        Query::Check(vec![1, 300]),
        Query::Keys(vec!["$KV.K.a".into()]),
    ];
    let responses = [
        Response::Page(300, vec![FingerprintEntry { seq: 1, position: Position::default(), fingerprint: 9 }]),
        Response::Checked(vec![
            None,
            Some(PublishedMessage { time: 1, is_tombstone: true, subject: "$KV.K.a".into() }),
        ]),
        Response::Present(vec![true, false]),
    ];
    let requests = queries.into_iter().filter_map(|query| {
        let filter = Filter::parse("$KV.K.>").ok()?;
        Some(Request { stream: "KV_K".into(), incarnation: "00".into(), filter, query }.encode())
    });
    let block = b"NATS/1.0\r\nA: 1\r\nNats-Msg-Size: 3\r\n\r\n".to_vec();
    requests.chain(responses.iter().map(Response::encode)).chain([block]).collect()
}
