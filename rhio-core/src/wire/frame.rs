//! Frames: header, kinds, bounds.
//!
//! Header: version u8, kind u8, payload length u32. A length above the kind's bound is refused before anything is read.
//!
//! | kind | frame | payload |
//! | --- | --- | --- |
//! | 1 | Watch | kind of log u8; 1: filter string16; 2: bucket string16 |
//! | 2 | Logs | count u16, then per log: descriptor, flags u8 (1 = closed, 2 = has head, 4 = pending known, 8 = consumed, 16 = has progress), head seq u64 and hash 32 if flagged, for messages through seq u64 and time u64, items u64, bytes u64, pending u64 if flagged, the stored entries if flagged: [progress](crate::log::catalog::progress) without its version |
//! | 3 | Pull | log 32, next u64, has-held u8, held 32 if so, kind u8 (0 recovery, 1 messages, 2 bucket); 1: filter string16, watermark count u8, per watermark: seq u64, time u64, filter string16 |
//! | 4 | Batch | operation length u32, operation, then per record of its manifest: u8 (0 gone, 1 present, 2 left out, 3 proven), if present its canonical bytes, if proven its subject and a proof; then, if the author signed the omitted records, u8 4, length u16, an [omission](crate::log::omission) |
//! | 5 | Pruned | first retained operation u64 |
//! | 6 | Applied | op seq u64, hash 32 |
//! | 7 | End | nothing |
//! | 8 | Refused | close code u32, reason string16 |
//! | 9 | Blob | nothing; from here on the stream speaks the iroh-blobs protocol |
//! | 10 | Seek | author 32, then as Watch |
//! | 11 | Charter | a signed forwarding grant, see [`crate::peers::grant`] |
//! | 12 | Hello | the recipient's observed address: IPv6, or IPv4 mapped into it, 16, port u16; all 0 when it is not known |
//! | 13 | Whereabouts | a signed peer record, see [`crate::peers::record`] |
//! | 14 | Claim | a signed advertisement, see [`crate::peers::advertisement`] |
//! | 15 | Invitation | a signed introduction, see [`crate::peers::introduction`] |
//! | 16 | Referral | count u8, then per replica its key 32 |
//! | 132 | Batch | the same as 4, [compressed](super::packed) |

#![expect(clippy::indexing_slicing, reason = "a frame begins with its header")]

use std::net::SocketAddr;

use bytes::{BufMut, Bytes, BytesMut};

use super::batch::{Batch, MAX_BATCH_LEN, SlotRef, copied_len, put_batch, put_omission};
use super::close::CloseCode;
use super::fields::{BATCH, HEAD_LEN, HEADER_LEN, read_head};
use super::packed::{COMPRESSED, decompress};
use super::pull::{Interest, MAX_INTEREST_LEN, MAX_PULL_LEN, Pull};
use super::state::{LogState, MAX_LOG_STATE_LEN};
use crate::codec::{DecodeError, Decoder, bounded, put_string16};
use crate::id::{OpSeq, PublicKey};
use crate::log::operation::Head;
use crate::peers::advertisement::Advertisement;
use crate::peers::grant::Grant;
use crate::peers::introduction::Introduction;
use crate::peers::record::{ADDRESS_LEN, PeerRecord, put_address, read_address};
use crate::statement;

/// Format version in every frame.
pub const VERSION: u8 = 3;
/// Maximum logs in a [`Frame::Logs`]: the publications that match one subscription, with their earlier epochs.
pub const MAX_LOGS: usize = 256;
/// Maximum replicas in a [`Frame::Referral`].
pub const MAX_REFERRED: usize = 4;

const MAX_REASON_LEN: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FrameKind {
    Watch,
    Logs,
    Pull,
    Batch,
    Pruned,
    Applied,
    End,
    Refused,
    Blob,
    Seek,
    Charter,
    Hello,
    Whereabouts,
    Claim,
    Invitation,
    Referral,
}

