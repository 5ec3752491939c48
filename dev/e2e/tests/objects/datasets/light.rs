//! Subscriptions with `fetch: on_demand` list the whole catalog, and store only what is pinned.

use common::SOON;
use common::buckets::{Kind, ask, cluster, delete, get, keys, put, wait_for_keys, wait_for_object};
use serde_json::Value;
use testkit::{Cluster, eventually};

const TOKEN: &str = "sesame-0123456789";

/// Subscribes to the author's bucket `out` with these keys. A running node reloads.
fn subscribe(node: &mut Cluster, author: &Cluster, keys: &str) {
    let entry = format!("{{ remote_bucket: out, public_key: \"{}\", {keys} }}", author.rhio.public_key());
    let extra = format!("name: edge\napi: {{ token: {TOKEN} }}\nsubscribe: {{ s3_buckets: [{entry}] }}\n");
    node.rhio.rewrite_config(|config| config.extra = extra);
    common::expect_departures(node);
    if node.rhio.is_running() {
        node.rhio.reload();
    }
}

/// The names in all pages of two. Local objects end in `+`.
async fn list(node: &Cluster, query: &str) -> Result<String, String> {
    let (mut names, mut cursor) = (Vec::new(), String::new());
    loop {
        let response = node.rhio.get(&format!("/api/v1/catalog?limit=2&{query}{cursor}")).await;
        let page = response.json();
        let Some(objects) = page["objects"].as_array() else { return Err(format!("{}: {page}", response.status)) };
        let mark = |object: &Value| if object["local"] == true { "+" } else { "" };
        names.extend(objects.iter().map(|object| format!("{}{}", object["key"].as_str().unwrap(), mark(object))));
        names.extend(page["prefixes"].as_array().unwrap().iter().map(|prefix| prefix.as_str().unwrap().to_owned()));
        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return Ok(names.join(" ")),
        }
    }
}

async fn lists(node: &Cluster, expected: &str) {
    eventually!(SOON, format!("{} to list {expected}", node.rhio.name()), {
        let found = list(node, "bucket=out").await;
        if found.as_deref() == Ok(expected) { Ok(()) } else { Err(format!("{found:?}")) }
    });
}

async fn subscription(node: &Cluster) -> Value {
    node.rhio.get("/api/v1/subscriptions").await.json()[0].clone()
}

async fn has_no_lag(node: &Cluster) {
    eventually!(SOON, "no lag", {
        let lag = subscription(node).await["lag"].clone();
        if lag["objects"] == 0 && lag["bytes"] == 0 { Ok(()) } else { Err(lag) }
    });
}

#[tokio::test]
async fn a_light_node_lists_the_catalog_without_s3_and_without_the_author() {
    let (mut a, mut b, mut c) = tokio::join!(cluster("a", Kind::Folder), cluster("b", Kind::Folder), Cluster::new("c"));
    testkit::link(&mut a, &mut b);
    testkit::link(&mut a, &mut c);
    testkit::link(&mut b, &mut c);
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    for key in ["b.csv", "d/x.csv", "d/e/y.txt", "gone", "a.txt"] {
        put(&a, "out", key, key).await;
    }
    subscribe(&mut b, &a, "local_bucket: inbox");
    subscribe(&mut c, &a, "fetch: on_demand");
    tokio::join!(a.start(), b.start());
    wait_for_object(&b, "inbox", "gone", b"gone").await;
    delete(&a, "out", "gone").await;
    for node in [&a, &b] {
        lists(node, "a.txt+ b.csv+ d/e/y.txt+ d/x.csv+").await;
    }
    eventually!(SOON, "the forwarding grant", {
        let entry = subscription(&b).await;
        if entry["forwardable_until"].is_string() { Ok(()) } else { Err(entry) }
    });

    a.rhio.terminate().await;
    c.start().await;
    let all = "a.txt b.csv d/e/y.txt d/x.csv";
    lists(&c, all).await;
    b.rhio.terminate().await;
    c.rhio.restart().await;
    lists(&c, all).await;
    let (author, entry) = (a.rhio.public_key(), subscription(&c).await);
    assert_eq!((entry["fetch"].as_str(), &entry["bucket"]), (Some("on_demand"), &Value::Null));
    assert_eq!(c.rhio.get("/readyz").await.status, 200);
    assert_eq!(list(&c, &format!("node={}&delimiter=/", &author[..8])).await.unwrap(), "a.txt b.csv d/");
    assert_eq!(list(&c, "prefix=d/&glob=*.csv").await.unwrap(), "d/x.csv");
    for (query, error) in [("node=nobody", "404"), ("node=self", "404"), ("bucket=other", "404"), ("glob=%5Ba", "400")]
    {
        assert!(list(&c, query).await.unwrap_err().starts_with(error), "{query}");
    }
    let (status, reason) = ask(&c, "rhio.pin", &format!("{author}/out/d/")).await.unwrap_err();
    assert!(status == 409 && reason.contains("local_bucket"), "{reason}");
    c.rhio.finish().await;
}

