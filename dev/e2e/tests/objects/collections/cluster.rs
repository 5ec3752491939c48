//! A collection on streams with three replicas, with two rhio replicas.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use common::SOON;
use common::ha::{self, FAILOVER, Fault};
use futures_util::future::join_all;
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, RhioConfig, eventually};

use crate::collections::sites::{TOKEN, try_send};

const STREAMS: [&str; 3] = ["RHIO_DELTAS_c", "RHIO_INDEX_c", "KV_rhio_c"];

/// A client that stays with a replica until a request fails.
struct Api {
    urls: Vec<String>,
    current: AtomicUsize,
}

impl Api {
    /// Retries a request until it succeeds.
    async fn send(&self, method: &str, path: &str, key: &str, body: Value) -> Value {
        let (path, headers) = (format!("/collections/c/{path}"), [("Idempotency-Key", key)]);
        let headers = if key.is_empty() { &[] } else { &headers[..] };
        eventually!(FAILOVER, format!("{method} {path}"), {
            let replica = self.current.load(Ordering::Relaxed);
            let sending = try_send(&self.urls[replica], method, &path, headers, body.clone());
            match tokio::time::timeout(Duration::from_secs(2), sending).await.ok().flatten() {
                Some(response) if response.status < 300 => Ok(response.json()),
                other => {
                    self.current.store((replica + 1) % self.urls.len(), Ordering::Relaxed);
                    Err(other.map(|response| response.body))
                }
            }
        })
    }
}

mod release {
    use super::*;

    #[tokio::test]
    #[ignore = "needs NATS clusters: make test-release"]
    async fn sums_stay_exact_when_stream_leaders_change_and_the_rhio_leader_freezes() {
        let configure = |config: &mut RhioConfig| {
            config.nats_lines.push_str("  state: { replicas: 3 }\n");
            config.extra = format!("api: {{ token: {TOKEN} }}\ncollections: [{{ name: c, resolve: {{ n: sum }} }}]\n");
        };
        let cluster = Cluster::of_three("a", NatsOptions::new(), |rhio| rhio.configure(configure)).await;
        let mut site = ha::Site::new(cluster, 2).await;
        site.start().await;
        let client = site.cluster.client().await;
        let api = Api { urls: site.replicas.iter().map(|replica| replica.http_url()).collect(), current: 0.into() };
        let (rounds, stop) = (AtomicU64::new(0), AtomicBool::new(false));
        let write = async |writer: u64| {
            for round in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                let id = format!("w{writer}-{round}");
                api.send("PATCH", "entities/total", &id, json!({"add": {"n": 1}})).await;
                api.send("PUT", &format!("entities/{id}"), "", json!({"properties": {}})).await;
                let listed = api.send("GET", &format!("ids?prefix={id}"), "", Value::Null).await;
                assert_eq!(listed["ids"], json!([id]));
                rounds.fetch_add(1, Ordering::Relaxed);
            }
        };
        let progress = async |what: &str| {
            let target = rounds.load(Ordering::Relaxed) + 20;
            eventually!(FAILOVER, format!("writes {what}"), rounds.load(Ordering::Relaxed) >= target);
        };
        let faults = async {
            progress("at the start").await;
            for stream in STREAMS {
                site.cluster.until_replicated(&client, &[stream]).await;
                eventually!(FAILOVER, "a step-down", site.cluster.step_down(&client, stream).await);
                progress(&format!("after a new leader of {stream}")).await;
            }
            site.standby().await;
            let (old, _) = site.fail_over(Fault::Freeze).await;
            progress("after the failover").await;
            site.replicas[old].recover().await;
            let url = &api.urls[old];
            eventually!(FAILOVER, "the old leader to forward", {
                let response = try_send(url, "GET", "/collections/c/entities/total", &[], Value::Null).await;
                response.is_some_and(|response| response.status == 200)
            });
            api.current.store(old, Ordering::Relaxed);
            progress("after the thaw").await;
            stop.store(true, Ordering::Relaxed);
        };
        tokio::join!(join_all((0..4).map(write)), faults);