impl FrameKind {
    /// Each kind with its wire byte and maximum payload length.
    const ALL: [(Self, u8, usize); 16] = [
        (Self::Watch, 1, MAX_INTEREST_LEN),
        (Self::Logs, 2, 2 + MAX_LOGS * MAX_LOG_STATE_LEN),
        (Self::Pull, 3, MAX_PULL_LEN),
        (Self::Batch, BATCH, MAX_BATCH_LEN),
        (Self::Pruned, 5, 8),
        (Self::Applied, 6, HEAD_LEN),
        (Self::End, 7, 0),
        (Self::Refused, 8, 4 + 2 + MAX_REASON_LEN),
        (Self::Blob, 9, 0),
        (Self::Seek, 10, 32 + MAX_INTEREST_LEN),
        (Self::Charter, 11, statement::max_len::<Grant>()),
        (Self::Hello, 12, ADDRESS_LEN),
        (Self::Whereabouts, 13, statement::max_len::<PeerRecord>()),
        (Self::Claim, 14, statement::max_len::<Advertisement>()),
        (Self::Invitation, 15, statement::max_len::<Introduction>()),
        (Self::Referral, 16, 1 + MAX_REFERRED * 32),
    ];

    fn byte(self) -> u8 {
        Self::ALL.iter().find(|(kind, ..)| *kind == self).map_or(0, |(_, byte, _)| *byte)
    }
}

/// A message of the peer protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// Subscribes to the state of matching logs.
    Watch(Interest),
    /// The current state of the matching logs; sent again on change.
    Logs(Vec<LogState>),
    /// Requests a log's operations.
    Pull(Pull),
    /// An operation with its records.
    Batch(Batch),
    /// The requested operation has been pruned.
    Pruned {
        /// The first retained operation.
        first: OpSeq,
    },
    /// The subscriber has durably applied the log through this operation.
    Applied(Head),
    /// The sender has no further operations.
    End,
    /// The request is denied or cannot be served.
    Refused {
        /// The machine-readable cause.
        code: CloseCode,
        /// The human-readable cause.
        reason: String,
    },
    /// Switches the stream to blob transfer.
    Blob,
    /// Like [`Frame::Watch`], for a replica's copies of another author's logs.
    Seek {
        /// The author.
        author: PublicKey,
        /// Which logs.
        interest: Interest,
    },
    /// A signed forwarding grant, not verified yet. It precedes the logs that it covers.
    Charter(Bytes),
    /// Opens a gossip stream.
    Hello {
        /// The recipient's address as the sender observes it; `None` on a relayed path.
        seen_at: Option<SocketAddr>,
    },
    /// A signed peer record, not verified yet.
    Whereabouts(Bytes),
    /// A signed availability advertisement, not verified yet.
    Claim(Bytes),
    /// A signed introduction of a replica, not verified yet.
    Invitation(Bytes),
    /// The replicas from which a bucket's subscriber should fetch small objects; empty to return to the author. Takes
    /// effect with the next [`Frame::Logs`].
    Referral(Vec<PublicKey>),
}

/// A validated frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    kind: FrameKind,
    is_compressed: bool,
    /// Payload bytes that follow.
    pub len: usize,
}

impl FrameHeader {
    /// Reads a header and checks its length against the kind's bound.
    ///
    /// # Errors
    /// For another version, an unknown kind, or a length above the bound.
    pub fn decode(bytes: [u8; HEADER_LEN]) -> Result<Self, DecodeError> {
        let [version, kind, len @ ..] = bytes;
        if version != VERSION {
            return Err(DecodeError::Version { what: "frame", got: version, known: VERSION });
        }

        let is_compressed = kind == BATCH | COMPRESSED;
        let kind = if is_compressed { BATCH } else { kind };
        let found = FrameKind::ALL.iter().find(|(_, byte, _)| *byte == kind);
        let (kind, _, max) = *found.ok_or(DecodeError::UnknownKind("frame kind"))?;
        let len = bounded(u32::from_be_bytes(len), max, "frame length")?;
        Ok(Self { kind, is_compressed, len })
    }

