//! State streams written by other versions of rhio.

use common::formats::{SAYS_SO, fixture, streams, use_unknown_format};
use common::{SOON, expect_departures, finish, publish, replicating_pair, start, wait_for_commits, wait_for_records};

#[tokio::test]
async fn an_unknown_state_format_is_reported_without_loss_or_duplicates() {
    let (mut a, mut b) = replicating_pair().await;
    start(&mut a, &mut b).await;
    for text in ["one", "two", "three"] {
        publish(&a, "s.x", &[], text).await;
    }
    wait_for_records(&b, "S", 3).await;
    wait_for_commits(&b, 3).await;
    expect_departures(&mut b);
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_text(SAYS_SO);
        cluster.rhio.terminate().await;
        use_unknown_format(cluster).await;
    }
    publish(&a, "s.x", &[], "four").await;
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "five").await;
    a.rhio.wait_for_text(SAYS_SO, SOON).await;
    let report = a.check("S", ">", &b, "S").await.until_clean(SOON).await;
    report.assert_clean();
    assert_eq!(report.arrived, 5);
    finish(a, b).await;
}

#[tokio::test]
async fn state_written_by_f4e52a8_is_continued() {
    streams::resume(&fixture("f4e52a8")).await;
}

#[tokio::test]
async fn state_written_by_1b73891_is_continued() {
    streams::resume(&fixture("1b73891")).await;
}

#[tokio::test]
async fn state_written_by_30392df9_is_continued() {
    streams::resume(&fixture("30392df9")).await;
}

#[tokio::test]
async fn state_written_by_dbe26184_is_continued() {
    streams::resume(&fixture("dbe26184")).await;
}
