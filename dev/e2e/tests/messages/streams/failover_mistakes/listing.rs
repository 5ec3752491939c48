//! A move covers every durable consumer, and no other, whatever happens to the list of consumers.

use common::admin::{api, holds, send};
use common::failover::runbook::{self, job};
use common::{SOON, expect_elections};
use futures_util::StreamExt;
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, RhioConfig, eventually};

use super::{continues_with, info, sites};
use crate::streams::consumers::{consume, declare, shows};

/// The consumers on one page of `CONSUMER.LIST`.
const PAGE: usize = 256;

#[tokio::test]
async fn a_demotion_finds_the_consumer_that_a_deletion_moves_to_an_earlier_page() {
    let (mut a, _b) = sites(0).await;
    let client = a.client().await;
    for name in (0..PAGE).map(|index| format!("a{index}")).chain(["billing".to_owned(), "billing-eu".to_owned()]) {
        let request = json!({ "stream_name": "S", "config": { "durable_name": name, "mem_storage": true } });
        api(&client, &format!("CONSUMER.CREATE.S.{name}"), request).await;
    }
    a.start().await;
    shows(&a, json!({ "name": "billing", "role": "local" })).await;
    // Ends the periodic listings.
    a.rhio.cli_ok(&["pause", "orders"]).await;

    let mut requests = client.subscribe("$JS.API.CONSUMER.LIST.S").await.unwrap();
    client.flush().await.unwrap();
    let delete_after_first_pages = async {
        for index in 0..u32::MAX {
            while requests.next().await.unwrap().payload != r#"{"offset":0}"# {}
            api(&client, &format!("CONSUMER.DELETE.S.a{index}"), Value::Null).await;
        }
    };
    tokio::select! {
        () = delete_after_first_pages => unreachable!(),
        _ = job(&a.rhio, "demote orders") => {}
    }
    assert_eq!(info(&a, "billing").await["paused"], true);
    a.rhio.finish().await;
}

/// Started sites that follow all consumers. The primary has three servers. Also returns the one that holds a watcher.
async fn sites_with_a_watcher() -> (Cluster, Cluster, usize) {
    let replicated = |config: &mut RhioConfig| config.nats_lines.push_str("  state: { replicas: 3 }\n");
    let three = Cluster::of_three("a", NatsOptions::new(), |rhio| rhio.configure(replicated));
    let (mut a, mut b) = tokio::join!(three, Cluster::new("b"));
    runbook::set_up(&mut a, &mut b).await;
    b.create_stream("S", &["s.>"]).await;
    for site in [&mut a, &mut b] {
        site.rhio.rewrite_config(|config| config.extra = config.extra.replace("billing*", "*"));
        expect_elections(site);
        common::expect_restarts(site);
    }
    send(&a, 0..2).await;
    consume(&declare(&a, "billing", "").await, 1).await;
    let client = a.client().await;
    let config = json!({ "ack_policy": "none", "inactive_threshold": 3_600_000_000_000_u64 });
    let watcher = api(&client, "CONSUMER.CREATE.S", json!({ "stream_name": "S", "config": config })).await;
    let server = watcher["cluster"]["leader"].as_str().unwrap().rsplit('-').next().unwrap().parse().unwrap();
    common::start(&mut a, &mut b).await;
    holds(&b, 0..2).await;
    shows(&b, json!({ "name": "billing", "ready": true })).await;
    a.until_replicated(&client, &["S", "RHIO"]).await;
    (a, b, server)
}

/// Repeats each command, because elections can fail it first.
async fn moves(a: &Cluster, b: &Cluster) {
    for (site, command) in [(b, "promote orders --dry-run"), (a, "demote orders"), (b, "promote orders")] {
        eventually!(3 * SOON, command.to_owned(), {
            let output = site.rhio.cli(&command.split(' ').collect::<Vec<_>>()).await;
            if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
        });
    }
    continues_with(b, &["1"]).await;
}

#[tokio::test]
#[ignore = "needs a cluster: make test-extra"]
async fn a_watcher_on_a_stopped_server_does_not_stop_a_move() {
    let (mut a, b, server) = sites_with_a_watcher().await;
    a.server(server).stop().await;
    moves(&a, &b).await;
    common::finish(a, b).await;
}

mod release {
    use super::*;

    #[tokio::test]
    #[ignore = "waits for NATS to time out: make test-release"]
    async fn a_watcher_on_a_crashed_server_does_not_stop_a_move() {
        let (mut a, b, server) = sites_with_a_watcher().await;
        a.server(server).kill();
        moves(&a, &b).await;
        common::finish(a, b).await;
    }
}
