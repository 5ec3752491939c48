//! Runs thousands of seeds of each scenario, and shows that the checker notices each broken rule.
//!
//! `SIM_FIRST` and `SIM_SEEDS` choose the seeds. With `SIM_SEEDS=1`, a failure includes the run's trace.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rhio_sim::broken::Broken;
use rhio_sim::excuse::ExcuseCounts;
use rhio_sim::invariant::{Invariant, Problem};
use rhio_sim::model::disk::IndexCounts;
use rhio_sim::run::{Scenario, run, run_control};

/// How many failing seeds a test reports.
const MAX_FAILURES: usize = 40;
/// Each broken rule must show within this many seeds.
const MAX_SEARCH: u64 = 6000;

fn from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

fn seeds(default_count: u64) -> Range<u64> {
    let first = from_env("SIM_FIRST").unwrap_or(0);
    first..first + from_env("SIM_SEEDS").unwrap_or(default_count)
}

/// Tries seeds on two threads, until `find` has returned `max` values. Returns them in the order of their seeds.
fn search<T: Send>(seeds: Range<u64>, max: usize, find: impl Fn(u64) -> Option<T> + Sync) -> Vec<(u64, T)> {
    let next = AtomicU64::new(seeds.start);
    let found = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end || found.lock().len() >= max {
                        return;
                    }
                    if let Some(value) = find(seed) {
                        found.lock().push((seed, value));
                    }
                }
            });
        }
    });
    let mut found = found.into_inner();
    found.sort_by_key(|(seed, _)| *seed);
    found
}

fn assert_invariants_hold(scenario: Scenario, count: u64) -> IndexCounts {
    let seeds = seeds(count);
    let indexes = Mutex::new(IndexCounts::default());
    let excuses = Mutex::new(ExcuseCounts::default());
    let runs = seeds.end - seeds.start;
    let is_traced = runs == 1;
    let failures = search(seeds, MAX_FAILURES, |seed| {
        let verdict = run(scenario, seed, None, is_traced);
        *indexes.lock() += verdict.indexes;
        *excuses.lock() += &verdict.excuses;
        let problems = verdict.problems.iter().map(|problem| format!("seed {seed}: {problem}"));
        let lines: Vec<_> = verdict.trace.into_iter().chain(problems).collect();
        (!verdict.problems.is_empty()).then(|| lines.join("\n"))
    });
    print!("excuses in {runs} runs of {}:\n{}", scenario.name(), excuses.into_inner());
    if let Some((seed, _)) = failures.first() {
        let report: Vec<_> = failures.iter().map(|(_, lines)| lines.as_str()).collect();
        panic!("{}\nreplay: make sim-replay SCENARIO={} SEED={seed}", report.join("\n"), scenario.name());
    }
    indexes.into_inner()
}

/// Also asserts that each thing that can happen to an index does, at least once in four runs.
fn assert_objects_are_safe(scenario: Scenario, count: u64) {
    let counts = assert_invariants_hold(scenario, count);
    println!("{counts:?}");
    let IndexCounts {
        reused_by_author,
        reused_by_subscriber,
        reused_from_standby,
        reused_after_rollback,
        rejected,
        errors,
    } = counts;
    let all = [reused_by_author, reused_by_subscriber, reused_from_standby, reused_after_rollback, rejected, errors];
    assert!(all.iter().all(|times| *times >= count / 4) || from_env("SIM_SEEDS").is_some(), "{counts:?}");
}

#[test]
fn messages_arrive_once_and_in_order_whatever_goes_wrong() {
    assert_invariants_hold(Scenario::Messages, 2400);
}

#[test]
fn objects_arrive_as_signed_and_never_regress_whatever_goes_wrong() {
    assert_objects_are_safe(Scenario::Buckets, 800);
}

#[test]
fn replicas_forward_messages_within_the_grant_whatever_goes_wrong() {
    assert_invariants_hold(Scenario::Replicas, 700);
}

