//! JetStream's subjects and formats on raw connections: pull requests, deliveries, publish acks and errors. No IO.

use std::borrow::Cow;
use std::time::Duration;

use rhio_core::codec::decimal;
use rhio_core::settings::nats::Nats;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::api_error::ApiError;
use crate::connection::protocol::parse::Message;
use crate::connection::protocol::{headers, reply};
use crate::fault::DUPLICATE_IN_FLIGHT;

pub mod batch;
mod message;
#[cfg(test)]
mod tests;
mod trace;

pub(super) use message::parse_time;
pub use message::{GetRequest, LastRequest, Lookup, StoredMessage, is_direct_from, subject_of_direct};
pub use trace::{Trace, TracedStream};

/// The headers of a probe: a message that takes the path of a real write, but is never stored. It expects a last
/// sequence that no stream has, so every stream rejects it and reports its real one. That reply shows which streams
/// capture the subject, and that they have processed the earlier writes. `Nmqtt-Pub` keeps the message from MQTT
/// subscribers with QoS 1 or 2.
pub(crate) const PROBE_HEADERS: &[u8] =
    b"NATS/1.0\r\nNmqtt-Pub:1\r\nNats-Expected-Last-Sequence: 9223372036854775807\r\n\r\n";

/// Subjects of the JetStream API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Api {
    prefix: String,
}

impl Api {
    /// The API of the settings' domain.
    pub fn new(settings: &Nats) -> Self {
        Self::of(settings.domain.as_deref())
    }

    /// The API of a domain; `None` is that of the connected server.
    pub fn of(domain: Option<&str>) -> Self {
        Self { prefix: domain.map_or_else(|| "$JS.API".into(), |domain| format!("$JS.{domain}.API")) }
    }

    /// The subject of a [`PullRequest`].
    pub fn next(&self, stream: &str, consumer: &str) -> String {
        format!("{}.CONSUMER.MSG.NEXT.{stream}.{consumer}", self.prefix)
    }

    pub fn delete(&self, stream: &str, consumer: &str) -> String {
        format!("{}.CONSUMER.DELETE.{stream}.{consumer}", self.prefix)
    }

    /// The subject of a [`GetRequest`] or [`LastRequest`].
    pub fn get(&self, stream: &str) -> String {
        format!("{}.STREAM.MSG.GET.{stream}", self.prefix)
    }

    /// The same by direct get, which needs `allow_direct`.
    pub fn direct_get(&self, stream: &str) -> String {
        format!("{}.DIRECT.GET.{stream}", self.prefix)
    }

    /// The subject of any other request, such as `STREAM.INFO.S`.
    pub fn subject(&self, rest: &str) -> String {
        format!("{}.{rest}", self.prefix)
    }
}

/// The body of `STREAM.PURGE`.
#[derive(Serialize)]
pub(super) struct PurgeRequest<'a> {
    /// The first sequence to keep.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter: Option<&'a str>,
}

/// The response to `STREAM.NAMES`.
#[derive(Deserialize)]
pub(super) struct StreamNames {
    streams: Option<Vec<String>>,
}

impl StreamNames {
    pub fn last(self) -> Option<String> {
        self.streams?.pop()
    }
}

/// Requests messages from a pull consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct PullRequest {
    pub batch: u32,
    /// The most bytes; 0 is unlimited. A message that does not fit ends the request with status 409.
    #[serde(skip_serializing_if = "is_zero")]
    pub max_bytes: usize,
    /// When the server ends the request with status 408.
    #[serde(serialize_with = "nanoseconds")]
    pub expires: Duration,
    /// The interval of heartbeats while there are no messages. At most half of `expires`.
    #[serde(serialize_with = "nanoseconds")]
    pub idle_heartbeat: Duration,
}

impl PullRequest {
    pub fn json(&self) -> Vec<u8> {
        // Numbers always serialize.
        serde_json::to_vec(self).unwrap_or_default()
    }
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

fn nanoseconds<S: serde::Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
}

