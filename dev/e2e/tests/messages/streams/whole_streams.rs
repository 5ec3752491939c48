//! The data path of whole streams, which are all published with the filter `>`.

use async_nats::jetstream::{self, kv, object_store};
use common::admin::info;
use common::queues::{fill, work};
use common::{
    SOON, by_key, delete_stream, expect_departures, expect_restarts, finish, publish, start, texts, update_stream,
    wait_for_records, waits_with,
};
use serde_json::{Value, json};
use testkit::{Cluster, eventually, link};
use tokio::io::AsyncReadExt;

/// Two linked sites that publish all their streams.
async fn sites() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    link(&mut a, &mut b);
    for site in [&mut a, &mut b] {
        site.rhio.set_env("RHIO_PUBLISH__STREAMS", r#"[{"match": "*"}]"#);
        expect_departures(site);
    }
    (a, b)
}

fn subscribe(site: &mut Cluster, list: &str, author: &Cluster, mut entry: Value) {
    entry["public_key"] = author.rhio.public_key().into();
    site.rhio.set_env(&format!("RHIO_SUBSCRIBE__{list}"), &json!([entry]).to_string());
}

/// Creates a stream that holds its own name, on `NAME.x`.
async fn add_stream(site: &Cluster, name: &str) {
    site.create_stream(name, &[&format!("{name}.>")]).await;
    publish(site, &format!("{name}.x"), &[], name.to_owned()).await;
}

async fn holds(site: &Cluster, stream: &str, expected: &[&str]) {
    let context = jetstream::new(site.client().await);
    eventually!(SOON, format!("stream {stream}"), context.get_stream(stream).await.is_ok());
    assert_eq!(texts(&wait_for_records(site, stream, expected.len()).await), expected);
}

/// The streams of a list's entries that have a reader.
async fn read_streams(site: &Cluster, list: &str) -> Vec<Value> {
    let status = site.rhio.get("/api/v1/status").await.json();
    let entries = status[list].as_array().unwrap().iter();
    entries.filter(|it| it["readers"][0].is_object()).map(|it| it["stream"].clone()).collect()
}

