//! What JetStream says over a connection, as far as the hot paths need it: asking for messages of a consumer, telling
//! them from the server's own words, acknowledging, and reading what became of a message that was sent.

use std::borrow::Cow;
use std::time::Duration;

use rhio_core::codec::decimal;
use rhio_core::settings::nats::Nats;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::connection::protocol::parse::Message;
use crate::connection::protocol::{headers, reply};
use crate::fault::DUPLICATE_IN_FLIGHT;

pub mod batch;
mod message;
#[cfg(test)]
mod tests;
mod trace;

pub use crate::connection::protocol::reply::inbox; // alias
pub(crate) use crate::connection::protocol::reply::is_nobody; // alias
pub use crate::connection::protocol::reply::mark; // alias
pub(super) use message::parse_time;
pub use message::{GetRequest, LastRequest, Single, subject_of_direct};
pub use trace::{Reached, Trace};

/// What an acknowledgement of a message says.
pub const ACK: &[u8] = b"+ACK";
/// No stream has given this number, so a message that expects it is refused, and the refusal says which one it has.
/// `Nmqtt-Pub` keeps the message from MQTT subscribers with QoS 1 or 2.
pub(crate) const QUESTION: &[u8] =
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

    /// The API of a domain, or of the server that a connection leads to.
    pub fn of(domain: Option<&str>) -> Self {
        Self { prefix: domain.map_or_else(|| "$JS.API".into(), |domain| format!("$JS.{domain}.API")) }
    }

    /// Where to ask for messages of a pull consumer, with a [`PullRequest`].
    pub fn next(&self, stream: &str, consumer: &str) -> String {
        format!("{}.CONSUMER.MSG.NEXT.{stream}.{consumer}", self.prefix)
    }

    /// Where to remove a consumer.
    pub fn delete(&self, stream: &str, consumer: &str) -> String {
        format!("{}.CONSUMER.DELETE.{stream}.{consumer}", self.prefix)
    }

    /// Where to ask for one stored message, with a [`GetRequest`].
    pub fn get(&self, stream: &str) -> String {
        format!("{}.STREAM.MSG.GET.{stream}", self.prefix)
    }

    /// The same at a stream that allows direct reads, with the same [`GetRequest`].
    pub fn direct_get(&self, stream: &str) -> String {
        format!("{}.DIRECT.GET.{stream}", self.prefix)
    }

    /// Any other: `STREAM.INFO.S`, say.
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

/// Asks a pull consumer for messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct PullRequest {
    /// So many at most.
    pub batch: u32,
    /// So many bytes at most; 0 for any number. A message that is larger ends the request with status 409.
    #[serde(skip_serializing_if = "is_zero")]
    pub max_bytes: usize,
    /// So long at most; the server says when it is over.
    #[serde(serialize_with = "nanoseconds")]
    pub expires: Duration,
    /// So often the server says that it is there while it has nothing. At most half of `expires`.
    #[serde(serialize_with = "nanoseconds")]
    pub idle_heartbeat: Duration,
}

impl PullRequest {
    /// As the server takes it.
    pub fn json(&self) -> Vec<u8> {
        // A struct of numbers can always be written as JSON.
        serde_json::to_vec(self).unwrap_or_default()
    }
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

fn nanoseconds<S: serde::Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
}

/// What comes to the inbox of a pull request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pulled<'a> {
    /// A message of the stream, delivered for the time that it says. Whatever its headers say is the publisher's word.
    Delivered(Delivery<'a>),
    /// The server's own word about the request.
    Status(Pull<'a>),
    /// A message of a stream whose reply subject does not say which one it is.
    Unreadable,
    /// None of these. Anybody may send to an inbox.
    Stray,
}

/// What the server says about a pull request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pull<'a> {
    /// 100: it is there, and has nothing.
    Heartbeat,
    /// 404, 408, or 409 for a batch that is complete: the request is over in the normal way.
    Over(Left),
    /// 409: the request is over because the next message does not fit into what is left of its bytes. If it got none,
    /// it never will.
    Full(Left),
    /// 503: nobody knows the consumer.
    NoConsumer,
    /// Anything else, mostly 409: the consumer is gone or refuses the request.
    Failed {
        /// The status.
        code: u16,
        /// The server's own words.
        text: &'a [u8],
    },
}