#[test]
fn replicas_forward_objects_whatever_goes_wrong() {
    assert_objects_are_safe(Scenario::ReplicaBuckets, 280);
}

#[test]
fn restored_and_edited_streams_deliver_each_message_once_whatever_goes_wrong() {
    assert_invariants_hold(Scenario::Restores, 600);
}

#[test]
fn a_queue_is_acknowledged_only_after_a_subscriber_has_stored_it_whatever_goes_wrong() {
    assert_invariants_hold(Scenario::Queues, 600);
}

#[test]
fn every_write_strategy_delivers_each_message_once_whatever_goes_wrong() {
    assert_invariants_hold(Scenario::Destinations, 500);
}

#[test]
fn every_write_mode_keeps_its_guarantees_whatever_goes_wrong() {
    assert_invariants_hold(Scenario::WriteModes, 600);
}

#[test]
fn leader_changes_keep_the_guarantees_whatever_goes_wrong() {
    assert_invariants_hold(Scenario::Clusters, 400);
}

#[test]
fn a_restored_backup_is_continued_whatever_goes_wrong() {
    assert_invariants_hold(Scenario::Backups, 300);
}

#[test]
fn a_new_key_repeats_and_skips_nothing_whatever_goes_wrong() {
    assert_invariants_hold(Scenario::KeyChanges, 300);
}

/// In the last seed, the subscriber has also lost its state stream.
#[test]
fn a_new_key_repairs_a_dropped_write_of_the_earlier_one() {
    for seed in [257, 2163, 1749] {
        let verdict = run(Scenario::KeyChanges, seed, None, true);
        assert!(verdict.problems.is_empty(), "{seed}: {:?}", verdict.problems);
        let mut after_change = verdict.trace.iter().skip_while(|line| !line.contains("gets a new key"));
        assert!(after_change.any(|line| line.contains("NATS B: Data deletes")), "seed {seed} is stale");
    }
}

#[test]
fn a_clock_that_goes_back_repeats_and_skips_nothing_whatever_goes_wrong() {
    assert_invariants_hold(Scenario::ClockSteps, 300);
}

fn violates(problems: &[Problem], invariant: Invariant) -> bool {
    problems.iter().any(|problem| problem.invariant == invariant)
}

#[test]
fn a_skipped_message_is_never_acknowledged() {
    for seed in 0..20 {
        let problems = run(Scenario::Queues, seed, Some(Broken::TrustDeliveryOrder), false).problems;
        assert!(
            !violates(&problems, Invariant::StoredBeforeRelease)
                && !violates(&problems, Invariant::CheckpointBeforeAck),
            "seed {seed}: {problems:?}"
        );
    }
}

/// Two processes start epochs at once, and the one with the older epoch survives.
#[test]
fn an_author_takes_over_the_newer_epoch_that_its_subscriber_follows() {
    let verdict = run(Scenario::Buckets, 2368, None, true);
    assert!(verdict.problems.is_empty(), "{:?}", verdict.problems);
    assert!(verdict.trace.iter().any(|line| line.contains("a reader has the newer catalog")), "the seed is stale");
}

/// Two processes follow a catalog, and only one has reached the epoch in which a deleted key is written again.
#[test]
fn a_process_in_an_earlier_epoch_deletes_no_later_version() {
    let verdict = run(Scenario::Buckets, 1393, None, true);
    assert!(verdict.problems.is_empty(), "{:?}", verdict.problems);
    assert!(verdict.trace.iter().any(|line| line.contains("for k1 ends: Err(Conflict)")), "the seed is stale");
}

/// A power cut undoes a write that an intent records as stored, and an application's message takes its sequence.
#[test]
fn an_exclusive_stream_gets_a_lost_message_again_although_its_sequence_is_reused() {
    let verdict = run(Scenario::WriteModes, 2055, None, true);
    assert!(verdict.problems.is_empty(), "{:?}", verdict.problems);
    assert!(verdict.trace.iter().any(|line| line.contains("another client has reused sequence")), "the seed is stale");
}

