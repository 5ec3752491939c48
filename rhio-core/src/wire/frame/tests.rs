use p2panda_core::SigningKey;
use proptest::prelude::*;

use super::*;
use crate::id::{OpHash, PublicKey, SourceSeq};
use crate::log::catalog::progress::Progress;
use crate::log::descriptor::{LogDescriptor, Source};
use crate::log::record::{CanonicalRecord, Position};
use crate::log::total::Total;
use crate::subject::Filter;
use crate::wire::batch::Slot;
use crate::wire::pull::{Want, Watermark};

fn author() -> PublicKey {
    SigningKey::from_bytes(&[1; 32]).verifying_key().into()
}

fn descriptor() -> LogDescriptor {
    let source = Source { stream: "s".to_owned(), created: 2, filter: Filter::parse("a.>").unwrap() };
    LogDescriptor::messages(author(), 3, source)
}

fn head() -> Head {
    Head { seq: OpSeq(7), hash: OpHash::from_bytes([8; 32]) }
}

fn position(seq: u64, time: u64) -> Position {
    Position { seq: SourceSeq(seq), time }
}

fn samples() -> Vec<(&'static str, Frame)> {
    let filter = Filter::parse("a.*").unwrap();
    let record = CanonicalRecord::encode("a.b", b"NATS/1.0\r\nH: v\r\n\r\n", b"payload").unwrap();
    let (record, parts) = CanonicalRecord::read(&mut Decoder::new(record.as_bytes().clone())).unwrap();
    let state = LogState {
        descriptor: descriptor(),
        closed: true,
        head: Some(head()),
        through: position(9, 10),
        total: Total { items: 11, bytes: 12 },
        pending: Some(13),
        consumed: false,
        settled: None,
    };
    let empty = LogState { closed: false, head: None, pending: None, consumed: true, ..state.clone() };
    let watermark = Watermark { filter: filter.clone(), through: position(14, 15) };
    let mut settled = Progress::default();
    [0, 1, 3, 300, 301].into_iter().for_each(|entry| settled.insert(entry));
    let (about, settled) = (LogDescriptor::bucket(author(), 3, "b"), Some(settled));
    let bucket = LogState { descriptor: about, through: Position::default(), settled, ..empty.clone() };
    let pull = |next, previous, want| Frame::Pull(Pull { log: descriptor().id(), next: OpSeq(next), previous, want });
    let messages = |watermarks| Want::Messages { filter: filter.clone(), watermarks };
    let proven = Slot::Proven(Bytes::from_static(b"b.c"), record.proof());
    let slots = vec![Slot::Gone, Slot::Present(record, parts), Slot::LeftOut, proven];
    vec![
        ("watch", Frame::Watch(Interest::Messages(filter.clone()))),
        ("watch-bucket", Frame::Watch(Interest::Bucket("b".to_owned()))),
        ("logs", Frame::Logs(vec![state, empty, bucket])),
        ("pull", pull(8, Some(head().hash), messages(vec![watermark]))),
        ("pull-first", pull(0, None, messages(vec![]))),
        ("pull-bucket", pull(8, Some(head().hash), Want::Bucket)),
        ("pull-settle", pull(8, None, Want::Settle)),
        ("batch", Frame::Batch(Batch { operation: Bytes::from_static(b"operation"), slots, omission: None })),
        ("pruned", Frame::Pruned { first: OpSeq(16) }),
        ("applied", Frame::Applied(head())),
        ("batch-bare", Frame::Batch(Batch::bare(Bytes::from_static(b"operation")))),
        (
            "batch-omission",
            Frame::Batch(Batch {
                operation: Bytes::from_static(b"operation"),
                slots: vec![Slot::LeftOut],
                omission: Some(Bytes::from_static(b"omission")),
            }),
        ),
        ("end", Frame::End),
        ("refused", Frame::Refused { code: CloseCode::Refused, reason: "not listed".to_owned() }),
        ("blob", Frame::Blob),
        ("seek", Frame::Seek { author: author(), interest: Interest::Messages(filter) }),
        ("charter", Frame::Charter(Bytes::from_static(b"charter"))),
        ("hello", Frame::Hello { seen_at: Some("192.0.2.7:9102".parse().unwrap()) }),
        ("hello-relayed", Frame::Hello { seen_at: None }),
        ("whereabouts", Frame::Whereabouts(Bytes::from_static(b"whereabouts"))),
        ("claim", Frame::Claim(Bytes::from_static(b"claim"))),
        ("invitation", Frame::Invitation(Bytes::from_static(b"invitation"))),
        ("referral", Frame::Referral(vec![author()])),
    ]
}

