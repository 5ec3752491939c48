//! An incremental parser for the operations that a NATS server sends.
//!
//! Every length is checked against a bound, and no input causes a panic or an allocation beyond the bytes received.
//! Subjects and headers are bytes: NATS allows anything but whitespace in a subject, and does not validate headers.

#![expect(clippy::indexing_slicing, reason = "the indexes are search results or checked lengths; fuzzed")]

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use rhio_core::codec::decimal;
use thiserror::Error;

use super::Dialect;

#[cfg(test)]
mod tests;

/// The longest control line other than `INFO`, in bytes. By default, a server accepts 4 KiB from its clients.
pub const MAX_LINE: usize = 128 * 1024;
/// Longest `INFO` line, in bytes: it lists all servers of a cluster.
pub const MAX_INFO: usize = 1024 * 1024;
/// Largest message, headers included, in bytes. A server's `max_payload` is 64 MiB at most; JetStream adds headers of
/// its own to some messages.
pub const MAX_MESSAGE: usize = 64 * 1024 * 1024 + 128 * 1024;

/// A protocol violation. The connection cannot continue after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ParseError {
    #[error("the server sent an unknown protocol operation")]
    UnknownOperation,
    /// A line of more than [`MAX_LINE`] bytes, or [`MAX_INFO`].
    #[error("the server sent a control line that is too long")]
    LongLine,
    #[error("the server sent a control line that does not end in CRLF")]
    LineEnd,
    /// A `MSG` or `HMSG` line with the wrong number of fields, or an invalid number.
    #[error("the server sent a malformed MSG or HMSG control line")]
    MessageLine,
    /// A message of more than [`MAX_MESSAGE`] bytes.
    #[error("the server announced a message of {0} bytes, above the NATS maximum")]
    TooLarge(u64),
    #[error("the server announced a header size larger than the total message size")]
    HeaderLength,
    /// No CRLF follows the announced number of bytes.
    #[error("the server sent a message longer than its announced size")]
    MessageEnd,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerOp {
    /// The JSON of an `INFO`.
    Info(Bytes),
    Message(Message),
    Ping,
    Pong,
    Ok,
    /// The text of an `-ERR`, without the quotes.
    Error(Bytes),
    Interest(Interest),
}

/// An interest update, which a leaf node receives for each subscription in its account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interest {
    pub subject: Bytes,
    /// Otherwise the last subscription to the subject has ended.
    pub is_added: bool,
}

/// A received message. Its parts are slices of the read buffer, which other messages may share, so copy a part that is
/// kept for long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    frame: Bytes,
    head: Head,
}

/// The parsed control line. Offsets are relative to the frame.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Head {
    sid: u64,
    subject: Range<usize>,
    reply: Option<Range<usize>>,
    /// The start of the headers, the start of the payload, and its end.
    headers: usize,
    payload: usize,
    end: usize,
}

impl Message {
    pub fn sid(&self) -> u64 {
        self.head.sid
    }

    pub fn subject(&self) -> &[u8] {
        &self.frame[self.head.subject.clone()]
    }

    pub fn reply(&self) -> Option<&[u8]> {
        self.head.reply.clone().map(|range| &self.frame[range])
    }

    /// The header block, from `NATS/1.0` to its empty line; empty if there is none.
    pub fn headers(&self) -> &[u8] {
        &self.frame[self.head.headers..self.head.payload]
    }

    pub fn payload(&self) -> &[u8] {
        &self.frame[self.head.payload..self.head.end]
    }

    pub fn shared_subject(&self) -> Bytes {
        self.frame.slice(self.head.subject.clone())
    }

    pub fn shared_reply(&self) -> Option<Bytes> {
        self.head.reply.clone().map(|range| self.frame.slice(range))
    }

    pub fn shared_headers(&self) -> Bytes {
        self.frame.slice(self.head.headers..self.head.payload)
    }

    /// Like the other `shared_` accessors, it keeps the read buffer alive instead of copying.
    pub fn shared_payload(&self) -> Bytes {
        self.frame.slice(self.head.payload..self.head.end)
    }

