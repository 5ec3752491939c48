//! The object of an interrupted probe is removed, although no further write needs a probe.

use common::buckets::{Kind, keys, pair_of, put, wait_for_keys};
use common::entries::configure;
use common::s3_proxy::{Asked, CONDITIONS_PROBE, Fate, Provider};
use common::{SOON, finish, start};
use serde_json::{Value, json};
use testkit::eventually;

use super::{Server, moving, subscribing};

#[tokio::test]
async fn a_subscriber_that_is_killed_during_its_probe_removes_the_object_later() {
    let (mut a, mut b, race) = subscribing(Server::Emulated(Provider::Aws)).await;
    common::expect_departures(&mut a);
    b.rhio.allow_event("object-missed");
    put(&b, "inbox", "own", "an application's").await;
    let is_test = |asked: &Asked| asked.path.ends_with(CONDITIONS_PROBE) && asked.header("if-none-match").is_some();
    race.proxy.set(move |asked| if is_test(asked) { Fate::Hold } else { Fate::Pass });
    put(&a, "out", "k", "needs a probe").await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "the probe", race.proxy.count(is_test) > 0);
    b.rhio.kill();
    assert_eq!(keys(&b, "inbox").await, [CONDITIONS_PROBE, "own"]);

    // It wants no object any more.
    let entry = json!({"node": "a", "remote_bucket": "out", "local_bucket": "inbox", "fetch": "on_demand"});
    configure(&mut b, &[&a], &json!({"subscribe": {"s3_buckets": [entry]}}));
    b.start().await;
    wait_for_keys(&b, "inbox", &["own"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_source_with_move_removes_a_leftover_and_does_not_publish_it() {
    let (mut a, mut b, _race) = moving(Server::Emulated(Provider::Aws)).await;
    put(&a, "out", CONDITIONS_PROBE, "").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&a, "out", &[]).await;

    put(&a, "out", "k", "moves").await;
    wait_for_keys(&b, "inbox", &["k"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_leftover_at_the_source_is_neither_replicated_nor_counted() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, None).await;
    put(&a, "out", CONDITIONS_PROBE, "").await;
    put(&a, "out", "k", "replicated").await;
    start(&mut a, &mut b).await;
    let wait = a.rhio.cli_ok(&["wait", "out", "--node", &b.rhio.public_key(), "--json"]).await;
    assert_eq!(serde_json::from_str::<Value>(&wait).unwrap()["objects"], 1);
    assert_eq!(keys(&b, "inbox").await, ["k"]);
    finish(a, b).await;
}