/// What a pull request that is over still stood for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Left {
    /// Messages that were asked for and not delivered.
    pub messages: u64,
    /// Bytes that were.
    pub bytes: u64,
}

impl Left {
    fn read(block: &[u8]) -> Self {
        let left = |name| headers::get(block, name).and_then(decimal).unwrap_or_default();
        Self { messages: left("Nats-Pending-Messages"), bytes: left("Nats-Pending-Bytes") }
    }
}

impl<'a> Pulled<'a> {
    /// Tells what a message is that came for `inbox`, which this consumer was asked to send to, by where it came: a
    /// delivery says where to acknowledge it, the server's own word has no such place and is addressed to the inbox
    /// itself, or to `<inbox>.<mark>`.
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
        let block = message.headers();
        headers::status(block).map_or(Self::Stray, |status| Self::Status(Pull::read(status, block)))
    }
}

impl<'a> Pull<'a> {
    fn read(status: headers::Status<'a>, block: &[u8]) -> Self {
        // "Leadership Change", "Consumer Deleted" and the like come with 409 too: why the request is over matters then.
        let says = |text: &str| status.text.eq_ignore_ascii_case(text.as_bytes());
        match status.code {
            100 => Self::Heartbeat,
            404 | 408 => Self::Over(Left::read(block)),
            409 if says("Batch Completed") => Self::Over(Left::read(block)),
            409 if says("Message Size Exceeds MaxBytes") => Self::Full(Left::read(block)),
            503 => Self::NoConsumer,
            code => Self::Failed { code, text: status.text },
        }
    }
}

/// What the subject says on which a delivered message is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery<'a> {
    /// The stream.
    pub stream: &'a [u8],
    /// The consumer.
    pub consumer: &'a [u8],
    /// How often this message has been delivered, this time included.
    pub times: u64,
    /// The message's number in the stream.
    pub stream_seq: u64,
    /// The delivery's number at the consumer, from 1.
    pub consumer_seq: u64,
    /// When the message was stored, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// Messages that wait behind it.
    pub pending: u64,
}

impl<'a> Delivery<'a> {
    /// Reads `$JS.ACK.<stream>.<consumer>.<times>.<stream seq>.<consumer seq>.<time>.<pending>`, or the newer form with
    /// the domain and a hash of the account in front of the stream, and perhaps more at the end.
    pub fn read(reply: &'a [u8]) -> Option<Self> {
        let rest = reply.strip_prefix(b"$JS.ACK.")?;
        let mut words: [&[u8]; 9] = [&[]; 9];
        let mut count = 0;
        for word in rest.split(|byte| *byte == b'.') {
            if let Some(place) = words.get_mut(count) {
                *place = word;
            }
            count += 1;
        }
        let words = match count {
            7 => words.get(..7)?,
            9.. => words.get(2..)?,
            _ => return None,
        };
        let [stream, consumer, times, stream_seq, consumer_seq, time, pending] = words.try_into().ok()?;
        Some(Self {
            stream,
            consumer,
            times: decimal(times)?,
            stream_seq: decimal(stream_seq)?,
            consumer_seq: decimal(consumer_seq)?,
            time: decimal(time)?,
            pending: decimal(pending)?,
        })
    }
}

/// That a stream has stored a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PubAck<'a> {
    /// Which stream.
    pub stream: Cow<'a, str>,
    /// Under which number.
    pub seq: u64,
    /// It had been stored before, under this number.
    pub duplicate: bool,
}

/// Why the answer to a message or a question is not what was asked for.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AnswerError {
    /// Nobody listens: no stream captures the subject, or JetStream is not there.
    #[error("no responders: no stream captures the subject, or JetStream is unavailable")]
    Nobody,
    /// JetStream says no.
    #[error("{description}")]
    Server {
        /// As in HTTP.
        code: u16,
        /// JetStream's own number for it.
        err_code: u32,
        /// Its own words.
        description: String,
    },
    /// It is no answer of JetStream's.
    #[error("malformed JetStream response")]
    Unreadable,
}

