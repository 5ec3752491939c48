//! A raw connection to a server that is slow, violates the protocol or disappears.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rhio_nats::connection::protocol::encode::Publish;
use rhio_nats::connection::protocol::parse::ParseError;
use rhio_nats::connection::raw::connect::ConnectError;
use rhio_nats::connection::raw::{Incoming, KEEPALIVE, Lost, Operation, ReadHalf, WRITE_DEADLINE, WriteError};

use super::mock::{INFO, MockServer};
use super::{SOON, connect, message, next};

async fn wait_closed(reader: &mut ReadHalf) -> Lost {
    let wait_closed = async {
        loop {
            if let Err(lost) = reader.next().await {
                return lost;
            }
        }
    };
    tokio::time::timeout(SOON, wait_closed).await.expect("in time")
}

fn publish<'a>(payload: &'a Bytes) -> Publish<'a> {
    Publish { subject: b"s", reply: None, headers: &[], payload }
}

#[tokio::test]
async fn connect_carries_the_clients_options() {
    let server = MockServer::start().await;
    let settings = server.settings();
    let (sent, connected) = tokio::join!(
        async {
            let mut client = server.accept().await;
            // One byte at a time, then a second INFO and a PING, as real servers send them.
            for byte in INFO.as_bytes() {
                client.send([*byte]).await;
            }
            let sent = client.expect("PING\r\n").await;
            client.send(format!("{}PING\r\nPO", INFO.replace("N1", "N2"))).await;
            client.expect("PONG\r\n").await;
            client.send("NG\r\nMSG early 1 2\r\nhi\r\n").await;
            sent
        },
        connect(&settings, "test")
    );
    for part in
        ["\"verbose\":false", "\"headers\":true", "\"no_responders\":true", "\"name\":\"rhio test\"", "\"protocol\":1"]
    {
        assert!(sent.starts_with("CONNECT {") && sent.contains(part), "{sent}");
    }
    let (writer, mut reader) = connected.unwrap();
    assert_eq!(writer.info().server_id, "N2");
    assert_eq!(message(&mut reader).await.subject(), b"early");
}

#[tokio::test]
async fn a_peer_that_is_no_nats_server_is_rejected() {
    for (text, expected) in [
        (&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], "not a NATS server"),
        (b"PONG\r\n", "not a NATS server"),
        (b"INFO {\"max_payload\":\"much\"}\r\n", "malformed INFO"),
        (b"INFO x\r\n", "malformed INFO"),
        (b"\x15\x03\x01\x00\x02\x02\x46", "not a NATS server"),
    ] {
        let error = MockServer::start().await.connect_error(text).await;
        assert!(matches!(&error, ConnectError::Unreachable { reason, .. } if reason.contains(expected)), "{error}");
    }
    let endless = [b"INFO ", &vec![b'x'; 2 * 1024 * 1024][..]].concat();
    let server = MockServer::start().await;
    let settings = server.settings();
    let (_, connected) = tokio::join!(
        async {
            let mut client = server.accept().await;
            let _ = client.try_send(&endless).await;
        },
        connect(&settings, "test")
    );
    assert!(connected.unwrap_err().to_string().contains("too long"));
}

#[tokio::test]
async fn plaintext_after_tls_required_is_rejected() {
    let text = "INFO {\"tls_required\":true}\r\nINFO {\"tls_required\":false}\r\n";
    let error = MockServer::start().await.connect_error(text.as_bytes()).await;
    assert!(matches!(&error, ConnectError::Tls { reason, .. } if reason.contains("plaintext")), "{error}");
}

#[tokio::test]
async fn every_step_of_connecting_has_a_timeout() {
    let start = Instant::now();
    let silent = async { MockServer::start().await.connect_error(b"").await };
    let half = async { MockServer::start().await.connect_error(b"INFO {").await };
    let no_pong = async { MockServer::start().await.connect_error(INFO.as_bytes()).await };
    let no_handshake = async { MockServer::start().await.connect_error(b"INFO {\"tls_required\":true}\r\n").await };
    let (silent, half, no_pong, no_handshake) = tokio::join!(silent, half, no_pong, no_handshake);
    for error in [silent, half, no_pong] {
        let is_timeout =
            matches!(&error, ConnectError::Unreachable { reason, .. } if reason.contains("timed out after 5 s"));
        assert!(is_timeout, "{error}");
    }
    // Without system CAs, the handshake does not start.
    assert!(matches!(no_handshake, ConnectError::Tls { .. } | ConnectError::Auth(_)), "{no_handshake}");
    assert!(start.elapsed() < Duration::from_secs(9));
}