fn decode(bytes: &Bytes) -> Result<Frame, DecodeError> {
    let header: [u8; HEADER_LEN] = bytes[..HEADER_LEN].try_into().unwrap();
    let header = FrameHeader::decode(header)?;
    Frame::decode(header, bytes.slice(HEADER_LEN..))
}

#[test]
fn encoding_matches_the_vectors() {
    let vectors = include_str!("../../../tests/vectors/frames.txt");
    let lines: Vec<String> =
        samples().iter().map(|(name, frame)| format!("{name} {}", hex::encode(frame.encode()))).collect();
    assert_eq!(lines.join("\n"), vectors.trim());
}

/// A newer zstd may compress to different bytes, but this vector must always decode.
#[test]
fn the_compressed_batch_vector_decodes() {
    let vector = include_str!("../../../tests/vectors/packed-batch.hex");
    let bytes = Bytes::from(hex::decode(vector.trim()).unwrap());
    assert_eq!(decode(&bytes).unwrap(), Frame::Batch(Batch::bare(b"operation".repeat(100).into())));
}

#[test]
fn frames_round_trip_and_reject_truncation_and_trailing_bytes() {
    for (name, frame) in samples() {
        let bytes = frame.encode();
        assert_eq!(decode(&bytes).unwrap(), frame, "{name}");
        let mut longer = bytes.to_vec();
        longer.push(9);
        assert!(decode(&longer.into()).is_err(), "{name} with a byte too many");
        for len in HEADER_LEN..bytes.len() {
            if !matches!(frame, Frame::Batch(_)) {
                assert!(decode(&bytes.slice(..len)).is_err(), "{name} cut to {len} bytes");
            }
        }
    }
}

#[test]
fn oversized_frames_are_rejected_by_their_header() {
    for kind in 0..=255u8 {
        let result = FrameHeader::decode([VERSION, kind, 0xff, 0xff, 0xff, 0xff]);
        assert!(result.is_err(), "kind {kind} with 4 GiB");
    }
    assert!(matches!(FrameHeader::decode([1, 1, 0, 0, 0, 0]), Err(DecodeError::Version { .. })));
}

proptest! {
    #[test]
    fn garbage_never_panics(
        kind in 0..FrameKind::ALL.len(),
        is_compressed: bool,
        bytes in prop::collection::vec(any::<u8>(), 0..300),
    ) {
        let header = FrameHeader { kind: FrameKind::ALL[kind].0, is_compressed, len: bytes.len() };
        let _ = Frame::decode(header, bytes.into());
    }
}

#[test]
fn chunks_concatenate_to_the_frame_and_share_large_records() {
    use crate::wire::batch::Absent;

    let operation = Bytes::from_static(b"an operation");
    let small = CanonicalRecord::encode("s.small", b"", &[1; 100]).unwrap();
    let large = CanonicalRecord::encode("s.large", b"", &vec![2; 100_000]).unwrap();
    let slots = [Ok(&large), Ok(&large), Err(Absent::Gone), Ok(&small), Ok(&large)];
    for omission in [None, Some(&Bytes::from_static(b"an omission"))] {
        for len in 0..=slots.len() {
            let slots = slots[..len].iter().copied();
            let chunks = encode_batch_chunks(&operation, slots.clone(), omission);
            assert_eq!(chunks.concat(), encode_batch(&operation, slots.clone(), omission));
            let shared = chunks.iter().filter(|chunk| chunk.as_ptr() == large.as_bytes().as_ptr()).count();
            assert_eq!(shared, slots.filter(|slot| *slot == Ok(&large)).count());
        }
    }
}