#[derive(Deserialize)]
struct Answer<'a> {
    #[serde(default, borrow)]
    stream: Cow<'a, str>,
    #[serde(default, borrow)]
    domain: Cow<'a, str>,
    #[serde(default)]
    seq: u64,
    #[serde(default)]
    duplicate: bool,
    error: Option<ErrorBody>,
}

#[derive(Deserialize)]
struct ErrorBody {
    #[serde(default)]
    code: u16,
    #[serde(default)]
    err_code: u32,
    #[serde(default)]
    description: String,
}

impl From<ErrorBody> for AnswerError {
    fn from(error: ErrorBody) -> Self {
        Self::Server { code: error.code, err_code: error.err_code, description: error.description }
    }
}

impl<'a> PubAck<'a> {
    /// Reads the answer to a message that was sent.
    ///
    /// # Errors
    /// When it was not stored.
    pub fn read(message: &'a Message) -> Result<Self, AnswerError> {
        check_listened(message)?;
        let answer: Answer<'_> = serde_json::from_slice(message.payload()).map_err(|_| AnswerError::Unreadable)?;
        match answer.error {
            Some(error) => Err(error.into()),
            None if answer.stream.is_empty() || answer.seq == 0 => Err(AnswerError::Unreadable),
            None => Ok(Self { stream: answer.stream, seq: answer.seq, duplicate: answer.duplicate }),
        }
    }
}

/// A reply to a published message, where others than one stream may reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PubReply<'a> {
    /// A stream has stored it.
    Stored {
        /// Which stream.
        stream: Cow<'a, str>,
        /// Its JetStream domain; empty for none.
        domain: Cow<'a, str>,
        /// Under which number.
        seq: u64,
    },
    /// A stream has refused it. It does not name its domain then.
    Refused {
        /// Which stream.
        stream: Cow<'a, str>,
        /// Why.
        error: AnswerError,
    },
    /// The server has found no stream and no subscriber for it.
    Nobody,
    /// An app's reply.
    Other,
}

impl<'a> PubReply<'a> {
    /// Reads one.
    pub fn read(message: &'a Message) -> Self {
        if reply::is_nobody(message) {
            return Self::Nobody;
        }
        match serde_json::from_slice::<Answer<'_>>(message.payload()) {
            Ok(Answer { stream, .. }) if stream.is_empty() => Self::Other,
            Ok(Answer { stream, error: Some(error), .. }) => Self::Refused { stream, error: error.into() },
            Ok(Answer { stream, domain, seq: seq @ 1.., .. }) => Self::Stored { stream, domain, seq },
            // NATS 2.10 has no error for this.
            Ok(Answer { stream, duplicate: true, .. }) => {
                let description = "duplicate message id is in process".to_owned();
                let error = AnswerError::Server { code: 409, err_code: DUPLICATE_IN_FLIGHT as u32, description };
                Self::Refused { stream, error }
            }
            Ok(_) | Err(_) => Self::Other,
        }
    }
}

/// Reads the response to an API request.
pub(super) fn read<T: DeserializeOwned>(response: &Message) -> Result<T, AnswerError> {
    check_listened(response)?;
    parse(response.payload())
}

/// Parses the payload of a response, which is either an error or a `T`.
pub(super) fn parse<T: DeserializeOwned>(payload: &[u8]) -> Result<T, AnswerError> {
    #[derive(Deserialize)]
    struct Failure {
        error: ErrorBody,
    }
    match serde_json::from_slice(payload) {
        Ok(Failure { error }) => Err(error.into()),
        Err(_) => serde_json::from_slice(payload).map_err(|_| AnswerError::Unreadable),
    }
}

fn check_listened(message: &Message) -> Result<(), AnswerError> {
    if reply::is_nobody(message) { Err(AnswerError::Nobody) } else { Ok(()) }
}
