//! A destination with SSE-KMS and `DEEP_ARCHIVE`, where only the server's checksums can verify a write.

use common::buckets::{Kind, content, get, pair_of, put};
use common::s3_proxy::{Asked, Response, S3Proxy, encrypted_archive};
use common::{SOON, expect_departures, finish, start};
use serde_json::Value;
use testkit::{Cluster, LogEvent, eventually};

use super::scenario::wait_for_obstacle;

/// Above the multipart threshold of the tests' daemons.
const LARGE: usize = (8 << 20) + 3;
const CRC: &str = "x-amz-checksum-crc64nvme";

async fn pair(tamper: fn(&Asked, &mut Response)) -> (Cluster, Cluster, S3Proxy) {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    expect_departures(&mut a);
    let options = ["encryption: 'aws:kms'", "storage_class: DEEP_ARCHIVE"];
    b.rhio.rewrite_config(|config| config.s3_options = options.map(str::to_owned).into());
    let proxy = S3Proxy::of(&mut b).await;
    proxy.include_probes();
    proxy.set(encrypted_archive(tamper));
    (a, b, proxy)
}

async fn wait(a: &Cluster, b: &Cluster, target: &str, timeout: &str) -> Value {
    let output = a.rhio.cli(&["wait", target, "--node", &b.rhio.public_key(), "--timeout", timeout, "--json"]).await;
    serde_json::from_slice(&output.stdout).unwrap()
}

async fn wait_for_audited_receipt(a: &Cluster, b: &Cluster, objects: usize) {
    eventually!(SOON, "an audited receipt", {
        let result = wait(a, b, "out", "20s").await;
        let is_done = result["state"] == "done" && result["objects"] == objects;
        if is_done && result["audits"][0]["state"] == "audited" { Ok(()) } else { Err(result.to_string()) }
    });
}

#[tokio::test]
async fn only_archived_objects_with_the_right_checksum_get_a_receipt() {
    let (mut a, mut b, proxy) = pair(|asked, response| {
        if asked.path.ends_with("/bad/none") {
            response.headers.remove(CRC);
        } else if asked.path.contains("/bad/") && asked.part().is_none() {
            response.headers.insert(CRC.into(), "AAAAAAAAAAA=".into());
            response.set_elements("ChecksumCRC64NVME", "AAAAAAAAAAA=");
        }
    })
    .await;
    put(&a, "out", "small", "small").await;
    put(&a, "out", "large", content(1, LARGE)).await;
    start(&mut a, &mut b).await;
    wait_for_audited_receipt(&a, &b, 2).await;
    assert_eq!(proxy.count(|asked| asked.is_reading("small") || asked.is_reading("large")), 0);
    let job: Value =
        serde_json::from_slice(&b.rhio.cli(&["verify", "inbox", "--deep", "--json"]).await.stdout).unwrap();
    assert_eq!(job["verifications"][0]["result"], "unknown", "{job}");

    b.rhio.allow_event("object-archived");
    let bad = [("bad/none", 10), ("bad/small", 20), ("bad/large", LARGE)];
    for (key, len) in bad {
        put(&a, "out", key, content(2, len)).await;
    }
    for (key, _) in bad {
        wait_for_obstacle(&b, key, "object-archived").await;
    }
    // The next attempt finds marked objects, and must not trust them.
    b.rhio.terminate().await;
    b.start().await;
    for (key, _) in bad {
        wait_for_obstacle(&b, key, "object-archived").await;
        assert_ne!(wait(&a, &b, &format!("out/{key}"), "0").await["state"], "done");
    }
    finish(a, b).await;
}

mod release {
    use super::*;

    #[tokio::test]
    #[ignore = "too slow for CI: make test-release"]
    async fn an_archived_object_gets_a_receipt_after_a_crash() {
        let points =
            [("object-landed", 10), ("part-noted", LARGE), ("upload-completed", LARGE), ("object-landed", LARGE)];
        for (point, len) in points {
            let (mut a, mut b, _proxy) = pair(|_, _| {}).await;
            common::expect_restarts(&mut b);
            b.rhio.allow_events([LogEvent::code("same-key-twice"), LogEvent::startup_retry()]);
            put(&a, "out", "object", content(1, len)).await;
            b.rhio.set_env("RHIO_FAILPOINTS", &format!("{point}:1"));
            a.start().await;
            b.rhio.spawn().unwrap();
            b.rhio.wait_exit(SOON).await.expect("a crash");
            b.rhio.remove_env("RHIO_FAILPOINTS");
            b.start().await;
            wait_for_audited_receipt(&a, &b, 1).await;
            assert!(get(&b, "inbox", "object").await == Some(content(1, len)), "{point}");
            finish(a, b).await;
        }
    }
}
