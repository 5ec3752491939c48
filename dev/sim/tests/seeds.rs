//! Thousands of seeds; and proof that the checker can fail.

use rhio_sim::config::Broken;
use rhio_sim::invariant::{Invariant, Problem};
use rhio_sim::run::{Scenario, run};

fn from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

/// Runs seeds on both cores. Returns the first that fails, with what is wrong.
fn first_failure(
    scenario: Scenario,
    seeds: std::ops::Range<u64>,
    broken: Option<Broken>,
) -> Option<(u64, Vec<Problem>)> {
    let next = std::sync::atomic::AtomicU64::new(seeds.start);
    let failed = parking_lot::Mutex::new(None::<(u64, Vec<Problem>)>);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    if seed >= seeds.end || failed.lock().is_some() {
                        return;
                    }
                    let verdict = run(scenario, seed, broken, false);
                    if !verdict.problems.is_empty() {
                        *failed.lock() = Some((seed, verdict.problems));
                    }
                }
            });
        }
    });
    failed.into_inner()
}

fn all_is_well(scenario: Scenario, count: u64) {
    let first = from_env("SIM_FIRST").unwrap_or(0);
    let count = from_env("SIM_SEEDS").unwrap_or(count);
    if let Some((seed, problems)) = first_failure(scenario, first..first + count, None) {
        panic!(
            "seed {seed} fails:\n  {}\nreplay: make sim-replay SCENARIO={} SEED={seed}",
            problems.iter().map(Problem::to_string).collect::<Vec<_>>().join("\n  "),
            scenario.name()
        );
    }
}

#[test]
fn every_message_arrives_once_and_in_order_whatever_goes_wrong() {
    all_is_well(Scenario::Messages, 3000);
}

#[test]
fn every_object_arrives_as_it_was_signed_and_never_goes_back_whatever_goes_wrong() {
    all_is_well(Scenario::Buckets, 1200);
}

#[test]
fn a_second_process_does_not_delete_a_later_version() {
    assert!(run(Scenario::ReplicaBuckets, 3680, None, false).problems.is_empty());
}

#[test]
fn readers_have_from_each_other_what_the_author_lets_them_whatever_goes_wrong() {
    all_is_well(Scenario::Replicas, 700);
}

#[test]
fn objects_come_from_a_reader_that_has_them_whatever_goes_wrong() {
    all_is_well(Scenario::ReplicaBuckets, 400);
}

#[test]
fn restored_and_edited_streams_deliver_each_message_once_whatever_goes_wrong() {
    all_is_well(Scenario::Restores, 600);
}

#[test]
fn a_queue_is_acknowledged_only_after_a_subscriber_has_stored_it_whatever_goes_wrong() {
    all_is_well(Scenario::Queues, 600);
}

#[test]
fn every_write_strategy_delivers_each_message_once_whatever_goes_wrong() {
    all_is_well(Scenario::Destinations, 500);
}

