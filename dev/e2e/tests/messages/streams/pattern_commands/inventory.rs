//! A planned move proves each stream and bucket of the source, or names it and changes nothing.

use async_nats::jetstream::consumer::pull;
use async_nats::jetstream::{kv, object_store};
use common::admin::{api, info};
use common::buckets::{delete, put, wait_for_object};
use common::entries::{configure, finding, findings, wait_for_match};
use common::{SOON, delete_stream, finish, publish, start, update_stream};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use super::{add_stream, consume, context, expect, expect_soon, run};

const SUBSCRIBE: &str = "subscribe.streams";
const DRY_RUN: &str = "promote --all --dry-run";

/// The production guide's entries.
fn sections(peer: &Cluster, exclude: &[&str]) -> Value {
    let node = peer.rhio.name();
    json!({
        "publish": { "streams": [{ "match": "*", "allow": [node], "consumers": ["*"] }] },
        "subscribe": { "streams": [{ "name": "all", "node": node, "match": "*", "exclude": exclude, "consumers": ["*"] }] },
    })
}

/// Stopped sites. The first has the stream `S0`, whose consumer has both messages pending.
async fn prepare(mut a: Cluster, mut b: Cluster) -> (Cluster, Cluster) {
    configure(&mut a, &[&b], &sections(&b, &[]));
    configure(&mut b, &[&a], &sections(&a, &[]));
    b.rhio.allow_event("standby-incomplete");
    add_stream(&context(&a).await, 0).await;
    add_consumer(&a, "S0").await;
    (a, b)
}