/// A message that arrives for a pull request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pulled<'a> {
    /// A message of the stream. Its headers are the publisher's, even if they look like a status.
    Delivered(Delivery<'a>),
    /// The server's status of the request.
    Status(Pull<'a>),
    /// A delivery whose reply subject cannot be parsed.
    Unreadable,
    /// Anything else. Any client may publish to an inbox.
    Stray,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pull<'a> {
    /// 100: the consumer is alive, and has no messages.
    Heartbeat,
    /// 404, 408, or 409 for a complete batch: the request has ended normally.
    Ended,
    /// 409: the next message exceeds the request's remaining bytes. If it has delivered none, the message needs a
    /// larger request.
    MaxBytesExceeded,
    /// 503: the consumer has no responders.
    NoConsumer,
    /// Any other status, mostly 409: the consumer is gone or rejects the request.
    Failed { code: u16, text: &'a [u8] },
}

impl<'a> Pulled<'a> {
    /// Classifies a message that arrived on the subscription to `inbox`. A delivery has an ack subject as its reply
    /// subject. A status has none, and is addressed to the inbox or to `<inbox>.<number>`.
    pub fn read(message: &'a Message, inbox: &[u8], stream: &[u8], consumer: &[u8]) -> Self {
        let delivery = message.reply().and_then(Delivery::read);
        if let Some(delivery) = delivery {
            let is_ours = delivery.stream == stream && delivery.consumer == consumer;
            return if is_ours { Self::Delivered(delivery) } else { Self::Stray };
        }
        // Only JetStream delivers a message to an inbox under another subject.
        if !message.subject().strip_prefix(inbox).is_some_and(|rest| matches!(rest, [] | [b'.', ..])) {
            return Self::Unreadable;
        }
        if message.reply().is_some() || !message.payload().is_empty() {
            return Self::Stray;
        }
        headers::status(message.headers()).map_or(Self::Stray, |status| Self::Status(Pull::read(status)))
    }
}

impl<'a> Pull<'a> {
    fn read(status: headers::Status<'a>) -> Self {
        // "Leadership Change" and "Consumer Deleted" also have code 409, so the description decides.
        let is_described = |text: &str| status.text.eq_ignore_ascii_case(text.as_bytes());
        match status.code {
            100 => Self::Heartbeat,
            404 | 408 => Self::Ended,
            409 if is_described("Batch Completed") => Self::Ended,
            409 if is_described("Message Size Exceeds MaxBytes") => Self::MaxBytesExceeded,
            503 => Self::NoConsumer,
            code => Self::Failed { code, text: status.text },
        }
    }
}

/// The metadata in a delivery's ack subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery<'a> {
    pub stream: &'a [u8],
    pub consumer: &'a [u8],
    /// How often the message has been delivered, including this time.
    pub count: u64,
    pub stream_seq: u64,
    /// Counts the consumer's deliveries, from 1.
    pub consumer_seq: u64,
    /// When the message was stored, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// The messages that remain after it.
    pub pending: u64,
}

impl<'a> Delivery<'a> {
    /// Parses `$JS.ACK.<stream>.<consumer>.<count>.<stream seq>.<consumer seq>.<time>.<pending>`. The newer form has
    /// the domain and an account hash before the stream, and may have further tokens at the end.
    pub fn read(reply: &'a [u8]) -> Option<Self> {
        let rest = reply.strip_prefix(b"$JS.ACK.")?;
        let mut tokens: [&[u8]; 9] = [&[]; 9];
        let mut len = 0;
        for token in rest.split(|byte| *byte == b'.') {
            if let Some(slot) = tokens.get_mut(len) {
                *slot = token;
            }
            len += 1;
        }
        let tokens = match len {
            7 => tokens.get(..7)?,
            9.. => tokens.get(2..)?,
            _ => return None,
        };
        let [stream, consumer, count, stream_seq, consumer_seq, time, pending] = tokens.try_into().ok()?;
        Some(Self {
            stream,
            consumer,
            count: decimal(count)?,
            stream_seq: decimal(stream_seq)?,
            consumer_seq: decimal(consumer_seq)?,
            time: decimal(time)?,
            pending: decimal(pending)?,
        })
    }
}

/// A stream's acknowledgement of a publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PubAck<'a> {
    pub stream: Cow<'a, str>,
    pub seq: u64,
    /// An earlier message with the same id has this sequence, and nothing was stored now.
    pub duplicate: bool,
}