#[test]
fn a_queue_that_is_signed_in_delivery_order_is_noticed() {
    noticed_in(Scenario::Queues, Broken::TrustDeliveryOrder, Invariant::Delivered, 4);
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

#[test]
fn an_acknowledgement_by_position_is_noticed() {
    noticed_in(Scenario::Queues, Broken::AckByPosition, Invariant::StoredBeforeRelease, 4);
}

#[test]
fn a_position_that_counts_as_sent_payloads_is_noticed() {
    noticed_in(Scenario::Queues, Broken::TrustPosition, Invariant::StoredBeforeRelease, 32);
}

#[test]
fn an_ignored_skip_notice_is_noticed() {
    noticed_in(Scenario::Queues, Broken::IgnoreSkips, Invariant::StoredBeforeRelease, 32);
}

#[test]
fn an_oversized_message_of_a_queue_that_is_skipped_is_noticed() {
    noticed_in(Scenario::Queues, Broken::SkipOversizedInQueue, Invariant::StoredBeforeCheckpoint, 0);
}

#[test]
fn one_ack_for_a_batch_from_a_lossy_stream_is_noticed() {
    noticed_in(Scenario::Destinations, Broken::PipelineLossy, Invariant::StoredBeforeCheckpoint, 714);
}

#[test]
fn a_first_write_that_others_can_overtake_is_noticed() {
    noticed_in(Scenario::Destinations, Broken::PipelineFirstWrite, Invariant::Delivered, 253);
}

#[test]
fn uncounted_losses_among_acknowledged_writes_are_noticed() {
    noticed_in(Scenario::Destinations, Broken::DropPendingLosses, Invariant::LossesCounted, 129);
}

#[test]
fn trust_in_the_acks_of_a_failed_server_is_noticed() {
    noticed_in(Scenario::Destinations, Broken::TrustLostAcks, Invariant::StoredBeforeCheckpoint, 29);
}

#[test]
fn an_author_that_takes_a_restored_stream_for_a_new_one_is_noticed() {
    noticed_in(Scenario::Restores, Broken::SkipIdentity, Invariant::Once, 0);
}

#[test]
fn seeds_beyond_the_usual_ones_that_once_failed_are_well() {
    // One request more makes a seed take another way, so each cause has its test in rhio-core too.
    for (scenario, seed) in [
        (Scenario::Messages, 6037),
        (Scenario::Messages, 7568),
        (Scenario::Replicas, 763),
        (Scenario::Destinations, 1297),
    ] {
        assert_eq!(run(scenario, seed, None, false).problems, [], "seed {seed}");
    }
}

#[test]
fn a_seed_always_gives_the_same_run() {
    for (scenario, seed) in [3, 14, 159]
        .into_iter()
        .flat_map(|seed| [Scenario::Messages, Scenario::Buckets, Scenario::Queues].map(|scenario| (scenario, seed)))
    {
        let traces = [run(scenario, seed, None, true).trace, run(scenario, seed, None, true).trace];
        assert!(traces[0].len() > 20, "nothing happens in seed {seed}");
        assert!(traces[0] == traces[1], "seed {seed} gave two runs");
    }
}

/// A checker that can't fail is worth nothing: each rule that is broken on purpose must show within these seeds.
const ENOUGH: u64 = 6000;

fn violates(problems: &[Problem], invariant: Invariant) -> bool {
    problems.iter().any(|problem| problem.invariant == invariant)
}

/// Asserts that the broken rule violates the invariant that it protects.
///
/// `remembered` is the seed that last showed the fault. Any change to the simulation can make it stale, so a search follows.
fn noticed_in(scenario: Scenario, broken: Broken, invariant: Invariant, remembered: u64) {
    if violates(&run(scenario, remembered, Some(broken), false).problems, invariant) {
        return;
    }
    let mut first = 0;
    // What else such a rule leads to may show before.
    while let Some((seed, problems)) = first_failure(scenario, first..ENOUGH, Some(broken)) {
        if violates(&problems, invariant) {
            println!("{broken:?}: replace the remembered seed {remembered} with {seed}");
            return;
        }
        first = seed + 1;
    }
    panic!("{broken:?} does not violate {invariant:?} in {ENOUGH} seeds");
}

#[test]
fn a_commit_before_its_records_is_noticed() {
    noticed_in(Scenario::Messages, Broken::CommitBeforeWritten, Invariant::StoredBeforeCheckpoint, 7);
}

#[test]
fn an_acknowledgement_before_its_commit_is_noticed() {
    noticed_in(Scenario::Messages, Broken::AcknowledgeBeforeCommit, Invariant::CheckpointBeforeAck, 0);
}

#[test]
fn a_restart_that_does_not_look_at_the_local_stream_is_noticed() {
    noticed_in(Scenario::Messages, Broken::SkipScan, Invariant::Once, 2);
}

#[test]
fn a_cursor_that_trusts_a_stream_that_forgot_is_noticed() {
    noticed_in(Scenario::Messages, Broken::SkipPresence, Invariant::Delivered, 7);
}

#[test]
fn records_of_an_earlier_log_written_again_are_noticed() {
    noticed_in(Scenario::Messages, Broken::IgnoreFloors, Invariant::Once, 104);
}

#[test]
fn appending_without_compare_and_set_is_noticed() {
    noticed_in(Scenario::Messages, Broken::NoCompareAndSet, Invariant::NoFork, 6);
}

#[test]
fn an_operation_that_leaves_before_it_is_stored_is_noticed() {
    noticed_in(Scenario::Messages, Broken::ReleaseEarly, Invariant::NoFork, 1);
}

#[test]
fn a_log_that_is_continued_without_asking_its_readers_is_noticed() {
    noticed_in(Scenario::Messages, Broken::SkipRecall, Invariant::NoFork, 14);
}

#[test]
fn messages_that_are_taken_again_are_noticed() {
    noticed_in(Scenario::Messages, Broken::SealAgain, Invariant::ValidFrames, 1);
}

#[test]
fn a_record_that_is_not_the_one_that_was_signed_is_noticed() {
    noticed_in(Scenario::Messages, Broken::SendAnything, Invariant::ValidFrames, 9);
}

#[test]
fn a_source_that_forgot_and_is_trusted_is_noticed() {
    noticed_in(Scenario::Messages, Broken::SkipTailRecord, Invariant::Delivered, 3);
}

#[test]
fn two_processes_that_write_to_one_stream_are_noticed() {
    noticed_in(Scenario::Messages, Broken::SkipClaim, Invariant::Once, 2);
}

#[test]
fn records_known_by_their_numbers_alone_are_noticed() {
    noticed_in(Scenario::Messages, Broken::NumbersOnly, Invariant::StoredBeforeCheckpoint, 73);
}

#[test]
fn a_cursor_that_is_not_tied_to_other_logs_is_noticed() {
    noticed_in(Scenario::Messages, Broken::OneLogOnly, Invariant::Delivered, 572);
}

#[test]
fn a_local_stream_created_again_behind_the_subscribers_back_is_noticed() {
    noticed_in(Scenario::Messages, Broken::SkipCreated, Invariant::Delivered, 20);
}

#[test]
fn an_echo_is_noticed() {
    noticed_in(Scenario::Messages, Broken::Echo, Invariant::NoEcho, 6);
}

#[test]
fn a_log_that_is_begun_before_its_turn_is_noticed() {
    noticed_in(Scenario::Messages, Broken::SkipTurn, Invariant::Delivered, 30);
}

#[test]
fn a_replicas_word_that_is_taken_for_the_authors_is_noticed() {
    noticed_in(Scenario::Replicas, Broken::TrustReplica, Invariant::Delivered, 7);
}

#[test]
fn an_object_that_counts_as_gone_because_a_holder_lacks_it_is_noticed() {
    noticed_in(Scenario::ReplicaBuckets, Broken::TrustReplica, Invariant::Delivered, 9);
}

#[test]
fn an_author_that_serves_anyone_is_noticed() {
    noticed_in(Scenario::Replicas, Broken::ServeAnyone, Invariant::Authorized, 11);
}

#[test]
fn a_holder_that_forwards_to_anyone_is_noticed() {
    noticed_in(Scenario::Replicas, Broken::ForwardToAnyone, Invariant::Authorized, 11);
}

#[test]
fn a_holder_that_forwards_for_ever_is_noticed() {
    noticed_in(Scenario::Replicas, Broken::ForwardForever, Invariant::Authorized, 163);
}

#[test]
fn content_that_was_not_signed_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::Unverified, Invariant::SignedContent, 4);
}

