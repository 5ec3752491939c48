//! A reload keeps the previous settings if the new ones would stop a pattern.

use common::SOON;
use serde_json::json;
use testkit::{Cluster, NatsOptions, eventually};

use super::{PENDING, wait_for_pending, wait_until_healthy};

const ACCOUNTS: &str = r#"
accounts {
  A { jetstream: enabled, users: [
    {user: first, password: secret}
    {user: second, password: secret}
    {user: narrow, password: secret, permissions: {publish: {deny: ["$JS.API.STREAM.LIST"]}}}
  ] }
  B { jetstream: enabled, users: [{user: other, password: secret}] }
}
no_auth_user: first
"#;

async fn wait_for_publication(cluster: &Cluster) {
    eventually!(SOON, "the publication", cluster.rhio.get("/api/v1/publications").await.json()[0]["state"] == "active");
}

fn log_in(cluster: &mut Cluster, user: &str) {
    let lines = format!("  credentials: {{username: {user}, password: secret}}\n");
    cluster.rhio.rewrite_config(|config| config.nats_lines = lines);
    cluster.rhio.reload();
}

#[tokio::test]
async fn new_credentials_have_to_list_and_reach_the_matched_streams() {
    let mut a = Cluster::with("a", NatsOptions::new().config(ACCOUNTS), |rhio| rhio).await;
    a.create_stream("S", &["s.>"]).await;
    a.rhio.allow_event(PENDING);
    a.rhio.allow_text("STREAM.LIST");
    a.rhio.rewrite_config(|config| config.extra = "publish: {streams: ['*']}".into());
    a.start().await;
    wait_for_publication(&a).await;
    for (user, reason) in [("other", "stream 'S'"), ("narrow", "STREAM.LIST")] {
        log_in(&mut a, user);
        eventually!(SOON, "the reason", {
            let problem = wait_for_pending(&a).await;
            if problem.contains(reason) { Ok(()) } else { Err(problem) }
        });
    }
    log_in(&mut a, "second");
    a.rhio.wait_for_event("nats_credentials_rotated", SOON).await;
    wait_until_healthy(&a).await;
    a.rhio.finish().await;
}

#[tokio::test]
async fn a_new_store_has_to_hold_the_matched_buckets() {
    let [old, new] = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    let [before, after] = [&old, &new].map(|root| {
        let endpoint = json!(format!("file://{}", root.path().display()));
        format!("s3: {{endpoint: {endpoint}}}\npublish: {{s3_buckets: ['cam-*']}}")
    });
    std::fs::create_dir(old.path().join("cam-1")).expect("a bucket");
    let mut a = Cluster::with("a", NatsOptions::new(), |rhio| rhio).await;
    a.rhio.allow_event(PENDING);
    a.rhio.rewrite_config(|config| config.extra = before);
    a.start().await;
    wait_for_publication(&a).await;
    a.rhio.rewrite_config(|config| config.extra = after);
    a.rhio.reload();
    assert!(wait_for_pending(&a).await.contains("cam-1"));

    std::fs::create_dir(new.path().join("cam-1")).expect("a bucket");
    wait_until_healthy(&a).await;
    a.rhio.finish().await;
}