#[test]
fn a_seed_always_gives_the_same_run() {
    for scenario in [Scenario::Messages, Scenario::Buckets, Scenario::Queues, Scenario::Clusters] {
        for seed in [3, 14, 159] {
            let traces = [run(scenario, seed, None, true).trace, run(scenario, seed, None, true).trace];
            assert!(traces[0].len() > 20, "nothing happens in seed {seed}");
            assert!(traces[0] == traces[1], "seed {seed} gave two runs");
        }
    }
}

/// A fault excuses only the messages that it has struck.
mod excuses {
    use rhio_sim::base::SECOND;
    use rhio_sim::config::Config;
    use rhio_sim::excuse::Excuse;
    use rhio_sim::model::writes::{Incident, WriteLog};
    use rhio_sim::rng::Rng;

    const OLD_CONNECTION: u64 = 1;
    const NEW_CONNECTION: u64 = 2;

    /// A destination queue whose order is not enforced.
    fn queue() -> WriteLog {
        let mut destination = Config::draw(&mut Rng::new(0)).destination;
        destination.capabilities.is_queue = true;
        WriteLog::new(destination)
    }

    /// Message 1 is stored after one second, and message 3 overtakes message 2 after three.
    fn queue_with_a_gap() -> WriteLog {
        let mut log = queue();
        log.stored(SECOND, 1, OLD_CONNECTION, [].into());
        log.dropped(2 * SECOND, 2, OLD_CONNECTION);
        log.stored(3 * SECOND, 3, OLD_CONNECTION, [2].into());
        log
    }

    #[test]
    fn a_recreation_excuses_only_the_messages_in_flight() {
        let mut log = queue();
        log.recreated(SECOND, OLD_CONNECTION);
        log.stored(2 * SECOND, 5, OLD_CONNECTION, [].into());
        log.stored(3 * SECOND, 9, NEW_CONNECTION, [].into());
        let repeats: Vec<_> = log.copies().iter().map(|copy| log.duplicate_excuse(copy, 4 * SECOND)).collect();
        assert_eq!(repeats, [Some(Excuse::RepeatedAfterRecreation), None]);
        assert_eq!([5, 9].map(|ahead| log.late_excuse(1, ahead)), [Some(Excuse::LateAfterRecreation), None]);
        assert_eq!([SECOND * 2, SECOND * 9].map(|at| log.rollback_excuse(at)), [Some(Excuse::Rollback), None]);
    }

    #[test]
    fn an_overtaken_write_may_be_lost_only_after_a_lost_reply_and_a_consumed_message() {
        let mut log = queue_with_a_gap();
        log.reply_lost(OLD_CONNECTION);
        log.removed(4 * SECOND, SECOND);
        assert_eq!(log.loss_excuse(2), None, "the later message shows the gap");
        log.removed(4 * SECOND, 3 * SECOND);
        assert_eq!(log.loss_excuse(2), Some(Excuse::LostToOvertaking));

        let mut log = queue_with_a_gap();
        log.removed(4 * SECOND, 3 * SECOND);
        log.reply_lost(NEW_CONNECTION);
        assert_eq!(log.loss_excuse(2), None);
    }

    #[test]
    fn a_crash_or_a_power_cut_excuses_no_overtaken_write_unless_the_subscriber_reports_it() {
        let mut log = queue_with_a_gap();
        log.removed(4 * SECOND, SECOND);
        log.record(5 * SECOND, Incident::Interrupted);
        log.record(6 * SECOND, Incident::StateLost);
        assert_eq!(log.loss_excuse(2), None);
        log.record(7 * SECOND, Incident::HistoryPresumed);
        assert_eq!(log.loss_excuse(2), Some(Excuse::PresumedExpired));
    }
}

