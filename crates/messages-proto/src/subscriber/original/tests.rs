use super::*;

const SECOND: u64 = 1_000_000_000;
const HORIZON: MigrationHorizon = MigrationHorizon { migrated: 100_000 * SECOND, newest: 100_000 * SECOND };
const STREAMS: Streams = Streams { horizon: HORIZON, source_created: 0, dropped: 0, oldest: 0, keeps_last: false };

/// A content and the second in which it was stored.
type Message = (u64, u64);

/// The records that are written, when the source has dropped messages before them.
fn run(streams: Streams, capacity: usize, source: &[Message], copies: &[Message]) -> (Vec<Message>, Counts) {
    let mut matcher = LegacyCopyMatcher::new(streams, capacity);
    let mut copies = copies.iter();
    let mut written = Vec::new();
    let record =
        |&(fingerprint, time): &Message| Record { subject: b"s", fingerprint, time: time * SECOND, follows_all: false };
    for batch in source.chunks(capacity.div_ceil(4)) {
        while matcher.slide(batch[0].1 * SECOND) {
            while matcher.has_capacity()
                && let Some((content, time)) = copies.next()
            {
                matcher.add(*content, time * SECOND);
            }
            matcher.end_refill();
        }
        assert!(matcher.window.len() <= capacity);
        let skips = matcher.skips(&batch.iter().map(record).collect::<Vec<_>>());
        written.extend(batch.iter().zip(skips).filter(|(_, skips)| !skips).map(|(message, _)| *message));
    }
    (written, matcher.counts())
}

fn written(source: &[Message], copies: &[Message]) -> Vec<Message> {
    run(STREAMS, 4096, source, copies).0
}

#[test]
fn a_copy_has_the_fingerprint_of_its_record_in_any_header_order() {
    let (key, signature) = ("a".repeat(64), "b".repeat(128));
    let copy = headers::block([("B", "2"), (SIGNATURE, &signature), ("A", "1"), (headers::PUBLIC_KEY, &key)]);
    assert_eq!(author(&copy), Some(key.as_bytes()));
    assert_eq!(author(&headers::block([(headers::PUBLIC_KEY, key.as_str())])), None);
    let of = |block: &[u8]| fingerprint(b"s", block, b"x");
    assert_eq!(of(&copy), of(b"NATS/1.0\r\nA:1\r\nB: 2\r\nNats-Expected-Stream: S\r\n\r\n"));
    assert_ne!(of(&copy), of(b"NATS/1.0\r\nA: 2\r\nB: 1\r\n\r\n"));
}

#[test]
fn equal_messages_are_counted() {
    assert_eq!(written(&[(1, 10), (2, 11), (1, 12), (1, 13)], &[(2, 20), (1, 21), (1, 22)]), [(1, 13)]);
}

#[test]
fn the_copy_of_an_expired_message_hides_no_new_one() {
    assert_eq!(written(&[(2, 11), (1, 12)], &[(1, 10), (2, 11)]), [(1, 12)]);
    let heartbeats = |seconds: std::ops::Range<u64>| seconds.map(|second| (1, second)).collect::<Vec<_>>();
    assert_eq!(written(&heartbeats(900..1_200), &heartbeats(0..1_000)), heartbeats(1_000..1_200));
}

#[test]
fn a_destination_clock_that_is_behind_is_detected() {
    let messages = |behind: u64| (100..300).map(|second| (second, second - behind)).collect::<Vec<_>>();
    assert_eq!(written(&messages(0), &messages(30)), []);
    assert_eq!(written(&messages(0), &messages(90)).len(), 200);
    assert_eq!(written(&[(1, 11), (2, 12)], &[(1, 10), (2, 12)]), []);
}

#[test]
fn messages_dropped_by_the_destination_are_not_delivered_again() {
    let streams = Streams { dropped: 100, oldest: 50 * SECOND, ..STREAMS };
    let (written, counts) = run(streams, 64, &[(1, 1), (2, 2), (3, 3), (4, 4), (5, 5)], &[(3, 50), (5, 51)]);
    assert_eq!((written, counts.expired), (vec![(4, 4)], 2));
    let heartbeats: Vec<_> = (1..=60).map(|second| (1, second)).collect();
    assert_eq!(run(Streams { dropped: 49, ..streams }, 64, &heartbeats, &heartbeats[49..58]).0, heartbeats[58..]);
}

#[test]
fn a_key_ends_with_its_newest_value() {
    let streams = Streams { keeps_last: true, dropped: 9, oldest: 9 * SECOND, ..STREAMS };
    assert_eq!(run(streams, 64, &[(1, 1), (2, 2), (3, 3)], &[(1, 9), (3, 9)]).0, [(2, 2), (3, 3)]);
}

#[test]
fn a_history_may_be_longer_than_the_window() {
    let source: Vec<_> = (0..10_000).map(|number| (number, number + 1)).collect();
    let synced: Vec<_> = source.iter().map(|(content, _)| (*content, 20_000)).collect();
    assert_eq!(run(STREAMS, 64, &source, &synced).0, []);
    assert_eq!(run(STREAMS, 64, &source[9_000..], &source).0, []);

    let mut late = synced;
    late.rotate_left(1);
    let (written, counts) = run(STREAMS, 64, &source, &late);
    assert_eq!((written, counts.unverified), (vec![source[0]], 1));
}
