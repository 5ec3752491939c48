//! A standby follows deletes without `exclusive`, with the best protection that its server has.

use std::sync::Arc;

use common::buckets::{delete, get, put, wait_for_object, wait_until_gone};
use common::entries::{configure, finding, findings};
use common::s3_proxy::Provider;
use common::{SOON, finish, start};
use rhio_blobs::bucket::s3::{ConditionGuard, ExclusiveKeys, Exclusivity, S3Config, S3Credentials, S3Login, S3Server};
use rhio_blobs::bucket::{Bucket as _, WriteKind};
use rhio_core::object::ObjectKey;
use serde_json::json;
use testkit::{Cluster, NatsOptions, ObjectServer, eventually};

use super::{CODE, OWN, Race, Server, site, wait_for_problem};

/// Two sites on MinIO with the guide's configuration. `a` is the active one.
async fn sites() -> (Cluster, Cluster) {
    let site = async |name| {
        let mut site = Cluster::with(name, NatsOptions::new().leaf_listener(), |rhio| rhio).await;
        site.keep_in(ObjectServer::minio().await);
        let leaf_endpoint = site.nats.leaf_url().replace("nats-leaf://", "");
        site.rhio.rewrite_config(|config| config.nats_lines += &format!("  leaf_endpoint: '{leaf_endpoint}'\n"));
        site.create_bucket("files").await;
        site
    };
    let sections = |node: &str| {
        let bucket = json!({"node": node, "remote_bucket": "*", "local_bucket": "{bucket}", "mirror": true, "deletes": "follow"});
        json!({
            "publish": {"streams": [{"match": "*", "mirror": true}], "s3_buckets": ["*"]},
            "subscribe": {"streams": [{"node": node, "match": "*", "mirror": true}], "s3_buckets": [bucket]},
        })
    };
    let (mut a, mut b) = tokio::join!(site("a"), site("b"));
    configure(&mut a, &[&b], &sections("b"));
    configure(&mut b, &[&a], &sections("a"));
    a.create_stream("S", &["s"]).await;
    (a, b)
}

async fn await_ready(standby: &Cluster) {
    eventually!(SOON, "a standby that is ready", {
        let output = standby.rhio.cli(&["promote", "--all", "--dry-run"]).await;
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn a_standby_on_minio_follows_deletes_before_and_after_a_switchover() {
    let (mut a, mut b) = sites().await;
    for key in ["after", "before", "edited", "stays"] {
        put(&a, "files", key, key).await;
    }
    start(&mut a, &mut b).await;
    wait_for_object(&b, "files", "before", b"before").await;
    await_ready(&b).await;
    finding(&findings(&b).await, "conditional_requests", "ok", "");
    delete(&a, "files", "before").await;
    wait_until_gone(&b, "files", "before").await;

    a.rhio.cli_ok(&["demote", "--all"]).await;
    b.rhio.cli_ok(&["promote", "--all"]).await;
    await_ready(&a).await;
    delete(&b, "files", "after").await;
    put(&b, "files", "edited", "at b").await;
    wait_for_object(&a, "files", "edited", b"at b").await;
    wait_until_gone(&a, "files", "after").await;
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn a_standby_on_versioned_minio_undoes_the_delete_of_an_applications_object() {
    let (mut a, mut b) = sites().await;
    b.bucket("files").unwrap().keep_versions().await;
    let race = Race::at(&mut b, Server::Minio).await;
    for key in ["raced", "stays"] {
        put(&a, "files", key, key).await;
    }
    start(&mut a, &mut b).await;
    wait_for_object(&b, "files", "raced", b"raced").await;
    await_ready(&b).await;

    race.overtake(&b, "files", "raced", delete(&a, "files", "raced")).await;
    eventually!(SOON, "the removal of the delete marker", {
        race.proxy.count(|asked| asked.method == "DELETE" && asked.path.ends_with("/raced") && asked.has("versionId"))
            > 0
    });
    wait_for_object(&b, "files", "raced", OWN).await;
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn deletes_wait_on_minio_while_the_applications_of_a_drill_write() {
    let (mut a, mut b) = sites().await;
    a.rhio.allow_event("sites-both-active");
    b.rhio.allow_events(["sites-both-active", CODE]);
    for key in ["deleted", "stays"] {
        put(&a, "files", key, key).await;
    }
    start(&mut a, &mut b).await;
    wait_for_object(&b, "files", "deleted", b"deleted").await;
    await_ready(&b).await;

    assert!(b.rhio.cli_ok(&["promote", "--all", "--force"]).await.contains("this is a drill"));
    put(&b, "files", "drill", OWN).await;
    delete(&a, "files", "deleted").await;
    wait_for_problem(&b).await;
    assert!(get(&b, "files", "deleted").await.is_some());

    b.rhio.cli_ok(&["demote", "--all"]).await;
    for key in ["deleted", "drill"] {
        wait_until_gone(&b, "files", key).await;
    }
    await_ready(&b).await;
    finish(a, b).await;
}

#[derive(Debug)]
struct Standby;

impl ExclusiveKeys for Standby {
    fn exclusivity(&self, _: &str, _: &ObjectKey, _: WriteKind) -> Exclusivity {
        Exclusivity::Presumed
    }
}

#[tokio::test]
async fn without_versions_a_delete_spares_what_was_written_before_the_call() {
    let (site, race) = site("b", Server::Emulated(Provider::Garage), "files").await;
    let access_key = testkit::S3_ACCESS_KEY.into();
    let secret_key = testkit::S3_SECRET_KEY.into();
    let login = S3Login::Keys(S3Credentials { access_key, secret_key, session_token: None });
    let server = S3Server::connect(S3Config { login, ..S3Config::new(race.proxy.endpoint(), "us-east-1") }).unwrap();
    let bucket = server.bucket("files").unwrap().with_guard(Arc::new(ConditionGuard::new(Arc::new(Standby))));
    let key = ObjectKey::new("k").unwrap();
    let version = async || bucket.head(&key).await.unwrap().unwrap().etag;

    put(&site, "files", "k", "the copy").await;
    let copy = version().await;
    put(&site, "files", "k", OWN).await;
    bucket.delete_version(&key, &copy).await.unwrap();
    assert_eq!(get(&site, "files", "k").await.as_deref(), Some(OWN));

    bucket.delete_version(&key, &version().await).await.unwrap();
    assert_eq!(get(&site, "files", "k").await, None);
}
