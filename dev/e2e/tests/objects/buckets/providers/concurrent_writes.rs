//! On a server without conditional PUT or DELETE, an application's concurrent write survives.

mod leftovers;
mod standby;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use common::buckets::{self, Kind, content, delete, get, keys, put, wait_for_keys, wait_for_object, wait_until_gone};
use common::entries::{configure, finding, findings};
use common::s3_proxy::{Asked, Fate, Provider, S3Proxy};
use common::{SOON, counted, finish, start};
use serde_json::{Value, json};
use testkit::{Cluster, ObjectServer, eventually};

use super::scenario::wait_for_obstacle;

const CODE: &str = "s3-unconditional";
/// Above the multipart threshold of the tests' daemons.
const LARGE: usize = (8 << 20) + 3;
const OWN: &[u8] = b"the application's";

#[derive(Clone, Copy, Debug)]
enum Server {
    Minio,
    Garage,
    Emulated(Provider),
}

/// Holds the requests that commit a change of a key that starts with `raced`.
struct Race {
    proxy: S3Proxy,
    is_holding: Arc<AtomicBool>,
}

fn is_commit(asked: &Asked) -> bool {
    asked.is_completion() || matches!(&*asked.method, "PUT" | "DELETE") && asked.query.is_empty()
}

impl Race {
    async fn at(site: &mut Cluster, server: Server) -> Self {
        let endpoint = site.rhio.config.s3.as_ref().unwrap().endpoint.clone();
        let proxy = S3Proxy::between(site, &endpoint).await;
        let is_holding = Arc::<AtomicBool>::default();
        let holds = Arc::clone(&is_holding);
        let rule = if let Server::Emulated(provider) = server { Some(provider.rule()) } else { None };
        proxy.include_probes();
        proxy.set(move |asked| {
            match holds.load(Ordering::SeqCst) && is_commit(asked) && asked.path.contains("/raced") {
                true => Fate::Hold,
                false => rule.as_ref().map_or(Fate::Pass, |rule| rule(asked)),
            }
        });
        Self { proxy, is_holding }
    }

    fn commits(&self, key: &str) -> usize {
        self.proxy.count(|asked| is_commit(asked) && asked.path.ends_with(&format!("/{key}")))
    }

    /// Makes the server reject `If-None-Match` for a free key, as some do after a delete. It still passes the probe.
    fn reject_free_keys(&self) {
        let holds = Arc::clone(&self.is_holding);
        self.proxy.set(move |asked| match is_commit(asked) && !asked.path.contains(".rhio-probe") {
            true if asked.header("if-none-match").is_some() => Fate::refusal(412, "PreconditionFailed"),
            true if holds.load(Ordering::SeqCst) => Fate::Hold,
            _ => Fate::Pass,
        });
    }

    fn commits_without_header(&self, key: &str) -> usize {
        let is_of_key = |asked: &Asked| is_commit(asked) && asked.path.ends_with(&format!("/{key}"));
        self.proxy.count(|asked| is_of_key(asked) && asked.header("if-none-match").is_none())
    }

    /// An application writes `key` after rhio's last check, and before the request that `cause` leads to.
    async fn overtake(&self, site: &Cluster, bucket: &str, key: &str, cause: impl Future<Output = ()>) {
        let before = self.commits(key);
        self.is_holding.store(true, Ordering::SeqCst);
        cause.await;
        eventually!(SOON, format!("rhio's request for '{key}'"), self.commits(key) > before);
        put(site, bucket, key, OWN).await;
        self.is_holding.store(false, Ordering::SeqCst);
    }

    /// Like `overtake` for the key `raced`, where rhio is to wait instead of sending that request.
    async fn assert_write_survives(&self, site: &Cluster, bucket: &str, cause: impl Future<Output = ()>) {
        let is_waiting = async || site.rhio.get("/api/v1/status").await.body.contains(CODE);
        let object = async || get(site, bucket, "raced").await;
        self.is_holding.store(true, Ordering::SeqCst);
        cause.await;
        eventually!(SOON, "rhio to wait or to send", is_waiting().await || self.commits("raced") > 0);
        put(site, bucket, "raced", OWN).await;
        self.is_holding.store(false, Ordering::SeqCst);
        eventually!(SOON, "the outcome", is_waiting().await || object().await.as_deref() != Some(OWN));
        assert_eq!(object().await.as_deref(), Some(OWN), "the application's object is lost");
        assert_eq!(self.commits("raced"), 0);
    }
}