#[test]
fn a_catalog_that_leaves_before_it_is_stored_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::ReleaseEarly, Invariant::NoFork, 8);
}

#[test]
fn a_catalog_that_is_continued_in_doubt_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::ContinueInDoubt, Invariant::NoFork, 3);
}

#[test]
fn a_catalog_that_two_processes_append_to_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::NoCompareAndSet, Invariant::NoFork, 3);
}

#[test]
fn an_object_that_counts_as_settled_before_it_is_there_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::SettleEarly, Invariant::Delivered, 2);
}

#[test]
fn an_object_that_counts_as_here_although_nobody_has_confirmed_it_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::TrustWrite, Invariant::Delivered, 35);
}

#[test]
fn a_catalog_that_is_acknowledged_before_it_is_stored_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::AcknowledgeBeforeCommit, Invariant::CheckpointBeforeAck, 0);
}

#[test]
fn entries_that_are_acted_upon_before_they_are_stored_are_noticed() {
    noticed_in(Scenario::Buckets, Broken::ActBeforeStored, Invariant::DeletesFollowed, 3);
}

#[test]
fn a_new_epoch_for_which_the_old_one_is_forgotten_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::SkipSucceed, Invariant::DeletesFollowed, 8);
}

#[test]
fn a_write_that_does_not_name_what_it_replaces_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::Unconditional, Invariant::ForeignObjectKept, 6);
}

#[test]
fn a_write_over_an_object_of_somebody_elses_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::Overwrite, Invariant::ForeignObjectKept, 6);
}

#[test]
fn deletes_that_are_followed_against_the_rule_are_noticed() {
    noticed_in(Scenario::Buckets, Broken::FollowAlways, Invariant::DeletesIgnored, 2);
}

#[test]
fn deletes_that_are_concluded_from_an_empty_bucket_are_noticed() {
    noticed_in(Scenario::Buckets, Broken::TrustEmpty, Invariant::NoFalseDelete, 12);
}

#[test]
fn deletes_that_are_concluded_from_a_listing_alone_are_noticed() {
    noticed_in(Scenario::Buckets, Broken::TrustListing, Invariant::NoFalseDelete, 34);
}

#[test]
fn absence_in_a_bucket_that_went_away_taken_for_deletes_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::SkipWitness, Invariant::NoFalseDelete, 84);
}

#[test]
fn an_own_object_that_is_taken_for_the_other_sides_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::AdoptOwn, Invariant::NoFalseDelete, 13);
}

#[test]
fn an_unread_object_that_holds_up_the_mark_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::WaitForUnread, Invariant::DeletesFollowed, 82);
}

#[test]
fn an_unread_object_that_is_taken_for_gone_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::UnreadIsGone, Invariant::NoFalseDelete, 205);
}

#[test]
fn an_object_that_is_put_again_and_not_looked_for_is_noticed() {
    noticed_in(Scenario::Buckets, Broken::SkipAgain, Invariant::Delivered, 18);
}

#[test]
fn objects_that_came_through_rhio_and_are_published_again_are_noticed() {
    noticed_in(Scenario::Buckets, Broken::Echo, Invariant::NoEcho, 6);
}
