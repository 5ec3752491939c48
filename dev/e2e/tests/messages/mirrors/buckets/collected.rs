//! A pattern leaves a bucket to the other author's subscription that writes it.

use common::buckets::{self, Kind, get, keys, put, wait_for_object};
use common::{SOON, entries, finish, start};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use super::super::sites::{has_problem, health_is, refusal};
use super::{FILES, Model, configure, has_bucket, is_ready, metadata, sections, site};

const ARCHIVE: &str = "archive";

/// The active site's sections, for a node with several peers.
fn hub_sections(standby: &Cluster, collects: bool) -> Value {
    let mut sections = sections(standby, true);
    for list in ["streams", "s3_buckets"] {
        sections["publish"][list][0]["allow"] = json!([standby.rhio.name()]);
    }
    if collects {
        sections["subscribe"]["s3_buckets"].as_array_mut().unwrap().push(json!({
            "node": "edge-*", "remote_bucket": "scans", "local_bucket": ARCHIVE, "local_prefix": "{node}/", "create": true,
        }));
    }
    sections
}

async fn moves(edge: &Cluster, hub: &Cluster, key: &str, content: &str) {
    put(edge, "scans", key, content).await;
    eventually!(SOON, "an empty edge", keys(edge, "scans").await.is_empty());
    assert_eq!(get(hub, ARCHIVE, &format!("edge-1/{key}")).await.unwrap(), content.as_bytes());
}

#[tokio::test]
async fn a_hub_with_a_standby_keeps_collecting_and_claims_no_copy() {
    let (mut a, mut b, mut edge) = tokio::join!(site("a"), site("b"), buckets::cluster("edge-1", Kind::Folder));
    entries::configure(&mut a, &[&b, &edge], &hub_sections(&b, true));
    configure(&mut b, &a, true);
    let published = json!({"bucket": "scans", "move": {"nodes": ["a"]}});
    entries::configure(&mut edge, &[&a], &json!({"publish": {"s3_buckets": [published]}}));
    a.create_stream("S", &["s"]).await;
    tokio::join!(a.create_bucket(FILES), edge.create_bucket("scans"));
    let mut model = Model::default();
    model.put_many(&a, "a", 1, "first").await;
    tokio::join!(start(&mut a, &mut b), edge.start());
    has_bucket(&b).await;
    moves(&edge, &a, "scan", "first").await;
    let origin = metadata(&a, ARCHIVE, "edge-1/scan").await;

    let gap = "incomplete without 'archive' of a: the author collects other nodes' objects in it";
    eventually!(SOON, "a standby that names the bucket", {
        let site = b.rhio.get("/api/v1/status").await.json()["site"].take();
        let is_named = site["ready"] == false && site["reason"].as_str().is_some_and(|it| it.contains(gap));
        if is_named { Ok(()) } else { Err(site) }
    });
    refusal(&b, &["promote", "--all", "--dry-run"], "replace 'remote_bucket' here").await;
    health_is(&a, "Running").await;

    let mut narrower = sections(&a, true);
    narrower["subscribe"]["s3_buckets"][0]["remote_bucket"] = json!("fil*");
    entries::configure(&mut b, &[&a], &narrower);
    b.rhio.restart().await;
    is_ready(&b, &a, &model).await;

    // The standby has such a bucket if it had mirrored it before.
    a.rhio.allow_event("pattern-refused");
    b.create_bucket(ARCHIVE).await;
    has_problem(&a, "refused 'archive' from b").await;
    assert_eq!(metadata(&a, ARCHIVE, "edge-1/scan").await, origin);
    moves(&edge, &a, "scan", "the name is used again").await;
    let origin = metadata(&a, ARCHIVE, "edge-1/scan").await;

    // Now the pattern gets the bucket.
    a.rhio.allow_event("bucket-has-third-node-copies");
    entries::configure(&mut a, &[&b, &edge], &hub_sections(&b, false));
    a.rhio.reload();
    has_problem(&a, "does not get the copies from node edge-1").await;
    assert_eq!(metadata(&a, ARCHIVE, "edge-1/scan").await, origin);
    finish(a, b).await;
    edge.rhio.finish().await;
}

#[tokio::test]
async fn an_earlier_patterns_new_match_displaces_no_subscription() {
    let folders = |name| buckets::cluster(name, Kind::Folder);
    let (mut hub, mut a, mut b) = tokio::join!(folders("hub"), folders("a"), folders("b"));
    let all_of = |node| json!({"node": node, "remote_bucket": "*", "local_bucket": "{bucket}", "create": true});
    entries::configure(&mut hub, &[&a, &b], &json!({"subscribe": {"s3_buckets": [all_of("a"), all_of("b")]}}));
    for author in [&mut a, &mut b] {
        entries::configure(author, &[&hub], &json!({"publish": {"s3_buckets": [{"bucket": "*"}]}}));
    }
    b.create_bucket(FILES).await;
    put(&b, FILES, "first", "of b").await;
    tokio::join!(hub.start(), start(&mut a, &mut b));
    wait_for_object(&hub, FILES, "first", b"of b").await;

    hub.rhio.allow_event("pattern-refused");
    a.create_bucket(FILES).await;
    has_problem(&hub, "refused 'files' from a").await;
    put(&b, FILES, "second", "of b").await;
    wait_for_object(&hub, FILES, "second", b"of b").await;
    hub.rhio.finish().await;
    finish(a, b).await;
}
