//! The payloads between a mirror's subscriber and its author. No IO.
//!
//! A session is one QUIC stream. The subscriber sends [`Request`]s as JSON, and the author sends [`Response`]s: a tag byte
//! and a body. Everything that can change a mirror is signed for that one session. Unknown JSON fields are ignored.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use p2panda_core::SigningKey;
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::id::PublicKey;
use rhio_core::log::record::SourceRecord;
use rhio_core::mirrors::StreamState;
use rhio_core::mirrors::span::{self, Bounds, SessionId, Span};
use rhio_core::settings::router::ConsumerPatterns;
use rhio_core::statement::{Signed, Statement, StatementError};
use rhio_core::text::plain;
use rhio_core::wire::packed::{Effort, pack_payload, unpack_payload};
use rhio_nats::consumers::ConsumerSnapshot;
use rhio_nats::mirror::stream::{Config, Description};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The longest time for which an author sends nothing in a session.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(20);
pub const MAX_REQUEST_LEN: usize = 4096;
pub const MAX_RESPONSE_LEN: usize = 1 + span::MAX_LEN;
/// The longest JSON in a statement, in bytes.
pub const MAX_JSON_LEN: usize = 4 * 1024 * 1024;
/// The most characters of a peer's error message that are shown.
const MAX_MESSAGE_LEN: usize = 1000;

const REPORT: u8 = 1;
const SPAN: u8 = 2;
const FAILURE: u8 = 3;
const HEARTBEAT: u8 = 4;
/// The bit in a tag that marks a compressed body.
const COMPRESSED: u8 = 0x80;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// The author then sends a [`Report`], and another whenever that changes.
    Open { stream: String, nonce: u128, with_consumers: bool },
    /// It then also sends spans, from the sequence after this one.
    Read { after: u64 },
    /// The subscriber has pushed the spans up to this sequence, and has space for more.
    Taken { through: u64 },
    /// A signed [`Receipt`], in hexadecimal.
    Receipt(String),
}

#[derive(Debug)]
pub enum Response {
    Report(Box<Report>),
    Span(Span),
    /// Why the session ends.
    Failure(String),
    Heartbeat,
}

/// The source stream at one moment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// How often the author had asked for receipts before that moment.
    pub round: u64,
    pub state: StreamState,
    pub config: Config,
    pub consumers: Consumers,
    pub role: Role,
}

/// What an ordinary stream is to one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    #[default]
    Active,
    /// It is active, and was promoted in place of that peer's stream.
    Promoted,
    /// It refuses producers.
    Demoted,
    /// It is demoted, and that peer is its successor.
    HandedOver,
    /// It is in a drill or an unfinished promotion, or an application has promoted it. Nothing may give way to it.
    #[serde(other)]
    Provisional,
}

impl Role {
    pub fn is_demoted(self) -> bool {
        matches!(self, Self::Demoted | Self::HandedOver)
    }
}

impl Report {
    pub fn description(&self) -> Description {
        Description { state: self.state, config: self.config.clone(), ..Description::default() }
    }
}

/// The durable consumers that the author shares with this subscriber.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Consumers {
    pub listed: Vec<ConsumerSnapshot>,
    /// The names of those without a leader.
    pub unavailable: Vec<String>,
    /// The number of those that it does not share.
    pub unshared: u64,
    /// Why they could not be listed.
    pub error: Option<String>,
}

impl Consumers {
    /// How many of the source's durable consumers the publication, or a subscription with these patterns, leaves out.
    pub fn left_out(&self, wanted: &ConsumerPatterns) -> u64 {
        self.unshared + self.listed.iter().filter(|consumer| !wanted.matches(&consumer.name)).count() as u64
    }
}

/// A subscriber's statement that its mirror has every message of a [`Report`] that the source has not removed since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    pub round: u64,
    pub created: u64,
    pub last: u64,
}

impl Receipt {
    /// Replaces this receipt by one that confirms no message and no round.
    pub fn withdrawn(self) -> Self {
        Self { round: 0, last: 0, ..self }
    }
}

/// A kind of JSON that is signed.
pub trait Signable: Serialize + DeserializeOwned {
    const CONTEXT: &'static str;
}

impl Signable for Report {
    const CONTEXT: &'static str = "rhio mirror report 1";
}

impl Signable for Receipt {
    const CONTEXT: &'static str = "rhio mirror receipt 1";
}

/// The body of a signed statement: the session, the JSON's length as u32, and the JSON.
struct Stated<T> {
    session: SessionId,
    value: T,
}

impl<T: Signable> Statement for Stated<T> {
    const CONTEXT: &'static str = T::CONTEXT;
    const MAX_LEN: usize = 32 + 4 + MAX_JSON_LEN;

