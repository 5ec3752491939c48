use bytes::BytesMut;
use data_encoding::BASE64;

use super::*;
use crate::connection::protocol::parse::{Parser, ServerOp};
use crate::connection::protocol::reply::{inbox, parse_reply_id};

fn message(wire: &[u8]) -> Message {
    match Parser::default().next(&mut BytesMut::from(wire)) {
        Ok(Some(ServerOp::Message(message))) => message,
        other => panic!("{other:?}"),
    }
}

/// A message as the server would send it.
fn received(subject: &str, reply: &str, headers: &str, payload: &str) -> Message {
    let (header_len, total) = (headers.len(), headers.len() + payload.len());
    message(format!("HMSG {subject} 1 {reply} {header_len} {total}\r\n{headers}{payload}\r\n").as_bytes())
}

#[test]
fn a_delivery_is_read_in_both_forms() {
    let expected = Delivery {
        stream: b"S",
        consumer: b"c",
        count: 2,
        stream_seq: 100,
        consumer_seq: 7,
        time: 1_790_000_000_000_000_001,
        pending: 42,
    };
    let tail = "S.c.2.100.7.1790000000000000001.42";
    for reply in [
        format!("$JS.ACK.{tail}"),
        format!("$JS.ACK._.szMpdrwD.{tail}"),
        format!("$JS.ACK.hub.szMpdrwD.{tail}.random"),
        format!("$JS.ACK.hub.szMpdrwD.{tail}.random.more"),
    ] {
        assert_eq!(Delivery::read(reply.as_bytes()), Some(expected), "{reply}");
    }
    for bad in ["", "$JS.ACK", "$JS.ACK.", "$JS.ACK.S.c.1.1.1.1", "$JS.ACK.x.S.c.1.1.1.1.1", "$JS.ACK.S.c.1.1.1.1.x"] {
        assert_eq!(Delivery::read(bad.as_bytes()), None, "{bad}");
    }
}

#[test]
fn deliveries_and_statuses_differ_by_their_subjects() {
    let read = |message: &Message| format!("{:?}", Pulled::read(message, b"_INBOX.x", b"S", b"c"));
    let timeout = "NATS/1.0 408 Request Timeout\r\nNats-Pending-Messages: 3\r\nNats-Pending-Bytes: 9\r\n\r\n";
    let delivered = received("s.a", "$JS.ACK.S.c.1.1.1.1.0", timeout, "");
    assert!(read(&delivered).starts_with("Delivered"));
    // Also when the stream has captured the inbox's subject.
    assert!(read(&received("_INBOX.x", "$JS.ACK.S.c.1.1.1.1.0", timeout, "")).starts_with("Delivered"));
    assert_eq!(
        Pulled::read(&received("_INBOX.x", "", timeout, ""), b"_INBOX.x", b"S", b"c"),
        Pulled::Status(Pull::Ended)
    );
    assert!(read(&received("_INBOX.x.17", "", timeout, "")).starts_with("Status"));
    for stray in [
        received("_INBOX.x", "$JS.ACK.OTHER.c.1.1.1.1.0", timeout, ""),
        received("_INBOX.x", "somewhere", timeout, ""),
        received("_INBOX.x", "", timeout, "a payload"),
        received("_INBOX.x", "", "NATS/1.0\r\n\r\n", ""),
    ] {
        assert_eq!(read(&stray), "Stray");
    }
    for (subject, reply) in [("s.a", "$JS.ACK.S.c.1.1"), ("s.a", "_R_.abc"), ("s.a", ""), ("_INBOX.xy", "")] {
        assert_eq!(read(&received(subject, reply, timeout, "")), "Unreadable", "{subject} {reply}");
    }
}

