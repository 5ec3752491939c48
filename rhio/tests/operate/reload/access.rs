//! Edits that change what a peer may read or learn.

use common::{SOON, finish, publish, records, start, texts, wait_for_records};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use super::RELOADED;

async fn linked() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::with_folder("a"), Cluster::new("b"));
    testkit::link(&mut a, &mut b);
    a.create_stream("S", &["s.>"]).await;
    (a, b)
}

async fn reconfigure(site: &mut Cluster, yaml: String) {
    let mark = site.rhio.log_mark();
    site.rhio.rewrite_config(|config| config.extra = yaml);
    site.rhio.reload();
    site.rhio.wait_for_event_after(mark, RELOADED, SOON).await;
}

async fn status(site: &Cluster) -> Value {
    site.rhio.get("/api/v1/status").await.json()
}

#[tokio::test]
async fn deleting_the_last_line_of_allow_revokes_the_last_subscriber() {
    let (mut a, mut b) = linked().await;
    let entries = |peers: &str| {
        format!(
            "publish:\n  nats_subjects:\n  - subject: s.>\n    stream: S\n    allow:\n{peers}  \
             streams:\n  - match: T\n    allow:\n{peers}  s3_buckets:\n  - bucket: files\n    allow:\n{peers}"
        )
    };
    a.create_stream("T", &["t"]).await;
    a.create_bucket("files").await;
    a.rhio.config.extra = entries(&format!("    - '{}'\n", b.rhio.public_key()));
    a.rhio.allow_events(["config_warning", "subject_subscription_denied"]);
    b.create_stream("S", &["s.>"]).await;
    b.subscribe("s.>", "S", &a);
    b.rhio.allow_text("request rejected by the peer");
    b.rhio.allow_text("access denied");
    publish(&a, "s.x", &[], "before").await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 1).await;

    reconfigure(&mut a, entries("")).await;
    publish(&a, "s.x", &[], "after").await;
    a.rhio.wait_for_event("subject_subscription_denied", SOON).await;
    eventually!(SOON, "a notice at each publication", {
        let all = status(&a).await["publications"].take();
        if (0..3).all(|at| all[at]["notices"][0]["name"] == "allow") { Ok(()) } else { Err(all.to_string()) }
    });
    let check = a.rhio.cli(&["check", "--offline"]).await;
    assert!(String::from_utf8_lossy(&check.stdout).contains("publish.streams[0].allow: has no value"), "{check:?}");
    assert_eq!(texts(&records(&b, "S").await), ["before"]);
    finish(a, b).await;
}