/// Asserts that a run violates the invariant with the rule broken, and passes with the same faults and the rule kept.
///
/// `remembered` is the seed that last showed that. Any change to the simulation can make it stale, so a search follows.
fn assert_noticed(scenario: Scenario, broken: Broken, invariant: Invariant, remembered: u64) {
    let shows = |seed| {
        violates(&run(scenario, seed, Some(broken), false).problems, invariant)
            && run_control(scenario, seed, broken).problems.is_empty()
    };
    if !shows(remembered) {
        let found = search(seeds(MAX_SEARCH), 1, |seed| shows(seed).then_some(()));
        let (seed, ()) = found.first().unwrap_or_else(|| panic!("{broken:?} does not violate {invariant:?}"));
        println!("{scenario:?} {broken:?}: replace the remembered seed {remembered} with {seed}");
    }
}

/// Declares a module per scenario, with a test per broken rule.
macro_rules! broken_rules {
    ($($module:ident: $scenario:ident {
        $($test:ident: $broken:ident violates $invariant:ident, seed $seed:literal;)*
    })*) => {
        mod checker_notices {
            $(mod $module {
                use crate::seeds::{Broken, Invariant, Scenario, assert_noticed};

                $(#[test]
                fn $test() {
                    assert_noticed(Scenario::$scenario, Broken::$broken, Invariant::$invariant, $seed);
                })*
            })*
        }
    };
}

