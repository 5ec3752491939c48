//! `network.rate_schedule`.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use common::buckets::{Kind, bucket_pair, content, put, wait_for_object};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use super::SOON;

/// Writes a TZif file (RFC 8536) for a zone in which it is noon in `seconds`.
fn write_zone(path: &Path, seconds: u64) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let offset = 12 * 3600 - i32::try_from((now + seconds) % 86_400).unwrap();
    // No transitions, one local time type, and four bytes of abbreviations.
    let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    std::fs::write(path, [&b"TZif"[..], &[0; 16], &counts, &offset.to_be_bytes(), b"\0\0TST\0"].concat()).unwrap();
}

fn set_schedule(cluster: &mut Cluster, windows: &str) {
    let network = format!("network: {{ compression: never, max_rate: 1GB/s, rate_schedule: [{windows}] }}");
    cluster.rhio.rewrite_config(|config| config.extra = network);
}

async fn wait_for_rate(cluster: &Cluster, bytes_per_second: u32, window: Option<usize>) {
    let limit = json!({"bytes_per_second": bytes_per_second, "schedule_index": window});
    let what = format!("{limit} in the status");
    eventually!(SOON, what, cluster.rhio.get("/api/v1/status").await.json()["rate_limit"] == limit);
    assert_eq!(common::counted(cluster, "rhio_send_rate_limit_bytes_per_second").await, f64::from(bytes_per_second));
}

async fn sent(cluster: &Cluster) -> f64 {
    common::counted(cluster, "rhio_peer_sent_bytes_total").await
}

#[tokio::test]
async fn a_transfer_in_progress_follows_reloads_and_the_clock() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    // The host knows only this zone, so Europe/Berlin has to be built in.
    let zoneinfo = tempfile::tempdir().unwrap();
    let zone = zoneinfo.path().join("Test");
    write_zone(&zone, 0);
    a.rhio.set_env("TZDIR", zoneinfo.path().to_str().unwrap());
    let object = content(1, 24_000_000);
    put(&a, "out", "large", object.clone()).await;

    set_schedule(&mut a, "{ time_zone: Europe/Berlin, max_rate: 500kB/s }, { max_rate: unlimited }");
    let started = Instant::now();
    common::start(&mut a, &mut b).await;
    wait_for_rate(&a, 500_000, Some(0)).await;
    eventually!(SOON, "the transfer to start", sent(&a).await > 500_000.0);
    let bytes = sent(&a).await;
    assert!(bytes < 600_000.0 * started.elapsed().as_secs_f64() + 200_000.0, "{bytes} bytes");

    set_schedule(&mut a, "{ max_rate: 64kbit/s }");
    a.rhio.reload();
    wait_for_rate(&a, 8000, Some(0)).await;
    let lowered = Instant::now();
    let before = sent(&a).await;
    // Elapsed time is the subject: the earlier rate would send a megabyte.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let bytes = sent(&a).await - before;
    assert!(bytes < 10_000.0 * lowered.elapsed().as_secs_f64() + 300_000.0, "{bytes} bytes");
    let transfers = a.rhio.get("/api/v1/transfers").await.json();
    let is_moving = |it: &Value| it["direction"] == "send" && it["done"] != 0 && it["seconds_left"].is_number();
    assert!(transfers.as_array().unwrap().iter().any(is_moving), "the sender shows no progress: {transfers}");

    // At this window's rate the rest would take most of an hour.
    write_zone(&zone, 3);
    set_schedule(&mut a, "{ from: '11:00', to: '12:00', time_zone: Test, max_rate: 64kbit/s }");
    a.rhio.reload();
    wait_for_rate(&a, 1_000_000_000, None).await;
    wait_for_object(&b, "inbox", "large", &object).await;
    common::finish(a, b).await;
}
