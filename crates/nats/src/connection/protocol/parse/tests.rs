use proptest::prelude::*;

use super::*;

/// Parses input that arrives in these pieces.
fn read(pieces: &[&[u8]]) -> Result<Vec<ServerOp>, ParseError> {
    let (mut parser, mut buffer, mut ops) = (Parser::default(), BytesMut::new(), Vec::new());
    for piece in pieces {
        buffer.extend_from_slice(piece);
        while let Some(op) = parser.next(&mut buffer)? {
            ops.push(op);
        }
    }
    Ok(ops)
}

/// Subscription id, subject, reply subject, headers, payload.
type Parts<'a> = (u64, &'a [u8], Option<&'a [u8]>, &'a [u8], &'a [u8]);

fn parts(op: &ServerOp) -> Parts<'_> {
    let ServerOp::Message(message) = op else { panic!("{op:?} is no message") };
    (message.sid(), message.subject(), message.reply(), message.headers(), message.payload())
}

const ALL: &[u8] = b"INFO {\"a\": \"b c\"}\r\nMSG s.\xFF 1 5\r\nhel\r\n\r\nMSG\ta  2\tr.x 0\r\n\r\nPING\r\nPONG\r\n+OK\r\n\
    HMSG s 3 18 18\r\nNATS/1.0\r\nA: \xE9\r\n\r\n\r\nHMSG s 18446744073709551615 $JS.ACK.x 12 14\r\nNATS/1.0\r\n\r\nhi\r\n\
    -ERR 'Permissions Violation for Publish to \"a\"'\r\nhmsg s 1 0 1\r\nx\r\n-err plain\r\n";

fn assert_all(ops: &[ServerOp]) {
    assert_eq!(ops.len(), 11, "{ops:?}");
    assert_eq!(ops[0], ServerOp::Info(Bytes::from_static(b"{\"a\": \"b c\"}")));
    assert_eq!(parts(&ops[1]), (1, &b"s.\xFF"[..], None, &b""[..], &b"hel\r\n"[..]));
    assert_eq!(parts(&ops[2]), (2, &b"a"[..], Some(&b"r.x"[..]), &b""[..], &b""[..]));
    assert_eq!(ops[3..6], [ServerOp::Ping, ServerOp::Pong, ServerOp::Ok]);
    assert_eq!(parts(&ops[6]), (3, &b"s"[..], None, &b"NATS/1.0\r\nA: \xE9\r\n\r\n"[..], &b""[..]));
    assert_eq!(parts(&ops[7]), (u64::MAX, &b"s"[..], Some(&b"$JS.ACK.x"[..]), &b"NATS/1.0\r\n\r\n"[..], &b"hi"[..]));
    assert_eq!(ops[8], ServerOp::Error(Bytes::from_static(b"Permissions Violation for Publish to \"a\"")));
    assert_eq!(parts(&ops[9]), (1, &b"s"[..], None, &b""[..], &b"x"[..]));
    assert_eq!(ops[10], ServerOp::Error(Bytes::from_static(b"plain")));
}

#[test]
fn every_operation_is_parsed() {
    assert_all(&read(&[ALL]).unwrap());
}

#[test]
fn input_may_be_split_anywhere() {
    for at in 0..=ALL.len() {
        assert_all(&read(&[&ALL[..at], &ALL[at..]]).unwrap());
    }
    let bytes: Vec<&[u8]> = ALL.chunks(1).collect();
    assert_all(&read(&bytes).unwrap());
}

#[test]
fn parts_are_slices_of_the_read_buffer() {
    let mut buffer = BytesMut::from(&b"HMSG s 1 r 12 14\r\nNATS/1.0\r\n\r\nhi\r\n"[..]);
    let start = buffer.as_ptr() as usize;
    let Ok(Some(ServerOp::Message(message))) = Parser::default().next(&mut buffer) else { panic!("a message") };
    let at = |bytes: &Bytes| bytes.as_ptr() as usize - start;
    assert_eq!(at(&message.shared_subject()), 5);
    assert_eq!(at(&message.shared_reply().unwrap()), 9);
    assert_eq!((at(&message.shared_headers()), message.shared_headers().len()), (18, 12));
    assert_eq!(at(&message.shared_payload()), 30);
    assert_eq!(message.wire_len(), 34);
}

#[test]
fn malformed_input_fails_at_once() {
    let too_large = format!("MSG s 1 {}\r\n", MAX_MESSAGE + 1);
    let largest = format!("MSG s 1 {MAX_MESSAGE}\r\n");
    for (text, error) in [
        (&b"HTTP/1.1 400 Bad Request\r\n"[..], ParseError::UnknownOperation),
        (b"MSGX", ParseError::UnknownOperation),
        (b"\r\n", ParseError::UnknownOperation),
        (b"\x16\x03\x01", ParseError::UnknownOperation),
        (b"\n", ParseError::LineEnd),
        (b"PING\n", ParseError::LineEnd),
        (b"MSG s 1\r\n", ParseError::MessageLine),
        (b"MSG s\r\n", ParseError::MessageLine),
        (b"MSG\r\n", ParseError::MessageLine),
        (b"MSG s 1 r r 5\r\n", ParseError::MessageLine),
        (b"MSG s x 5\r\n", ParseError::MessageLine),
        (b"MSG s 1 -5\r\n", ParseError::MessageLine),
        (b"MSG s 1 +5\r\n", ParseError::MessageLine),
        (b"MSG s 1 99999999999999999999\r\n", ParseError::MessageLine),
        (b"HMSG s 1 5\r\n", ParseError::MessageLine),
        (b"HMSG s 1 r r 5 5\r\n", ParseError::MessageLine),
        (b"HMSG s 1 6 5\r\n", ParseError::HeaderLength),
        (b"MSG s 1 2\r\nabc\r\n", ParseError::MessageEnd),
        (b"MSG s 1 18446744073709551615\r\n", ParseError::TooLarge(u64::MAX)),
        (too_large.as_bytes(), ParseError::TooLarge(MAX_MESSAGE as u64 + 1)),
    ] {
        assert_eq!(read(&[text]), Err(error), "{}", text.escape_ascii());
    }
    assert_eq!(read(&[largest.as_bytes()]), Ok(Vec::new()));
}

