//! Thousands of seeds; and proof that the checker can fail.

use rhio_sim::config::Broken;
use rhio_sim::run::{About, run};

fn from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

/// Runs seeds on both cores. Returns the first that fails, with what is wrong.
fn first_failure(about: About, seeds: std::ops::Range<u64>, broken: Option<Broken>) -> Option<(u64, Vec<String>)> {
    let next = std::sync::atomic::AtomicU64::new(seeds.start);
    let failed = std::sync::Mutex::new(None::<(u64, Vec<String>)>);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    if seed >= seeds.end || failed.lock().unwrap().is_some() {
                        return;
                    }
                    let verdict = run(about, seed, broken, false);
                    if !verdict.problems.is_empty() {
                        *failed.lock().unwrap() = Some((seed, verdict.problems));
                    }
                }
            });
        }
    });
    failed.into_inner().unwrap()
}

fn all_is_well(about: About, count: u64) {
    let first = from_env("SIM_FIRST").unwrap_or(0);
    let count = from_env("SIM_SEEDS").unwrap_or(count);
    if let Some((seed, problems)) = first_failure(about, first..first + count, None) {
        panic!(
            "seed {seed} fails:\n  {}\nreplay: make sim-replay SCENARIO={} SEED={seed}",
            problems.join("\n  "),
            about.name()
        );
    }
}

#[test]
fn every_message_arrives_once_and_in_order_whatever_goes_wrong() {
    all_is_well(About::Messages, 3000);
}

#[test]
fn every_object_arrives_as_it_was_signed_and_never_goes_back_whatever_goes_wrong() {
    all_is_well(About::Buckets, 1200);
}

#[test]
fn readers_have_from_each_other_what_the_author_lets_them_whatever_goes_wrong() {
    all_is_well(About::Holders, 700);
}

#[test]
fn objects_come_from_a_reader_that_has_them_whatever_goes_wrong() {
    all_is_well(About::HeldBuckets, 400);
}

#[test]
fn restored_and_edited_streams_deliver_each_message_once_whatever_goes_wrong() {
    all_is_well(About::Restores, 600);
}

#[test]
fn a_queue_is_acknowledged_only_after_a_subscriber_has_stored_it_whatever_goes_wrong() {
    all_is_well(About::Queues, 600);
}

#[test]
fn every_write_strategy_delivers_each_message_once_whatever_goes_wrong() {
    all_is_well(About::Destinations, 500);
}

#[test]
fn a_queue_that_is_signed_in_delivery_order_is_noticed() {
    noticed_in(About::Queues, Broken::TrustDeliveryOrder, "lacks message", 0);
}

#[test]
fn a_skipped_message_is_never_acknowledged() {
    for seed in 0..20 {
        let problems = run(About::Queues, seed, Some(Broken::TrustDeliveryOrder), false).problems;
        assert!(problems.iter().all(|problem| !problem.contains("acknowledges")), "seed {seed}: {problems:?}");
    }
}

#[test]
fn an_acknowledgement_by_position_is_noticed() {
    noticed_in(About::Queues, Broken::AckByPosition, "which no subscriber has stored", 1);
}

#[test]
fn an_oversized_message_of_a_queue_that_is_skipped_is_noticed() {
    noticed_in(About::Queues, Broken::SkipOversizedInQueue, "", 1);
}

#[test]
fn one_ack_for_a_batch_from_a_lossy_stream_is_noticed() {
    noticed_in(About::Destinations, Broken::PipelineLossy, "does not hold message", 174);
}

#[test]
fn trust_in_the_acks_of_a_failed_server_is_noticed() {
    noticed_in(About::Destinations, Broken::TrustLostAcks, "does not hold message", 29);
}

#[test]
fn an_author_that_takes_a_restored_stream_for_a_new_one_is_noticed() {
    noticed_in(About::Restores, Broken::SkipIdentity, "twice", 0);
}

#[test]
fn seeds_beyond_the_usual_ones_that_once_failed_are_well() {
    // One request more makes a seed take another way, so each cause has its test in rhio-core too.
    for (about, seed) in [(About::Messages, 6037), (About::Messages, 7568), (About::Holders, 763)] {
        assert_eq!(run(about, seed, None, false).problems, [""; 0], "seed {seed}");
    }
}

