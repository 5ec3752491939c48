//! Encodes the operations that a NATS client sends.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use rhio_core::codec::put_decimal;
use rhio_core::secret::Secret;
use serde::Serialize;
use thiserror::Error;

use super::Dialect;

/// Payloads of at least this many bytes are sent without a copy.
const ZERO_COPY_THRESHOLD: usize = 64 * 1024;
/// A buffer with a larger capacity is freed when it is cleared, in bytes.
const MAX_IDLE_CAPACITY: usize = 1024 * 1024;

/// Why an operation cannot be encoded. Nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum EncodeError {
    /// The subject is empty or contains whitespace, so the server would misparse the line.
    #[error("invalid subject: it is empty or contains whitespace")]
    Subject,
}

/// The JSON of `CONNECT`.
#[derive(Debug, Serialize)]
pub struct ClientInfo<'a> {
    /// Requests `+OK` after every operation.
    pub verbose: bool,
    /// Requests strict checks of subjects.
    pub pedantic: bool,
    pub tls_required: bool,
    /// The name in the server's monitoring.
    pub name: &'a str,
    /// A leaf node port refuses a connection that has one.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub lang: &'a str,
    pub version: &'a str,
    /// 1: the client accepts `INFO` updates.
    pub protocol: u8,
    /// Whether the connection receives its own messages.
    pub echo: bool,
    pub headers: bool,
    /// Requests status 503 for a request without subscribers.
    pub no_responders: bool,
    #[serde(flatten)]
    pub login: Login,
}

/// The credentials in `CONNECT`. `Debug` hides the secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Login {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "exposed")]
    pub(crate) pass: Option<Secret>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "exposed")]
    pub(crate) auth_token: Option<Secret>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) nkey: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "exposed")]
    pub(crate) jwt: Option<Secret>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "exposed")]
    pub(crate) sig: Option<Secret>,
}

fn exposed<S: serde::Serializer>(secret: &Option<Secret>, serializer: S) -> Result<S::Ok, S::Error> {
    secret.as_ref().map(Secret::expose).serialize(serializer)
}

#[derive(Clone, Copy, Debug)]
pub struct Publish<'a> {
    pub subject: &'a [u8],
    pub reply: Option<&'a [u8]>,
    /// The header block, from `NATS/1.0` to its empty line, in any number of pieces. Empty if there are no headers.
    pub headers: &'a [&'a [u8]],
    pub payload: &'a Bytes,
}

impl<'a> Publish<'a> {
    pub fn new(subject: &'a str, payload: &'a Bytes) -> Self {
        Self { subject: subject.as_bytes(), reply: None, headers: &[], payload }
    }

    pub fn reply_to(self, reply: &'a str) -> Self {
        Self { reply: Some(reply.as_bytes()), ..self }
    }

    /// The bytes that count against `max_payload`.
    pub fn size(&self) -> usize {
        self.header_len() + self.payload.len()
    }

    fn header_len(&self) -> usize {
        self.headers.iter().map(|piece| piece.len()).sum()
    }
}

#[derive(Debug, Default)]
pub struct WriteBuffer {
    segments: VecDeque<Bytes>,
    tail: BytesMut,
    len: usize,
}

impl WriteBuffer {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The buffered bytes, in order.
    pub fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        self.segments.iter().map(|segment| &**segment).chain(Some(&*self.tail).filter(|tail| !tail.is_empty()))
    }

    /// The bytes that are allocated for copies.
    pub fn capacity(&self) -> usize {
        self.tail.capacity()
    }

    pub fn clear(&mut self) {
        self.segments.clear();
        self.len = 0;
        if self.tail.capacity() > MAX_IDLE_CAPACITY { self.tail = BytesMut::new() } else { self.tail.clear() }
    }

    pub fn connect(&mut self, client: &ClientInfo<'_>) {
        // Strings and flags always serialize.
        let json = serde_json::to_vec(client).unwrap_or_default();
        self.put(b"CONNECT ");
        self.put(&json);
        self.put(b"\r\n");
    }

    pub fn ping(&mut self) {
        self.put(b"PING\r\n");
    }

    pub fn pong(&mut self) {
        self.put(b"PONG\r\n");
    }

    /// `SUB`, in a queue group if one is given.
    pub fn subscribe(&mut self, subject: &[u8], group: Option<&[u8]>, sid: u64) -> Result<(), EncodeError> {
        check_subject(subject)?;
        group.map_or(Ok(()), check_subject)?;
        self.put(b"SUB ");
        for name in std::iter::once(subject).chain(group) {
            self.put(name);
            self.put(b" ");
        }
        self.number(sid);
        self.put(b"\r\n");
        Ok(())
    }

    pub fn unsubscribe(&mut self, sid: u64) {
        self.put(b"UNSUB ");
        self.number(sid);
        self.put(b"\r\n");
    }

    /// Tests `max_control_line` with a no-op that has `len` bytes after its verb: `UNSUB` of the unused id 0.
    pub fn noop_line(&mut self, len: usize) {
        self.put(b"UNSUB ");
        self.put(&b"0".repeat(len));
        self.put(b"\r\n");
    }

    /// A leaf node's `LS+`.
    pub fn add_interest(&mut self, subject: &[u8]) -> Result<(), EncodeError> {
        self.interest(b"LS+ ", subject)
    }

    pub fn remove_interest(&mut self, subject: &[u8]) -> Result<(), EncodeError> {
        self.interest(b"LS- ", subject)
    }

    fn interest(&mut self, verb: &[u8], subject: &[u8]) -> Result<(), EncodeError> {
        check_subject(subject)?;
        [verb, subject, b"\r\n"].into_iter().for_each(|piece| self.put(piece));
        Ok(())
    }

    pub fn publish(&mut self, message: &Publish<'_>) -> Result<(), EncodeError> {
        self.publish_as(Dialect::Client, message)
    }

    pub fn publish_as(&mut self, dialect: Dialect, message: &Publish<'_>) -> Result<(), EncodeError> {
        check_subject(message.subject)?;
        message.reply.map_or(Ok(()), check_subject)?;
        let header_len = message.header_len();
        self.put(match (dialect, header_len) {
            (Dialect::Client, 0) => b"PUB ",
            (Dialect::Client, _) => b"HPUB ",
            (Dialect::Leaf, 0) => b"LMSG ",
            (Dialect::Leaf, _) => b"HMSG ",
        });
        self.put(message.subject);
        self.put(b" ");
        if let Some(reply) = message.reply {
            self.put(reply);
            self.put(b" ");
        }
        if header_len > 0 {
            self.number(header_len as u64);
            self.put(b" ");
        }
        self.number(message.size() as u64);
        self.put(b"\r\n");
        message.headers.iter().for_each(|piece| self.put(piece));
        if message.payload.len() >= ZERO_COPY_THRESHOLD {
            self.segments.extend([self.tail.split().freeze(), message.payload.clone()]);
            self.len += message.payload.len();
        } else {
            self.put(message.payload);
        }
        self.put(b"\r\n");
        Ok(())
    }

    fn put(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
        self.len += bytes.len();
    }

    fn number(&mut self, number: u64) {
        let before = self.tail.len();
        put_decimal(&mut self.tail, number);
        self.len += self.tail.len() - before;
    }
}

