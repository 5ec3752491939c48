//! Clock skew, KV values with a future timestamp, and certificates that expire.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use async_nats::jetstream::{self, kv};
use common::{expect_nats_outage, expect_restarts, finish, start};
use futures_util::TryStreamExt;
use highway::{HighwayHash, HighwayHasher};
use jiff::{SignedDuration, Timestamp};
use rhio_client::datasets::{Body, HttpTransport, Transport, Trust};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use testkit::login::Certificates;
use testkit::{Cluster, LossyLink, NatsOptions, eventually};

use crate::links::SOON;

const YEAR: u64 = 365 * 24 * 3600;
const SKEW: &str = "rhio_peer_clock_skew_seconds";

fn sample(metrics: &str, series: &str) -> Option<f64> {
    metrics.lines().find(|line| line.starts_with(series))?.rsplit(' ').next()?.parse().ok()
}

async fn metric(cluster: &Cluster, series: &str) -> Option<f64> {
    sample(&cluster.rhio.get("/metrics").await.body, series)
}

/// The text of the problem with this code. It must leave the node ready.
async fn problem(cluster: &Cluster, code: &str) -> Option<String> {
    let status = cluster.rhio.get("/api/v1/status").await.json();
    let found = status["health"]["problems"].as_array()?.iter().find(|problem| problem["code"] == code)?;
    assert_eq!(found["blocks_readiness"], false);
    Some(found["problem"].as_str()?.to_owned())
}

async fn reports(cluster: &Cluster, code: &str, text: &str) {
    eventually!(SOON, "the problem", {
        let found = problem(cluster, code).await;
        if found.as_ref().is_some_and(|found| found.contains(text)) {
            Ok(())
        } else {
            Err(format!("{text}: {found:?}"))
        }
    });
}

async fn is_running(cluster: &Cluster) {
    eventually!(SOON, "no problems", {
        let status = cluster.rhio.get("/api/v1/status").await.json();
        if status["health"]["status"] == "Running" { Ok(()) } else { Err(status["health"]["problems"].to_string()) }
    });
}

fn replace(path: &Path, content: &str) {
    let staged = path.with_extension("new");
    fs::write(&staged, content).unwrap();
    fs::rename(staged, path).unwrap();
}

#[tokio::test]
async fn a_clock_that_steps_is_reported_at_both_ends_and_a_slow_link_is_not() {
    let (mut a, mut b) = common::replicating_pair().await;
    let link = LossyLink::to(a.rhio.port()).await;
    link.delay(Duration::from_millis(300));
    a.rhio.config.nodes[0].endpoints.clear();
    b.rhio.config.nodes[0].endpoints = vec![link.endpoint()];
    let clock = a.rhio.folder().join("clock");
    a.rhio.set_env("RHIO_TEST_CLOCK_SECONDS_FILE", clock.to_str().unwrap());
    for cluster in [&mut a, &mut b] {
        expect_restarts(cluster);
        cluster.rhio.allow_event("peer-clock-skew");
    }
    start(&mut a, &mut b).await;
    for cluster in [&a, &b] {
        eventually!(SOON, "a measurement", metric(cluster, SKEW).await.is_some());
        assert_eq!(metric(cluster, SKEW).await, Some(0.0));
    }

    replace(&clock, &YEAR.to_string());
    reports(&a, "peer-clock-skew", "365 days behind").await;
    reports(&b, "peer-clock-skew", "365 days ahead").await;
    let skew = metric(&b, SKEW).await.unwrap();
    assert!((YEAR as f64 - 30.0..=YEAR as f64).contains(&skew), "{skew}");
    assert_eq!(b.rhio.get("/readyz").await.status, 200);

    replace(&clock, "0");
    for cluster in [&a, &b] {
        eventually!(SOON, "the corrected clock", metric(cluster, SKEW).await == Some(0.0));
        is_running(cluster).await;
    }
    a.rhio.terminate().await;
    eventually!(SOON, "no skew without a connection", metric(&b, SKEW).await.is_none());
    b.rhio.finish().await;
}

