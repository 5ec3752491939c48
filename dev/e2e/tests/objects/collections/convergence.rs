//! Sites end with equal views after partitions, crashes and the loss of their streams.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use common::SOON;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt};
use serde_json::{Value, json};
use testkit::{LogEvent, eventually};

use crate::collections::sites::{Site, finish, sharing, sites, start, try_send};

const DELTAS: &str = "RHIO_DELTAS_c";
const ENTITIES: &str = "/collections/c/entities";

fn collection(members: &[&str]) -> Value {
    json!({"name": "c", "members": members, "resolve": {"n": "sum", "tags": "union", "notes": "all"}})
}

/// The resolved view, the lossless view and the number of deltas. Fails unless the KV bucket equals the first.
async fn views(site: &Site) -> Result<Value, String> {
    let mut views = Vec::new();
    for path in [ENTITIES, &format!("{ENTITIES}?view=lossless"), "/collections/c/deltas/count"] {
        let response = site.send("GET", path, Value::Null).await;
        if response.status != 200 {
            return Err(response.body);
        }
        views.push(response.json());
    }
    let entities = views[0]["entities"].as_array().unwrap().iter();
    let resolved: BTreeMap<_, _> = entities.map(|one| (one["id"].to_string(), one["properties"].clone())).collect();
    let bucket = bucket(site).await.map_err(|error| error.to_string())?;
    if bucket == resolved { Ok(json!(views)) } else { Err(format!("KV has {bucket:?}, not {resolved:?}")) }
}

async fn bucket(site: &Site) -> Result<BTreeMap<String, Value>, async_nats::Error> {
    let kv = async_nats::jetstream::new(site.client().await).get_key_value("rhio_c").await?;
    let mut entities = BTreeMap::new();
    for key in kv.keys().await?.boxed().try_collect::<Vec<_>>().await? {
        let entity: Value = serde_json::from_slice(&kv.get(key).await?.ok_or("a key was deleted")?)?;
        entities.insert(entity["id"].to_string(), entity["properties"].clone());
    }
    Ok(entities)
}

/// Waits until all sites are healthy, in sync and have equal views, and returns those.
async fn converged(sites: &[&Site]) -> Value {
    eventually!(SOON * 2, "healthy sites with equal views", {
        let check = async || {
            let mut all = Vec::new();
            for site in sites {
                let status = site.status().await;
                let mut members = status["collections"][0]["members"].as_array().into_iter().flatten();
                if status["health"]["status"] != "Running" || members.any(|member| member["state"] != "synced") {
                    let (name, problems) = (site.rhio.name(), &status["health"]["problems"]);
                    return Err(format!("{name}: {problems} {}", status["collections"]));
                }
            }
            for site in sites {
                all.push(views(site).await?);
            }
            if all.iter().all(|one| *one == all[0]) { Ok(all.remove(0)) } else { Err(json!(all).to_string()) }
        };
        check().await
    })
}

/// The deltas that anti-entropy has fetched.
fn fetched(status: &Value) -> u64 {
    let members = status["collections"][0]["members"].as_array().into_iter().flatten();
    members.filter_map(|member| member["fetched"].as_u64()).sum()
}

async fn add(site: &Site, key: &str, n: u64) {
    let body = json!({"add": {"n": n}});
    eventually!(SOON, "an add to be acknowledged", {
        let response =
            site.send_with("PATCH", &format!("{ENTITIES}/total"), &[("Idempotency-Key", key)], body.clone()).await;
        if response.status < 300 { Ok(()) } else { Err(response.body) }
    });
}

/// A client that writes to one site, and retries each request until it is acknowledged.
struct Writer {
    url: String,
    site: u64,
    rounds: AtomicU64,
}

