//! Reduces a signed operation to the fields that the receiver cannot compute, and rebuilds its exact bytes.
//!
//! An operation is an entry in a publisher's hash-chained log. Its manifest lists the stream position and digest of
//! each message (record) in a batch, and the batch's slots carry the messages themselves. Digests follow from the
//! slots, and the place in the log from the previous operation. Positions are sent as differences.

use bytes::{BufMut, Bytes};
use rhio_core::codec::{DecodeError, Decoder, put_varint};
use rhio_core::id::{Digest, SourceSeq};
use rhio_core::log::body::Body;
use rhio_core::log::manifest::{Losses, MAX_RECORDS, Manifest, ManifestEntry};
use rhio_core::log::operation::{Operation, VERSION};
use rhio_core::log::record::{CanonicalRecord, Position};
use rhio_core::log::total::Total;
use rhio_core::wire::Slot;

/// The operation does not follow the previous one, so its [`LogPosition`] is sent.
const HAS_LINK: u8 = 2;
/// Four numbers are sent, which are otherwise 0: the bytes of the listed messages that the slots lack, and the counts
/// of messages that the publisher found deleted (`gone`), cannot replicate, or may have missed (`unclear`).
const HAS_LOSSES: u8 = 4;
pub(super) const FLAGS: u8 = HAS_LINK | HAS_LOSSES;

/// The format version and the header length.
const PREAMBLE_LEN: usize = 3;
/// After the preamble come the CBOR array's head and version, the author's key with its head, and the signature's head.
const SIGNATURE_OFFSET: usize = PREAMBLE_LEN + 2 + (2 + 32) + 2;
const SIGNATURE_LEN: usize = 64;

/// An operation's place in its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogPosition {
    author: [u8; 32],
    log: [u8; 32],
    seq: u64,
    /// The previous operation's hash; `None` exactly when `seq` is 0.
    backlink: Option<[u8; 32]>,
    /// The items and bytes of all earlier operations.
    before: Total,
}

/// What the previous compact frame predicts of the next.
#[derive(Clone, Copy, Debug)]
pub(super) struct Prediction {
    link: LogPosition,
    /// The position of the last message so far.
    through: Position,
}

pub(super) struct ReducedOperation {
    pub flags: u8,
    /// Varints, which compress.
    pub numbers: Vec<u8>,
    /// Keys, hashes and the signature, which do not.
    pub opaque: Vec<u8>,
    pub next: Prediction,
}

/// `None` when [`decode`] would not give the same bytes.
pub(super) fn encode(operation: &Operation, slots: &[Slot], previous: Option<&Prediction>) -> Option<ReducedOperation> {
    let manifest = operation.body().manifest()?;
    let raw = operation.raw();
    let link = LogPosition {
        author: *operation.author().as_bytes(),
        log: *operation.log().as_bytes(),
        seq: operation.seq().0,
        backlink: operation.backlink().map(|hash| *hash.as_bytes()),
        before: operation.before(),
    };
    let signature = raw.get(SIGNATURE_OFFSET..SIGNATURE_OFFSET + SIGNATURE_LEN)?;
    let (rebuilt, next) = build(link, signature, operation.signed_at(), operation.body());
    if rebuilt != *raw || link.backlink.is_some() != (link.seq > 0) {
        return None;
    }

    let mut flags = 0;
    let mut numbers = Vec::new();
    let mut opaque = signature.to_vec();
    if previous.is_none_or(|previous| previous.link != link) {
        flags |= HAS_LINK;
        [link.seq, link.before.items, link.before.bytes].into_iter().for_each(|n| put_varint(&mut numbers, n));
        [link.author, link.log].iter().chain(&link.backlink).for_each(|id| opaque.put_slice(id));
    }
    let Losses { gone, unreplicable, unclear } = manifest.losses();
    let losses = [manifest.amount().bytes.wrapping_sub(present_bytes(slots)), gone, unreplicable, unclear];
    if losses != [0; 4] {
        flags |= HAS_LOSSES;
        losses.into_iter().for_each(|n| put_varint(&mut numbers, n));
    }
    put_varint(&mut numbers, manifest.entries().len() as u64);
    let start = previous.map(|previous| previous.through).unwrap_or_default();
    let positions = || manifest.entries().iter().map(|entry| entry.position);
    put_deltas(&mut numbers, start.seq.0, positions().map(|position| position.seq.0));
    put_deltas(&mut numbers, start.time, positions().map(|position| position.time));
    // The signing time is in microseconds. It is sent relative to the last message's time, which is in nanoseconds.
    put_deltas(&mut numbers, next.through.time / 1000, [operation.signed_at()].into_iter());
    for (index, entry) in manifest.entries().iter().enumerate() {
        match slots.get(index).and_then(present) {
            Some(record) if record.digest() == entry.digest => {}
            Some(_) => return None,
            None => opaque.put_slice(entry.digest.as_bytes()),
        }
    }
    Some(ReducedOperation { flags, numbers, opaque, next })
}