pub(crate) fn check_subject(subject: &[u8]) -> Result<(), EncodeError> {
    let blank = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
    if subject.is_empty() || subject.iter().any(blank) { Err(EncodeError::Subject) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(encode: impl FnOnce(&mut WriteBuffer)) -> Vec<u8> {
        let mut buffer = WriteBuffer::default();
        encode(&mut buffer);
        let bytes = buffer.chunks().collect::<Vec<_>>().concat();
        assert_eq!(buffer.len(), bytes.len());
        bytes
    }

    #[test]
    fn every_operation_is_encoded() {
        let payload = Bytes::from_static(b"hello");
        let plain = Publish { subject: b"s.\xFF", reply: None, headers: &[], payload: &payload };
        let request = Publish { reply: Some(b"_INBOX.1"), ..plain };
        let headers: [&[u8]; 2] = [b"NATS/1.0\r\n", b"A: 1\r\n\r\n"];
        let with_headers = Publish { headers: &headers, ..request };
        let bytes = written(|out| {
            out.ping();
            out.pong();
            out.subscribe(b"a.>", None, 17).unwrap();
            out.unsubscribe(17);
            out.unsubscribe(u64::MAX);
            out.publish(&plain).unwrap();
            out.publish(&request).unwrap();
            out.publish(&with_headers).unwrap();
        });
        let expected = b"PING\r\nPONG\r\nSUB a.> 17\r\nUNSUB 17\r\nUNSUB 18446744073709551615\r\n\
            PUB s.\xFF 5\r\nhello\r\nPUB s.\xFF _INBOX.1 5\r\nhello\r\n\
            HPUB s.\xFF _INBOX.1 18 23\r\nNATS/1.0\r\nA: 1\r\n\r\nhello\r\n";
        assert_eq!(bytes, expected);
    }

    #[test]
    fn a_large_payload_is_sent_in_order_without_a_copy() {
        let large = Bytes::from(vec![7; ZERO_COPY_THRESHOLD]);
        let small = Bytes::from_static(b"x");
        let mut buffer = WriteBuffer::default();
        for payload in [&small, &large, &small] {
            buffer.publish(&Publish { subject: b"s", reply: None, headers: &[], payload }).unwrap();
        }
        assert!(buffer.chunks().any(|piece| piece.as_ptr() == large.as_ptr()));
        let expected = [&b"PUB s 1\r\nx\r\nPUB s 65536\r\n"[..], &large, b"\r\nPUB s 1\r\nx\r\n"].concat();
        assert_eq!(buffer.chunks().collect::<Vec<_>>().concat(), expected);
        buffer.clear();
        assert!(buffer.is_empty() && buffer.chunks().next().is_none());
    }

    #[test]
    fn an_invalid_subject_is_rejected_and_writes_nothing() {
        let payload = Bytes::new();
        for bad in [&b""[..], b"a b", b"a\tb", b"a\r\nPUB x 0", b"a\n"] {
            let message = Publish { subject: bad, reply: None, headers: &[], payload: &payload };
            let reply = Publish { subject: b"s", reply: Some(bad), headers: &[], payload: &payload };
            let bytes = written(|out| {
                assert_eq!(out.publish(&message), Err(EncodeError::Subject));
                assert_eq!(out.publish(&reply), Err(EncodeError::Subject));
                assert_eq!(out.subscribe(bad, None, 1), Err(EncodeError::Subject));
            });
            assert!(bytes.is_empty());
        }
    }

    #[test]
    fn secrets_appear_only_on_the_wire() {
        let login = Login { user: Some("me".into()), pass: Some(Secret::new("geheim")), ..Login::default() };
        let client = ClientInfo {
            verbose: false,
            pedantic: false,
            tls_required: false,
            name: "rhio",
            lang: "rust",
            version: "1",
            protocol: 1,
            echo: true,
            headers: true,
            no_responders: true,
            login,
        };
        assert!(!format!("{client:?}").contains("geheim"));
        let text = String::from_utf8(written(|out| out.connect(&client))).unwrap();
        assert!(text.starts_with("CONNECT {\"verbose\":false,\"pedantic\":false,"), "{text}");
        assert!(text.ends_with("\"user\":\"me\",\"pass\":\"geheim\"}\r\n"), "{text}");
    }
}