#[test]
fn statuses_are_classified() {
    let status = |line: &str| {
        let message = received("i", "", &format!("NATS/1.0 {line}\r\n\r\n"), "");
        match Pulled::read(&message, b"i", b"S", b"c") {
            Pulled::Status(status) => format!("{status:?}"),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(status("100 Idle Heartbeat"), "Heartbeat");
    assert!(status("404 No Messages").starts_with("Ended"));
    assert!(status("409 Batch Completed").starts_with("Ended"));
    assert!(status("409 Message Size Exceeds MaxBytes").starts_with("MaxBytesExceeded"));
    assert_eq!(status("503"), "NoConsumer");
    assert!(status("409 Consumer Deleted").starts_with("Failed { code: 409"));
    assert!(status("400 Bad Request").starts_with("Failed { code: 400"));
}

#[test]
fn publish_acks_and_errors_are_parsed() {
    let stored = received("i.17", "", "", r#"{"stream":"S","domain":"d","seq":7,"duplicate":true}"#);
    assert_eq!(PubAck::read(&stored), Ok(PubAck { stream: "S".into(), seq: 7, duplicate: true }));
    assert_eq!(parse_reply_id(stored.subject()), Some(17));
    assert_eq!(parse_reply_id(b"i.x"), None);
    let text = r#"{"error":{"code":503,"err_code":10077,"description":"maximum bytes exceeded"},"stream":"S","seq":0}"#;
    let expected = ResponseError::Server { code: 503, err_code: 10077, description: "maximum bytes exceeded".into() };
    assert_eq!(PubAck::read(&received("i", "", "", text)), Err(expected));
    assert_eq!(PubAck::read(&received("i", "", "NATS/1.0 503\r\n\r\n", "")), Err(ResponseError::NoResponders));
    for bad in ["", "{", "{}", r#"{"stream":"S"}"#, r#"{"seq":1}"#] {
        assert_eq!(PubAck::read(&received("i", "", "", bad)), Err(ResponseError::Unreadable), "{bad}");
    }
}

#[test]
fn a_single_message_is_read_with_its_bytes() {
    let (headers, data) = (BASE64.encode(b"NATS/1.0 408\r\nA:\xE9\r\n\r\n"), BASE64.encode(b"\xFF"));
    let parse_with = |subject: &str| {
        let text = format!(
            r#"{{"type":"x","message":{{"subject":"{subject}","seq":3,"hdrs":"{headers}","data":"{data}","time":"2026-01-01T00:00:00Z"}}}}"#
        );
        StoredMessage::read(&received("i", "", "", &text)).unwrap().unwrap()
    };
    let single = parse_with("s.a");
    assert_eq!((single.seq, single.subject.as_deref().ok()), (3, Some(&b"s.a"[..])));
    assert_eq!((&single.headers[..], &single.payload[..]), (&b"NATS/1.0 408\r\nA:\xE9\r\n\r\n"[..], &b"\xFF"[..]));
    assert_eq!(single.time, 1_767_225_600_000_000_000);
    assert_eq!(parse_with("s.\u{FFFD}").subject, Err("s.\u{FFFD}".to_owned()));
    let none = r#"{"error":{"code":404,"err_code":10037,"description":"no message found"}}"#;
    assert_eq!(StoredMessage::read(&received("i", "", "", none)), Ok(None));
    assert_eq!(StoredMessage::read(&received("i", "", "", "{}")), Err(ResponseError::Unreadable));
}

#[test]
fn direct_get_strips_the_servers_headers() {
    let added =
        "Nats-Stream: S\r\nNats-Subject: s.a\r\nNats-Sequence: 3\r\nNats-Time-Stamp: 2026-01-01T00:00:00.5Z\r\n";
    let read = |block: &str| StoredMessage::read_direct(&received("i", "", block, "x"));
    let headers_of = |sent: &str| {
        let single = read(&format!("{sent}{added}\r\n")).unwrap().unwrap();
        assert_eq!((single.seq, single.time), (3, 1_767_225_600_500_000_000));
        assert_eq!((single.subject.as_deref().ok(), &single.payload[..]), (Some(&b"s.a"[..]), &b"x"[..]));
        String::from_utf8(single.headers).unwrap()
    };
    assert_eq!(headers_of("NATS/1.0\r\n"), "");
    assert_eq!(headers_of("NATS/1.0 404 No\r\nA: 1\r\n"), "NATS/1.0 404 No\r\nA: 1\r\n\r\n");
    // A stored message that was itself a direct get's response.
    assert_eq!(headers_of(&format!("NATS/1.0\r\n{added}")), format!("NATS/1.0\r\n{added}\r\n"));
    assert_eq!(read("NATS/1.0 404 Message Not Found\r\n\r\n"), Ok(None));
    assert!(matches!(read("NATS/1.0 408 Bad Request\r\n\r\n"), Err(ResponseError::Server { code: 408, .. })));
    assert_eq!(read("NATS/1.0\r\n\r\n"), Err(ResponseError::Unreadable));
    assert_eq!(
        StoredMessage::read_direct(&received("i", "", "NATS/1.0 503\r\n\r\n", "")),
        Err(ResponseError::NoResponders)
    );
}

#[test]
fn requests_and_subjects_are_encoded() {
    let (expires, idle_heartbeat) = (Duration::from_secs(30), Duration::from_secs(5));
    let mut request = PullRequest { batch: 100, max_bytes: 4096, expires, idle_heartbeat };
    let text = String::from_utf8(request.json()).unwrap();
    assert_eq!(text, r#"{"batch":100,"max_bytes":4096,"expires":30000000000,"idle_heartbeat":5000000000}"#);
    request.max_bytes = 0;
    assert!(!String::from_utf8(request.json()).unwrap().contains("max_bytes"));
    assert_eq!(serde_json::to_vec(&GetRequest { seq: 3, filter: None }).unwrap(), br#"{"seq":3}"#);
    assert_eq!(
        serde_json::to_vec(&GetRequest { seq: 3, filter: Some("s.>") }).unwrap(),
        br#"{"seq":3,"next_by_subj":"s.>"}"#
    );
    let settings = Nats { domain: Some("hub".into()), inbox_prefix: "_mine".into(), ..Nats::default() };
    assert_eq!(Api::new(&settings).next("S", "c"), "$JS.hub.API.CONSUMER.MSG.NEXT.S.c");
    assert_eq!(Api::new(&Nats::default()).get("S"), "$JS.API.STREAM.MSG.GET.S");
    let (one, other) = (inbox(&settings), inbox(&settings));
    assert!(one.starts_with("_mine.") && one.len() == 28 && one != other);
}
