//! Requests for one stored message, and their responses: JSON from the leader, or the message itself by direct get.

#![expect(clippy::indexing_slicing, reason = "the indexes are search results")]

use std::borrow::Cow;
use std::time::UNIX_EPOCH;

use data_encoding::BASE64;
use rhio_core::codec::decimal;
use serde::{Deserialize, Serialize, Serializer};

use super::{ResponseError, check_responders};
use crate::api_error::{ApiError, ErrorCode};
use crate::connection::protocol::headers::{self, CRLF, VERSION};
use crate::connection::protocol::parse::Message;

/// Requests a stored message by sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct GetRequest<'a> {
    /// With a filter, the first match at or after this sequence.
    pub seq: u64,
    #[serde(rename = "next_by_subj", skip_serializing_if = "Option::is_none")]
    pub filter: Option<&'a str>,
}

/// Requests the last stored message under a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct LastRequest<'a> {
    #[serde(rename = "last_by_subj")]
    pub filter: &'a str,
}

/// Selects one stored message.
#[derive(Clone, Copy, Debug)]
pub enum Lookup<'a> {
    Sequence(u64),
    /// The last one on a subject.
    Last(&'a str),
    /// The first one on a subject, at or after a sequence.
    Next(&'a str, u64),
}

impl Serialize for Lookup<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match *self {
            Self::Sequence(seq) => GetRequest { seq, filter: None }.serialize(serializer),
            Self::Last(filter) => LastRequest { filter }.serialize(serializer),
            Self::Next(filter, from) => GetRequest { seq: from.max(1), filter: Some(filter) }.serialize(serializer),
        }
    }
}

impl<'a> From<GetRequest<'a>> for Lookup<'a> {
    fn from(request: GetRequest<'a>) -> Self {
        request.filter.map_or(Self::Sequence(request.seq), |filter| Self::Next(filter, request.seq))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMessage {
    pub seq: u64,
    /// When it was stored, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// `Err` if the subject is not UTF-8, which JSON cannot hold. It then has U+FFFD in place of each invalid byte.
    pub subject: Result<Vec<u8>, String>,
    /// The header block as it was published; empty if there is none.
    pub headers: Vec<u8>,
    pub payload: Vec<u8>,
}

#[derive(Deserialize)]
struct GetResponse<'a> {
    #[serde(borrow)]
    message: Option<GetMessage<'a>>,
    error: Option<ApiError>,
}

#[derive(Deserialize)]
struct GetMessage<'a> {
    subject: String,
    seq: u64,
    #[serde(default, borrow)]
    hdrs: Cow<'a, str>,
    #[serde(default, borrow)]
    data: Cow<'a, str>,
    time: String,
}

impl StoredMessage {
    /// Parses a response from [`Api::get`](super::Api::get); `None` if there is no such message.
    pub fn read(message: &Message) -> Result<Option<Self>, ResponseError> {
        check_responders(message)?;
        Self::parse(message.payload())
    }

    /// The same from the response's payload.
    pub(crate) fn parse(payload: &[u8]) -> Result<Option<Self>, ResponseError> {
        let response: GetResponse<'_> = serde_json::from_slice(payload).map_err(|_| ResponseError::Unreadable)?;
        match (response.message, response.error) {
            (_, Some(error)) if error.error_code() == ErrorCode::NO_MESSAGE_FOUND => Ok(None),
            (_, Some(error)) => Err(error.into()),
            (None, None) => Err(ResponseError::Unreadable),
            (Some(found), None) => {
                let decode = |text: &str| BASE64.decode(text.as_bytes()).map_err(|_| ResponseError::Unreadable);
                let exact = !found.subject.contains(char::REPLACEMENT_CHARACTER);
                Ok(Some(Self {
                    seq: found.seq,
                    time: parse_time(&found.time).ok_or(ResponseError::Unreadable)?,
                    subject: if exact { Ok(found.subject.into_bytes()) } else { Err(found.subject) },
                    headers: decode(&found.hdrs)?,
                    payload: decode(&found.data)?,
                }))
            }
        }
    }

    /// Parses a response from [`Api::direct_get`](super::Api::direct_get); `None` if there is no such message. The
    /// server sends the message itself, with four headers of its own appended.
    pub fn read_direct(message: &Message) -> Result<Option<Self>, ResponseError> {
        let block = message.headers();
        let Some((sent, [_, subject, seq, time])) = split_added(block) else {
            check_responders(message)?;
            return match headers::status(block) {
                Some(status) if status.code == 404 => Ok(None),
                Some(status) => {
                    let description = String::from_utf8_lossy(status.text).into_owned();
                    Err(ResponseError::Server { code: status.code, err_code: 0, description })
                }
                None => Err(ResponseError::Unreadable),
            };
        };
        let time = std::str::from_utf8(time).ok().and_then(parse_time);
        // A block without headers is the same as none.
        let headers = if sent == VERSION { Vec::new() } else { [sent, CRLF, CRLF].concat() };
        Ok(Some(Self {
            seq: decimal(seq).ok_or(ResponseError::Unreadable)?,
            time: time.ok_or(ResponseError::Unreadable)?,
            subject: Ok(subject.to_vec()),
            headers,
            payload: message.payload().to_vec(),
        }))
    }
}

/// Whether a direct get's response has a message of this stream. A mirror with `mirror_direct` responds for its source too, and
/// may hold other messages.
pub fn is_direct_from(response: &Message, stream: &str) -> bool {
    split_added(response.headers()).is_some_and(|(_, [name, ..])| name == stream.as_bytes())
}

/// The subject in a direct get's response, if it is for this sequence. The server appends its headers after cutting the
/// last two bytes off the stored block, whatever they are. So for a malformed block, the rest of the response is not
/// exact.
pub fn subject_of_direct(response: &Message, seq: u64) -> Option<Vec<u8>> {
    let block = response.headers().strip_suffix(b"\r\n\r\n")?;
    let value = |name: &[u8]| {
        let start = memchr::memmem::rfind(block, name)? + name.len();
        let end = memchr::memmem::find(&block[start..], CRLF).map_or(block.len(), |len| start + len);
        Some(block[start..end].trim_ascii())
    };
    let is_this = value(b"Nats-Sequence:").and_then(decimal) == Some(seq);
    value(b"Nats-Subject:").filter(|_| is_this).map(<[u8]>::to_vec)
}

/// Splits a block into the published part, without its terminator, and the values of the server's appended headers.
fn split_added(block: &[u8]) -> Option<(&[u8], [&[u8]; 4])> {
    const NAMES: [&[u8]; 4] = [b"Nats-Stream", b"Nats-Subject", b"Nats-Sequence", b"Nats-Time-Stamp"];
    let mut rest = block.strip_suffix(b"\r\n\r\n")?;
    let mut values: [&[u8]; 4] = [&[]; 4];
    for (name, value) in NAMES.into_iter().zip(&mut values).rev() {
        let at = memchr::memmem::rfind(rest, CRLF)?;
        *value = rest[at + 2..].strip_prefix(name)?.strip_prefix(b":")?.trim_ascii();
        rest = &rest[..at];
    }
    Some((rest, values))
}

/// An RFC 3339 timestamp, in nanoseconds since the Unix epoch.
pub(crate) fn parse_time(text: &str) -> Option<u64> {
    rhio_dates::parse_rfc3339(text)?.duration_since(UNIX_EPOCH).ok()?.as_nanos().try_into().ok()
}