async fn sites() -> (Cluster, Cluster) {
    let (a, b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    prepare(a, b).await
}

async fn add_consumer(site: &Cluster, stream: &str) {
    let config = pull::Config { durable_name: Some("app".into()), ..Default::default() };
    context(site).await.create_consumer_on_stream(config, stream).await.unwrap();
}

async fn start_ready(a: &mut Cluster, b: &mut Cluster) {
    start(a, b).await;
    expect_soon(b, DRY_RUN, 0, "would promote").await;
}

async fn move_site(from: &Cluster, to: &Cluster) {
    expect(from, "demote --all", 0, "demoted").await;
    expect(to, "promote --all", 0, "promoted").await;
}

/// Waits until a command fails with an error that has both texts, for each pair.
async fn expect_gaps(site: &Cluster, command: &str, gaps: &[(&str, &str)]) {
    let mut arguments: Vec<_> = command.split(' ').collect();
    arguments.push("--json");
    eventually!(SOON, format!("{gaps:?} from rhio {command}"), {
        let output = site.rhio.cli(&arguments).await;
        let job: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let errors: Vec<&str> = job["errors"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        let is_named = |(name, cause): &(&str, &str)| errors.iter().any(|it| it.contains(name) && it.contains(cause));
        if output.status.code() == Some(1) && gaps.iter().all(is_named) { Ok(()) } else { Err(format!("{output:?}")) }
    });
}

async fn wait_for_health(site: &Cluster, wanted: &str) {
    eventually!(SOON, format!("{} to be {wanted}", site.rhio.name()), {
        let health = site.rhio.get("/health").await.json();
        if health["status"] == wanted { Ok(()) } else { Err(health.to_string()) }
    });
}

async fn wait_for_len(site: &Cluster, stream: &str, count: u64) {
    let context = context(site).await;
    eventually!(SOON, format!("{count} in {stream} of {}", site.rhio.name()), {
        context.get_stream(stream).await.is_ok_and(|stream| stream.cached_info().state.messages == count)
    });
}

async fn is_paused(site: &Cluster) -> bool {
    api(&site.client().await, "CONSUMER.INFO.S0.app", json!({})).await["paused"] == true
}

#[tokio::test]
async fn each_stream_without_a_standby_is_named_until_it_is_excluded() {
    let (mut a, mut b) = sites().await;
    let mut entries = sections(&b, &[]);
    entries["publish"]["nats_subjects"] = json!([{ "subject": ">", "stream": "PARTNER", "allow": [] }]);
    configure(&mut a, &[&b], &entries);
    let external = json!({ "name": "EDGE", "external": { "api": "$JS.edge.API" } });
    let streams = [
        ("PARTNER", &["partner"][..], json!({}), "entry of its own"),
        ("LEAF", &[], json!({ "sources": [external] }), "sources"),
        ("MERGED", &[], json!({ "sources": [{ "name": "S0" }] }), "sources"),
        ("JOBS", &["jobs"], json!({ "retention": "workqueue" }), "lock out"),
        ("QUIET", &["quiet"], json!({ "no_ack": true }), "no_ack is true"),
        ("RELAY", &["relay"], json!({ "republish": { "src": "relay", "dest": "relayed" } }), "republish is set"),
        ("COUNTER", &["counter"], json!({ "allow_msg_counter": true }), "cannot be sealed or a counter"),
        ("SEALED", &["sealed"], json!({}), "sealed is true"),
        ("KV_rhio_settings", &["$KV.rhio_settings.>"], json!({}), "reserved"),
    ];
    for (name, subjects, settings, _) in &streams {
        a.create_stream_with(name, subjects, settings.clone()).await;
    }
    update_stream(&a, "SEALED", json!({ "sealed": true })).await;
    add_consumer(&a, "MERGED").await;
    a.create_stream_with("MIRROR", &[], json!({ "mirror": { "name": "S0" } })).await;
    start(&mut a, &mut b).await;

    let gaps = streams.each_ref().map(|(name, _, _, cause)| (*name, *cause));
    expect_gaps(&b, DRY_RUN, &gaps).await;
    expect_gaps(&b, "verify all --deep", &gaps).await;
    wait_for_health(&b, "Degraded").await;
    wait_for_match(&a, SUBSCRIBE, "SEALED", Some("skipped")).await;
    wait_for_health(&a, "Running").await;
    let status = b.rhio.get("/api/v1/status").await.json();
    assert!(status["subscriptions"].as_array().unwrap().iter().all(|entry| entry["standby_ready"] != true), "{status}");

    // A refused move activates nothing, and can be cancelled.
    expect(&a, "demote --all", 0, "demoted 1 consumer").await;
    expect_gaps(&b, "promote --all", &gaps).await;
    assert!(is_paused(&b).await);
    expect(&a, "promote --all", 0, "promoted 1 consumer").await;
    consume(&a, 1, "1").await;

    configure(&mut b, &[&a], &sections(&a, &gaps.map(|(name, _)| name)));
    b.rhio.reload();
    wait_for_health(&b, "Running").await;
    move_site(&a, &b).await;
    consume(&b, 1, "2").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_copy_with_an_outdated_limit_is_refused_until_it_has_the_limit_and_the_messages() {
    let (mut a, mut b) = sites().await;
    let config = kv::Config { bucket: "k".into(), max_age: std::time::Duration::from_secs(1), ..Default::default() };
    let bucket = context(&a).await.create_key_value(config).await.unwrap();
    start_ready(&mut a, &mut b).await;
    update_stream(&a, "KV_k", json!({ "max_age": 0 })).await;
    for key in 0..21 {
        bucket.put(key.to_string(), "value".into()).await.unwrap();
    }
    common::wait_for_commits(&b, 2 + 21).await;
    wait_for_len(&b, "KV_k", 0).await;
    expect_gaps(&b, DRY_RUN, &[("'KV_k'", "max_age is unset at the source and 1s here")]).await;
    expect(&b, "verify all:KV_k", 1, "21 missing").await;

    update_stream(&b, "KV_k", json!({ "max_age": 0 })).await;
    expect(&a, "demote --all", 0, "demoted").await;
    expect(&b, "promote --all", 1, "all:KV_k: it differs from its source (21 missing").await;
    assert!(is_paused(&b).await);
    expect(&b, "resync all:KV_k", 0, "").await;
    wait_for_len(&b, "KV_k", 21).await;
    expect(&b, "promote --all", 0, "promoted 1 consumer").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_copy_may_republish_only_to_subjects_that_no_stream_captures() {
    let (mut a, mut b) = sites().await;
    let republish = json!({ "republish": { "src": "relay", "dest": "relayed" } });
    a.create_stream_with("RELAY", &["relay"], republish.clone()).await;
    start(&mut a, &mut b).await;
    wait_for_len(&b, "RELAY", 0).await;
    update_stream(&b, "RELAY", republish).await;
    expect_soon(&b, DRY_RUN, 0, "would promote").await;
    a.create_stream("DOWNSTREAM", &["relayed"]).await;
    expect_gaps(&b, DRY_RUN, &[("'RELAY'", "into the stream 'DOWNSTREAM'")]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_stream_that_only_the_active_site_holds_prevents_the_move_back() {
    let (mut a, mut b) = sites().await;
    a.create_stream_with("MEMORY", &["memory"], json!({ "storage": "memory" })).await;
    publish(&a, "memory", &[], "before").await;
    start_ready(&mut a, &mut b).await;
    move_site(&a, &b).await;
    a.rhio.terminate().await;
    delete_stream(&a, "MEMORY").await;
    publish(&b, "memory", &[], "after").await;
    a.start().await;
    expect(&b, "demote --all", 0, "demoted").await;
    expect_gaps(&a, "promote --all", &[("'MEMORY'", "whose original this site lacks")]).await;

    // Its application's declaration brings back only what the other site has written.
    a.create_stream_with("MEMORY", &["memory"], json!({ "storage": "memory" })).await;
    wait_for_len(&a, "MEMORY", 1).await;
    expect_gaps(&a, "promote --all", &[("'MEMORY'", "the source holds 1 more")]).await;
    assert!(is_paused(&a).await);
    finish(a, b).await;
}

#[tokio::test]
async fn purged_and_deleted_data_does_not_return_with_a_move() {
    let (mut a, mut b) = sites().await;
    let source = context(&a).await;
    let create_store = async |object: &str| {
        let config = object_store::Config { bucket: "o".into(), ..Default::default() };
        source.create_object_store(config).await.unwrap().put(object, &mut &b"content"[..]).await.unwrap();
    };
    create_store("old").await;
    add_stream(&source, 1).await;
    update_stream(&a, "S1", json!({ "allow_msg_ttl": true, "max_age": 3_600_000_000_000_u64 })).await;
    add_stream(&source, 2).await;
    start_ready(&mut a, &mut b).await;
    a.rhio.terminate().await;
    delete_stream(&a, "OBJ_o").await;
    create_store("new").await;
    api(&a.client().await, "STREAM.PURGE.S1", json!({ "keep": 1 })).await;
    delete_stream(&a, "S2").await;
    a.start().await;
    wait_for_len(&b, "OBJ_o", 4).await;
    expect_soon(&b, "verify all:OBJ_o", 1, "1 extra").await;
    let gaps = [("all:OBJ_o", "1 extra"), ("all:S1", "purge --keep 1"), ("'S2'", "delete its copy")];
    expect_gaps(&b, DRY_RUN, &gaps).await;

    delete_stream(&b, "OBJ_o").await;
    api(&b.client().await, "STREAM.PURGE.S1", json!({ "keep": 1 })).await;
    delete_stream(&b, "S2").await;
    wait_for_len(&b, "OBJ_o", 2).await;
    expect_soon(&b, DRY_RUN, 0, "would promote").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_running_producer_does_not_hide_a_purge_from_a_move() {
    let (mut a, mut b) = sites().await;
    let source = context(&a).await;
    api(&a.client().await, "STREAM.CREATE.LIVE", json!({ "name": "LIVE", "subjects": ["live"] })).await;
    for number in 0..3 {
        publish(&a, "live", &[], number.to_string()).await;
    }
    start_ready(&mut a, &mut b).await;
    wait_for_len(&b, "LIVE", 3).await;
    api(&a.client().await, "STREAM.PURGE.LIVE", json!({ "keep": 1 })).await;
    expect(&a, "demote --all", 0, "demoted").await;

    let producer = async {
        let mut ticks = tokio::time::interval(std::time::Duration::from_millis(5));
        loop {
            ticks.tick().await;
            source.publish("live", "more".into()).await.unwrap().await.unwrap();
        }
    };
    tokio::select! {
        () = producer => {}
        _ = expect(&b, "promote --all", 1, "LIVE") => {}
    }
    expect_gaps(&b, "promote --all", &[("all:LIVE", "purge --keep")]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_applications_create_call_fits_the_copy() {
    let (mut a, mut b) = sites().await;
    let declaration = json!({
        "name": "H", "subjects": ["h.new", "h.done"], "description": "Orders\nand returns", "metadata": { "owner": "billing" },
        "first_seq": 1000, "max_msgs": 3, "consumer_limits": { "max_ack_pending": 500 },
    });
    api(&a.client().await, "STREAM.CREATE.H", declaration.clone()).await;
    for number in 0..5 {
        publish(&a, "h.new", &[], number.to_string()).await;
    }
    start_ready(&mut a, &mut b).await;
    move_site(&a, &b).await;
    let declared = api(&b.client().await, "STREAM.CREATE.H", declaration).await;
    assert_eq!(declared["config"], info(&a, "H").await["config"]);
    publish(&b, "h.done", &[], "5").await;
    move_site(&b, &a).await;
    assert_eq!(common::texts(&common::records(&a, "H").await), ["3", "4", "5"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_demotion_reaches_a_stream_that_the_standby_has_just_copied() {
    let (mut a, mut b) = sites().await;
    start_ready(&mut a, &mut b).await;
    add_stream(&context(&a).await, 1).await;
    add_consumer(&a, "S1").await;
    wait_for_len(&b, "S1", 2).await;
    a.create_stream_with("JOBS", &["jobs"], json!({ "retention": "workqueue" })).await;
    wait_for_match(&a, "publish.streams", "JOBS", Some("skipped")).await;
    let (code, text) = run(&a, "demote --all").await;
    assert!(code == Some(0) && text.contains("all:S1: demoted 1 consumer"), "{text}");
    assert!(text.contains("no copy of stream 'JOBS' back, so its consumers stay active"), "{text}");
    finish(a, b).await;
}

#[tokio::test]
async fn a_subscription_by_subject_needs_the_settings_that_change_a_write() {
    let (mut a, mut b) = sites().await;
    let published = json!({ "subject": "s0", "stream": "S0", "consumers": ["*"] });
    let subscribed = json!({ "name": "one", "node": "a", "subject": "s0", "stream": "S0", "consumers": ["*"] });
    configure(&mut a, &[&b], &json!({ "publish": { "nats_subjects": [published] } }));
    configure(&mut b, &[&a], &json!({ "subscribe": { "nats_subjects": [subscribed] } }));
    b.create_stream_with("S0", &["s0"], json!({ "max_msgs": 100 })).await;
    start_ready(&mut a, &mut b).await;
    update_stream(&a, "S0", json!({ "no_ack": true })).await;
    expect_gaps(&b, DRY_RUN, &[("'S0'", "no_ack is true")]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_exclude_with_the_name_of_a_kv_bucket_withholds_it() {
    let (mut a, mut b) = sites().await;
    configure(&mut a, &[&b], &json!({ "publish": { "streams": [{ "match": "*", "exclude": ["secrets"] }] } }));
    configure(&mut b, &[&a], &json!({ "subscribe": { "streams": [{ "node": "a", "match": "*" }] } }));
    a.rhio.allow_event("pattern-refused");
    a.create_stream("SECRETS", &["secrets"]).await;
    context(&a).await.create_key_value(kv::Config { bucket: "secrets".into(), ..Default::default() }).await.unwrap();
    finding(&findings(&a).await, "publish_pattern", "fail", "'exclude' has 'secrets'");
    start(&mut a, &mut b).await;
    wait_for_match(&b, "subscribe.streams", "S0", Some("matched")).await;
    for stream in ["KV_secrets", "SECRETS"] {
        wait_for_match(&a, "publish.streams", stream, Some("refused")).await;
        assert!(context(&b).await.get_stream(stream).await.is_err(), "{stream}");
    }

    let entries = json!([{ "match": "*", "exclude": ["secrets"] }, "SECRETS"]);
    configure(&mut a, &[&b], &json!({ "publish": { "streams": entries } }));
    a.rhio.reload();
    wait_for_match(&b, "subscribe.streams", "SECRETS", Some("matched")).await;
    finish(a, b).await;
}

async fn sites_with_buckets(named: &[Value]) -> (Cluster, Cluster) {
    let (a, b) = tokio::join!(Cluster::with_folder("a"), Cluster::with_folder("b"));
    with_buckets(a, b, named).await
}

/// Sites that also replicate their buckets `files*` to each other.
async fn with_buckets(a: Cluster, b: Cluster, named: &[Value]) -> (Cluster, Cluster) {
    let (mut a, mut b) = prepare(a, b).await;
    let entries = |peer: &Cluster, named: &[Value]| {
        let mut entries = sections(peer, &[]);
        entries["publish"]["s3_buckets"] = named.iter().cloned().chain([json!("files*")]).collect();
        entries["subscribe"]["s3_buckets"] = json!([
            { "name": "buckets", "node": peer.rhio.name(), "remote_bucket": "files*", "local_bucket": "{bucket}", "create": true }
        ]);
        entries
    };
    configure(&mut a, &[&b], &entries(&b, named));
    configure(&mut b, &[&a], &entries(&a, &[]));
    a.create_bucket("files").await;
    put(&a, "files", "k", "first").await;
    (a, b)
}

#[tokio::test]
async fn a_move_needs_the_buckets() {
    let (mut a, mut b) = sites_with_buckets(&[]).await;
    a.rhio.allow_event("object-key-taken");
    start_ready(&mut a, &mut b).await;
    expect(&b, "pause buckets:files", 0, "is paused").await;
    put(&a, "files", "k", "second").await;
    expect(&a, "demote --all", 0, "demoted").await;
    expect(&b, "promote --all", 1, "buckets:files: it cannot be compared with its source").await;
    assert!(is_paused(&b).await);
    expect(&b, "resume buckets:files", 0, "is resumed").await;
    expect(&b, "promote --all", 0, "promoted 1 consumer").await;
    wait_for_object(&b, "files", "k", b"second").await;
    expect_soon(&a, DRY_RUN, 0, "would promote").await;

    put(&b, "files", "k", "corrected here").await;
    expect(&b, "demote --all", 0, "demoted").await;
    expect(&a, "promote --all", 1, "buckets:files: ").await;
    finish(a, b).await;
}

#[tokio::test]
async fn deleted_objects_do_not_return_with_a_move_or_the_move_back() {
    let (mut a, mut b) = sites_with_buckets(&[]).await;
    for key in ["early", "late"] {
        put(&a, "files", key, key).await;
    }
    start_ready(&mut a, &mut b).await;
    wait_for_object(&b, "files", "early", b"early").await;
    delete(&a, "files", "early").await;
    expect_gaps(&b, DRY_RUN, &[("has deleted", "'early'")]).await;
    delete(&b, "files", "early").await;
    move_site(&a, &b).await;
    expect_soon(&a, DRY_RUN, 0, "would promote").await;

    delete(&b, "files", "late").await;
    expect_gaps(&a, DRY_RUN, &[("buckets:files", "lacks objects that this site wrote (1, such as 'late')")]).await;
    delete(&a, "files", "late").await;
    move_site(&b, &a).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_move_replicates_changed_tags_and_refuses_those_of_a_replica() {
    let (a, b) = tokio::join!(Cluster::with_s3("a"), Cluster::with_s3("b"));
    let (mut a, mut b) = with_buckets(a, b, &[]).await;
    let source = a.bucket("files").unwrap();
    let copy = b.bucket("files").unwrap();
    let keys: Vec<_> = (0..140).map(|number| format!("{number:03}")).collect();
    for key in &keys {
        put(&a, "files", key, "content").await;
        source.tag(key, &[("expire", "yes")]).await;
    }
    start_ready(&mut a, &mut b).await;
    for key in &keys {
        source.tag(key, &[("hold", key)]).await;
    }
    move_site(&a, &b).await;
    for key in &keys {
        assert_eq!(copy.tags(key).await, [("hold".to_owned(), key.clone())]);
    }

    copy.tag("139", &[("hold", "longer")]).await;
    expect(&b, "demote --all", 0, "demoted").await;
    expect_gaps(&a, "promote --all", &[("other tags at the source", "'139'")]).await;
    source.tag("139", &[("hold", "longer")]).await;
    expect(&a, "promote --all", 0, "promoted").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_message_that_is_deleted_before_its_ttl_ends_returns_with_neither_move() {
    let (mut a, mut b) = sites().await;
    api(&a.client().await, "STREAM.CREATE.T", json!({ "name": "T", "subjects": ["t"], "allow_msg_ttl": true })).await;
    for text in ["1", "2", "3", "4", "5"] {
        publish(&a, "t", &[("Nats-TTL", "1h")], text).await;
    }
    start_ready(&mut a, &mut b).await;
    wait_for_len(&b, "T", 5).await;
    let delete =
        async |site: &Cluster, seq: u64| api(&site.client().await, "STREAM.MSG.DELETE.T", json!({ "seq": seq })).await;
    delete(&a, 2).await;
    expect_gaps(&b, DRY_RUN, &[("all:T", "1 extra")]).await;
    delete(&b, 2).await;
    move_site(&a, &b).await;

    delete(&b, 4).await;
    expect(&b, "demote --all", 0, "demoted").await;
    expect_gaps(&a, "promote --all", &[("all:T", "rmm 'T' 4")]).await;
    delete(&a, 4).await;
    expect(&a, "promote --all", 0, "promoted").await;
    finish(a, b).await;
}

#[tokio::test]
async fn deleted_messages_and_keys_do_not_return_with_the_move_back() {
    let (mut a, mut b) = sites().await;
    api(&a.client().await, "STREAM.CREATE.D", json!({ "name": "D", "subjects": ["d"] })).await;
    let store =
        context(&a).await.create_key_value(kv::Config { bucket: "k".into(), ..Default::default() }).await.unwrap();
    for key in ["1", "2", "3", "4"] {
        publish(&a, "d", &[], key).await;
        store.put(key, "value".into()).await.unwrap();
    }
    start_ready(&mut a, &mut b).await;
    move_site(&a, &b).await;
    api(&b.client().await, "STREAM.MSG.DELETE.D", json!({ "seq": 3 })).await;
    api(&b.client().await, "STREAM.PURGE.KV_k", json!({ "filter": "$KV.k.1" })).await;
    expect(&b, "demote --all", 0, "demoted").await;
    expect_gaps(&a, "promote --all", &[("all:D", "rmm 'D' 3"), ("all:KV_k", "no longer has '$KV.k.1'")]).await;

    api(&a.client().await, "STREAM.MSG.DELETE.D", json!({ "seq": 3 })).await;
    api(&a.client().await, "STREAM.PURGE.KV_k", json!({ "filter": "$KV.k.1" })).await;
    expect(&a, "promote --all", 0, "promoted").await;
    assert_eq!(common::texts(&common::records(&a, "D").await), ["1", "2", "4"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_consumer_that_the_publication_leaves_out_is_not_paused() {
    let (mut a, mut b) = sites().await;
    let mut entries = sections(&b, &[]);
    entries["publish"]["streams"][0]["consumers"] = json!(["app"]);
    configure(&mut a, &[&b], &entries);
    let config = pull::Config { durable_name: Some("audit".into()), ..Default::default() };
    context(&a).await.create_consumer_on_stream(config, "S0").await.unwrap();
    start_ready(&mut a, &mut b).await;
    wait_for_match(&a, SUBSCRIBE, "S0", Some("matched")).await;
    expect(&a, "demote --all", 1, "cannot take over consumer 'audit'").await;
    common::expect_restarts(&mut a);
    b.rhio.terminate().await;
    expect(&a, "demote --all", 1, "does not publish consumer 'audit'").await;
    assert!(!is_paused(&a).await);
    finish(a, b).await;
}

#[tokio::test]
async fn an_empty_allow_list_that_another_entry_overrides_is_reported() {
    let (mut a, b) = sites().await;
    let entries = json!([{ "match": "S0", "allow": [] }, { "match": "*", "allow": [b.rhio.name()] }]);
    configure(&mut a, &[&b], &json!({ "publish": { "streams": entries } }));
    finding(&findings(&a).await, "publish_pattern", "warn", "another entry still publishes 'S0'");
}

#[tokio::test]
async fn a_bucket_that_is_published_only_to_a_partner_is_named() {
    let partner = json!({ "bucket": "files-shared", "prefix": "partner/", "allow": [] });
    let (mut a, mut b) = sites_with_buckets(&[partner]).await;
    a.create_bucket("files-shared").await;
    start(&mut a, &mut b).await;
    for command in [DRY_RUN, "verify buckets"] {
        expect_gaps(&b, command, &[("'files-shared'", "entry of its own")]).await;
    }
    finish(a, b).await;
}
