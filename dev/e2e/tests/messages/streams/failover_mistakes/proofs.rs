//! A planned move needs the same pending messages at both sites, and a source that has stopped delivering.

use common::admin::{api, holds, send};
use common::failover::runbook::job;
use common::{finish, stream, update_stream};
use serde_json::json;

use super::{continues_with, fails, following_sites, info};
use crate::streams::consumers::{consume, declare, refuses_promotion};

#[tokio::test]
async fn a_message_that_the_source_has_removed_does_not_hide_a_missing_one() {
    let (mut a, b) = following_sites().await;
    holds(&b, 0..6).await;
    stream(&b, "S").await.delete_message(4).await.unwrap();
    stream(&a, "S").await.delete_message(5).await.unwrap();
    fails(&b, "promote orders --dry-run", "would skip 1 message ").await;
    fails(&b, "verify orders", "1 message that consumer 'billing' has yet to process").await;
    job(&a.rhio, "demote orders").await;
    fails(&b, "promote orders", "would skip 1 message ").await;
    let skipped =
        async || job(&b.rhio, "promote orders --force --dry-run").await["moves"][0]["consumers"][0]["skipped"].as_u64();
    assert_eq!(skipped().await, Some(1));
    a.rhio.terminate().await;
    assert_eq!(skipped().await, None);
    a.start().await;

    stream(&a, "S").await.delete_message(4).await.unwrap();
    refuses_promotion(&b, "delete the removed ones here, starting at sequence 5").await;
    stream(&b, "S").await.delete_message(5).await.unwrap();
    job(&b.rhio, "promote orders").await;
    continues_with(&b, &["2", "5"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_copy_passes_the_messages_that_have_expired_at_the_source() {
    let (a, b) = following_sites().await;
    holds(&b, 0..6).await;
    for limit in [2, -1] {
        update_stream(&a, "S", json!({ "max_msgs": limit })).await;
    }
    job(&a.rhio, "demote orders").await;
    job(&b.rhio, "promote orders").await;
    continues_with(&b, &["4", "5"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_primary_that_is_not_demoted_stops_a_planned_move() {
    let (a, b) = following_sites().await;
    refuses_promotion(&b, "is still active at the source; run 'rhio demote orders' there").await;
    assert_eq!(info(&b, "billing").await["paused"], true);
    finish(a, b).await;
}

#[tokio::test]
async fn a_late_demotion_can_be_followed_by_the_move_back_at_once() {
    let (a, b) = following_sites().await;
    let pause = json!({ "pause_until": "2100-01-01T00:00:00Z" });
    api(&a.client().await, "CONSUMER.PAUSE.S.billing", pause).await;
    job(&b.rhio, "promote orders").await;
    // A paused subscription runs no periodic update, so none falls between the two demotions.
    a.rhio.cli_ok(&["pause", "orders"]).await;
    job(&a.rhio, "demote orders").await;
    send(&b, 6..7).await;
    assert_eq!(consume(&declare(&b, "billing", "").await, 1).await, ["2"]);
    job(&b.rhio, "demote orders").await;
    a.rhio.cli_ok(&["resume", "orders"]).await;
    job(&a.rhio, "promote orders").await;
    continues_with(&a, &["3", "4", "5", "6"]).await;
    finish(a, b).await;
}