/// Moves the timestamp of a stream's first message a year ahead, in the files of its stopped server.
fn stamp_ahead(cluster: &Cluster, stream: &str) {
    const HAS_HEADERS: u32 = 1 << 31;
    let folder = cluster.nats.store_path().join(format!("jetstream/$G/streams/{stream}/msgs"));
    let mut block = fs::read(folder.join("1.blk")).unwrap();
    let key = Sha256::digest(format!("{stream}-1"));
    let key = highway::Key(std::array::from_fn(|at| u64::from_le_bytes(key[at * 8..][..8].try_into().unwrap())));
    // Length, sequence, timestamp, subject length, subject, headers' length and headers if any, payload, checksum.
    let len = u32::from_le_bytes(block[..4].try_into().unwrap());
    let record = &mut block[..(len & !HAS_HEADERS) as usize];
    let time = u64::from_le_bytes(record[12..20].try_into().unwrap()) + YEAR * 1_000_000_000;
    record[12..20].copy_from_slice(&time.to_le_bytes());
    let subject_end = 22 + usize::from(u16::from_le_bytes([record[20], record[21]]));
    let body = if len & HAS_HEADERS == 0 { subject_end } else { subject_end + 4 };
    let end = record.len() - 8;
    let checksum =
        HighwayHasher::new(key).hash64(&[&record[4..20], &record[22..subject_end], &record[body..end]].concat());
    record[end..].copy_from_slice(&checksum.to_le_bytes());
    fs::write(folder.join("1.blk"), block).unwrap();
    fs::remove_file(folder.join("index.db")).unwrap();
}

#[derive(Clone, Copy)]
enum Store {
    Kv,
    Objects,
}

impl Store {
    async fn create(self, cluster: &Cluster) {
        let jetstream = jetstream::new(cluster.client().await);
        let bucket = "B".to_owned();
        match self {
            Self::Kv => drop(jetstream.create_key_value(kv::Config { bucket, ..Default::default() }).await.unwrap()),
            Self::Objects => {
                let config = jetstream::object_store::Config { bucket, ..Default::default() };
                jetstream.create_object_store(config).await.unwrap();
            }
        }
    }

    /// Writes `door`. An object is empty, so that its metadata is its only message, and has the value as its description.
    async fn put(self, cluster: &Cluster, value: &'static str) {
        let jetstream = jetstream::new(cluster.client().await);
        match self {
            Self::Kv => {
                jetstream.get_key_value("B").await.unwrap().put("door", value.into()).await.unwrap();
            }
            Self::Objects => {
                let description = Some(value.to_owned());
                let metadata = jetstream::object_store::ObjectMetadata { description, .."door".into() };
                jetstream.get_object_store("B").await.unwrap().put(metadata, &mut &b""[..]).await.unwrap();
            }
        }
    }

    async fn get(self, cluster: &Cluster) -> Option<String> {
        let jetstream = jetstream::new(cluster.client().await);
        match self {
            Self::Kv => {
                String::from_utf8(jetstream.get_key_value("B").await.ok()?.get("door").await.ok()??.into()).ok()
            }
            Self::Objects => jetstream.get_object_store("B").await.ok()?.info("door").await.ok()?.description,
        }
    }
}

/// Only the NATS server's clock was ahead, so the nodes see no skew.
async fn a_future_value_is_reported_until_it_is_written_again(store: Store) {
    let (subject, stream, name) = match store {
        Store::Kv => ("$KV.B.>", "KV_B", "key 'door' of KV bucket 'B'"),
        Store::Objects => ("$O.B.>", "OBJ_B", "object 'door' of object store 'B'"),
    };
    let (mut a, mut b) = common::pair().await;
    for cluster in [&mut a, &mut b] {
        store.create(cluster).await;
        cluster.publish(subject, stream);
        expect_restarts(cluster);
        cluster.rhio.allow_event("value-from-future");
    }
    a.subscribe(subject, stream, &b);
    b.subscribe(subject, stream, &a);
    store.put(&a, "future").await;
    a.nats.stop().await;
    stamp_ahead(&a, stream);
    a.nats.restart().await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "the future value", store.get(&b).await.as_deref() == Some("future"));

    store.put(&b, "later").await;
    for cluster in [&a, &b] {
        reports(cluster, "value-from-future", "has beaten a write").await;
        reports(cluster, "value-from-future", name).await;
    }
    assert_eq!([store.get(&a).await.unwrap(), store.get(&b).await.unwrap()], ["future", "later"]);
    a.rhio.restart().await;
    reports(&a, "value-from-future", &format!("{name} was written at this site")).await;

    store.put(&a, "again").await;
    eventually!(SOON, "the sites to agree", store.get(&b).await.as_deref() == Some("again"));
    tokio::join!(is_running(&a), is_running(&b));
    store.put(&b, "last").await;
    eventually!(SOON, "the other site's write", store.get(&a).await.as_deref() == Some("last"));
    finish(a, b).await;
}

