//! S3 providers: emulated by the proxy, and real servers and reverse proxies.

mod archive;
mod concurrent_writes;
mod scenario;

use common::buckets::{Kind, cluster, content, get, linked, pair_of, put, wait_for_object};
use common::s3_proxy::{Fate, Provider};
use common::{finish, start};
use scenario::{GZIP, Site, wait_for_obstacle};
use testkit::{Cluster, ObjectServer, S3_ACCESS_KEY};

async fn emulated(provider: Provider) -> Site {
    let mut cluster = cluster("provider", Kind::S3).await;
    if provider == Provider::R2 {
        cluster.rhio.allow_event("s3_request_retried");
    }
    let endpoint = cluster.s3().endpoint();
    Site::new(cluster, &endpoint, provider.has_tags(), provider.rule()).await
}

/// A real server without tags.
async fn real(server: impl Future<Output = ObjectServer>) -> Site {
    let server = server.await;
    let endpoint = server.endpoint();
    Site::new(Cluster::with_other("provider", server).await, &endpoint, false, |_| Fate::Pass).await
}

#[tokio::test]
async fn replicates_with_emulated_aws() {
    scenario::run(emulated(Provider::Aws)).await;
}

#[tokio::test]
async fn replicates_with_emulated_gcs() {
    scenario::run(emulated(Provider::Gcs)).await;
}

#[tokio::test]
async fn replicates_with_emulated_r2() {
    scenario::run(emulated(Provider::R2)).await;
}

#[tokio::test]
async fn replicates_with_emulated_b2() {
    scenario::run(emulated(Provider::B2)).await;
}

#[tokio::test]
async fn replicates_with_emulated_rgw() {
    scenario::run(emulated(Provider::Rgw)).await;
}

#[tokio::test]
async fn replicates_with_emulated_garage() {
    scenario::run(emulated(Provider::Garage)).await;
}

#[tokio::test]
#[ignore = "needs Garage: make test-all"]
async fn replicates_with_real_garage() {
    scenario::run(async {
        let mut site = real(ObjectServer::garage()).await;
        // In Garage, a PUT aborts the multipart uploads of its key.
        site.cluster.rhio.allow_event("object-changing");
        site
    })
    .await;
}

/// Only as the destination: rclone lists an object while it is being written.
#[tokio::test]
#[ignore = "needs rclone: make test-all"]
async fn replicates_with_real_rclone() {
    scenario::run_into(real(ObjectServer::rclone())).await;
}

/// Garage reports a quota as 403.
#[tokio::test]
#[ignore = "needs Garage: make test-all"]
async fn a_garage_quota_is_reported_as_a_full_bucket() {
    let ((mut a, mut b), garage) = tokio::join!(linked(Kind::Folder, Kind::Folder), ObjectServer::garage());
    // A bucket that is created over S3 has no global name.
    garage.garage_cli(&["bucket", "create", "inbox"]).await;
    garage.garage_cli(&["bucket", "allow", "--read", "--write", "--key", S3_ACCESS_KEY, "inbox"]).await;
    garage.garage_cli(&["bucket", "set-quotas", "--max-size", "100KiB", "inbox"]).await;
    b.keep_in(garage);
    b.rhio.allow_event("bucket-full");
    a.create_bucket("out").await;
    a.publish_bucket("out");
    b.subscribe_bucket("out", "inbox", &a);
    b.declare_exclusive();
    put(&a, "out", "too-large", content(1, 200 << 10)).await;
    start(&mut a, &mut b).await;
    wait_for_obstacle(&b, "too-large", "bucket-full").await;
    put(&a, "out", "small", "fits").await;
    wait_for_object(&b, "inbox", "small", b"fits").await;
    assert_eq!(get(&b, "inbox", "too-large").await, None);
    finish(a, b).await;
}

/// rclone responds to a range request with 200 and a `Content-Range`.
#[tokio::test]
#[ignore = "needs rclone: make test-all"]
async fn an_object_that_is_read_in_ranges_arrives_from_rclone() {
    let ((mut a, mut b), rclone) = tokio::join!(linked(Kind::Folder, Kind::Folder), ObjectServer::rclone());
    a.keep_in(rclone);
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    b.subscribe_bucket("out", "inbox", &a);
    let bytes = content(1, 65 << 20);
    put(&a, "out", "large", bytes.clone()).await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "large", &bytes).await;
    finish(a, b).await;
}

/// Puts nginx between a cluster's rhio and its SeaweedFS.
async fn behind_nginx(cluster: &mut Cluster, directives: &str) -> ObjectServer {
    let nginx = ObjectServer::nginx(&cluster.s3().endpoint(), directives).await;
    cluster.rhio.rewrite_config(|config| config.s3.as_mut().unwrap().endpoint = nginx.endpoint());
    nginx
}

#[tokio::test]
#[ignore = "needs nginx: make test-all"]
async fn objects_above_the_body_limit_of_nginx_arrive() {
    // One is buffered before its PUT, the other streamed. Each meets a daemon that does not know the limit.
    for len in [12 << 20, 20 << 20] {
        let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
        let _nginx = behind_nginx(&mut b, "client_max_body_size 10m;").await;
        b.rhio.set_env("RHIO_TEST_LARGEST_PUT", &(32 << 20).to_string());
        let bytes = content(1, len);
        put(&a, "out", "large", bytes.clone()).await;
        start(&mut a, &mut b).await;
        wait_for_object(&b, "inbox", "large", &bytes).await;
        finish(a, b).await;
    }
}

#[tokio::test]
#[ignore = "needs nginx: make test-all"]
async fn a_gzip_object_behind_nginx_gunzip_arrives_as_stored() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, None).await;
    let gunzip = "gunzip on;";
    let (nginx, _other) = tokio::join!(behind_nginx(&mut a, gunzip), behind_nginx(&mut b, gunzip));
    a.s3().bucket("out").put_with("page", GZIP, &[("content-encoding", "gzip")]).await;
    let through_nginx = testkit::Bucket::new(&nginx.endpoint(), "out").get("page").await;
    assert_eq!(through_nginx.as_deref(), Some(&b"stored bytes\n"[..]), "nginx decompresses it");
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "page", GZIP).await;
    assert_eq!(b.s3().bucket("inbox").head("page").await.unwrap().0["content-encoding"], "gzip");
    finish(a, b).await;
}
