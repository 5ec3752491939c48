//! The current version continues from the state that 0.5 and 0.6 have left.

use common::formats::{buckets, features, fixture, moves, patterns, standby, streams};

const V0_6: &str = "c9770d0b";

macro_rules! state_of {
    ($module:ident, $commit:expr) => {
        mod $module {
            use super::*;

            #[tokio::test]
            async fn streams_and_queues_are_continued() {
                streams::resume(&fixture($commit)).await;
            }

            #[tokio::test]
            #[ignore = "needs versitygw: make test-all"]
            async fn buckets_are_continued() {
                buckets::resume(&fixture($commit)).await;
            }

            #[tokio::test]
            #[ignore = "needs versitygw: make test-all"]
            async fn the_collection_votes_receipts_pins_pause_and_peer_are_continued() {
                features::resume(&fixture($commit)).await;
            }

            #[tokio::test]
            #[ignore = "needs versitygw: make test-all"]
            async fn the_exclusive_queue_followed_consumer_erasures_and_backup_are_continued() {
                standby::resume(&fixture($commit)).await;
            }

            #[tokio::test]
            #[ignore = "needs versitygw: make test-all"]
            async fn patterns_roles_terms_and_indexes_are_continued() {
                patterns::resume(&fixture($commit)).await;
            }
        }
    };
}

state_of!(v0_5, "1057764b");
state_of!(v0_6, V0_6);

#[tokio::test]
async fn moved_objects_and_the_restore_journal_are_continued() {
    moves::resume(&fixture(V0_6)).await;
}
