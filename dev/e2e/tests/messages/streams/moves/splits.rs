//! Subjects that are split off, or that move back.

use common::admin::{info, restore_in_place, work_off};
use common::{SOON, records, wait_for_commits, waits_with};
use rhio_core::codec::Decoder;
use rhio_core::log::descriptor::LogDescriptor;
use testkit::{Cluster, Rhio, eventually};

use super::{ALL, NORTH, SOUTH, Sites, delivered, holds, send, sites, subscribe};

#[tokio::test]
async fn subjects_that_move_back_to_an_author_are_not_repeated() {
    let Sites { authors, a, mut b, .. } = sites(&[SOUTH, SOUTH]).await;
    for (round, author) in (0..).zip([0, 1, 0, 1]) {
        subscribe(&mut b.rhio, &authors[author], SOUTH).await;
        send(&a, round, &[SOUTH]).await;
        holds(&b, SOUTH, &Vec::from_iter(0..=round)).await;
        delivered(&b, &b.rhio, u64::from(round) + 1).await;
    }
    b.rhio.finish().await;
}

#[tokio::test]
async fn subjects_that_move_back_to_a_subscriber_are_not_repeated_once_consumed() {
    let Sites { authors, mut second, a, mut b } = sites(&[ALL]).await;
    subscribe(&mut b.rhio, &authors[0], ALL).await;
    send(&a, 0, &[NORTH, SOUTH]).await;
    delivered(&b, &b.rhio, 2).await;
    b.rhio.terminate().await;
    work_off(&b, 2).await;

    subscribe(&mut second, &authors[0], SOUTH).await;
    send(&a, 1, &[NORTH, SOUTH]).await;
    delivered(&b, &second, 3).await;
    second.terminate().await;
    work_off(&b, 3).await;

    subscribe(&mut b.rhio, &authors[0], ALL).await;
    send(&a, 2, &[NORTH, SOUTH]).await;
    holds(&b, NORTH, &[1, 2]).await;
    holds(&b, SOUTH, &[2]).await;
    b.rhio.finish().await;
}

/// Replicates and consumes four messages. The last two commits list none of the southern share.
async fn consume_before_a_split(sites: &mut Sites) {
    let Sites { authors, a, b, .. } = sites;
    subscribe(&mut b.rhio, &authors[0], ALL).await;
    for (round, subject) in (0..).zip([SOUTH, SOUTH, NORTH, NORTH]) {
        send(a, round, &[subject]).await;
        wait_for_commits(b, round + 1).await;
    }
    work_off(b, 4).await;
}

#[tokio::test]
async fn a_share_that_is_split_off_is_not_repeated_once_consumed() {
    let mut sites = sites(&[ALL, SOUTH]).await;
    consume_before_a_split(&mut sites).await;
    let Sites { authors, mut second, a, mut b } = sites;
    subscribe(&mut b.rhio, &authors[0], NORTH).await;
    subscribe(&mut second, &authors[1], SOUTH).await;
    send(&a, 4, &[NORTH, SOUTH]).await;
    holds(&b, NORTH, &[4]).await;
    holds(&b, SOUTH, &[4]).await;
    b.rhio.finish().await;
}

/// Restores the source, and starts the second author, which has never seen it, before the first.
async fn restore_under_another_id(authors: &mut [Rhio], a: &Cluster) {
    authors[0].terminate().await;
    let created = info(a, "S").await["created"].clone();
    restore_in_place(a, "S").await;
    assert_ne!(info(a, "S").await["created"], created);
    authors[1].start().await;
}

/// Stops the second author before it has signed anything.
async fn sites_with_a_late_author(published: &[&str]) -> Sites {
    let mut sites = sites(published).await;
    sites.authors[1].terminate().await;
    sites
}

#[tokio::test]
async fn a_share_of_a_source_with_two_ids_is_not_repeated_once_consumed() {
    let mut sites = sites_with_a_late_author(&[ALL, SOUTH]).await;
    consume_before_a_split(&mut sites).await;
    let Sites { mut authors, a, mut b, .. } = sites;
    restore_under_another_id(&mut authors, &a).await;
    subscribe(&mut b.rhio, &authors[1], SOUTH).await;
    send(&a, 4, &[SOUTH]).await;
    holds(&b, SOUTH, &[4]).await;
    b.rhio.finish().await;
}