    /// Its size on the wire, in bytes.
    pub fn wire_len(&self) -> usize {
        self.frame.len()
    }
}

#[derive(Debug, Default)]
pub struct Parser {
    dialect: Dialect,
    /// The buffer has no line ending before this offset.
    scanned: usize,
    /// The message whose control line is parsed and whose body is incomplete.
    head: Option<Head>,
}

impl Parser {
    pub fn new(dialect: Dialect) -> Self {
        Self { dialect, ..Self::default() }
    }

    /// Removes the next operation from the buffer; `None` while it is incomplete.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<ServerOp>, ParseError> {
        if self.head.is_none() {
            let Some(end) = self.line(buffer)? else { return Ok(None) };
            let line = &buffer[..end - 2];
            let verb = line.split(|b| is_blank(*b)).next().unwrap_or_default();
            match Verb::of(verb, self.dialect).ok_or(ParseError::UnknownOperation)? {
                known @ (Verb::Msg | Verb::Hmsg) => {
                    self.head = Some(Head::read(line, verb.len(), known, self.dialect)?)
                }
                known @ (Verb::Subscribed | Verb::Unsubscribed) => {
                    // A queue group and its weight may follow.
                    let mut subject = rest(buffer, end, 3);
                    subject.truncate(memchr::memchr2(b' ', b'\t', &subject).unwrap_or(subject.len()));
                    return Ok(Some(ServerOp::Interest(Interest { subject, is_added: known == Verb::Subscribed })));
                }
                Verb::Info => return Ok(Some(ServerOp::Info(rest(buffer, end, 4)))),
                Verb::Error => return Ok(Some(ServerOp::Error(unquoted(rest(buffer, end, 4))))),
                simple => {
                    let _ = buffer.split_to(end);
                    return Ok(Some(match simple {
                        Verb::Ping => ServerOp::Ping,
                        Verb::Pong => ServerOp::Pong,
                        _ => ServerOp::Ok,
                    }));
                }
            }
        }
        self.body(buffer)
    }

    /// The bytes that the current message still lacks; 0 between messages.
    pub fn missing(&self, buffer: &BytesMut) -> usize {
        self.head.as_ref().map_or(0, |head| (head.end + 2).saturating_sub(buffer.len()))
    }

    /// The offset after the first line's LF.
    fn line(&mut self, buffer: &BytesMut) -> Result<Option<usize>, ParseError> {
        let found = memchr::memchr(b'\n', &buffer[self.scanned..]).map(|at| self.scanned + at);
        let len = found.unwrap_or(buffer.len());
        let max = if is_info(buffer) { MAX_INFO } else { MAX_LINE };
        if len > max {
            return Err(ParseError::LongLine);
        }
        let Some(lf) = found else {
            // Rejects an unknown operation at once, without waiting for the end of the line.
            Verb::check_prefix(buffer, self.dialect)?;
            self.scanned = len;
            return Ok(None);
        };
        self.scanned = 0;
        if lf == 0 || buffer[lf - 1] != b'\r' {
            return Err(ParseError::LineEnd);
        }
        Ok(Some(lf + 1))
    }

    fn body(&mut self, buffer: &mut BytesMut) -> Result<Option<ServerOp>, ParseError> {
        let Some(head) = self.head.take_if(|head| buffer.len() >= head.end + 2) else { return Ok(None) };
        if &buffer[head.end..head.end + 2] != b"\r\n" {
            return Err(ParseError::MessageEnd);
        }
        let frame = buffer.split_to(head.end + 2).freeze();
        Ok(Some(ServerOp::Message(Message { frame, head })))
    }
}

