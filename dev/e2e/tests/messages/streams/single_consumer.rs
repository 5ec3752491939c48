//! `--consumer`: two sites that are each active for their own application.

use common::failover::app::App;
use common::failover::drills::assert_same;
use common::failover::runbook;
use common::{SOON, finish, start};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

const MOVING: &str = "billing";
const STAYING: &str = "billing-eu";

/// Waits until status shows where `MOVING` and `STAYING` are active, and that those at the source could move here.
async fn wait_for_status(site: &Cluster, active: [&str; 2]) {
    let expected: Vec<Value> = [MOVING, STAYING]
        .into_iter()
        .zip(active)
        .map(|(name, active)| json!([name, active, (active == "source").then_some(true)]))
        .collect();
    let standby_ready = json!(active.contains(&"source").then_some(true));
    eventually!(SOON, format!("status at {} to show {expected:?}", site.rhio.name()), {
        let status = site.rhio.get("/api/v1/subscriptions").await.json();
        let consumers = status[0]["consumers"].as_array().into_iter().flatten();
        let found: Vec<Value> = consumers.map(|one| json!([one["name"], one["active"], one["ready"]])).collect();
        let is_shown = expected.iter().all(|row| found.contains(row)) && status[0]["standby_ready"] == standby_ready;
        if is_shown { Ok(()) } else { Err(status.to_string()) }
    });
}

/// Waits until the metrics count these consumers here and at the source, and none in any other state.
async fn wait_for_metrics(site: &Cluster, here: u32, source: u32) {
    eventually!(SOON, format!("metrics at {} to count {here} here and {source} at the source", site.rhio.name()), {
        let page = site.rhio.get("/metrics").await.body;
        let value = |name: &str, label: &str| -> Option<u32> {
            page.lines().find(|line| line.starts_with(name) && line.contains(label))?.rsplit(' ').next()?.parse().ok()
        };
        let active = ["here", "source", "both", "neither", "unknown"]
            .map(|site| value("rhio_consumers_active{", &format!("site=\"{site}\"")));
        let ready = value("rhio_subscription_standby_ready{", "");
        let is_shown = active == [here, source, 0, 0, 0].map(Some) && ready == (source > 0).then_some(1);
        if is_shown { Ok(()) } else { Err(format!("active {active:?}, ready {ready:?}")) }
    });
}

#[tokio::test]
async fn one_consumer_moves_while_the_producer_and_the_other_application_run() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    runbook::set_up(&mut a, &mut b).await;
    a.rhio.rewrite_config(|config| config.extra.push_str("\napi: { token: sesame-0123456789 }\n"));
    start(&mut a, &mut b).await;
    let moving = App::start_named(&a, MOVING).await;
    let staying = App::start_named(&a, STAYING).await;
    let producer = a.publisher(&["s.a", "s.b"]).await.size(0).run(100);
    moving.wait_for_count(50).await;
    wait_for_status(&a, ["here", "here"]).await;
    wait_for_status(&b, ["source", "source"]).await;
    wait_for_metrics(&a, 2, 0).await;
    wait_for_metrics(&b, 0, 2).await;
    runbook::job(&b.rhio, "promote orders --dry-run").await;

    // No pattern matches the first name, and no consumer has the second.
    for name in ["audit", "billing-us"] {
        for (site, command) in [(&a, "demote"), (&b, "promote")] {
            let output = site.rhio.cli(&[command, "--all", "--consumer", name]).await;
            assert_eq!(output.status.code(), Some(1), "{command} {name}: {output:?}");
            assert!(String::from_utf8_lossy(&output.stderr).contains(name), "{command} {name}: {output:?}");
        }
    }

    a.rhio.cli_ok(&["demote", "orders", "--consumer", MOVING, "--url", &a.rhio.http_url()]).await;
    let mut processed = moving.stop().await;
    let report = b.rhio.cli_ok(&["promote", "--all", "--consumer", MOVING, "--nats"]).await;
    assert!(report.contains("promoted 1 consumer") && report.contains("none replayed, none skipped"), "{report}");
    assert!(!report.contains(STAYING), "{report}");
    let moved = App::start_named(&b, MOVING).await;
    moved.wait_for_count(50).await;
    wait_for_status(&a, ["source", "here"]).await;
    wait_for_status(&b, ["here", "source"]).await;
    wait_for_metrics(&a, 1, 1).await;
    wait_for_metrics(&b, 1, 1).await;

    let published: Vec<_> = producer.stop().await.acknowledged.into_iter().map(|message| message.payload).collect();
    for app in [&moved, &staying] {
        app.wait_for(published.last().unwrap()).await;
    }
    processed.extend(moved.stop().await);
    assert_same(&processed, &published);
    assert_same(&staying.stop().await, &published);
    finish(a, b).await;
}