/// A site with one bucket on this server.
async fn site(name: &str, server: Server, bucket: &str) -> (Cluster, Race) {
    let mut site = match server {
        Server::Minio => buckets::cluster(name, Kind::Minio).await,
        Server::Garage => Cluster::with_other(name, ObjectServer::garage().await).await,
        Server::Emulated(_) => buckets::cluster(name, Kind::S3).await,
    };
    site.create_bucket(bucket).await;
    let race = Race::at(&mut site, server).await;
    (site, race)
}

async fn folder_site(name: &str, bucket: &str) -> Cluster {
    let site = buckets::cluster(name, Kind::Folder).await;
    site.create_bucket(bucket).await;
    site
}

/// `exclusive` is left out unless it is set.
fn with_exclusive(mut entry: Value, exclusive: bool) -> Value {
    if exclusive {
        entry["exclusive"] = true.into();
    }
    json!({"s3_buckets": [entry]})
}

fn subscribe(b: &mut Cluster, a: &Cluster, exclusive: bool) {
    let entry = json!({"node": "a", "remote_bucket": "out", "local_bucket": "inbox", "deletes": "follow"});
    configure(b, &[a], &json!({"subscribe": with_exclusive(entry, exclusive)}));
}

fn move_to(a: &mut Cluster, b: &Cluster, exclusive: bool) {
    let entry = json!({"bucket": "out", "move": {"nodes": ["b"]}});
    configure(a, &[b], &json!({"publish": with_exclusive(entry, exclusive)}));
}

/// `a` moves its bucket on this server to `b`.
async fn moving(server: Server) -> (Cluster, Cluster, Race) {
    let ((mut a, race), mut b) = tokio::join!(site("a", server, "out"), folder_site("b", "inbox"));
    move_to(&mut a, &b, false);
    subscribe(&mut b, &a, false);
    (a, b, race)
}

/// `b` replicates into a bucket on this server.
async fn subscribing(server: Server) -> (Cluster, Cluster, Race) {
    let (mut a, (mut b, race)) = tokio::join!(folder_site("a", "out"), site("b", server, "inbox"));
    configure(&mut a, &[&b], &json!({"publish": {"s3_buckets": ["out"]}}));
    subscribe(&mut b, &a, false);
    (a, b, race)
}

async fn wait_for_problem(site: &Cluster) {
    eventually!(SOON, "the problem and its remedy", {
        let health = site.rhio.get("/api/v1/status").await.body;
        if health.contains(CODE) && health.contains("exclusive: true") { Ok(()) } else { Err(health) }
    });
}

async fn assert_check_names(site: &Cluster, text: &str) {
    let found = findings(site).await;
    let remedy = finding(&found, "conditional_requests", "warn", text)["remedy"].to_string();
    assert!(remedy.contains("exclusive: true"), "{remedy}");
}

async fn originals_wait_for_exclusive(server: Server) {
    let (mut a, mut b, race) = moving(server).await;
    a.rhio.allow_event(CODE);
    start(&mut a, &mut b).await;
    race.assert_write_survives(&a, "out", put(&a, "out", "raced", "first")).await;
    wait_for_problem(&a).await;
    assert_check_names(&a, "no conditional DELETE").await;
    assert_eq!((race.commits("raced"), keys(&a, "out").await), (0, vec!["raced".to_owned()]));

    move_to(&mut a, &b, true);
    wait_for_keys(&a, "out", &[]).await;
    assert_eq!(get(&b, "inbox", "raced").await.as_deref(), Some(OWN));
    finish(a, b).await;
}

#[tokio::test]
async fn originals_wait_for_exclusive_where_if_match_is_ignored_or_rejected() {
    let [ignoring, rejecting] = [Provider::Garage, Provider::B2].map(Server::Emulated);
    tokio::join!(originals_wait_for_exclusive(ignoring), originals_wait_for_exclusive(rejecting));
}

#[tokio::test]
#[ignore = "needs MinIO and Garage: make test-all"]
async fn originals_wait_for_exclusive_on_minio_and_garage() {
    tokio::join!(originals_wait_for_exclusive(Server::Minio), originals_wait_for_exclusive(Server::Garage));
}