async fn a_subject_is_read_among(streams: usize) {
    let (mut a, mut b) = sites().await;
    add_stream(&a, "orders").await;
    for number in 1..streams {
        add_stream(&a, &format!("other{number}")).await;
    }
    subscribe(&mut b, "NATS_SUBJECTS", &a, json!({"subject": "orders.>", "stream": "copy", "create": true}));
    expect_restarts(&mut b);
    start(&mut a, &mut b).await;
    holds(&b, "copy", &["orders"]).await;
    assert_eq!(read_streams(&a, "publications").await, ["orders"]);

    // The subject moves to another stream. The first one is still offered, for the message that it holds.
    update_stream(&a, "orders", json!({"subjects": ["former.>"]})).await;
    update_stream(&a, "other1", json!({"subjects": ["other1.>", "orders.>"]})).await;
    publish(&a, "orders.x", &[], "moved").await;
    holds(&b, "copy", &["orders", "moved"]).await;
    a.rhio.restart().await;
    eventually!(SOON, "both sources", read_streams(&a, "publications").await == ["orders", "other1"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_subject_is_offered_only_the_streams_that_can_hold_it() {
    a_subject_is_read_among(3).await;
}

#[tokio::test]
async fn a_replica_forwards_by_stream_and_by_subject() {
    let (mut a, mut b) = sites().await;
    let (mut c, mut d) = tokio::join!(Cluster::new("c"), Cluster::new("d"));
    add_stream(&a, "one").await;
    add_stream(&a, "two").await;
    link(&mut a, &mut c);
    link(&mut b, &mut c);
    link(&mut b, &mut d);
    let keys = [by_key(&a), by_key(&d)];
    d.rhio.rewrite_config(|config| config.nodes.push(keys[0].clone()));
    a.rhio.rewrite_config(|config| config.nodes.push(keys[1].clone()));
    d.create_stream("two", &["two.>"]).await;
    d.subscribe("two.>", "two", &a);
    for site in [&mut b, &mut c] {
        subscribe(site, "STREAMS", &a, json!({"match": "*"}));
    }
    [&mut b, &mut c, &mut d].into_iter().for_each(expect_restarts);
    tokio::join!(a.start(), b.start(), c.start());
    for name in ["one", "two"] {
        holds(&c, name, &[name]).await;
    }
    c.rhio.terminate().await;
    for name in ["one", "two"] {
        publish(&a, &format!("{name}.x"), &[], "later").await;
        holds(&b, name, &[name, "later"]).await;
        a.rhio.cli_ok(&["wait", name, "--node", &b.rhio.public_key()]).await;
    }
    a.rhio.finish().await;

    d.start().await;
    holds(&d, "two", &["two", "later"]).await;
    assert_eq!(read_streams(&b, "subscriptions").await, ["two"]);
    c.start().await;
    for name in ["one", "two"] {
        holds(&c, name, &[name, "later"]).await;
    }
    tokio::join!(b.rhio.finish(), c.rhio.finish(), d.rhio.finish());
}

async fn stores_replicate(entry: Value) {
    let (mut a, mut b) = sites().await;
    let is_two_way = entry["exclusive"] != true;
    if is_two_way {
        subscribe(&mut a, "STREAMS", &b, entry.clone());
    }
    subscribe(&mut b, "STREAMS", &a, entry);
    let source = jetstream::new(a.client().await);
    let keys =
        source.create_key_value(kv::Config { bucket: "k".into(), history: 5, ..Default::default() }).await.unwrap();
    let objects =
        source.create_object_store(object_store::Config { bucket: "o".into(), ..Default::default() }).await.unwrap();
    for name in ["kept", "deleted", "purged"] {
        keys.put(name, "old".into()).await.unwrap();
    }
    for name in ["kept", "deleted"] {
        objects.put(name, &mut &b"old"[..]).await.unwrap();
    }
    start(&mut a, &mut b).await;
    let destination = jetstream::new(b.client().await);
    let copied_keys = eventually!(SOON, "the bucket", destination.get_key_value("k").await);
    let copied_objects = eventually!(SOON, "the store", destination.get_object_store("o").await);
    wait_for_records(&b, "KV_k", 3).await;
    wait_for_records(&b, "OBJ_o", 4).await;

    keys.purge("purged").await.unwrap();
    objects.delete("deleted").await.unwrap();
    if is_two_way { &copied_keys } else { &keys }.delete("deleted").await.unwrap();
    if is_two_way { &copied_objects } else { &objects }.put("kept", &mut &b"new"[..]).await.unwrap();
    for (site, keys, objects) in [(&a, &keys, &objects), (&b, &copied_keys, &copied_objects)] {
        for name in ["deleted", "purged"] {
            eventually!(SOON, name, keys.get(name).await.unwrap().is_none());
        }
        assert_eq!(keys.get("kept").await.unwrap().unwrap(), "old");
        assert_eq!(site.stream_len("KV_k").await, 4, "a purge leaves only its marker");
        eventually!(SOON, "one chunk and two names", {
            let state = &info(site, "OBJ_o").await["state"];
            if state["last_seq"] == 7 && state["messages"] == 3 { Ok(()) } else { Err(state.to_string()) }
        });
        let mut content = String::new();
        objects.get("kept").await.unwrap().read_to_string(&mut content).await.unwrap();
        assert_eq!(content, "new");
    }
    finish(a, b).await;
}

#[tokio::test]
async fn stores_replicate_removals_in_every_write_mode() {
    tokio::join!(
        stores_replicate(json!({"match": "*"})),
        stores_replicate(json!({"match": "*", "strict_order": true})),
        stores_replicate(json!({"match": "*", "deduplicate": true})),
        stores_replicate(json!({"match": "*", "exclusive": true})),
    );
}

#[tokio::test]
async fn a_deleted_copy_returns_and_a_deleted_source_logs_no_warning() {
    let (mut a, mut b) = sites().await;
    subscribe(&mut b, "STREAMS", &a, json!({"match": "*"}));
    add_stream(&a, "one").await;
    add_stream(&a, "two").await;
    start(&mut a, &mut b).await;
    holds(&b, "one", &["one"]).await;
    holds(&b, "two", &["two"]).await;
    delete_stream(&b, "one").await;
    delete_stream(&a, "two").await;
    holds(&b, "one", &["one"]).await;
    eventually!(SOON, "one entry", b.rhio.get("/api/v1/subscriptions").await.json()[1].is_null());
    finish(a, b).await;
}

#[tokio::test]
async fn jobs_before_an_uncaptured_subject_are_not_repeated() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    link(&mut a, &mut b);
    a.create_stream("S", &["s.>", "t.>"]).await;
    b.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
    a.publish(">", "S");
    b.subscribe(">", "S", &a);
    b.rhio.allow_event("stream-does-not-capture");
    let jobs = [fill(&a, "s.x", 0..20).await, fill(&a, "t.x", 20..21).await].concat();
    start(&mut a, &mut b).await;
    waits_with(&b, "stream-does-not-capture", "").await;
    let mut done = work(&b, "S", 20).await;
    update_stream(&b, "S", json!({"subjects": ["s.>", "t.>"]})).await;
    done.extend(work(&b, "S", 1).await);
    assert_eq!(done, jobs);
    finish(a, b).await;
}

mod release {
    #[tokio::test]
    #[ignore = "publishes 300 streams"]
    async fn a_subject_is_read_among_more_streams_than_a_list_of_logs_holds() {
        super::a_subject_is_read_among(300).await;
    }
}