#[tokio::test]
async fn a_denied_subscriber_reports_the_denial() {
    let (mut a, mut c) = tokio::join!(cluster("a", Kind::Folder), Cluster::new("c"));
    testkit::link(&mut a, &mut c);
    subscribe(&mut c, &a, "fetch: on_demand");
    c.rhio.allow_event("not-published-for-us");
    common::expect_departures(&mut a);
    a.rhio.allow_events(["bucket_subscription_denied", "config_empty"]);
    tokio::join!(a.start(), c.start());
    eventually!(SOON, "a refusal", list(&c, "bucket=out").await.is_err_and(|error| error.starts_with("403")));
}

#[tokio::test]
async fn pins_and_fetch_select_what_is_stored() {
    let (mut a, mut b) = common::buckets::linked(Kind::Folder, Kind::Folder).await;
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    for key in ["t/p/1", "t/q/1", "t/_SUCCESS", "u/1", "u/2"] {
        put(&a, "out", key, key).await;
    }
    subscribe(&mut b, &a, "local_bucket: inbox, deletes: follow, fetch: on_demand");
    tokio::join!(a.start(), b.start());
    lists(&b, "t/_SUCCESS t/p/1 t/q/1 u/1 u/2").await;
    has_no_lag(&b).await;
    assert!(keys(&b, "inbox").await.is_empty());

    // The marker does not wait for data that is not selected.
    let author = a.rhio.public_key();
    let path = |prefix| format!("{author}/out/{prefix}");
    b.rhio.cli_ok(&["pin", &path("u/")]).await;
    ask(&b, "rhio.pin", &path("t/_")).await.unwrap();
    let route = format!("/api/v1/pins/{}", path("t/p/"));
    assert_eq!(b.rhio.request("POST", &route, None, "").await.status, 401);
    assert_eq!(b.rhio.request("POST", &route, Some(TOKEN), "").await.status, 200);
    lists(&b, "t/_SUCCESS+ t/p/1+ t/q/1 u/1+ u/2+").await;
    assert_eq!(ask(&b, "rhio.unpin", &path("u/1")).await.unwrap_err().0, 409);

    // Unpinned copies stay as they are.
    b.rhio.cli_ok(&["unpin", &path("u/")]).await;
    assert_eq!(ask(&b, "rhio.unpin", &path("u/")).await.unwrap_err().0, 404);
    b.rhio.restart().await;
    lists(&b, "t/_SUCCESS+ t/p/1+ t/q/1 u/1+ u/2+").await;
    put(&a, "out", "u/1", "replaced").await;
    put(&a, "out", "t/p/2", "new").await;
    delete(&a, "out", "t/p/1").await;
    delete(&a, "out", "u/2").await;
    lists(&b, "t/_SUCCESS+ t/p/2+ t/q/1 u/1").await;
    wait_for_keys(&b, "inbox", &["t/_SUCCESS", "t/p/2", "u/1", "u/2"]).await;
    assert_eq!(get(&b, "inbox", "u/1").await.unwrap(), b"u/1");
    assert!(b.rhio.cli_ok(&["resync", "inbox"]).await.contains("up to date"));

    // A pin that is stored while the author is offline survives a crash.
    a.rhio.terminate().await;
    b.rhio.cli_ok(&["pin", &path("t/q/")]).await;
    b.rhio.kill();
    b.start().await;
    lists(&b, "t/_SUCCESS+ t/p/2+ t/q/1 u/1").await;
    assert_eq!(subscription(&b).await["pins"], serde_json::json!(["t/_", "t/p/", "t/q/"]));
    a.start().await;
    wait_for_object(&b, "inbox", "t/q/1", b"t/q/1").await;

    subscribe(&mut b, &a, "local_bucket: inbox, deletes: follow");
    wait_for_object(&b, "inbox", "u/1", b"replaced").await;
    has_no_lag(&b).await;

    // A member of a group finds itself by its own name.
    subscribe(&mut b, &a, "local_bucket: inbox, shard: { among: [edge], copies: 1 }");
    eventually!(SOON, "the reload", {
        let entry = subscription(&b).await;
        if entry["fetch"] == "shard" { Ok(()) } else { Err(entry) }
    });
    put(&a, "out", "v", "v").await;
    lists(&b, "t/_SUCCESS+ t/p/2+ t/q/1+ u/1+ v+").await;
    common::finish(a, b).await;
}

