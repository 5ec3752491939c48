//! A node publishes a stream and a bucket that it replicates from another one.

use common::buckets::{Kind, cluster, keys, put, wait_for_keys, wait_for_object};
use common::peer::{Peer, closed_with};
use common::{SOON, by_key, expect_departures, publish, texts, wait_for_records};
use rhio_core::wire::CloseCode;
use rhio_net::protocol::extension;
use rhio_net::protocol::notices::{MAX_LEN, NOTICES, REQUEST};
use rhio_net::stream;
use serde_json::{Value, json};
use testkit::{Cluster, eventually, link};

use crate::peers::forwarding::finish;

const CODE: &str = "not-republished";

/// A site with the stream `S` and a bucket of its own name.
async fn site(name: &str) -> Cluster {
    let mut site = cluster(name, Kind::Folder).await;
    site.create_stream("S", &["s.>"]).await;
    site.create_bucket(&bucket(&site)).await;
    expect_departures(&mut site);
    site
}

fn bucket(site: &Cluster) -> String {
    format!("at-{}", site.rhio.name())
}

fn publish_both(site: &mut Cluster) {
    site.publish("s.>", "S");
    site.publish_bucket(&bucket(site));
}

fn subscribe_both(site: &mut Cluster, author: &Cluster) {
    site.subscribe("s.>", "S", author);
    site.subscribe_bucket(&bucket(author), &bucket(site), author);
}

/// Writes a message and an object, both with the site's name.
async fn write(site: &Cluster) {
    let name = site.rhio.name();
    publish(site, "s.x", &[], name.to_owned()).await;
    put(site, &bucket(site), name, name).await;
}

/// Running sites: `b` replicates from `a` and publishes its copies, and `c` subscribes to `b`.
async fn row() -> [Cluster; 3] {
    let (mut a, mut b, mut c) = tokio::join!(site("a"), site("b"), site("c"));
    link(&mut a, &mut b);
    link(&mut b, &mut c);
    a.rhio.config.nodes.push(by_key(&c));
    publish_both(&mut a);
    subscribe_both(&mut b, &a);
    publish_both(&mut b);
    subscribe_both(&mut c, &b);
    write(&a).await;
    tokio::join!(a.start(), b.start(), c.start());
    wait_for_records(&b, "S", 1).await;
    wait_for_object(&b, "at-b", "a", b"a").await;
    [a, b, c]
}

/// Waits for this health, and for the given number of notices in this list of the status. Returns their messages.
async fn notices(site: &Cluster, list: &str, health: &str, count: usize) -> Vec<String> {
    eventually!(SOON, format!("{count} notices and {health} at {}", site.rhio.name()), {
        let status = site.rhio.get("/api/v1/status").await.json();
        let entries = status[list].as_array().unwrap().iter();
        let notices = entries.filter_map(|entry| entry["notices"].as_array()).flatten();
        let notices = notices.filter(|notice| notice["code"] == CODE);
        let messages: Vec<_> = notices.map(|notice| notice["problem"].as_str().unwrap().to_owned()).collect();
        let problems = status["health"]["problems"].as_array().unwrap();
        let is_shown = messages.len() == count
            && status["health"]["status"] == health
            && problems.len() == if health == "Running" { 0 } else { count }
            && problems.iter().all(|problem| problem["code"] == CODE);
        if is_shown { Ok(messages) } else { Err(status.to_string()) }
    })
}

/// Waits until a reader's receipts for the bucket and the stream have these details, and both have a notice or neither.
async fn receipts(author: &Cluster, reader: &Cluster, details: [&str; 2], has_notice: bool) -> Vec<Value> {
    eventually!(SOON, format!("the receipts {details:?}"), {
        let all = author.rhio.get("/api/v1/receipts").await.json();
        let mut rows = all.as_array().unwrap().clone();
        rows.retain(|row| row["public_key"] == reader.rhio.public_key());
        let is_shown = rows.iter().map(|row| row["detail"].as_str().unwrap()).eq(details)
            && rows.iter().all(|row| row["notice"].is_string() == has_notice);
        if is_shown { Ok(rows) } else { Err(all.to_string()) }
    })
}