    /// Whether the payload is compressed. If so, encoding the frame again may give different bytes.
    pub fn is_packed(&self) -> bool {
        self.is_compressed
    }
}

/// Encodes a batch frame. A slot is a record, or the reason why there is none. `omission` is the author's signed one.
pub fn encode_batch<'a>(
    operation: &Bytes,
    slots: impl Iterator<Item = SlotRef<'a>> + Clone,
    omission: Option<&Bytes>,
) -> Bytes {
    encode_batch_without_large(operation, slots, omission, usize::MAX).0
}

/// Like [`encode_batch`], but the frame is the concatenation of the chunks. A large record is not copied.
pub fn encode_batch_chunks<'a>(
    operation: &Bytes,
    slots: impl Iterator<Item = SlotRef<'a>> + Clone,
    omission: Option<&Bytes>,
) -> Vec<Bytes> {
    /// Each chunk costs a write to the QUIC stream, which outweighs the copy of a smaller record.
    const MAX_COPIED_LEN: usize = 64 * 1024;

    let (copied, large) = encode_batch_without_large(operation, slots, omission, MAX_COPIED_LEN);
    let mut chunks = Vec::with_capacity(2 * large.len() + 1);
    let mut start = 0;
    for (offset, record) in large {
        chunks.extend([copied.slice(start..offset), record]);
        start = offset;
    }
    chunks.push(copied.slice(start..));
    chunks
}

/// A batch frame without its records of more than `max_copied` bytes, and those with the offsets at which they belong.
fn encode_batch_without_large<'a>(
    operation: &Bytes,
    slots: impl Iterator<Item = SlotRef<'a>> + Clone,
    omission: Option<&Bytes>,
    max_copied: usize,
) -> (Bytes, Vec<(usize, Bytes)>) {
    let omission_len = omission.map_or(0, |omission| 3 + omission.len());
    let mut out = BytesMut::with_capacity(HEADER_LEN + copied_len(operation, slots.clone(), max_copied) + omission_len);
    begin(&mut out, FrameKind::Batch);
    let large = put_batch(&mut out, operation, slots, max_copied);
    if let Some(omission) = omission {
        put_omission(&mut out, omission);
    }
    (finish(out, large.iter().map(|(_, record)| record.len()).sum()), large)
}

fn begin(out: &mut BytesMut, kind: FrameKind) {
    out.put_u8(VERSION);
    out.put_u8(kind.byte());
    out.put_u32(0);
}

/// Encodes a frame whose payload `put` writes.
fn framed(kind: FrameKind, put: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::with_capacity(256);
    begin(&mut out, kind);
    put(&mut out);
    finish(out, 0)
}

/// Sets the payload's length, which includes `uncopied` bytes that are not in `out`.
fn finish(mut out: BytesMut, uncopied: usize) -> Bytes {
    let len = (out.len() - HEADER_LEN + uncopied) as u32;
    out[2..HEADER_LEN].copy_from_slice(&len.to_be_bytes());
    out.freeze()
}