broken_rules! {
    messages: Messages {
        commit_before_written: CommitBeforeWritten violates StoredBeforeCheckpoint, seed 7;
        acknowledge_before_commit: AcknowledgeBeforeCommit violates CheckpointBeforeAck, seed 0;
        skip_scan: SkipScan violates Once, seed 2;
        skip_presence: SkipPresence violates Delivered, seed 7;
        ignore_watermarks: IgnoreWatermarks violates Once, seed 104;
        no_compare_and_set: NoCompareAndSet violates NoFork, seed 2;
        release_early: ReleaseEarly violates NoFork, seed 2;
        skip_recall: SkipRecall violates NoFork, seed 2;
        sign_again: SignAgain violates ValidFrames, seed 1;
        send_anything: SendAnything violates ValidFrames, seed 9;
        skip_tail_record: SkipTailRecord violates Delivered, seed 7;
        skip_claim: SkipClaim violates Once, seed 6;
        numbers_only: NumbersOnly violates StoredBeforeCheckpoint, seed 14;
        one_log_only: OneLogOnly violates Delivered, seed 173;
        skip_created: SkipCreated violates Delivered, seed 230;
        echo: Echo violates NoEcho, seed 6;
        skip_turn: SkipTurn violates Delivered, seed 30;
        delete_oldest_first: DeleteOldestFirst violates Delivered, seed 1790;
        skip_past_incarnations: SkipPastIncarnations violates LossesCounted, seed 32;
    }
    restores: Restores {
        skip_identity: SkipIdentity violates Once, seed 1;
        trust_refilled_sequence: TrustRefilledSequence violates Delivered, seed 1263;
    }
    backups: Backups {
        skip_comparison: SkipComparison violates Once, seed 0;
        skip_guard: SkipGuard violates Once, seed 567;
    }
    key_changes: KeyChanges {
        skip_comparison: SkipComparison violates Once, seed 0;
        trust_other_checkpoint: TrustOtherCheckpoint violates StoredBeforeCheckpoint, seed 21;
    }
    clock_steps: ClockSteps {
        skip_peaks: SkipPeaks violates Once, seed 14;
    }
    queues: Queues {
        trust_delivery_order: TrustDeliveryOrder violates Delivered, seed 4;
        ack_by_position: AckByPosition violates StoredBeforeRelease, seed 4;
        trust_position: TrustPosition violates StoredBeforeRelease, seed 22;
        ignore_skips: IgnoreSkips violates StoredBeforeRelease, seed 188;
        skip_oversized_in_queue: SkipOversizedInQueue violates StoredBeforeCheckpoint, seed 0;
    }
    destinations: Destinations {
        count_sequences: CountSequences violates StoredBeforeCheckpoint, seed 51;
        pipeline_first_write: PipelineFirstWrite violates Delivered, seed 1333;
        drop_pending_losses: DropPendingLosses violates LossesCounted, seed 136;
        trust_lost_acks: TrustLostAcks violates StoredBeforeCheckpoint, seed 30;
    }
    write_modes: WriteModes {
        allow_batch_gaps: AllowBatchGaps violates StoredBeforeCheckpoint, seed 59;
        skip_batch: SkipBatch violates StoredBeforeCheckpoint, seed 174;
        skip_intent: SkipIntent violates Once, seed 92;
        skip_expected_sequence: SkipExpectedSequence violates Ordered, seed 20;
        skip_message_id: SkipMessageId violates Once, seed 6;
        ignore_retention: IgnoreRetention violates Once, seed 22;
        presume_consumed: PresumeConsumed violates Delivered, seed 50;
        trust_count: TrustCount violates Delivered, seed 24;
    }
    clusters: Clusters {
        skip_probe: SkipProbe violates Once, seed 15;
        ignore_lease: IgnoreLease violates Once, seed 10;
        skip_leader_gate: SkipLeaderGate violates Once, seed 139;
        skip_quorum: SkipQuorum violates NoFalseRollback, seed 8;
    }
    replicas: Replicas {
        trust_replica: TrustReplica violates Delivered, seed 7;
        serve_anyone: ServeAnyone violates Authorized, seed 11;
        forward_to_anyone: ForwardToAnyone violates Authorized, seed 11;
        forward_forever: ForwardForever violates Authorized, seed 79;
        omit_truncated_range: OmitTruncatedRange violates Delivered, seed 84;
    }
    buckets: Buckets {
        unverified: Unverified violates SignedContent, seed 6;
        release_early: ReleaseEarly violates NoFork, seed 21;
        continue_in_doubt: ContinueInDoubt violates NoFork, seed 40;
        no_compare_and_set: NoCompareAndSet violates NoFork, seed 3;
        settle_early: SettleEarly violates StoredBeforeCheckpoint, seed 2;
        trust_write: TrustWrite violates StoredBeforeCheckpoint, seed 114;
        acknowledge_before_commit: AcknowledgeBeforeCommit violates CheckpointBeforeAck, seed 0;
        act_before_stored: ActBeforeStored violates DeletesFollowed, seed 231;
        skip_succeed: SkipSucceed violates DeletesFollowed, seed 8;
        unconditional: Unconditional violates ForeignObjectKept, seed 6;
        overwrite: Overwrite violates ForeignObjectKept, seed 6;
        follow_always: FollowAlways violates DeletesIgnored, seed 2;
        trust_empty: TrustEmpty violates NoFalseDelete, seed 4;
        trust_listing: TrustListing violates NoFalseDelete, seed 34;
        skip_witness: SkipWitness violates NoFalseDelete, seed 84;
        adopt_own: AdoptOwn violates NoFalseDelete, seed 72;
        wait_for_unread: WaitForUnread violates DeletesFollowed, seed 135;
        unread_is_gone: UnreadIsGone violates NoFalseDelete, seed 304;
        skip_again: SkipAgain violates Delivered, seed 163;
        sign_from_failed_index: SignFromFailedIndex violates CatalogPreserved, seed 2;
        ignore_index_failure: IgnoreIndexFailure violates Delivered, seed 5;
        skip_head_check: SkipHeadCheck violates Delivered, seed 3294;
        echo: Echo violates NoEcho, seed 6;
    }
    replica_buckets: ReplicaBuckets {
        trust_replica: TrustReplica violates StoredBeforeCheckpoint, seed 9;
        skip_journal: SkipJournal violates NoFalseDelete, seed 44;
    }
}