async fn verify(site: &Cluster, name: &str) -> (Option<i32>, String) {
    let output = site.rhio.cli(&["verify", name]).await;
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[tokio::test]
async fn both_ends_name_the_missing_subscription() {
    let [a, b, mut c] = row().await;
    let advice = ["subject 's.>'", "bucket 'at-a'"]
        .map(|source| format!("must subscribe to {source} of node {}", a.rhio.public_key()));
    for (site, list) in [(&b, "publications"), (&c, "subscriptions")] {
        let messages = notices(site, list, "Degraded", 2).await;
        assert!(messages.iter().zip(&advice).all(|(message, advice)| message.ends_with(advice)), "{messages:?}");
        let output = site.rhio.cli(&["status"]).await;
        assert!(String::from_utf8_lossy(&output.stdout).contains("not passed on"), "{output:?}");
    }
    for (name, advice) in ["S", "at-c"].into_iter().zip(&advice) {
        let (code, text) = verify(&c, name).await;
        assert!(code == Some(1) && text.contains("unknown") && text.contains(advice), "{code:?}: {text}");
    }
    let (code, text) = verify(&b, "S").await;
    assert!(code == Some(0) && text.contains(&advice[0]), "{code:?}: {text}");
    let rows = receipts(&b, &c, ["nothing to sign for", "no receipt"], true).await;
    assert!(rows.iter().all(|row| row["synced"] == false), "{rows:?}");
    assert_eq!((c.stream_len("S").await, keys(&c, "at-c").await.len()), (0, 0));

    // The advice works, through `b`.
    c.rhio.config.nodes.push(by_key(&a));
    c.rhio.config.subscribe_bucket_options =
        vec![(0, "local_prefix: b/".to_owned()), (1, "local_prefix: a/".to_owned())];
    subscribe_both(&mut c, &a);
    c.rhio.reload();
    assert_eq!(texts(&wait_for_records(&c, "S", 1).await), ["a"]);
    wait_for_keys(&c, "at-c", &["a/a"]).await;
    notices(&c, "subscriptions", "Running", 0).await;
    notices(&b, "publications", "Running", 0).await;
    let all = b.rhio.get("/api/v1/receipts").await.json();
    assert!(all.as_array().unwrap().iter().all(|row| row["notice"].is_null()), "{all}");
    finish([a, b, c]).await;
}

#[tokio::test]
async fn beside_own_items_it_is_a_notice_that_outlasts_a_restart() {
    let [a, mut b, c] = row().await;
    write(&b).await;
    assert_eq!(texts(&wait_for_records(&c, "S", 1).await), ["b"]);
    wait_for_keys(&c, "at-c", &["b"]).await;
    b.rhio.terminate().await;
    b.start().await;
    notices(&b, "publications", "Running", 2).await;
    notices(&c, "subscriptions", "Running", 2).await;
    for name in ["S", "at-c"] {
        let (code, text) = verify(&c, name).await;
        assert!(code == Some(0) && text.contains("equal (1 compared)") && text.contains("not passed on"), "{text}");
    }
    receipts(&b, &c, ["own items synced"; 2], true).await;
    finish([a, b, c]).await;
}

#[tokio::test]
async fn items_of_a_removed_subscription_name_their_author() {
    let [a, mut b, c] = row().await;
    b.rhio.terminate().await;
    b.rhio.config.subscribe.clear();
    b.rhio.config.subscribe_buckets.clear();
    b.start().await;
    let advice = format!("must subscribe to node {}", a.rhio.public_key());
    eventually!(SOON, "the author's key", {
        notices(&c, "subscriptions", "Degraded", 2).await.iter().all(|message| message.ends_with(&advice))
    });
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_two_way_pair_stays_quiet() {
    let [mut a, b, mut c] = row().await;
    subscribe_both(&mut a, &b);
    a.rhio.reload();
    // That `b` reports `c` shows that it has found the replicated items.
    notices(&b, "publications", "Degraded", 2).await;
    c.rhio.terminate().await;

    receipts(&b, &a, ["fully synced", "no receipt"], false).await;
    notices(&a, "subscriptions", "Running", 0).await;
    notices(&b, "publications", "Running", 0).await;

    write(&b).await;
    receipts(&b, &a, ["fully synced"; 2], false).await;
    wait_for_keys(&a, "at-a", &["a", "b"]).await;
    for site in [&a, &b] {
        for name in ["S", bucket(site).as_str()] {
            let (code, text) = verify(site, name).await;
            assert!(code == Some(0) && !text.contains("not passed on"), "{text}");
        }
        notices(site, "subscriptions", "Running", 0).await;
        notices(site, "publications", "Running", 0).await;
    }
    common::finish(a, b).await;
}

#[tokio::test]
async fn a_peer_without_access_learns_nothing_and_an_invalid_report_closes_its_connection() {
    let [a, mut b, c] = row().await;
    let peer = Peer::beside(&b).await;
    b.rhio.terminate().await;
    b.rhio.config.nodes.push(peer.as_node());
    b.rhio.config.publish[0].allow = Some(vec![c.rhio.public_key()]);
    b.rhio.config.publish_buckets[0].allow = Some(vec![c.rhio.public_key()]);
    b.rhio.allow_event("peer_protocol_violation");
    b.start().await;
    notices(&b, "publications", "Degraded", 2).await;

    let malformed = extension::encode(REQUEST, b"[1");
    let oversized = extension::encode(REQUEST, &vec![b' '; 2 * MAX_LEN]).slice(..64);
    for report in [malformed.clone(), malformed.slice(..7), oversized, extension::encode(NOTICES, b"{}")] {
        let connection = peer.dial(&b).await;
        let (mut writer, mut reader) = stream::open(&connection).await.unwrap();
        writer.send_extension(REQUEST, &[]).await.unwrap();
        let response = tokio::time::timeout(SOON, reader.next_extension(NOTICES, MAX_LEN)).await.unwrap();
        let received: Value = serde_json::from_slice(&response.unwrap().unwrap()).unwrap();
        assert_eq!(received, json!({"skipped": [], "waiting": []}));
        writer.send_bytes(report).await.unwrap();
        writer.finish().await;
        assert_eq!(closed_with(&connection).await, CloseCode::Protocol);
    }
    finish([a, b, c]).await;
}