        let rounds = rounds.into_inner();
        let total = api.send("GET", "entities/total", "", Value::Null).await;
        assert_eq!(total["properties"]["n"], rounds);
        assert_eq!(api.send("GET", "deltas/count?entity=total", "", Value::Null).await["count"], rounds);
        let bucket = async_nats::jetstream::new(client).get_key_value("rhio_c").await.unwrap();
        assert_eq!(bucket.stream.cached_info().config.num_replicas, 3);
        assert_eq!(bucket.stream.cached_info().state.messages, rounds + 1);
        eventually!(FAILOVER, "the view", bucket.get("total").await.unwrap().unwrap() == total.to_string());
        site.finish().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs NATS clusters: make test-release"]
    async fn a_deposed_stream_leader_hides_and_repeats_no_write() {
        const ISOLATED: usize = 2;
        let configure = |config: &mut RhioConfig| {
            config.nats_lines.push_str("  state: { replicas: 3 }\n");
            config.extra = format!("api: {{ token: {TOKEN} }}\ncollections: [{{ name: c, resolve: {{ n: sum }} }}]\n");
        };
        let mut site = Cluster::of_three_with_frontend("a", |rhio| rhio.configure(configure)).await;
        common::expect_elections(&mut site);
        site.rhio.allow_event("collection_interrupted");
        site.start().await;
        let client = site.client().await;
        let api = Api { urls: vec![site.rhio.http_url()], current: 0.into() };
        api.send("PATCH", "entities/total", "first", json!({"add": {"n": 1}})).await;
        site.elect(&client, &STREAMS, ISOLATED).await;
        let is_over = AtomicBool::new(false);
        let writes = async {
            let mut total = 1;
            while !is_over.load(Ordering::Relaxed) {
                total += 1;
                api.send("PATCH", "entities/total", &format!("k{total}"), json!({"add": {"n": 1}})).await;
                assert_eq!(api.send("GET", "entities/total", "", Value::Null).await["properties"]["n"], total);
            }
            total
        };
        let partition = async {
            site.isolate(ISOLATED);
            site.until_deposed(&STREAMS, ISOLATED).await;
            // From now on it rejects every request, and its response comes first.
            site.server(ISOLATED).kill();
            is_over.store(true, Ordering::Relaxed);
        };
        let (total, ()) = tokio::join!(writes, partition);
        assert_eq!(api.send("GET", "deltas/count?entity=total", "", Value::Null).await["count"], total);
        assert!(!site.rhio.has_event("collection_deltas_lost") && !site.rhio.has_event("collection_rebuild"));
        site.rhio.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_kv_get_returns_the_acknowledged_write_unless_health_reports_direct_get() {
    let configure = |config: &mut RhioConfig| {
        config.nats_lines.push_str("  state: { replicas: 3 }\n");
        config.extra = format!("api: {{ token: {TOKEN} }}\ncollections: [{{ name: c }}]\n");
    };
    let mut site = Cluster::of_three("a", NatsOptions::new(), |rhio| rhio.configure(configure)).await;
    common::expect_elections(&mut site);
    site.start().await;
    let api = Api { urls: vec![site.rhio.http_url()], current: 0.into() };
    let context = async_nats::jetstream::new(site.client().await);
    api.send("GET", "ids", "", Value::Null).await;
    let bucket = context.get_key_value("rhio_c").await.unwrap();
    assert!(!bucket.stream.cached_info().config.allow_direct);
    for n in 0..200 {
        let written = api.send("PUT", "entities/x", "", json!({"properties": {"n": n}})).await;
        assert_eq!(bucket.get("x").await.unwrap().unwrap(), written.to_string());
    }

    common::update_stream(&site, "KV_rhio_c", json!({"allow_direct": true})).await;
    let health = async || site.rhio.get("/api/v1/status").await.json()["health"].clone();
    eventually!(SOON, "the report", health().await["problems"][0]["code"] == "collection-stale-reads");
    common::update_stream(&site, "KV_rhio_c", json!({"allow_direct": false})).await;
    eventually!(SOON, "health to recover", health().await["status"] == "Running");
    site.rhio.finish().await;
}
