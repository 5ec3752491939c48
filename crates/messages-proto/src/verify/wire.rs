//! Requests and responses of the `stream-digests` service. It is stateless, and sends no payloads.
//!
//! Fields are encoded in the order of their declaration. An enum starts with a tag byte, a list with a varint count, and a string
//! with a 16-bit length. Sequences are varints; salts, timestamps and fingerprints have eight bytes.

use bytes::{BufMut, Bytes};
use rhio_core::codec::{DecodeError, Decoder, bounded, put_bytes16, put_string16, put_varint};
use rhio_core::id::SourceSeq;
use rhio_core::log::record::{Position, read_subject};
use rhio_core::subject::{Filter, MAX_SUBJECT_LEN};

use super::content::Fingerprinter;

/// Most entries in a page.
pub const MAX_PAGE: usize = 32_768;
/// Most messages or keys in a query.
pub const MAX_BATCH: usize = 512;

/// A question about the published messages of one source stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub stream: String,
    /// The incarnation that the stream must have.
    pub incarnation: String,
    /// Subjects within one publication.
    pub filter: Filter,
    pub query: Query,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// A page of fingerprints.
    List {
        /// The first sequence.
        from: u64,
        /// The last sequence.
        through: u64,
        fingerprinter: Fingerprinter,
    },
    /// The messages at these sequences.
    Check(Vec<u64>),
    /// Whether these subjects have a message, by any writer.
    Keys(Vec<String>),
}

/// A message in a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FingerprintEntry {
    /// Where the source stores it.
    pub seq: u64,
    /// Where it is published. After a failback, this is a position in an earlier stream.
    pub position: Position,
    pub fingerprint: u64,
}

/// A message that the source holds and publishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishedMessage {
    /// The timestamp of its published position.
    pub time: u64,
    /// It deletes a key.
    pub is_tombstone: bool,
    /// A valid subject.
    pub subject: Bytes,
}

/// An answer. When time runs out, it covers only the start of the query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The peer may not read these subjects, or the stream is a queue.
    Refused,
    /// The stream has another incarnation.
    Recreated,
    /// The last sequence that the page covers, and its entries.
    Page(u64, Vec<FingerprintEntry>),
    /// Answers [`Query::Check`].
    Checked(Vec<Option<PublishedMessage>>),
    /// Answers [`Query::Keys`].
    Present(Vec<bool>),
}

impl Request {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for text in [self.stream.as_str(), self.incarnation.as_str(), self.filter.as_str()] {
            put_string16(&mut out, text);
        }
        match &self.query {
            Query::List { from, through, fingerprinter } => {
                out.put_u8(0);
                put_varint(&mut out, *from);
                put_varint(&mut out, *through);
                out.put_u64(fingerprinter.salt);
                out.put_u8(fingerprinter.deep.into());
            }
            Query::Check(sequences) => {
                out.put_u8(1);
                put_list(&mut out, sequences, |out, seq| put_varint(out, *seq));
            }
            Query::Keys(subjects) => {
                out.put_u8(2);
                put_list(&mut out, subjects, |out, subject| put_string16(out, subject));
            }
        }
        out
    }

    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let input = &mut Decoder::new(body);
        let stream = input.string16(255, "stream")?;
        let incarnation = input.string16(64, "incarnation")?;
        let filter = input.filter()?;
        let query = match input.u8("query")? {
            0 => Query::List {
                from: input.varint("from")?,
                through: input.varint("through")?,
                fingerprinter: Fingerprinter { salt: input.u64("salt")?, deep: input.flag("flag")? },
            },
            1 => Query::Check(read_list(input, MAX_BATCH, |input| input.varint("sequence"))?),
            2 => Query::Keys(read_list(input, MAX_BATCH, |input| input.string16(MAX_SUBJECT_LEN, "key"))?),
            _ => return Err(DecodeError::Invalid("query")),
        };
        input.finish()?;
        Ok(Self { stream, incarnation, filter, query })
    }
}

impl Response {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Refused => out.put_u8(0),
            Self::Recreated => out.put_u8(1),
            Self::Page(through, entries) => {
                out.put_u8(2);
                put_varint(&mut out, *through);
                put_list(&mut out, entries, put_listed);
            }
            Self::Checked(messages) => {
                out.put_u8(3);
                put_list(&mut out, messages, |out, stored| put_stored(out, stored.as_ref()));
            }
            Self::Present(keys) => {
                out.put_u8(4);
                put_list(&mut out, keys, |out, is_present| out.put_u8(u8::from(*is_present)));
            }
        }
        out
    }

    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let input = &mut Decoder::new(body);
        let response = match input.u8("response")? {
            0 => Self::Refused,
            1 => Self::Recreated,
            2 => Self::Page(input.varint("through")?, read_list(input, MAX_PAGE, read_listed)?),
            3 => Self::Checked(read_list(input, MAX_BATCH, read_stored)?),
            4 => Self::Present(read_list(input, MAX_BATCH, |input| input.flag("flag"))?),
            _ => return Err(DecodeError::Invalid("response")),
        };
        input.finish()?;
        Ok(response)
    }
}

fn put_listed(out: &mut Vec<u8>, listed: &FingerprintEntry) {
    put_varint(out, listed.seq);
    put_varint(out, listed.position.seq.0);
    out.put_u64(listed.position.time);
    out.put_u64(listed.fingerprint);
}

fn read_listed(input: &mut Decoder) -> Result<FingerprintEntry, DecodeError> {
    let seq = input.varint("sequence")?;
    let position = Position { seq: SourceSeq(input.varint("position")?), time: input.u64("time")? };
    Ok(FingerprintEntry { seq, position, fingerprint: input.u64("fingerprint")? })
}

fn put_stored(out: &mut Vec<u8>, stored: Option<&PublishedMessage>) {
    out.put_u8(stored.is_some().into());
    if let Some(stored) = stored {
        out.put_u64(stored.time);
        out.put_u8(stored.is_tombstone.into());
        put_bytes16(out, &stored.subject);
    }
}

fn read_stored(input: &mut Decoder) -> Result<Option<PublishedMessage>, DecodeError> {
    if !input.flag("flag")? {
        return Ok(None);
    }
    let time = input.u64("time")?;
    let is_tombstone = input.flag("flag")?;
    Ok(Some(PublishedMessage { time, is_tombstone, subject: read_subject(input)? }))
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    put_varint(out, items.len() as u64);
    items.iter().for_each(|item| put(out, item));
}

fn read_list<T>(
    input: &mut Decoder,
    max: usize,
    read: impl Fn(&mut Decoder) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = bounded(input.varint("count")?, max, "count")?;
    (0..count).map(|_| read(input)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_above_the_limit_is_refused() {
        let request = |len| Request {
            stream: "S".into(),
            incarnation: "00".into(),
            filter: Filter::parse("s.>").unwrap(),
            query: Query::Check(vec![7; len]),
        };
        assert_eq!(Request::decode(request(MAX_BATCH).encode().into()), Ok(request(MAX_BATCH)));
        assert!(matches!(Request::decode(request(MAX_BATCH + 1).encode().into()), Err(DecodeError::TooLarge { .. })));
    }
}
