use super::*;

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn record(id: &str, term: u64) -> Record {
    Record { replica_id: id.into(), socket_id: format!("socket of {id}"), term, ..Record::default() }
}

fn watching(holder: Record) -> Standby {
    let mut standby = Standby::after_term(record("me", 0));
    standby.stored(at(0), 10, Some(holder));
    standby
}

fn acquire(seq: u64, term: u64, follows_failure: bool) -> StandbyDecision {
    StandbyDecision::Acquire { seq, term, follows_failure }
}

#[test]
fn a_free_lease_is_acquired_at_once() {
    let mut standby = Standby::after_term(record("me", 0));
    assert_eq!(standby.decide(at(60)), StandbyDecision::Wait, "nothing was read");
    standby.stored(at(60), 0, None);
    assert_eq!(standby.decide(at(60)), acquire(0, 1, false));
    let released = Record { released: true, ..record("a", 3) };
    assert_eq!(watching(released.clone()).decide(at(0)), acquire(10, 4, true));
    assert_eq!(watching(Record { drained: true, ..released }).decide(at(0)), acquire(10, 4, false));
}

#[test]
fn a_silent_holder_is_suspected_and_then_replaced() {
    let mut standby = watching(record("a", 3));
    standby.stored(at(5), 11, Some(record("a", 3)));
    assert_eq!(standby.suspect(at(6)), None);
    standby.stored(at(7), 11, Some(record("a", 3)));
    assert_eq!(standby.suspect(at(7)), Some(&record("a", 3)));
    assert_eq!(standby.decide(at(12)), StandbyDecision::Wait);
    assert_eq!(standby.decide(at(13)), acquire(11, 4, true));
}

#[test]
fn a_process_does_not_wait_for_itself_or_for_the_previous_owner_of_its_socket() {
    assert_eq!(watching(record("me", 3)).decide(at(0)), acquire(10, 4, true));
    let crashed = Record { replica_id: "a".into(), ..record("me", 3) };
    assert_eq!(watching(crashed).decide(at(0)), acquire(10, 4, true));

    let mut unidentified = Standby::after_term(Record { socket_id: String::new(), ..record("me", 0) });
    unidentified.stored(at(0), 10, Some(Record { socket_id: String::new(), ..record("a", 3) }));
    assert_eq!(unidentified.decide(at(0)), StandbyDecision::Wait);
}

fn after_outage(standby: &mut Standby, seconds: u64, holder: &Record) -> StandbyDecision {
    standby.unavailable();
    standby.stored(at(seconds), 10, Some(holder.clone()));
    standby.decide(at(seconds))
}

#[test]
fn the_holder_gets_one_head_start_after_an_outage() {
    let holder = record("a", 3);
    let mut standby = watching(holder.clone());
    assert_eq!(after_outage(&mut standby, 3, &holder), StandbyDecision::Wait);
    assert_eq!(standby.decide(at(8)), acquire(10, 4, true), "a short outage delays nothing");
    assert_eq!(after_outage(&mut standby, 9, &holder), StandbyDecision::Wait);
    assert_eq!(after_outage(&mut standby, 10, &holder), StandbyDecision::Wait);
    assert_eq!(after_outage(&mut standby, 11, &holder), acquire(10, 4, true));

    for free in [record("me", 3), Record { released: true, ..holder }] {
        assert_eq!(after_outage(&mut watching(free.clone()), 9, &free), acquire(10, 4, true));
    }
}

#[test]
fn a_lost_record_does_not_free_the_lease() {
    for older in [None, Some(Record { released: true, ..record("b", 2) })] {
        let mut standby = watching(record("a", 3));
        standby.stored(at(4), 2, older.clone());
        assert_eq!(standby.decide(at(11)), StandbyDecision::Wait);
        assert_eq!(standby.decide(at(12)), acquire(2, 4, true));
        assert!(!record("a", 3).is_superseded_by(older.as_ref()));
    }
    assert!(record("a", 3).is_superseded_by(Some(&record("b", 3))));
    assert!(!record("a", 3).is_superseded_by(Some(&record("a", 3))));
}

#[test]
fn broadcasts_renew_the_lease_while_the_stream_is_full() {
    let mut standby = Standby::after_term(record("me", 0));
    assert!(!standby.may_lead_unrecorded(at(1)));
    standby.broadcast(at(1), record("a", 3));
    standby.stored(at(1), 0, None);
    assert_eq!((standby.decide(at(8)), standby.leader(at(8))), (StandbyDecision::Wait, Some(&record("a", 3))));
    assert_eq!(standby.decide(at(9)), acquire(0, 4, true));
    assert!(record("a", 4).outranks(&record("b", 3)) && record("b", 3).outranks(&record("a", 3)));
}

#[test]
fn a_process_without_a_lease_is_awaited() {
    let mut standby = Standby::new(record("me", 0));
    standby.stored(at(0), 10, Some(Record { released: true, drained: true, ..record("a", 3) }));
    assert_eq!(standby.decide(at(19)), StandbyDecision::Wait, "no probe has ended");
    standby.probed(at(20), true);
    standby.probed(at(21), false);
    assert_eq!(standby.decide(at(27)), StandbyDecision::WaitForUnleased);
    assert_eq!(standby.decide(at(28)), acquire(10, 4, false));
}

#[test]
fn the_leaders_own_response_does_not_delay_a_handover() {
    let mut standby = watching(record("a", 3));
    standby.probed(at(0), true);
    standby.stored(at(1), 11, Some(Record { released: true, drained: true, ..record("a", 3) }));
    standby.probed(at(1), true);
    assert_eq!(standby.decide(at(1)), acquire(11, 4, false));
}

/// An instance of the model, with at most one write in flight.
struct Instance {
    standby: Standby,
    record: Record,
    seq: u64,
    valid_until: Duration,
    /// When the write was sent, and the sequence number that it expects.
    in_flight: Option<(Duration, u64)>,
    frozen_until: Duration,
}

#[test]
fn terms_never_overlap_however_replicas_freeze() {
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut replicas = ["a", "b", "c"].map(|id| Instance {
            standby: Standby::after_term(record(id, 0)),
            record: record(id, 0),
            seq: 0,
            valid_until: Duration::ZERO,
            in_flight: None,
            frozen_until: Duration::ZERO,
        });
        let (mut seq, mut stored) = (0, None);
        for now in (0..3000).map(|tick| Duration::from_millis(tick * 100)) {
            let replica = &mut replicas[random.usize(..3)];
            if random.u32(..40) == 0 {
                replica.frozen_until = now + Duration::from_millis(random.u64(..15_000));
            }
            if now < replica.frozen_until {
                continue;
            }
            if let Some((sent, expected)) = replica.in_flight.take() {
                if expected == seq {
                    (seq, stored) = (seq + 1, Some(replica.record.clone()));
                    (replica.seq, replica.valid_until) = (seq, sent + VALIDITY);
                }
            } else if now < replica.valid_until {
                replica.in_flight = Some((now, replica.seq));
            } else {
                replica.standby.stored(now, seq, stored.clone());
                if let StandbyDecision::Acquire { seq, term, .. } = replica.standby.decide(now) {
                    (replica.record.term, replica.in_flight) = (term, Some((now, seq)));
                }
            }
            assert!(replicas.iter().filter(|replica| now < replica.valid_until).count() <= 1, "seed {seed}");
        }
        assert!(stored.is_some_and(|record| record.term > 1), "seed {seed} had no failover");
    }
}
