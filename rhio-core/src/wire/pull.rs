//! A subscriber's requests: watching logs and pulling operations.

use bytes::{BufMut, BytesMut};

use super::fields::{put_hash, put_position, read_hash, read_position};
use crate::codec::{DecodeError, Decoder, bounded, put_string16};
use crate::id::{LogId, OpHash, OpSeq};
use crate::log::descriptor::{Kind, read_bucket};
use crate::log::record::Position;
pub use crate::log::watch::Interest;
use crate::object::MAX_BUCKET_LEN;
use crate::subject::{Filter, MAX_SUBJECT_LEN};

/// Maximum watermarks in a pull.
pub const MAX_WATERMARKS: usize = 32;
pub(super) const MAX_INTEREST_LEN: usize =
    1 + 2 + if MAX_SUBJECT_LEN > MAX_BUCKET_LEN { MAX_SUBJECT_LEN } else { MAX_BUCKET_LEN };
pub(super) const MAX_PULL_LEN: usize =
    32 + 8 + 33 + 1 + 2 + MAX_SUBJECT_LEN + 1 + MAX_WATERMARKS * (16 + 2 + MAX_SUBJECT_LEN);

/// The kind byte of [`Want::Settle`]. The other values are those of [`Kind`].
const RECOVERY: u8 = 0;

/// A watermark: the subscriber already has the records under `filter` up to `through`, from an earlier log of the same
/// stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watermark {
    /// The earlier log's filter.
    pub filter: Filter,
    /// The last record received from that log.
    pub through: Position,
}

impl Watermark {
    /// Whether the watermark covers this record. It compares the time too, because after a power cut the source stream
    /// reuses sequence numbers for later messages.
    pub fn holds(&self, position: Position, subject: &[u8]) -> bool {
        self.reaches(position) && self.filter.matches(subject)
    }

    /// Whether it covers every subject of `filter` up to `position`.
    pub fn covers(&self, position: Position, filter: &Filter) -> bool {
        self.reaches(position) && self.filter.covers(filter)
    }

    pub fn reaches(&self, position: Position) -> bool {
        position.seq <= self.through.seq && position.time <= self.through.time
    }
}

/// The data that a pull requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Want {
    /// Messages.
    Messages {
        /// The requested subjects.
        filter: Filter,
        /// Watermarks of earlier logs, whose records are to be omitted.
        watermarks: Vec<Watermark>,
    },
    /// The entries of a bucket.
    Bucket,
    /// Log recovery by an author that may have lost its tail. Once the subscriber has stopped applying the log, it
    /// sends the operations that it has, without payloads, and then [`End`](super::Frame::End).
    Settle,
}

/// A request for a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pull {
    /// The requested log.
    pub log: LogId,
    /// The first operation to send.
    pub next: OpSeq,
    /// The hash of the operation before `next`, if there is one.
    pub previous: Option<OpHash>,
    /// The requested data.
    pub want: Want,
}

impl Interest {
    pub(super) fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Messages(filter) => {
                out.put_u8(Kind::Messages.byte());
                put_string16(out, filter.as_str());
            }
            Self::Bucket(bucket) => {
                out.put_u8(Kind::Bucket.byte());
                put_string16(out, bucket);
            }
        }
    }

    pub(super) fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let byte = reader.u8("kind of interest")?;
        let kind = Kind::ALL.into_iter().find(|kind| kind.byte() == byte);
        Ok(match kind.ok_or(DecodeError::UnknownKind("kind of interest"))? {
            Kind::Messages => Self::Messages(reader.filter()?),
            Kind::Bucket => Self::Bucket(read_bucket(reader)?),
        })
    }
}

impl Pull {
    /// Encodes at most [`MAX_WATERMARKS`] watermarks. The caller must respect that limit.
    pub(super) fn put(&self, out: &mut BytesMut) {
        out.put_slice(self.log.as_bytes());
        out.put_u64(self.next.0);
        put_hash(out, self.previous);
        match &self.want {
            Want::Messages { filter, watermarks } => {
                out.put_u8(Kind::Messages.byte());
                put_string16(out, filter.as_str());
                let watermarks = watermarks.iter().take(MAX_WATERMARKS);
                out.put_u8(watermarks.len() as u8);
                for watermark in watermarks {
                    put_position(out, watermark.through);
                    put_string16(out, watermark.filter.as_str());
                }
            }
            Want::Bucket => out.put_u8(Kind::Bucket.byte()),
            Want::Settle => out.put_u8(RECOVERY),
        }
    }

    pub(super) fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let log = LogId::from_bytes(reader.array32("log")?);
        let next = OpSeq(reader.u64("next operation")?);
        let previous = read_hash(reader)?;
        let want = reader.u8("kind of pull")?;
        let want = match Kind::ALL.into_iter().find(|kind| kind.byte() == want) {
            Some(Kind::Messages) => read_messages(reader)?,
            Some(Kind::Bucket) => Want::Bucket,
            None if want == RECOVERY => Want::Settle,
            None => return Err(DecodeError::UnknownKind("kind of pull")),
        };
        Ok(Self { log, next, previous, want })
    }
}

fn read_messages(reader: &mut Decoder) -> Result<Want, DecodeError> {
    let filter = reader.filter()?;
    let count = bounded(reader.u8("floor count")?, MAX_WATERMARKS, "floor count")?;
    let watermark = |reader: &mut Decoder| Ok(Watermark { through: read_position(reader)?, filter: reader.filter()? });
    let watermarks = (0..count).map(|_| watermark(reader)).collect::<Result<_, DecodeError>>()?;
    Ok(Want::Messages { filter, watermarks })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::SourceSeq;

    #[test]
    fn a_watermark_compares_sequence_time_and_subject() {
        let at = |seq, time| Position { seq: SourceSeq(seq), time };
        let watermark = Watermark { filter: Filter::parse("a.>").unwrap(), through: at(10, 100) };
        assert!(watermark.holds(at(10, 100), b"a.b"));
        assert!(watermark.holds(at(3, 30), b"a.b"));
        assert!(!watermark.holds(at(3, 30), b"b.a"));
        assert!(!watermark.holds(at(11, 90), b"a.b"));
        assert!(!watermark.holds(at(9, 101), b"a.b"), "a sequence number reused after a power cut");
    }
}