#[test]
fn a_seed_always_gives_the_same_run() {
    for (about, seed) in [3, 14, 159]
        .into_iter()
        .flat_map(|seed| [About::Messages, About::Buckets, About::Queues].map(|about| (about, seed)))
    {
        let traces = [run(about, seed, None, true).trace, run(about, seed, None, true).trace];
        assert!(traces[0].len() > 20, "nothing happens in seed {seed}");
        assert!(traces[0] == traces[1], "seed {seed} gave two runs");
    }
}

/// A checker that can't fail is worth nothing: each rule that is broken on purpose must show within these seeds.
const ENOUGH: u64 = 6000;

fn is_noticed(broken: Broken, seed: u64) {
    noticed_in(About::Messages, broken, "", seed);
}

/// Demands that it is noticed in the words that belong to the rule: another rule that is broken along with it proves
/// nothing.
fn is_noticed_in_buckets(broken: Broken, words: &str, seed: u64) {
    noticed_in(About::Buckets, broken, words, seed);
}

/// `remembered` is the seed that last showed the fault. Any change to the simulation can make it stale, so a search follows.
fn noticed_in(about: About, broken: Broken, words: &str, remembered: u64) {
    let shows = |problems: &[String]| problems.iter().any(|problem| problem.contains(words));
    if shows(&run(about, remembered, Some(broken), false).problems) {
        return;
    }
    let mut first = 0;
    // What else such a rule leads to may show before.
    while let Some((seed, problems)) = first_failure(about, first..ENOUGH, Some(broken)) {
        if shows(&problems) {
            println!("{broken:?}: replace the remembered seed {remembered} with {seed}");
            return;
        }
        first = seed + 1;
    }
    panic!("{broken:?} goes unnoticed in {ENOUGH} seeds: nothing says {words:?}");
}

#[test]
fn a_commit_before_its_records_is_noticed() {
    is_noticed(Broken::CommitBeforeWritten, 2);
}

#[test]
fn an_acknowledgement_before_its_commit_is_noticed() {
    is_noticed(Broken::AcknowledgeBeforeCommit, 0);
}

#[test]
fn a_restart_that_does_not_look_at_the_local_stream_is_noticed() {
    is_noticed(Broken::SkipScan, 2);
}

#[test]
fn a_cursor_that_trusts_a_stream_that_forgot_is_noticed() {
    is_noticed(Broken::SkipPresence, 7);
}

#[test]
fn records_of_an_earlier_log_written_again_are_noticed() {
    is_noticed(Broken::IgnoreFloors, 90);
}

#[test]
fn appending_without_compare_and_set_is_noticed() {
    is_noticed(Broken::NoCompareAndSet, 6);
}

#[test]
fn an_operation_that_leaves_before_it_is_stored_is_noticed() {
    is_noticed(Broken::ReleaseEarly, 1);
}

#[test]
fn a_log_that_is_continued_without_asking_its_readers_is_noticed() {
    is_noticed(Broken::SkipRecall, 13);
}

#[test]
fn messages_that_are_taken_again_are_noticed() {
    is_noticed(Broken::SealAgain, 1);
}

#[test]
fn a_record_that_is_not_the_one_that_was_signed_is_noticed() {
    is_noticed(Broken::SendAnything, 9);
}

#[test]
fn a_source_that_forgot_and_is_trusted_is_noticed() {
    is_noticed(Broken::SkipTailRecord, 3);
}

#[test]
fn two_processes_that_write_to_one_stream_are_noticed() {
    is_noticed(Broken::SkipClaim, 2);
}

#[test]
fn records_known_by_their_numbers_alone_are_noticed() {
    is_noticed(Broken::NumbersOnly, 106);
}

#[test]
fn a_cursor_that_is_not_tied_to_other_logs_is_noticed() {
    is_noticed(Broken::OneLogOnly, 1059);
}

#[test]
fn a_local_stream_created_again_behind_the_subscribers_back_is_noticed() {
    is_noticed(Broken::SkipCreated, 20);
}

#[test]
fn an_echo_is_noticed() {
    is_noticed(Broken::Echo, 6);
}

#[test]
fn a_log_that_is_begun_before_its_turn_is_noticed() {
    is_noticed(Broken::SkipTurn, 30);
}

#[test]
fn a_holders_word_that_is_taken_for_the_authors_is_noticed() {
    noticed_in(About::Holders, Broken::TrustHolder, "lacks message", 7);
}