#[tokio::test]
async fn a_denial_arrives_in_order_and_keeps_the_connection() {
    let (mut client, writer, mut reader) = MockServer::start().await.connected().await;
    client
        .send("MSG a 1 1\r\n1\r\n-ERR 'Permissions Violation for Publish to \"s.\\xff\"'\r\nMSG a 1 1\r\n2\r\n")
        .await;
    assert_eq!(message(&mut reader).await.payload(), b"1");
    let Incoming::Denied(denied) = next(&mut reader).await else { panic!("a denial") };
    assert_eq!((denied.operation, &denied.subject[..]), (Operation::Publish, &b"s.\xFF"[..]));
    assert_eq!(denied.text, "Permissions Violation for Publish to \"s.\\xff\"");
    assert_eq!(message(&mut reader).await.payload(), b"2");
    assert_eq!(writer.close_reason(), None);
}

#[tokio::test]
async fn any_other_error_closes_the_connection_and_is_reported() {
    let (mut client, writer, mut reader) = MockServer::start().await.connected().await;
    client.send("MSG a 1 1\r\n1\r\n-ERR 'Slow Consumer Detected'\r\n").await;
    drop(client);
    assert_eq!(message(&mut reader).await.payload(), b"1");
    let lost = Lost::Server("Slow Consumer Detected".into());
    assert_eq!(wait_closed(&mut reader).await, lost);
    assert_eq!(writer.close_reason(), Some(lost.clone()));
    assert_eq!(writer.publish(&publish(&Bytes::new())).await, Err(WriteError::Lost(lost.clone())));
    assert_eq!(writer.round_trip().await, Err(lost));
}

#[tokio::test]
async fn the_servers_error_is_read_after_a_failed_write() {
    let (mut client, writer, mut reader) = MockServer::start().await.connected().await;
    client.send("-ERR 'Maximum Payload Violation'\r\n").await;
    drop(client);
    // Some of these writes fail on the closed socket.
    while writer.publish(&publish(&Bytes::from_static(b"x"))).await.is_ok() {
        tokio::task::yield_now().await;
    }
    assert_eq!(wait_closed(&mut reader).await, Lost::Server("Maximum Payload Violation".into()));
}

#[tokio::test]
async fn a_close_is_reported_after_earlier_messages() {
    let (mut client, _writer, mut reader) = MockServer::start().await.connected().await;
    client.send("MSG a 1 1\r\n1\r\nMSG a 1 10\r\nhalf").await;
    drop(client);
    assert_eq!(message(&mut reader).await.payload(), b"1");
    assert_eq!(wait_closed(&mut reader).await, Lost::Closed);
}

#[tokio::test]
async fn a_protocol_error_closes_the_connection() {
    for (text, expected) in [
        (&b"GARBAGE\r\n"[..], Lost::Protocol(ParseError::UnknownOperation)),
        (b"MSG a 1 99999999999\r\n", Lost::Protocol(ParseError::TooLarge(99_999_999_999))),
        (b"MSG a 1 1\r\nxyz", Lost::Protocol(ParseError::MessageEnd)),
        (b"INFO {]\r\n", Lost::Misbehavior("the server sent a malformed INFO")),
    ] {
        let (mut client, _writer, mut reader) = MockServer::start().await.connected().await;
        client.send(text).await;
        assert_eq!(wait_closed(&mut reader).await, expected);
        assert!(client.is_closed_within(SOON).await);
    }
}