/// An error response to a publish or an API request.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ResponseError {
    #[error("no responders: no stream captures the subject, or JetStream is unavailable")]
    NoResponders,
    /// JetStream rejected the request. `code` is a status as in HTTP, and `err_code` is JetStream's own.
    #[error("{description}")]
    Server { code: u16, err_code: u32, description: String },
    #[error("malformed JetStream response")]
    Unreadable,
}

#[derive(Deserialize)]
struct PubResponse<'a> {
    #[serde(default, borrow)]
    stream: Cow<'a, str>,
    #[serde(default, borrow)]
    domain: Cow<'a, str>,
    #[serde(default)]
    seq: u64,
    #[serde(default)]
    duplicate: bool,
    error: Option<ApiError>,
}

impl From<ApiError> for ResponseError {
    fn from(error: ApiError) -> Self {
        Self::Server { code: error.code, err_code: error.err_code, description: error.description }
    }
}

impl<'a> PubAck<'a> {
    /// Parses the response to a publish. Fails unless the message is stored.
    pub fn read(message: &'a Message) -> Result<Self, ResponseError> {
        check_responders(message)?;
        let response: PubResponse<'_> =
            serde_json::from_slice(message.payload()).map_err(|_| ResponseError::Unreadable)?;
        match response.error {
            Some(error) => Err(error.into()),
            None if response.stream.is_empty() || response.seq == 0 => Err(ResponseError::Unreadable),
            None => Ok(Self { stream: response.stream, seq: response.seq, duplicate: response.duplicate }),
        }
    }
}

/// A reply to a publish that several streams or applications may respond to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PubReply<'a> {
    /// A stream has stored the message.
    Stored {
        stream: Cow<'a, str>,
        /// Its JetStream domain; empty for none.
        domain: Cow<'a, str>,
        seq: u64,
    },
    /// A stream has rejected it. This reply does not name the domain.
    Rejected { stream: Cow<'a, str>, error: ResponseError },
    /// The server has found no stream and no subscriber for it.
    NoResponders,
    /// An application's reply.
    Other,
}

impl<'a> PubReply<'a> {
    pub fn read(message: &'a Message) -> Self {
        if reply::is_no_responders(message) {
            return Self::NoResponders;
        }
        match serde_json::from_slice::<PubResponse<'_>>(message.payload()) {
            Ok(PubResponse { stream, .. }) if stream.is_empty() => Self::Other,
            Ok(PubResponse { stream, error: Some(error), .. }) => Self::Rejected { stream, error: error.into() },
            Ok(PubResponse { stream, domain, seq: seq @ 1.., .. }) => Self::Stored { stream, domain, seq },
            // A duplicate with sequence 0: the stream knows the `Nats-Msg-Id`, but has not stored its message, which is
            // in flight or was rejected. NATS 2.10 replies like this; later versions send the error built here.
            Ok(PubResponse { stream, duplicate: true, .. }) => {
                let description = "duplicate message id is in process".to_owned();
                let error = ResponseError::Server { code: 409, err_code: DUPLICATE_IN_FLIGHT as u32, description };
                Self::Rejected { stream, error }
            }
            Ok(_) | Err(_) => Self::Other,
        }
    }
}

/// Reads the response to an API request.
pub(super) fn read<T: DeserializeOwned>(response: &Message) -> Result<T, ResponseError> {
    check_responders(response)?;
    parse(response.payload())
}

/// Parses the payload of a response, which is either an error or a `T`.
pub(super) fn parse<T: DeserializeOwned>(payload: &[u8]) -> Result<T, ResponseError> {
    #[derive(Deserialize)]
    struct Failure {
        error: ApiError,
    }
    match serde_json::from_slice(payload) {
        Ok(Failure { error }) => Err(error.into()),
        Err(_) => serde_json::from_slice(payload).map_err(|_| ResponseError::Unreadable),
    }
}

fn check_responders(message: &Message) -> Result<(), ResponseError> {
    if reply::is_no_responders(message) { Err(ResponseError::NoResponders) } else { Ok(()) }
}