#[tokio::test]
async fn pins_that_are_lost_with_the_state_stream_are_restored_or_reported() {
    let (mut a, mut b) = common::buckets::linked(Kind::Folder, Kind::Folder).await;
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    put(&a, "out", "p/1", "1").await;
    subscribe(&mut b, &a, "local_bucket: inbox, fetch: on_demand");
    b.rhio.allow_events(["pins-lost", "state_stream_recreated", "state-failed", "state-damaged"]);
    b.rhio.allow_text("state stream");
    tokio::join!(a.start(), b.start());
    let bucket = format!("{}/out", a.rhio.public_key());
    let prefix = format!("{bucket}/p/");
    lists(&b, "p/1").await;
    b.rhio.cli_ok(&["pin", &prefix]).await;
    lists(&b, "p/1+").await;

    common::delete_stream(&b, "RHIO").await;
    put(&a, "out", "p/2", "2").await;
    lists(&b, "p/1+ p/2+").await;
    b.rhio.restart().await;
    lists(&b, "p/1+ p/2+").await;
    assert!(subscription(&b).await["pins"][0] == "p/" && !b.rhio.has_event("pins-lost"));

    for remedy in [["pin", &prefix], ["unpin", &bucket]] {
        b.rhio.terminate().await;
        common::delete_stream(&b, "RHIO").await;
        b.start().await;
        eventually!(SOON, "the report", subscription(&b).await["notices"][0]["code"] == "pins-lost");
        b.rhio.restart().await;
        eventually!(SOON, "it to outlast a restart", subscription(&b).await["notices"][0]["code"] == "pins-lost");
        assert!(b.rhio.get("/api/v1/status").await.body.contains("Degraded"));
        b.rhio.cli_ok(&remedy).await;
        eventually!(SOON, "it to end", subscription(&b).await["notices"] == serde_json::json!([]));
    }
    common::finish(a, b).await;
}

#[tokio::test]
async fn the_author_redirects_no_reader_to_a_partial_replica() {
    let [mut a, mut b, mut c] = futures_util::future::join_all(["a", "b", "c"].map(|name| cluster(name, Kind::Folder)))
        .await
        .try_into()
        .ok()
        .unwrap();
    testkit::link(&mut a, &mut b);
    testkit::link(&mut a, &mut c);
    tokio::join!(a.create_bucket("out"), a.create_bucket("other"), b.create_bucket("inbox"), c.create_bucket("inbox"));
    a.publish_bucket("out");
    a.publish_bucket("other");
    a.rhio.config.publish_bucket_options.push((0, "max_direct: 1".into()));
    put(&a, "out", "first", "1").await;
    // The full replica of the other bucket makes it offer to forward the author's data.
    let author = a.rhio.public_key();
    let other = format!("fetch: on_demand }}, {{ remote_bucket: other, local_bucket: inbox, public_key: \"{author}\"");
    subscribe(&mut b, &a, &other);
    subscribe(&mut c, &a, "local_bucket: inbox");
    tokio::join!(a.start(), b.start());
    lists(&b, "first").await;
    let report = String::from_utf8(b.rhio.cli(&["check"]).await.stdout).unwrap();
    assert!(report.contains("needs no local bucket"), "{report}");
    c.start().await;
    let large = common::buckets::content(1, rhio_core::object::sizes::LARGE_CONTENT as usize);
    wait_for_object(&c, "inbox", "first", b"1").await;
    put(&a, "out", "large", large.clone()).await;
    wait_for_object(&c, "inbox", "large", &large).await;
    assert!(!a.rhio.has_event("subscriber_redirected") && !a.rhio.has_event("object_redirected"));
}

#[test]
fn fetch_and_shard_are_validated() {
    let folder = tempfile::tempdir().unwrap();
    let check = |keys: &str| {
        let path = folder.path().join("config.yaml");
        let entries = keys.split('|').map(|keys| format!("{{ node: x, remote_bucket: out, {keys} }}"));
        std::fs::write(&path, format!("subscribe: {{ s3_buckets: [{}] }}", entries.collect::<Vec<_>>().join(", ")))
            .unwrap();
        let mut command = std::process::Command::new(testkit::find_rhio().unwrap());
        let output =
            command.env("AWS_EC2_METADATA_DISABLED", "true").args(["check", "--offline", "-c"]).arg(&path).output();
        let output = output.unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    for valid in [
        "fetch: on_demand, prefix: a/ | fetch: on_demand, prefix: b/",
        "local_bucket: inbox, shard: { among: [b, c], copies: 2 }",
        "local_bucket: inbox, fetch: { shard: { among: [b, c], copies: 1 } }",
    ] {
        let (code, text) = check(valid);
        assert!(code == Some(0) && text.contains("add an s3 section") == valid.contains("inbox"), "{valid}: {text}");
    }
    for (invalid, problem) in [
        ("fetch: all", "local_bucket"),
        ("fetch: lazy", "all or on_demand"),
        ("fetch: on_demand, local_prefix: a/", "local_prefix"),
        ("fetch: on_demand | fetch: on_demand, prefix: a/", "already followed"),
        ("fetch: on_demand, shard: { among: [b], copies: 1 }", "local_bucket"),
        ("local_bucket: inbox, shard: { among: [b, c], copies: 3 }", "from 1 to 2"),
        ("local_bucket: inbox, shard: { among: [b, b], copies: 1 }", "already a member"),
        ("local_bucket: inbox, shard: { among: [], copies: 1 }", "0 members"),
    ] {
        let (code, text) = check(invalid);
        assert!(code == Some(2) && text.contains(problem), "{invalid}: {text}");
    }
}
