use fastrand::Rng;
use p2panda_core::SigningKey;
use rhio_core::id::{LogId, OpHash, OpSeq, SourceSeq};
use rhio_core::log::body::Body;
use rhio_core::log::manifest::{Losses, Manifest, ManifestEntry};
use rhio_core::log::operation::Head;
use rhio_core::log::record::{CanonicalRecord, Position};
use rhio_core::log::tail::Tail;
use rhio_core::wire::{Absent, encode_batch};

use super::*;
use crate::protocol::resume;

/// Signs consecutive operations.
#[derive(Default)]
struct Log(Tail);

impl Log {
    fn sign(&mut self, records: &[CanonicalRecord], losses: Losses, mut step: impl FnMut() -> (u64, u64)) -> Operation {
        let mut position = self.0.through;
        let entries = records.iter().map(|record| {
            let (seq, time) = step();
            position = Position { seq: SourceSeq(position.seq.0 + seq), time: position.time.wrapping_add(time) };
            ManifestEntry { position, digest: record.digest() }
        });
        let bytes = records.iter().map(|record| record.as_bytes().len() as u64).sum();
        let content = Manifest::new(bytes, entries.collect()).unwrap().with_losses(losses).into();
        let (key, log) = (SigningKey::from_bytes(&[7; 32]), LogId::from_bytes([9; 32]));
        let signed_at = (position.time / 1000).wrapping_add(step().1 / 1000);
        let operation = Operation::sign(&key, log, self.0.head, signed_at, Body { before: self.0.total, content });
        self.0 = Tail::after(&operation);
        operation
    }

    /// A plain frame with one message.
    fn frame(&mut self, payload: &[u8]) -> Bytes {
        let records = [CanonicalRecord::encode("meters.m-17", b"", payload).unwrap()];
        let operation = self.sign(&records, Losses::default(), || (1, 10_000_000));
        encode_batch(operation.raw(), records.iter().map(Ok), None)
    }
}

fn decode(decoder: &mut Decoder, frame: &Bytes) -> Result<Decoded, DecodeError> {
    decoder.decode(extension::decode(KIND, MAX_LEN, frame.clone())?)
}

/// A number of any magnitude.
fn number(random: &mut Rng) -> u64 {
    random.u64(..) >> random.u32(..64)
}