impl Head {
    /// Parses `MSG subject sid [reply] size` or `HMSG subject sid [reply] header-size size`. A leaf node's messages
    /// have no `sid`. They would have further fields for a queue group, which rhio does not join.
    fn read(line: &[u8], verb_len: usize, verb: Verb, dialect: Dialect) -> Result<Self, ParseError> {
        let with_headers = verb == Verb::Hmsg;
        let mut fields: [Range<usize>; 5] = Default::default();
        let mut count = 0;
        let mut at = verb_len;
        while at < line.len() {
            if is_blank(line[at]) {
                at += 1;
                continue;
            }
            let len = memchr::memchr2(b' ', b'\t', &line[at..]).unwrap_or(line.len() - at);
            *fields.get_mut(count).ok_or(ParseError::MessageLine)? = at..at + len;
            count += 1;
            at += len;
        }
        let numbers = 1 + usize::from(with_headers);
        let has_sid = dialect == Dialect::Client;
        let leading = 1 + usize::from(has_sid);
        let reply = match count.checked_sub(leading + numbers) {
            Some(0) => None,
            Some(1) => Some(fields[leading].clone()),
            _ => return Err(ParseError::MessageLine),
        };
        let number = |field: &Range<usize>| decimal(&line[field.clone()]).ok_or(ParseError::MessageLine);
        let total = number(&fields[count - 1])?;
        let header_len = if with_headers { number(&fields[count - 2])? } else { 0 };
        if total > MAX_MESSAGE as u64 {
            return Err(ParseError::TooLarge(total));
        }
        if header_len > total {
            return Err(ParseError::HeaderLength);
        }
        // Both fit: they are at most MAX_MESSAGE.
        let headers = line.len() + 2;
        let header_len = header_len as usize;
        let total = total as usize;
        Ok(Self {
            sid: if has_sid { number(&fields[1])? } else { 0 },
            subject: fields[0].clone(),
            reply,
            headers,
            payload: headers + header_len,
            end: headers + total,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Msg,
    Hmsg,
    Info,
    Ping,
    Pong,
    Ok,
    Error,
    Subscribed,
    Unsubscribed,
}

impl Verb {
    const CLIENT: [(&'static [u8], Self); 1] = [(b"MSG", Self::Msg)];
    const LEAF: [(&'static [u8], Self); 3] =
        [(b"LMSG", Self::Msg), (b"LS+", Self::Subscribed), (b"LS-", Self::Unsubscribed)];
    const COMMON: [(&'static [u8], Self); 6] = [
        (b"HMSG", Self::Hmsg),
        (b"PING", Self::Ping),
        (b"PONG", Self::Pong),
        (b"+OK", Self::Ok),
        (b"INFO", Self::Info),
        (b"-ERR", Self::Error),
    ];

    fn all(dialect: Dialect) -> impl Iterator<Item = (&'static [u8], Self)> {
        let own: &'static [_] = if dialect == Dialect::Client { &Self::CLIENT } else { &Self::LEAF };
        own.iter().copied().chain(Self::COMMON)
    }

    fn of(verb: &[u8], dialect: Dialect) -> Option<Self> {
        Self::all(dialect).find(|(name, _)| name.eq_ignore_ascii_case(verb)).map(|(_, verb)| verb)
    }

    /// Checks that an incomplete line can still become a known operation.
    fn check_prefix(line: &[u8], dialect: Dialect) -> Result<(), ParseError> {
        let fits = |(name, _): (&[u8], Self)| {
            let common = line.len().min(name.len());
            name[..common].eq_ignore_ascii_case(&line[..common])
                && line.get(common).is_none_or(|b| is_blank(*b) || *b == b'\r')
        };
        if Self::all(dialect).any(fits) { Ok(()) } else { Err(ParseError::UnknownOperation) }
    }
}

fn is_info(buffer: &[u8]) -> bool {
    buffer.get(..4).is_some_and(|verb| verb.eq_ignore_ascii_case(b"INFO"))
}

fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t')
}

/// Removes a line from the buffer, and returns what follows its verb.
fn rest(buffer: &mut BytesMut, end: usize, verb: usize) -> Bytes {
    let line = buffer.split_to(end).freeze();
    let content = line[verb..end - 2].trim_ascii();
    line.slice_ref(content)
}

fn unquoted(text: Bytes) -> Bytes {
    match &*text {
        [b'\'', inner @ .., b'\''] => text.slice_ref(inner),
        _ => text,
    }
}