#[tokio::test]
async fn a_future_kv_value_is_reported_until_it_is_written_again() {
    a_future_value_is_reported_until_it_is_written_again(Store::Kv).await;
}

#[tokio::test]
async fn a_future_object_is_reported_until_it_is_written_again() {
    a_future_value_is_reported_until_it_is_written_again(Store::Objects).await;
}

/// Writes a self-signed certificate and its key into one file. It is valid between these hours from now. Returns its
/// expiry, in Unix seconds.
fn issue(file: &Path, from: i64, until: i64) -> f64 {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let in_hours = |hours| SystemTime::try_from(Timestamp::now() + SignedDuration::from_hours(hours)).unwrap();
    params.not_before = in_hours(from).into();
    params.not_after = in_hours(until).into();
    replace(file, &(params.self_signed(&key).unwrap().pem() + &key.serialize_pem()));
    params.not_after.unix_timestamp() as f64
}

/// A response over TLS, if the server presents the certificate in `file`.
async fn get_pinned(cluster: &Cluster, file: &Path, path: &str) -> Option<String> {
    let trust = Trust::from_pem(&fs::read(file).unwrap()).unwrap();
    let url = cluster.rhio.http_url().replace("http:", "https:");
    let transport = HttpTransport::with_trust(&url, None, Some(&trust)).unwrap();
    let response = transport.send(axum::http::Request::get(path).body(Body::empty()).unwrap()).await.ok()?;
    let chunks: Vec<_> = response.into_body().try_collect().await.ok()?;
    String::from_utf8(chunks.concat()).ok()
}

#[tokio::test]
async fn certificates_are_reported_before_and_after_they_expire_until_they_are_renewed() {
    let certificates = Certificates::new();
    let mut a = Cluster::with("a", NatsOptions::new().config(&certificates.server_config(false)), |rhio| rhio).await;
    let files = ["api", "nats"].map(|name| a.rhio.folder().join(format!("{name}.pem")));
    let [api, nats] = &files;
    issue(api, -1, 23);
    issue(nats, -1, 23);
    a.rhio.config.extra = format!("api: {}", json!({ "tls": { "cert": api, "key": api } }));
    a.rhio.config.nats_lines =
        format!("  tls: {}\n", json!({ "ca": certificates.file("ca.pem"), "cert": nats, "key": nats }));
    expect_nats_outage(&mut a);
    a.rhio.allow_events(["config_empty", "certificate-expiring", "certificate-expired"]);
    a.start().await;

    for (from, until, code) in
        [(-22, 2, Some("certificate-expiring")), (-25, -1, Some("certificate-expired")), (-1, 23, None)]
    {
        let expiries = [issue(api, from, until), issue(nats, from, until)];
        eventually!(SOON, "the new certificates", {
            let metrics = get_pinned(&a, api, "/metrics").await.unwrap_or_default();
            let series = |key| format!("rhio_certificate_expiry_timestamp_seconds{{certificate=\"{key}\"}}");
            ["api.tls", "nats.tls"].map(|key| sample(&metrics, &series(key))) == expiries.map(Some)
        });
        let expected: Vec<_> = code.into_iter().flat_map(|code| [code; 2]).collect();
        eventually!(SOON, "their problems", {
            let status: Value = serde_json::from_str(&get_pinned(&a, api, "/api/v1/status").await.unwrap()).unwrap();
            let health = &status["health"];
            let codes: Vec<_> =
                health["problems"].as_array().unwrap().iter().map(|one| one["code"].as_str().unwrap()).collect();
            if codes == expected && health["ready"] == true { Ok(()) } else { Err(health.to_string()) }
        });
        if let Some(code) = code {
            a.rhio.wait_for_event(code, SOON).await;
        }
    }
    a.rhio.finish().await;
}
