//! The subscriptions that `rhio join` and `rhio peers show` suggest.

use common::{SOON, finish, start};
use testkit::{Cluster, eventually};

#[tokio::test]
async fn only_missing_subscriptions_are_suggested() {
    let (mut a, mut b) = tokio::join!(Cluster::with_folder("a"), Cluster::with_folder("b"));
    a.create_stream("WHOLE", &["whole.>"]).await;
    a.create_stream("PART", &["part.>"]).await;
    a.create_bucket("out").await;
    let publish = "publish: { streams: [{ match: WHOLE }], nats_subjects: [{ subject: part.a, stream: PART }], s3_buckets: [out] }";
    let subscribe = "\
subscribe:
  streams: [{ node: 'edge-*', match: '*' }]
  nats_subjects: [{ node: edge-1, subject: part.a, stream: PART, create: true }]
";
    a.rhio.rewrite_config(|config| config.extra = publish.to_owned());
    b.rhio.rewrite_config(|config| config.extra = subscribe.to_owned());
    common::expect_restarts(&mut b);
    b.rhio.allow_events([
        "bucket-missing",
        "bucket-not-created",
        "not-published-for-us",
        "peer-not-joined",
        "peer-refuses-us",
        "stream-missing",
        "stream-not-created",
    ]);
    start(&mut a, &mut b).await;
    eventually!(SOON, "the publications", a.rhio.get("/api/v1/status").await.json()["publications"][2].is_object());

    let token = a.rhio.cli_ok(&["invite", "--name", "hub", "--endpoint", &a.rhio.endpoint()]).await;
    let joined = b.rhio.cli_ok(&["join", &token, "--name", "edge-1"]).await;
    let (listed, missing) = joined.split_once("subscribe:\n").expect(&joined);
    assert!(listed.contains("WHOLE") && listed.contains("part.a"), "{joined}");
    assert!(missing.starts_with("  s3_buckets:") && missing.lines().count() == 2, "{joined}");

    b.rhio.rewrite_config(|config| config.extra = format!("{subscribe}{missing}"));
    b.rhio.reload();
    eventually!(SOON, "no suggestion", {
        let shown = b.rhio.cli_ok(&["peers", "show", "edge-1"]).await;
        if shown.contains("already subscribes") && !shown.contains("add to") { Ok(()) } else { Err(shown) }
    });
    finish(a, b).await;
}