impl Writer {
    async fn run(&self, stop: &AtomicBool) {
        let site = self.site;
        for round in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            self.send("PATCH", "total", &format!("add-{round}"), &Self::add(site, round)).await;
            // As a client that has missed the response would, also across a crash.
            self.send("PATCH", "total", &format!("add-{}", round / 2), &Self::add(site, round / 2)).await;
            let (id, key) = (format!("e{}", round % 4), format!("set-{round}"));
            let properties = json!({"properties": {"owner": site, "notes": round, format!("of{site}"): round}});
            match (round + site) % 7 {
                0 => self.send("DELETE", &id, &key, &Value::Null).await,
                1 => self.send("PUT", &id, &key, &properties).await,
                2 => self.send("PATCH", &id, &key, &json!({"add": {"n": round}})).await,
                _ => self.send("PATCH", &id, &key, &properties).await,
            }
            self.rounds.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn add(site: u64, round: u64) -> Value {
        json!({"add": {"n": 0.1, "tags": [format!("{site}-{}", round % 5)]}})
    }

    async fn send(&self, method: &str, id: &str, key: &str, body: &Value) {
        let path = format!("{ENTITIES}/{id}");
        let response = eventually!(SOON * 2, format!("{method} {path} at site {}", self.site), {
            let response = try_send(&self.url, method, &path, &[("Idempotency-Key", key)], body.clone()).await;
            response.filter(|response| response.status < 500)
        });
        let is_absent = method == "DELETE" && response.status == 404;
        assert!(response.status < 300 || is_absent, "{method} {path}: {} {}", response.status, response.body);
    }
}

async fn more_rounds(writers: &[Writer]) {
    let rounds = |writer: &Writer| writer.rounds.load(Ordering::Relaxed);
    let before: Vec<_> = writers.iter().map(rounds).collect();
    eventually!(SOON * 2, "more writes", writers.iter().zip(&before).all(|(writer, at)| rounds(writer) >= at + 8));
}

#[tokio::test]
async fn three_sites_that_write_through_partitions_and_crashes_end_equal_with_exact_sums() {
    let names = ["a", "b", "c"];
    let mut all = sharing(names, collection(&names)).await;
    let writer = |(site, at): (u64, &Site)| Writer { url: at.rhio.http_url(), site, rounds: AtomicU64::new(0) };
    let (writers, stop) = ((0..).zip(&all).map(writer).collect::<Vec<_>>(), AtomicBool::new(false));
    let faults = async {
        let [a, b, c] = &mut all;
        more_rounds(&writers).await;
        a.rhio.kill();
        b.rhio.kill();
        tokio::join!(a.isolate(), b.start());
        more_rounds(&writers).await;
        a.rhio.kill();
        c.rhio.kill();
        tokio::join!(a.rejoin(), c.isolate());
        more_rounds(&writers).await;
        a.rhio.kill();
        b.rhio.kill();
        c.rhio.kill();
        tokio::join!(a.start(), b.start(), c.rejoin());
        more_rounds(&writers).await;
        stop.store(true, Ordering::Relaxed);
    };
    tokio::join!(faults, join_all(writers.iter().map(|writer| writer.run(&stop))));

    let rounds: u64 = writers.iter().map(|writer| writer.rounds.load(Ordering::Relaxed)).sum();
    let is_exact = |total: &Value| total["properties"]["n"].as_f64() == Some(rounds as f64 / 10.0);
    for site in &all {
        site.wait_for(&format!("{ENTITIES}/total"), is_exact).await;
    }
    converged(&all.each_ref()).await;
    let total = all[0].get(&format!("{ENTITIES}/total")).await;
    assert!(is_exact(&total) && total["properties"]["tags"].as_array().unwrap().len() == 15, "{rounds}: {total}");
    finish(all).await;
}

#[tokio::test]
async fn a_site_that_lost_its_stream_or_all_of_jetstream_recovers_its_own_deltas_too() {
    let names = ["a", "b", "c"];
    let [mut a, mut b, mut c] = sharing(names, collection(&names)).await;
    for site in [&mut a, &mut b, &mut c] {
        common::expect_nats_outage(site);
        site.rhio.allow_events(["collection_interrupted", "collection_deltas_lost"]);
    }
    for site in [&a, &b] {
        add(site, "first", 1).await;
        site.ok("PUT", &format!("{ENTITIES}/{}", site.rhio.name()), json!({"properties": {"x": 1}})).await;
    }
    c.wait_for("/collections/c/deltas/count", |count| count["count"] == 4).await;
    // Replication can never deliver these two to `c`.
    c.rhio.terminate().await;
    add(&a, "second", 10).await;
    a.ok("DELETE", &format!("{ENTITIES}/a"), Value::Null).await;
    b.wait_for("/collections/c/deltas/count", |count| count["count"] == 6).await;
    let before = eventually!(SOON, "the views", views(&b).await);

    // While it runs.
    common::delete_stream(&a, DELTAS).await;
    a.wait_for("/status", |status| fetched(status) == 4).await;
    c.start().await;
    assert_eq!(converged(&[&a, &b, &c]).await, before);
    assert_eq!([a.stream_len(DELTAS).await, c.stream_len(DELTAS).await], [6, 6], "nothing is stored twice");
    // Its keys are recovered with the deltas, and both directions replicate again.
    add(&a, "first", 1).await;
    add(&a, "third", 100).await;
    add(&b, "second", 1000).await;
    for site in [&a, &b, &c] {
        site.wait_for_entity("c", "total", json!({"n": 1112})).await;
    }
    assert_eq!([fetched(&a.status().await), fetched(&b.status().await)], [4, 0]);

    // All of JetStream. The site writes before it can recover, and repeats a request that it has forgotten.
    b.rhio.kill();
    b.nats.kill();
    std::fs::remove_dir_all(b.nats.store_path()).unwrap();
    b.nats.restart().await;
    b.isolate().await;
    add(&b, "first", 1).await;
    add(&b, "third", 10_000).await;
    b.rejoin().await;
    for site in [&a, &b, &c] {
        site.wait_for("/collections/c/deltas/count", |count| count["count"] == 10).await;
        site.wait_for_entity("c", "total", json!({"n": 11_112})).await;
    }
    converged(&[&a, &b, &c]).await;
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_new_member_gets_the_deltas_of_an_author_that_is_gone_without_forwarding() {
    let configure = |site: &mut Site, collection: Value| {
        site.configure(json!({"collections": [collection], "forwarding": {"valid_for": 0}}));
    };
    let mut all = sites(["gone", "old", "new"]).await;
    all[..2].iter_mut().for_each(|site| configure(site, collection(&["gone", "old"])));
    start(&mut all[..2]).await;
    let [mut gone, mut old, mut new] = all;
    // More than one page.
    let text = "x".repeat(60_000);
    for n in 0..20 {
        gone.ok("PUT", &format!("{ENTITIES}/large"), json!({"properties": {"text": text, "version": n}})).await;
    }
    gone.ok("DELETE", &format!("{ENTITIES}/large"), Value::Null).await;
    add(&gone, "key", 1).await;
    old.wait_for_entity("c", "total", json!({"n": 1})).await;
    // They push the author's deltas out of the first window of the search.
    futures_util::stream::iter(0..100).for_each_concurrent(16, async |key| add(&old, &key.to_string(), 10).await).await;
    gone.rhio.kill();
    // Its connection stays open after the kill, and is denied once it is a former member.
    old.rhio.allow_event(LogEvent::code("subject_subscription_denied"));

    // The author is offline but still listed.
    for site in [&mut old, &mut new] {
        configure(site, collection(&["gone", "old", "new"]));
    }
    old.wait_for("/status", |status| status["collections"][0]["members"][1].is_object()).await;
    new.start().await;
    new.wait_for_entity("c", "total", json!({"n": 1001})).await;
    new.wait_for("/collections/c/deltas/count", |count| count["count"] == 122).await;
    assert_eq!(new.stream_len(DELTAS).await, 122, "nothing is stored twice");

    // As a former member, for a site that starts empty.
    new.rhio.kill();
    new.rhio.allow_event("collection_deltas_lost");
    common::delete_stream(&new, DELTAS).await;
    let mut retired = collection(&["old", "new"]);
    retired["former_members"] = json!(["gone"]);
    for site in [&mut old, &mut new] {
        configure(site, retired.clone());
    }
    new.start().await;
    assert_eq!(converged(&[&old, &new]).await[2]["count"], 122);
    assert_eq!(fetched(&new.status().await), 22);
    finish([old, new]).await;
}