/// The operation's bytes, not verified.
pub(super) fn decode(
    flags: u8,
    numbers: Bytes,
    mut opaque: Decoder,
    slots: &[Slot],
    previous: Option<&Prediction>,
) -> Result<(Bytes, Prediction), DecodeError> {
    let mut numbers = Decoder::new(numbers);
    let signature = opaque.take(SIGNATURE_LEN, "signature")?;
    let link = if flags & HAS_LINK == 0 {
        previous.ok_or(DecodeError::Invalid("compact flags"))?.link
    } else {
        let seq = numbers.varint("operation number")?;
        let before = Total { items: numbers.varint("items before")?, bytes: numbers.varint("bytes before")? };
        let author = opaque.array32("author")?;
        let log = opaque.array32("log")?;
        LogPosition { author, log, seq, backlink: (seq > 0).then(|| opaque.array32("backlink")).transpose()?, before }
    };
    let mut losses = [0; 4];
    if flags & HAS_LOSSES != 0 {
        for number in &mut losses {
            *number = numbers.varint("losses")?;
        }
    }
    let [absent_bytes, gone, unreplicable, unclear] = losses;
    let count = numbers.varint("record count")?;
    if count > MAX_RECORDS as u64 {
        return Err(DecodeError::TooLarge { what: "record count", got: count, max: MAX_RECORDS as u64 });
    }
    let mut last = previous.map(|previous| previous.through).unwrap_or_default();
    let mut entries = Vec::with_capacity(count as usize);
    for index in 0..count as usize {
        last.seq = SourceSeq(read_delta(&mut numbers, last.seq.0)?);
        let digest = match slots.get(index).and_then(present) {
            Some(record) => record.digest(),
            None => Digest::from_bytes(opaque.array32("digest")?),
        };
        entries.push(ManifestEntry { position: last, digest });
    }
    for entry in &mut entries {
        last.time = read_delta(&mut numbers, last.time)?;
        entry.position.time = last.time;
    }
    let signed_at = read_delta(&mut numbers, last.time / 1000)?;
    numbers.finish()?;
    opaque.finish()?;
    let manifest = Manifest::new(present_bytes(slots).wrapping_add(absent_bytes), entries)?;
    let content = manifest.with_losses(Losses { gone, unreplicable, unclear }).into();
    Ok(build(link, &signature, signed_at, &Body { before: link.before, content }))
}

/// Writes an operation in its frozen format: p2panda's CBOR header, then the body.
fn build(link: LogPosition, signature: &[u8], signed_at: u64, body: &Body) -> (Bytes, Prediction) {
    let encoded = body.encode();
    let mut header = Vec::with_capacity(288);
    // An array of 8 or 9 elements, and p2panda's version.
    header.put_slice(&[0x88 + u8::from(link.backlink.is_some()), 1]);
    put_cbor_bytes(&mut header, &link.author);
    put_cbor_bytes(&mut header, signature);
    put_cbor_uint(&mut header, encoded.len() as u64);
    put_cbor_bytes(&mut header, blake3::hash(&encoded).as_bytes());
    put_cbor_uint(&mut header, signed_at);
    put_cbor_uint(&mut header, link.seq);
    if let Some(backlink) = &link.backlink {
        put_cbor_bytes(&mut header, backlink);
    }
    // A map with one key.
    header.put_slice(b"\xa1\x64rhio");
    put_cbor_bytes(&mut header, &link.log);

    let raw = [&[VERSION][..], &(header.len() as u16).to_be_bytes(), &header, &encoded].concat();
    let seq = link.seq.saturating_add(1);
    let link = LogPosition { seq, backlink: Some(*blake3::hash(&header).as_bytes()), before: body.after(), ..link };
    let through = body.manifest().and_then(|manifest| manifest.entries().last()).map(|entry| entry.position);
    (raw.into(), Prediction { link, through: through.unwrap_or_default() })
}

/// A byte string of 24 to 255 bytes.
fn put_cbor_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_slice(&[0x58, bytes.len() as u8]);
    out.put_slice(bytes);
}

fn put_cbor_uint(out: &mut Vec<u8>, value: u64) {
    let (head, len) = match value {
        0..24 => return out.put_u8(value as u8),
        24..=0xff => (24, 1),
        0x100..=0xffff => (25, 2),
        0x1_0000..=0xffff_ffff => (26, 4),
        _ => (27, 8),
    };
    out.put_u8(head);
    out.put_uint(value, len);
}

/// Each value as the zigzag varint of its wrapping difference from the one before.
fn put_deltas(out: &mut Vec<u8>, mut last: u64, values: impl Iterator<Item = u64>) {
    for value in values {
        let delta = value.wrapping_sub(last) as i64;
        put_varint(out, ((delta << 1) ^ (delta >> 63)) as u64);
        last = value;
    }
}

fn read_delta(reader: &mut Decoder, last: u64) -> Result<u64, DecodeError> {
    let zigzag = reader.varint("position")?;
    Ok(last.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg()))
}

fn present(slot: &Slot) -> Option<&CanonicalRecord> {
    match slot {
        Slot::Present(record, _) => Some(record),
        Slot::Gone | Slot::LeftOut | Slot::Proven(..) => None,
    }
}

fn present_bytes(slots: &[Slot]) -> u64 {
    slots.iter().filter_map(present).map(|record| record.as_bytes().len() as u64).sum()
}