async fn a_rewritten_original_moves(server: Server, is_versioned: bool) {
    let (mut a, mut b, race) = moving(server).await;
    let out = a.bucket("out").unwrap();
    if is_versioned {
        out.keep_versions().await;
    }
    start(&mut a, &mut b).await;
    race.overtake(&a, "out", "raced", put(&a, "out", "raced", "first")).await;
    eventually!(SOON, "the application's object at the hub", {
        let mut contents = Vec::new();
        for key in keys(&b, "inbox").await {
            contents.extend(get(&b, "inbox", &key).await);
        }
        contents.iter().any(|content| content == OWN)
    });
    wait_for_keys(&a, "out", &[]).await;
    assert!(!is_versioned || !out.has_versions(".rhio-probe").await);
    finish(a, b).await;
}

#[tokio::test]
async fn a_rewritten_original_moves_with_version_ids_or_an_unquoted_etag() {
    tokio::join!(
        a_rewritten_original_moves(Server::Emulated(Provider::B2), true),
        a_rewritten_original_moves(Server::Emulated(Provider::Rgw), false),
    );
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn a_rewritten_original_moves_from_versioned_minio() {
    a_rewritten_original_moves(Server::Minio, true).await;
}

async fn writes_wait_for_exclusive(server: Server) {
    let (mut a, mut b, race) = subscribing(server).await;
    b.rhio.allow_events([CODE, "object-key-taken"]);
    start(&mut a, &mut b).await;
    race.assert_write_survives(&b, "inbox", put(&a, "out", "raced", "first")).await;
    put(&a, "out", "k", "first").await;
    wait_for_obstacle(&b, "k", CODE).await;
    wait_for_problem(&b).await;
    assert_eq!((race.commits("k"), keys(&b, "inbox").await), (0, vec!["raced".to_owned()]));
    if let Server::Garage = server {
        assert_check_names(&b, "Garage has no conditional PUT").await;
    }

    subscribe(&mut b, &a, true);
    wait_for_object(&b, "inbox", "k", b"first").await;
    finish(a, b).await;
}

#[tokio::test]
async fn writes_wait_for_exclusive_where_conditions_are_ignored_or_rejected() {
    let [ignoring, rejecting] = [Provider::Gcs, Provider::B2].map(Server::Emulated);
    tokio::join!(writes_wait_for_exclusive(ignoring), writes_wait_for_exclusive(rejecting));
}

#[tokio::test]
#[ignore = "needs Garage: make test-all"]
async fn writes_wait_for_exclusive_on_garage() {
    writes_wait_for_exclusive(Server::Garage).await;
}

#[tokio::test]
async fn version_ids_protect_against_every_kind_of_write() {
    let (mut a, mut b, race) = subscribing(Server::Emulated(Provider::Gcs)).await;
    b.rhio.allow_events(["object-key-taken", "object-changing"]);
    let inbox = b.s3().bucket("inbox");
    inbox.keep_versions().await;
    for key in ["raced-overwrite", "raced-delete", "source"] {
        put(&a, "out", key, content(key.len() as u64, 100_000)).await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["raced-delete", "raced-overwrite", "source"]).await;

    race.overtake(&b, "inbox", "raced-delete", delete(&a, "out", "raced-delete")).await;
    let copy = content("source".len() as u64, 100_000);
    let writes = [
        ("raced-put", content(1, 10)),
        ("raced-parts", content(2, LARGE)),
        ("raced-copy", copy),
        ("raced-overwrite", content(3, 10)),
    ];
    for (key, bytes) in writes {
        race.overtake(&b, "inbox", key, put(&a, "out", key, bytes)).await;
        wait_for_obstacle(&b, key, "object-key-taken").await;
        assert_eq!(get(&b, "inbox", key).await.as_deref(), Some(OWN), "{key}");
    }
    wait_for_object(&b, "inbox", "raced-delete", OWN).await;
    assert!(!inbox.has_versions(".rhio-probe-bucket").await);
    assert_eq!(inbox.uploads().await, []);
    finish(a, b).await;
}

#[tokio::test]
async fn a_write_waits_for_exclusive_where_a_free_key_is_rejected() {
    let (mut a, mut b, race) = subscribing(Server::Emulated(Provider::Aws)).await;
    b.rhio.allow_event(CODE);
    race.reject_free_keys();
    put(&a, "out", "large", content(1, LARGE)).await;
    put(&a, "out", "small", "small").await;
    start(&mut a, &mut b).await;
    for key in ["large", "small"] {
        wait_for_obstacle(&b, key, CODE).await;
        assert_eq!(race.commits_without_header(key), 0, "{key}");
    }

    subscribe(&mut b, &a, true);
    wait_for_keys(&b, "inbox", &["large", "small"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn version_ids_protect_a_write_where_a_free_key_is_rejected() {
    let (mut a, mut b, race) = subscribing(Server::Emulated(Provider::Aws)).await;
    b.rhio.allow_event("object-key-taken");
    b.s3().bucket("inbox").keep_versions().await;
    race.reject_free_keys();
    put(&a, "out", "free", "free").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "free", b"free").await;

    let writes = [("raced-put", content(1, 10)), ("raced-parts", content(2, LARGE)), ("raced-copy", b"free".to_vec())];
    for (key, bytes) in writes {
        race.is_holding.store(true, Ordering::SeqCst);
        put(&a, "out", key, bytes).await;
        eventually!(SOON, format!("rhio's request for '{key}'"), race.commits_without_header(key) > 0);
        put(&b, "inbox", key, OWN).await;
        race.is_holding.store(false, Ordering::SeqCst);
        wait_for_obstacle(&b, key, "object-key-taken").await;
        assert_eq!(get(&b, "inbox", key).await.as_deref(), Some(OWN), "{key}");
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_large_object_takes_one_put_where_only_that_has_a_condition() {
    let (mut a, mut b, race) = subscribing(Server::Emulated(Provider::R2)).await;
    b.rhio.allow_events(["object-key-taken", "s3_request_retried"]);
    start(&mut a, &mut b).await;
    race.overtake(&b, "inbox", "raced", put(&a, "out", "raced", content(1, 17 << 20))).await;
    wait_for_obstacle(&b, "raced", "object-key-taken").await;
    assert_eq!(get(&b, "inbox", "raced").await.as_deref(), Some(OWN));
    finish(a, b).await;
}

#[tokio::test]
async fn a_subscriber_that_may_not_delete_leaves_no_probe_object() {
    let (mut a, mut b, race) = subscribing(Server::Emulated(Provider::Aws)).await;
    race.proxy.set(|asked| match asked.method == "DELETE" && asked.query.is_empty() {
        true => Fate::refusal(403, "AccessDenied"),
        false => Fate::Pass,
    });
    put(&a, "out", "large", content(1, LARGE)).await;
    put(&a, "out", "small", "small").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["large", "small"]).await;
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn only_deletes_wait_on_minio() {
    let (mut a, mut b, race) = subscribing(Server::Minio).await;
    b.rhio.allow_events([CODE, "object-key-taken"]);
    let keeping = json!({"node": "a", "remote_bucket": "out", "local_bucket": "inbox"});
    configure(&mut b, &[&a], &json!({"subscribe": {"s3_buckets": [keeping]}}));
    finding(&findings(&b).await, "conditional_requests", "ok", "a job that replaces");
    subscribe(&mut b, &a, false);
    assert_check_names(&b, "MinIO has no conditional DELETE").await;
    let large = content(1, LARGE);
    put(&a, "out", "large", large.clone()).await;
    put(&a, "out", "gone", "gone").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["gone", "large"]).await;
    delete(&a, "out", "gone").await;
    wait_for_problem(&b).await;

    // MinIO ignores the condition of a copy, so the content passes through the subscriber.
    put(&a, "out", "duplicate", large.clone()).await;
    wait_for_object(&b, "inbox", "duplicate", &large).await;
    assert!(counted(&b, "rhio_transfer_bytes_total").await < 1.5 * LARGE as f64);
    race.overtake(&b, "inbox", "raced", put(&a, "out", "raced", large)).await;
    wait_for_obstacle(&b, "raced", "object-key-taken").await;
    assert_eq!(get(&b, "inbox", "raced").await.as_deref(), Some(OWN));
    assert_eq!(keys(&b, "inbox").await, ["duplicate", "gone", "large", "raced"]);

    subscribe(&mut b, &a, true);
    wait_until_gone(&b, "inbox", "gone").await;
    finish(a, b).await;
}