#[test]
fn an_object_that_counts_as_gone_because_a_holder_lacks_it_is_noticed() {
    noticed_in(About::HeldBuckets, Broken::TrustHolder, "lacks", 9);
}

#[test]
fn an_author_that_serves_anyone_is_noticed() {
    noticed_in(About::Holders, Broken::ServeAnyone, "which may not read them", 5);
}

#[test]
fn a_holder_that_forwards_to_anyone_is_noticed() {
    noticed_in(About::Holders, Broken::ForwardToAnyone, "which may not read them", 11);
}

#[test]
fn a_holder_that_forwards_for_ever_is_noticed() {
    noticed_in(About::Holders, Broken::ForwardForever, "which may not read them", 163);
}

#[test]
fn content_that_was_not_signed_is_noticed() {
    is_noticed_in_buckets(Broken::Unverified, "which its author did not sign", 4);
}

#[test]
fn a_catalog_that_leaves_before_it_is_stored_is_noticed() {
    is_noticed_in_buckets(Broken::ReleaseEarly, "", 3);
}

#[test]
fn a_catalog_that_is_continued_in_doubt_is_noticed() {
    is_noticed_in_buckets(Broken::ContinueInDoubt, "", 8);
}

#[test]
fn a_catalog_that_two_processes_append_to_is_noticed() {
    is_noticed_in_buckets(Broken::NoCompareAndSet, "", 3);
}

#[test]
fn an_object_that_counts_as_settled_before_it_is_there_is_noticed() {
    is_noticed_in_buckets(Broken::SettleEarly, "", 2);
}

#[test]
fn an_object_that_counts_as_here_although_nobody_has_confirmed_it_is_noticed() {
    is_noticed_in_buckets(Broken::TrustWrite, "lacks", 7);
}

#[test]
fn a_catalog_that_is_acknowledged_before_it_is_stored_is_noticed() {
    is_noticed_in_buckets(Broken::AcknowledgeBeforeCommit, "has not stored it", 0);
}

#[test]
fn entries_that_are_acted_upon_before_they_are_stored_are_noticed() {
    is_noticed_in_buckets(Broken::ActBeforeStored, "which its author has deleted", 48);
}

#[test]
fn a_new_epoch_for_which_the_old_one_is_forgotten_is_noticed() {
    is_noticed_in_buckets(Broken::SkipSucceed, "which its author has deleted", 8);
}

#[test]
fn a_write_that_does_not_name_what_it_replaces_is_noticed() {
    is_noticed_in_buckets(Broken::Unconditional, "", 6);
}

#[test]
fn a_write_over_an_object_of_somebody_elses_is_noticed() {
    is_noticed_in_buckets(Broken::Overwrite, "over an object of somebody else's", 6);
}

#[test]
fn deletes_that_are_followed_against_the_rule_are_noticed() {
    is_noticed_in_buckets(Broken::FollowAlways, "although deletes are kept", 2);
}

#[test]
fn deletes_that_are_concluded_from_an_empty_bucket_are_noticed() {
    is_noticed_in_buckets(Broken::TrustEmpty, "which its author did not delete", 12);
}

#[test]
fn deletes_that_are_concluded_from_a_listing_alone_are_noticed() {
    is_noticed_in_buckets(Broken::TrustListing, "which its author did not delete", 43);
}

#[test]
fn absence_in_a_bucket_that_went_away_taken_for_deletes_is_noticed() {
    is_noticed_in_buckets(Broken::SkipWitness, "which its author did not delete", 402);
}

#[test]
fn an_own_object_that_is_taken_for_the_other_sides_is_noticed() {
    is_noticed_in_buckets(Broken::AdoptOwn, "which its author did not delete", 18);
}

#[test]
fn an_unread_object_that_holds_up_the_mark_is_noticed() {
    is_noticed_in_buckets(Broken::WaitForUnread, "which its author has deleted", 82);
}

#[test]
fn an_unread_object_that_is_taken_for_gone_is_noticed() {
    is_noticed_in_buckets(Broken::UnreadIsGone, "which its author did not delete", 473);
}

#[test]
fn an_object_that_is_put_again_and_not_looked_for_is_noticed() {
    is_noticed_in_buckets(Broken::SkipAgain, "lacks", 188);
}

#[test]
fn objects_that_came_through_rhio_and_are_published_again_are_noticed() {
    is_noticed_in_buckets(Broken::Echo, "which no app put there", 6);
}