#[tokio::test]
async fn subjects_of_a_source_with_two_ids_move_back_from_another_subscriber() {
    let Sites { mut authors, mut second, a, mut b } = sites_with_a_late_author(&[SOUTH, SOUTH]).await;
    subscribe(&mut b.rhio, &authors[0], SOUTH).await;
    send(&a, 0, &[SOUTH]).await;
    delivered(&b, &b.rhio, 1).await;
    b.rhio.terminate().await;
    restore_under_another_id(&mut authors, &a).await;
    subscribe(&mut second, &authors[1], SOUTH).await;
    send(&a, 1, &[SOUTH]).await;
    delivered(&b, &second, 2).await;
    second.terminate().await;

    authors[0].start().await;
    subscribe(&mut b.rhio, &authors[0], SOUTH).await;
    send(&a, 2, &[SOUTH]).await;
    holds(&b, SOUTH, &[0, 1, 2]).await;
    b.rhio.finish().await;
}

#[tokio::test]
async fn a_new_author_of_a_restored_source_takes_its_id_from_another() {
    let Sites { mut authors, a, mut b, .. } = sites_with_a_late_author(&[NORTH, SOUTH]).await;
    subscribe(&mut b.rhio, &authors[0], NORTH).await;
    send(&a, 0, &[NORTH, SOUTH]).await;
    delivered(&b, &b.rhio, 1).await;
    restore_in_place(&a, "S").await;
    authors[0].wait_for_event("source_stream_recognized", SOON).await;
    authors[1].start().await;
    subscribe(&mut b.rhio, &authors[1], SOUTH).await;
    holds(&b, SOUTH, &[0]).await;

    let mut signed = records(&a, "RHIO").await;
    signed.retain(|record| record.subject.split('.').nth(2) == Some("log"));
    let id_of = |author: &Rhio| {
        let newest = signed.iter().rfind(|record| record.subject.contains(&author.public_key())).unwrap();
        LogDescriptor::read(&mut Decoder::new(newest.payload.clone())).unwrap().source().unwrap().created
    };
    assert_eq!(id_of(&authors[1]), id_of(&authors[0]));
    b.rhio.finish().await;
}

#[tokio::test]
async fn a_share_whose_commits_are_pruned_waits_for_a_start() {
    pruned_share(false).await;
}

#[tokio::test]
async fn a_share_of_a_source_with_two_ids_whose_commits_are_pruned_waits_for_a_start() {
    pruned_share(true).await;
}

/// The share's first message follows the restore, so none predates the second author's id.
#[tokio::test]
async fn a_pruned_share_waits_for_a_start_although_nothing_shows_the_restore() {
    let mut sites = sites_with_a_late_author(&[ALL, SOUTH]).await;
    sites.b.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "1");
    sites.b.rhio.allow_event("history-unverified");
    let Sites { mut authors, a, mut b, .. } = sites;
    subscribe(&mut b.rhio, &authors[0], ALL).await;
    send(&a, 0, &[NORTH]).await;
    delivered(&b, &b.rhio, 1).await;
    restore_under_another_id(&mut authors, &a).await;
    send(&a, 1, &[SOUTH]).await;
    eventually!(SOON, "a log under the new id", authors[1].get("/api/v1/operations/count").await.json()["count"] == 1);
    authors[0].start().await;
    wait_for_commits(&b, 2).await;
    for round in 2..4 {
        send(&a, round, &[NORTH]).await;
        wait_for_commits(&b, round + 1).await;
    }
    work_off(&b, 4).await;
    eventually!(SOON, "the commits to be pruned", b.rhio.get("/api/v1/operations/count").await.json()["count"] == 2);

    subscribe(&mut b.rhio, &authors[1], SOUTH).await;
    send(&a, 4, &[SOUTH]).await;
    let entry = waits_with(&b, "history-unverified", "'start'").await;
    assert!(entry.to_string().contains("'start: 5'"), "{entry}");
    assert_eq!(b.stream_len("S").await, 0);
    subscribe(&mut b.rhio, &authors[1], "s.south, start: 5").await;
    holds(&b, SOUTH, &[4]).await;
    b.rhio.finish().await;
}

async fn pruned_share(is_restored: bool) {
    let mut sites = sites_with_a_late_author(&[ALL, SOUTH]).await;
    sites.b.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "1");
    sites.b.rhio.allow_event("history-unverified");
    consume_before_a_split(&mut sites).await;
    let Sites { mut authors, a, mut b, .. } = sites;
    eventually!(SOON, "the commits to be pruned", b.rhio.get("/api/v1/operations/count").await.json()["count"] == 2);
    match is_restored {
        true => restore_under_another_id(&mut authors, &a).await,
        false => authors[1].start().await,
    }

    subscribe(&mut b.rhio, &authors[1], SOUTH).await;
    send(&a, 4, &[SOUTH]).await;
    let entry = waits_with(&b, "history-unverified", "'start'").await;
    assert!(entry.to_string().contains("'start: 5'"), "{entry}");
    assert_eq!(b.stream_len("S").await, 0);
    subscribe(&mut b.rhio, &authors[1], "s.south, start: 5").await;
    holds(&b, SOUTH, &[4]).await;
    b.rhio.finish().await;
}
