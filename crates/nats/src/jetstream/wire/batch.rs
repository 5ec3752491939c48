//! Fast ingest (ADR-50) in gap mode `fail`: the server ends a batch at the first message that is missing or rejected.
//!
//! A message's reply subject carries its position: `<inbox>.<batch id>.<ack interval>.fail.<number>.<operation>.$FI`.

use std::borrow::Cow;

use rhio_core::codec::{decimal, put_decimal};
use serde::Deserialize;

use super::ResponseError;
use crate::api_error::ApiError;
use crate::connection::protocol::parse::Message;
use crate::connection::protocol::reply::is_no_responders;

/// The subscription for the replies to all batches of an inbox.
pub fn replies(inbox: &str) -> String {
    format!("{inbox}.*.*.fail.*.*.$FI")
}

#[derive(Debug)]
pub struct ReplySubjects {
    subject: Vec<u8>,
    prefix_len: usize,
    len: usize,
}

impl ReplySubjects {
    /// `id` must be unique among the stream's batches. `len` is the number of messages.
    pub fn new(inbox: &str, id: u64, len: usize) -> Self {
        // The server allows at most 500 messages per flow ack.
        let subject = format!("{inbox}.{id}.500.fail.").into_bytes();
        Self { prefix_len: subject.len(), subject, len }
    }

    /// The reply subject of a message. The last one commits the batch.
    pub fn of(&mut self, index: usize) -> &[u8] {
        self.subject.truncate(self.prefix_len);
        put_decimal(&mut self.subject, index as u64 + 1);
        // The operation is 0 to start the batch, 1 to append to it, and 2 to append and commit.
        self.subject.extend_from_slice(match index {
            _ if index + 1 == self.len => b".2.$FI",
            0 => b".0.$FI",
            _ => b".1.$FI",
        });
        &self.subject
    }
}

/// The batch id and the message's index in a reply subject.
pub fn parse_reply_subject(subject: &[u8]) -> Option<(u64, usize)> {
    let mut tokens = subject.rsplit(|byte| *byte == b'.');
    let index = usize::try_from(decimal(tokens.nth(2)?)?).ok()?.checked_sub(1)?;
    Some((decimal(tokens.nth(2)?)?, index))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchReply<'a> {
    /// A stream has stored this many messages so far. A new leader sends one too.
    Flow(usize),
    Ended {
        stream: Cow<'a, str>,
        /// Its JetStream domain; empty for none.
        domain: Cow<'a, str>,
        /// How many messages it has stored, or skipped as duplicates.
        count: usize,
        /// The sequence of the last one that it has stored; 0 for none.
        seq: u64,
    },
    /// The message was not stored.
    Rejected {
        /// The stream; empty if the reply names none.
        stream: Cow<'a, str>,
        error: ResponseError,
    },
    /// An application's reply, or a gap notice, which precedes [`Self::Ended`].
    Other,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Body<'a> {
    #[serde(borrow, rename = "type")]
    kind: Cow<'a, str>,
    #[serde(borrow)]
    stream: Cow<'a, str>,
    #[serde(borrow)]
    domain: Cow<'a, str>,
    seq: u64,
    msgs: Option<u16>,
    count: Option<usize>,
    error: Option<ApiError>,
}

impl<'a> BatchReply<'a> {
    pub fn read(message: &'a Message) -> Self {
        if is_no_responders(message) {
            return Self::Rejected { stream: Cow::default(), error: ResponseError::NoResponders };
        }
        match serde_json::from_slice(message.payload()).unwrap_or_default() {
            Body { kind, stream, error: Some(error), .. } if kind == "err" || !stream.is_empty() => {
                Self::Rejected { stream, error: error.into() }
            }
            Body { kind, seq, msgs: Some(_), .. } if kind == "ack" => {
                usize::try_from(seq).map_or(Self::Other, Self::Flow)
            }
            // A server without fast ingest acknowledges each message, without a count.
            Body { stream, domain, seq, count, .. } if !stream.is_empty() => {
                Self::Ended { stream, domain, count: count.unwrap_or(0), seq }
            }
            _ => Self::Other,
        }
    }
}