impl Frame {
    /// Encodes header and payload. The caller must respect the list limits: longer lists are truncated.
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Watch(interest) => framed(FrameKind::Watch, |out| interest.put(out)),
            Self::Logs(logs) => framed(FrameKind::Logs, |out| {
                let logs = logs.iter().take(MAX_LOGS);
                out.put_u16(logs.len() as u16);
                logs.for_each(|state| state.put(out));
            }),
            Self::Pull(pull) => framed(FrameKind::Pull, |out| pull.put(out)),
            Self::Batch(batch) => {
                let slots = batch.slots.iter().map(super::batch::Slot::as_ref);
                encode_batch(&batch.operation, slots, batch.omission.as_ref())
            }
            Self::Pruned { first } => framed(FrameKind::Pruned, |out| out.put_u64(first.0)),
            Self::Applied(head) => framed(FrameKind::Applied, |out| head.put(out)),
            Self::End => framed(FrameKind::End, |_| ()),
            Self::Refused { code, reason } => framed(FrameKind::Refused, |out| {
                out.put_u32(code.code());
                put_string16(out, &reason[..reason.floor_char_boundary(MAX_REASON_LEN)]);
            }),
            Self::Blob => framed(FrameKind::Blob, |_| ()),
            Self::Seek { author, interest } => framed(FrameKind::Seek, |out| {
                out.put_slice(author.as_bytes());
                interest.put(out);
            }),
            Self::Charter(signed) => framed(FrameKind::Charter, |out| out.put_slice(signed)),
            Self::Hello { seen_at } => framed(FrameKind::Hello, |out| put_address(out, *seen_at)),
            Self::Whereabouts(signed) => framed(FrameKind::Whereabouts, |out| out.put_slice(signed)),
            Self::Claim(signed) => framed(FrameKind::Claim, |out| out.put_slice(signed)),
            Self::Invitation(signed) => framed(FrameKind::Invitation, |out| out.put_slice(signed)),
            Self::Referral(replicas) => framed(FrameKind::Referral, |out| {
                let replicas = replicas.iter().take(MAX_REFERRED);
                out.put_u8(replicas.len() as u8);
                replicas.for_each(|replica| out.put_slice(replica.as_bytes()));
            }),
        }
    }

    /// Decodes the payload that follows `header`.
    ///
    /// # Errors
    /// If it is malformed or exceeds a limit.
    pub fn decode(header: FrameHeader, payload: Bytes) -> Result<Self, DecodeError> {
        let payload = if header.is_compressed { decompress(payload, MAX_BATCH_LEN)? } else { payload };
        let mut reader = Decoder::new(payload);
        let frame = match header.kind {
            FrameKind::Watch => Self::Watch(Interest::read(&mut reader)?),
            FrameKind::Logs => {
                let count = bounded(reader.u16("log count")?, MAX_LOGS, "log count")?;
                Self::Logs((0..count).map(|_| LogState::read(&mut reader)).collect::<Result<_, _>>()?)
            }
            FrameKind::Pull => Self::Pull(Pull::read(&mut reader)?),
            FrameKind::Batch => Self::Batch(Batch::read(&mut reader)?),
            FrameKind::Pruned => Self::Pruned { first: OpSeq(reader.u64("first operation")?) },
            FrameKind::Applied => Self::Applied(read_head(&mut reader)?),
            FrameKind::End => Self::End,
            FrameKind::Refused => Self::Refused {
                code: CloseCode::from_code(u64::from(reader.u32("close code")?)),
                reason: reader.string16(MAX_REASON_LEN, "reason")?,
            },
            FrameKind::Blob => Self::Blob,
            FrameKind::Seek => {
                Self::Seek { author: reader.public_key("author")?, interest: Interest::read(&mut reader)? }
            }
            FrameKind::Charter => Self::Charter(reader.take(header.len, "charter")?),
            FrameKind::Hello => Self::Hello { seen_at: read_address(&mut reader)? },
            FrameKind::Whereabouts => Self::Whereabouts(reader.take(header.len, "whereabouts")?),
            FrameKind::Claim => Self::Claim(reader.take(header.len, "claim")?),
            FrameKind::Invitation => Self::Invitation(reader.take(header.len, "invitation")?),
            FrameKind::Referral => {
                // The frame's length limit bounds the count.
                let count = reader.u8("reader count")?;
                Self::Referral((0..count).map(|_| reader.public_key("reader")).collect::<Result<_, _>>()?)
            }
        };
        reader.finish()?;
        Ok(frame)
    }
}

#[cfg(test)]
mod tests;