#[test]
fn an_endless_line_is_rejected() {
    let endless = |field: &[u8], max: usize| {
        let mut parser = Parser::default();
        let mut buffer = BytesMut::from(field);
        for _ in 0..max / 1024 + 1 {
            buffer.extend_from_slice(&[b'x'; 1024]);
            if let Err(error) = parser.next(&mut buffer) {
                return Some(error);
            }
        }
        None
    };
    assert_eq!(endless(b"-ERR '", MAX_LINE), Some(ParseError::LongLine));
    assert_eq!(endless(b"MSG ", MAX_LINE), Some(ParseError::LongLine));
    assert_eq!(endless(b"INFO {", MAX_LINE), None);
    assert_eq!(endless(b"INFO {", MAX_INFO), Some(ParseError::LongLine));
}

#[test]
fn missing_counts_the_rest_of_a_message() {
    let (mut parser, mut buffer) = (Parser::default(), BytesMut::from(&b"MSG s 1 1000\r\nab"[..]));
    assert_eq!(parser.missing(&buffer), 0);
    assert_eq!(parser.next(&mut buffer), Ok(None));
    assert_eq!(parser.missing(&buffer), 1000);
}

/// Any bytes but whitespace.
fn subject() -> impl Strategy<Value = Vec<u8>> {
    let byte = any::<u8>().prop_filter("no white space", |b| !matches!(b, b' ' | b'\t' | b'\r' | b'\n'));
    prop::collection::vec(byte, 1..40)
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(any::<u8>(), 0..200)
}

prop_compose! {
    fn message()(
        subject in subject(), reply in prop::option::of(subject()), sid: u64, headers in bytes(), payload in bytes(),
        blank in prop::sample::select(vec![" ", "\t", "  "]),
    ) -> (Vec<u8>, (u64, Vec<u8>, Option<Vec<u8>>, Vec<u8>, Vec<u8>)) {
        let mut wire = if headers.is_empty() { b"MSG".to_vec() } else { b"HMSG".to_vec() };
        let mut field = |bytes: &[u8]| {
            wire.extend_from_slice(blank.as_bytes());
            wire.extend_from_slice(bytes);
        };
        field(&subject);
        field(sid.to_string().as_bytes());
        reply.iter().for_each(|reply| field(reply));
        if !headers.is_empty() {
            field(headers.len().to_string().as_bytes());
        }
        field((headers.len() + payload.len()).to_string().as_bytes());
        for piece in [b"\r\n", &headers[..], &payload, b"\r\n"] {
            wire.extend_from_slice(piece);
        }
        (wire, (sid, subject, reply, headers, payload))
    }
}

proptest! {
    #[test]
    fn messages_of_any_bytes_are_read_in_any_pieces(
        messages in prop::collection::vec(message(), 1..6),
        cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..8),
    ) {
        let wire: Vec<u8> = messages.iter().flat_map(|(wire, _)| wire.clone()).collect();
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(wire.len() + 1)).chain([0, wire.len()]).collect();
        cuts.sort_unstable();
        let pieces: Vec<&[u8]> = cuts.windows(2).map(|cut| &wire[cut[0]..cut[1]]).collect();
        let ops = read(&pieces).unwrap();
        prop_assert_eq!(ops.len(), messages.len());
        for (op, (_, (sid, subject, reply, headers, payload))) in ops.iter().zip(&messages) {
            let expected = (*sid, &subject[..], reply.as_deref(), &headers[..], &payload[..]);
            prop_assert_eq!(parts(op), expected);
        }
    }

    #[test]
    fn arbitrary_input_never_panics_and_splitting_keeps_the_outcome(input in bytes(), cut in any::<prop::sample::Index>()) {
        let (start, end) = input.split_at(cut.index(input.len() + 1));
        prop_assert_eq!(read(&[&input]).is_ok(), read(&[start, end]).is_ok());
    }
}

#[test]
fn a_leaf_node_gets_interest_and_messages_without_a_sid() {
    let text = b"LS+ a.b\r\nLS- q.> group 1\r\nLMSG s 2\r\nhi\r\nHMSG s r 12 13\r\nNATS/1.0\r\n\r\nx\r\nMSG s 1 0\r\n";
    let mut buffer = BytesMut::from(&text[..]);
    let mut parser = Parser::new(Dialect::Leaf);
    for (subject, is_added) in [("a.b", true), ("q.>", false)] {
        let expected = ServerOp::Interest(Interest { subject: subject.into(), is_added });
        assert_eq!(parser.next(&mut buffer), Ok(Some(expected)));
    }
    for (reply, payload) in [(None, &b"hi"[..]), (Some(&b"r"[..]), b"x")] {
        let Ok(Some(ServerOp::Message(message))) = parser.next(&mut buffer) else { panic!("a message") };
        assert_eq!((message.subject(), message.reply(), message.payload()), (&b"s"[..], reply, payload));
    }
    assert_eq!(parser.next(&mut buffer), Err(ParseError::UnknownOperation));
    assert_eq!(Parser::default().next(&mut BytesMut::from("LS+ a\r\n")), Err(ParseError::UnknownOperation));
}