    fn put(&self, out: &mut BytesMut) {
        // These types have only string keys, and so always serialize.
        let json = serde_json::to_vec(&self.value).unwrap_or_default();
        self.session.put(out);
        out.put_u32(json.len() as u32);
        out.put_slice(&json);
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let session = SessionId::read(reader)?;
        let len = reader.u32("JSON length")? as usize;
        let value = serde_json::from_slice(&reader.take(len, "JSON")?).map_err(|_| DecodeError::Invalid("JSON"))?;
        Ok(Self { session, value })
    }
}

pub fn sign<T: Signable>(key: &SigningKey, session: SessionId, value: T) -> Bytes {
    Signed::sign(key, Stated { session, value }).raw().clone()
}

pub fn verify<T: Signable + Clone>(raw: Bytes, signer: PublicKey, session: SessionId) -> Result<T, StatementError> {
    let signed = Signed::<Stated<T>>::read(raw)?;
    if signed.by() != signer || signed.statement().session != session {
        return Err(StatementError::Signature(signer));
    }
    Ok(signed.statement().value.clone())
}

/// A peer's text, made safe for logs and status.
pub fn displayable(text: &str) -> String {
    plain(text).chars().take(MAX_MESSAGE_LEN).collect()
}

impl Request {
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    pub fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        serde_json::from_slice(payload).map_err(|_| DecodeError::Invalid("mirror request"))
    }
}

/// Encodes the responses of one session.
pub struct Encoder<'a> {
    pub key: &'a SigningKey,
    pub session: SessionId,
}

impl Encoder<'_> {
    pub const HEARTBEAT: Bytes = Bytes::from_static(&[HEARTBEAT]);

    pub fn report(&self, report: Report) -> Bytes {
        [&[REPORT][..], &sign(self.key, self.session, report)].concat().into()
    }

    pub fn span(&self, bounds: Bounds, records: &[SourceRecord]) -> Bytes {
        let mut out = BytesMut::from(&[SPAN][..]);
        span::sign(self.key, self.session, bounds, records, &mut out);
        out.freeze()
    }

    pub fn failure(message: &str) -> Bytes {
        [&[FAILURE], message.as_bytes()].concat().into()
    }
}

/// An encoded response, compressed if that pays.
pub fn compress(encoded: Bytes, effort: Option<Effort>) -> Bytes {
    let Some(((tag, body), effort)) = encoded.split_first().zip(effort) else { return encoded };
    match pack_payload(body, effort) {
        Some(packed) => [&[tag | COMPRESSED][..], &packed].concat().into(),
        None => encoded,
    }
}

impl Response {
    pub fn verify(payload: Bytes, author: PublicKey, session: SessionId) -> Result<Self, StatementError> {
        let mut reader = Decoder::new(payload);
        let tag = reader.u8("tag")?;
        let body = if tag & COMPRESSED == 0 { reader.peek() } else { unpack_payload(reader.peek(), span::MAX_LEN)? };
        Ok(match tag & !COMPRESSED {
            REPORT => Self::Report(Box::new(verify(body, author, session)?)),
            SPAN => Self::Span(span::verify(body, author, session)?),
            FAILURE => Self::Failure(displayable(&String::from_utf8_lossy(&body))),
            HEARTBEAT => Self::Heartbeat,
            _ => return Err(DecodeError::Invalid("tag").into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_valid_only_from_its_author_and_in_its_session() {
        let key = SigningKey::from_bytes(&[1; 32]);
        let author = key.verifying_key().into();
        let session = SessionId::new("S", 1);
        let config = Config::from_iter([("description".to_owned(), "long ".repeat(500).into())]);
        let report = Report { round: 3, config, ..Report::default() };
        let encoded = Encoder { key: &key, session }.report(report.clone());
        let compressed = compress(encoded.clone(), Some(Effort::Little));
        assert!(compressed.len() < encoded.len());
        for payload in [encoded, compressed] {
            assert!(
                matches!(Response::verify(payload.clone(), author, session), Ok(Response::Report(it)) if *it == report)
            );
            assert!(Response::verify(payload.clone(), author, SessionId::new("S", 2)).is_err());
            assert!(
                Response::verify(payload, SigningKey::from_bytes(&[2; 32]).verifying_key().into(), session).is_err()
            );
        }
    }

    #[test]
    fn a_request_keeps_its_whole_nonce() {
        let open = Request::Open { stream: "S".to_owned(), nonce: u128::MAX, with_consumers: true };
        assert!(matches!(Request::decode(&open.encode()), Ok(Request::Open { nonce: u128::MAX, .. })));
    }
}