fn record(random: &mut Rng) -> CanonicalRecord {
    let headers: &[u8] = if random.bool() { b"NATS/1.0\r\nUnit: kWh\r\n\r\n" } else { b"" };
    let payload = match random.u8(..3) {
        0 => Vec::new(),
        1 => (0..random.usize(..300)).map(|_| random.u8(..)).collect(),
        _ => format!(r#"{{"state":"running","reading":{}}}"#, random.u32(..)).into_bytes(),
    };
    CanonicalRecord::encode(format!("meters.m-{}", random.u8(..)), headers, &payload).unwrap()
}

#[test]
fn every_stream_of_batches_is_rebuilt_exactly() {
    for seed in 0..60 {
        let random = &mut Rng::with_seed(seed);
        let (mut log, mut encoder, mut decoder) = (Log::default(), Encoder::default(), Decoder::default());
        if random.bool() {
            log.0.head = Some(Head { seq: OpSeq(number(random) >> 1), hash: OpHash::from_bytes([3; 32]) });
        }
        for _ in 0..25 {
            let count = [1, 1, 1, 2, 5, 40, 40, 1024][random.usize(..8)];
            let records: Vec<_> = (0..count).map(|_| record(random)).collect();
            let mut lost = || if random.u8(..8) == 0 { number(random) } else { 0 };
            let losses = Losses { gone: lost(), unreplicable: lost(), unclear: lost() };
            let operation = log.sign(&records, losses, || (1 + (number(random) >> 40), number(random)));
            let kinds = [1, 4, 4][random.usize(..3)];
            let slot = |record| match random.u8(..kinds) {
                0 => Ok(record),
                1 => Err(Absent::Gone),
                2 => Err(Absent::LeftOut),
                _ => Err(Absent::Proven(CanonicalRecord::subject(record), record.proof())),
            };
            let mut slots: Vec<_> = records.iter().map(slot).collect();
            let omission = (random.u8(..4) == 0).then(|| Bytes::from_static(b"an omission"));
            match random.u8(..12) {
                // Sent as a plain frame, or pruned.
                0 => continue,
                1 => encoder.release(),
                2 => slots.clear(),
                _ => {}
            }
            let plain = encode_batch(operation.raw(), slots.into_iter(), omission.as_ref());
            let effort = if random.bool() { Effort::Little } else { Effort::Much };
            let compact = encoder.encode(&plain, effort).unwrap();
            let Decoded { batch, elided, compressed } = decode(&mut decoder, &compact).unwrap();
            assert_eq!(Frame::Batch(batch).encode(), plain, "seed {seed}");
            assert_eq!(compact.len() + elided + compressed, plain.len(), "seed {seed}");
            assert!(decoder.history.as_bytes().len() <= section::HISTORY_LEN);
        }
    }
}

#[test]
fn a_message_like_an_earlier_one_costs_little_more_than_its_signature() {
    let (mut log, mut encoder) = (Log::default(), Encoder::default());
    let mut len = |reading: u32| {
        let text = format!(r#"{{"meter":"m-17","site":"plant-7/hall-2","state":"running","watt_hours":{reading}}}"#);
        encoder.encode(&log.frame(text.as_bytes()), Effort::Little).unwrap().len()
    };
    let (first, second) = (len(1234), len(5678));
    assert!(first > 200 && second < 115, "{first}, {second}");
}

#[test]
fn large_or_irreproducible_batches_stay_plain_and_keep_the_stream_intact() {
    let (mut log, mut encoder, mut decoder) = (Log::default(), Encoder::default(), Decoder::default());
    let mut altered = log.frame(b"signed").to_vec();
    *altered.last_mut().unwrap() ^= 1;
    let no_operation = Frame::Batch(Batch::bare("rubbish".into())).encode();
    for plain in [altered.into(), log.frame(&[0; 5000]), log.frame(&[0; 1 << 20]), no_operation, Frame::End.encode()] {
        assert_eq!(encoder.encode(&plain, Effort::Little), None);
        let next = log.frame(b"an ordinary message, long enough to be compressed");
        let compact = encoder.encode(&next, Effort::Little).unwrap();
        assert_eq!(Frame::Batch(decode(&mut decoder, &compact).unwrap().batch).encode(), next);
    }
}

#[test]
fn an_interrupted_frame_is_completed_and_the_stream_continues() {
    for effort in [Effort::Little, Effort::Much] {
        let mut log = Log::default();
        let text: String = (0..300).map(|number| format!("reading {} ", number * number)).collect();
        let [first, second] = [(); 2].map(|()| log.frame(text.as_bytes()));
        let sent = Encoder::default().encode(&first, effort).unwrap();
        let remainder = resume::Request::of(&sent[..300]).unwrap().remainder(&first).unwrap();
        let completed = [&sent[..300], &remainder.bytes].concat().into();
        let next = remainder.encoder.unwrap().encode(&second, effort).unwrap();
        let mut decoder = Decoder::default();
        for (compact, plain) in [(completed, first), (next, second)] {
            assert_eq!(Frame::Batch(decode(&mut decoder, &compact).unwrap().batch).encode(), plain);
        }
    }
}

#[test]
fn no_changed_bit_or_truncation_yields_another_signed_batch() {
    let (mut log, mut encoder) = (Log::default(), Encoder::default());
    let plain = [(); 2].map(|()| log.frame(b"an ordinary message, long enough to be compressed"));
    let [first, second] = plain.each_ref().map(|plain| encoder.encode(plain, Effort::Little).unwrap());
    let payload = second.slice(HEADER_LEN..);
    let flipped = (0..payload.len() * 8).map(|bit| {
        let mut changed = payload.to_vec();
        changed[bit / 8] ^= 1 << (bit % 8);
        Bytes::from(changed)
    });
    for changed in flipped.chain((0..payload.len()).map(|len| payload.slice(..len))) {
        let mut decoder = Decoder::default();
        decode(&mut decoder, &first).unwrap();
        if let Ok(Decoded { batch, .. }) = decoder.decode(changed)
            && Operation::verify(batch.operation.clone()).is_ok()
        {
            // zstd ignores some bits of its header.
            assert_eq!(Frame::Batch(batch).encode(), plain[1]);
        }
    }
    assert!(decode(&mut Decoder::default(), &second).is_err(), "it depends on the first frame");
}

#[test]
fn a_section_cannot_expand_beyond_its_bound() {
    let zeros = zstd::bulk::compress(&vec![0; 8 << 20], 1).unwrap();
    let with_declared_len = |len: u64| {
        let mut payload = vec![RESET];
        codec::put_varint(&mut payload, len);
        codec::put_varint(&mut payload, zeros.len() as u64 - 4);
        payload.put_slice(&zeros[4..]);
        Decoder::default().decode(payload.into()).unwrap_err()
    };
    assert!(matches!(with_declared_len(8 << 20), DecodeError::TooLarge { .. }));
    assert_eq!(with_declared_len(MAX_PLAIN_LEN as u64), DecodeError::Invalid("compressed section"));
}