#[tokio::test]
async fn an_info_update_takes_effect() {
    let (mut client, writer, mut reader) = MockServer::start().await.connected().await;
    let payload = Bytes::from(vec![0; 2000]);
    writer.publish(&publish(&payload)).await.unwrap();
    client.send("INFO {\"server_id\":\"N1\",\"max_payload\":1000,\"ldm\":true}\r\n").await;
    let Incoming::Info(info) = next(&mut reader).await else { panic!("an INFO") };
    assert!(info.lame_duck && writer.info().lame_duck);
    let refused = writer.publish(&publish(&payload)).await;
    assert_eq!(refused, Err(WriteError::TooLarge { len: 2000, max: 1000 }));
    client.expect("PUB s 2000\r\n").await;
}

#[tokio::test]
async fn a_ping_gets_a_pong_while_the_owner_does_not_read() {
    let (mut client, _writer, _reader) = MockServer::start().await.connected().await;
    client.send("MSG a 1 1\r\n1\r\nPING\r\n").await;
    client.expect("PONG\r\n").await;
}

#[tokio::test]
async fn a_ping_flood_closes_the_connection() {
    let (mut client, _writer, mut reader) = MockServer::start().await.connected().await;
    let flood = "PING\r\n".repeat(100_000);
    let flooding = async { while client.try_send(flood.as_bytes()).await.is_ok() {} };
    let (_, lost) = tokio::join!(flooding, wait_closed(&mut reader));
    let expected = matches!(lost, Lost::Misbehavior(_) | Lost::WriteTimeout);
    assert!(expected, "{lost}");
}

#[tokio::test]
async fn an_idle_server_is_pinged_and_then_times_out() {
    let (mut client, writer, mut reader) = MockServer::start().await.connected().await;
    let start = Instant::now();
    client.expect("PING\r\n").await;
    client.send("PONG\r\n").await;
    client.expect("PING\r\n").await;
    assert_eq!(wait_closed(&mut reader).await, Lost::ReadTimeout);
    let took = start.elapsed();
    let expected = KEEPALIVE * 3;
    assert!(took > expected - Duration::from_secs(1) && took < expected + Duration::from_secs(3), "{took:?}");
    assert!(writer.lost().is_cancelled());
}

#[tokio::test]
async fn a_blocked_write_times_out() {
    let (mut client, writer, mut reader) = MockServer::start().await.connected().await;
    let payload = Bytes::from(vec![0; 1024 * 1024]);
    let start = Instant::now();
    let publishing = async {
        loop {
            if let Err(error) = writer.publish(&publish(&payload)).await {
                return error;
            }
        }
    };
    // The server keeps sending, so only the write times out.
    let sending = async {
        while client.try_send(b"+OK\r\n").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let publishing = tokio::time::timeout(SOON, publishing);
    let (error, lost, ()) = tokio::join!(publishing, wait_closed(&mut reader), sending);
    assert_eq!((error.expect("in time"), lost), (WriteError::Lost(Lost::WriteTimeout), Lost::WriteTimeout));
    assert!(start.elapsed() > WRITE_DEADLINE - Duration::from_secs(1));
}

#[tokio::test]
async fn a_slow_owner_applies_backpressure() {
    let (mut client, _writer, mut reader) = MockServer::start().await.connected().await;
    let frame = [b"MSG a 1 100000\r\n", &vec![b'x'; 100_000][..], b"\r\n"].concat();
    // Sends more than the read-ahead budget and the socket buffers hold.
    let mut sent = 0;
    while tokio::time::timeout(Duration::from_secs(1), client.try_send(&frame)).await.is_ok() {
        sent += 1;
        assert!(sent < 1000, "100 MB have been read ahead");
    }
    // The last message is truncated, but all earlier ones arrive.
    for _ in 0..sent {
        assert_eq!(message(&mut reader).await.payload().len(), 100_000);
    }
}

#[tokio::test]
async fn dropping_the_read_half_closes_the_connection() {
    let (mut client, writer, reader) = MockServer::start().await.connected().await;
    drop(reader);
    assert!(client.is_closed_within(SOON).await);
    assert_eq!(writer.close_reason(), Some(Lost::ClosedLocally));
    assert_eq!(writer.round_trip().await, Err(Lost::ClosedLocally));
}
