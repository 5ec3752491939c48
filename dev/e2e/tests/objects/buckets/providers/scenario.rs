//! One scenario for every provider, as the destination and as the source.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use common::buckets::{Kind, cluster, content, get, put};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, expect_departures, finish, start};
use testkit::{Bucket, Cluster, eventually};

/// Above the multipart threshold of the tests' daemons.
const LARGE: usize = (8 << 20) + 3;

/// The objects whose transfer an application's write overtakes: one PUT and one multipart upload.
const RACED: [(&str, usize); 2] = [("raced-small", 100_000), ("raced-large", LARGE)];
/// The content of an application's object.
const OWN: &[u8] = b"the application's";

/// "stored bytes\n", compressed.
pub const GZIP: &[u8] = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x02\x03\x2b\x2e\xc9\x2f\x4a\x4d\x51\x48\xaa\x2c\
    \x49\x2d\xe6\x02\x00\xea\x59\x06\x6c\x0d\x00\x00\x00";

const ATTRIBUTES: [(&str, &str); 3] =
    [("content-type", "text/plain"), ("cache-control", "max-age=60"), ("x-amz-meta-colour", "red")];

/// A cluster whose rhio reaches its S3 server through a proxy. It publishes `out` and subscribes into `inbox`.
pub struct Site {
    pub cluster: Cluster,
    proxy: S3Proxy,
    /// Whether the proxy withholds the content of [`RACED`] from transfers.
    holds: Arc<AtomicBool>,
    has_tags: bool,
}

impl Site {
    /// `endpoint` is that of the cluster's S3 server.
    pub async fn new(
        mut cluster: Cluster,
        endpoint: &str,
        has_tags: bool,
        rule: impl Fn(&Asked) -> Fate + Send + 'static,
    ) -> Self {
        tokio::join!(cluster.create_bucket("out"), cluster.create_bucket("inbox"));
        cluster.publish_bucket("out");
        expect_departures(&mut cluster);
        cluster.rhio.allow_event("object-key-taken");
        if !has_tags {
            cluster.rhio.allow_event("s3_metadata_rejected");
        }
        let proxy = S3Proxy::between(&mut cluster, endpoint).await;
        proxy.include_probes();
        let holds = Arc::<AtomicBool>::default();
        let is_holding = Arc::clone(&holds);
        proxy.set(move |asked| {
            let is_held = is_holding.load(Ordering::SeqCst) && RACED.iter().any(|(key, _)| asked.is_reading(key));
            if is_held { Fate::Hold } else { rule(asked) }
        });
        Self { cluster, proxy, holds, has_tags }
    }

    /// Waits until a condition on the buckets holds. Its requests never overlap rhio's, because rclone writes in place
    /// and reads the file even for a HEAD or a listing.
    async fn wait_until(&self, what: &str, condition: impl AsyncFn() -> bool) {
        eventually!(SOON, format!("{what} at {}", self.cluster.rhio.name()), {
            match self.proxy.while_idle(condition()).await {
                Some(true) => Ok(()),
                Some(false) | None => Err(self.cluster.rhio.get("/api/v1/subscriptions").await.body),
            }
        });
    }

    /// Waits for an object in `inbox`.
    async fn wait_for(&self, key: &str, bytes: &[u8]) {
        let inbox = self.bucket("inbox");
        let has_arrived = async || {
            let has_size = inbox.head(key).await.is_some_and(|(_, size)| size == bytes.len() as u64);
            has_size && inbox.get(key).await.as_deref() == Some(bytes)
        };
        self.wait_until(&format!("'{key}'"), has_arrived).await;
    }

    fn bucket(&self, name: &str) -> Bucket {
        self.cluster.bucket(name).expect("an S3 server")
    }
}

/// Replicates in both directions between a provider and SeaweedFS.
pub async fn run(provider: impl Future<Output = Site>) {
    let (provider, seaweedfs) = connect(provider).await;
    race(&seaweedfs, &provider).await;
    tokio::join!(replicate(&seaweedfs, &provider), replicate(&provider, &seaweedfs));
    finish(provider.cluster, seaweedfs.cluster).await;
}

/// Replicates from SeaweedFS into a provider.
pub async fn run_into(provider: impl Future<Output = Site>) {
    let (provider, seaweedfs) = connect(provider).await;
    race(&seaweedfs, &provider).await;
    replicate(&seaweedfs, &provider).await;
    finish(provider.cluster, seaweedfs.cluster).await;
}

/// Starts a provider's site and one with SeaweedFS, which holds the transfers of [`RACED`].
async fn connect(provider: impl Future<Output = Site>) -> (Site, Site) {
    let (mut provider, mut seaweedfs) = tokio::join!(provider, async {
        let cluster = cluster("seaweedfs", Kind::S3).await;
        let endpoint = cluster.s3().endpoint();
        Site::new(cluster, &endpoint, true, |_| Fate::Pass).await
    });
    let (a, b) = (&mut seaweedfs.cluster, &mut provider.cluster);
    testkit::link(a, b);
    a.subscribe_bucket_with("out", "inbox", b, Some("follow"));
    b.subscribe_bucket_with("out", "inbox", a, Some("follow"));
    b.declare_exclusive();
    for (key, len) in RACED {
        put(a, "out", key, content(0, len)).await;
    }
    // The restart empties the author's content cache, so that transfers read from the bucket.
    a.start().await;
    a.rhio.wait_for_event("catalog_complete", SOON).await;
    a.rhio.terminate().await;
    seaweedfs.holds.store(true, Ordering::SeqCst);
    start(a, b).await;
    (provider, seaweedfs)
}

/// An application writes keys while the author's objects are in transit.
async fn race(from: &Site, to: &Site) {
    let (source, destination) = (&from.cluster, &to.cluster);
    for (key, _) in RACED {
        eventually!(SOON, format!("the transfer of '{key}'"), from.proxy.count(|asked| asked.is_reading(key)) > 0);
    }
    // From its first write the subscriber learns whether it can rely on conditions.
    put(source, "out", "stays", "stays").await;
    to.wait_for("stays", b"stays").await;
    for (key, _) in RACED {
        put(destination, "inbox", key, OWN).await;
    }
    from.holds.store(false, Ordering::SeqCst);
    for (key, _) in RACED {
        wait_for_obstacle(destination, key, "object-key-taken").await;
        assert_eq!(get(destination, "inbox", key).await.as_deref(), Some(OWN), "'{key}'");
    }
}

async fn replicate(from: &Site, to: &Site) {
    let (out, inbox) = (from.bucket("out"), to.bucket("inbox"));
    let mut headers = ATTRIBUTES.to_vec();
    headers.extend(from.has_tags.then_some(("x-amz-tagging", "team=blue")));

    // New objects, one that another tool has seeded, and one whose key an application uses.
    inbox.put("seeded", "equal").await;
    inbox.put("taken", OWN).await;
    let objects = [("small", content(1, 2_000)), ("large", content(2, LARGE)), ("seeded", b"equal".into())];
    for (key, bytes) in &objects {
        out.put_with(key, bytes.clone(), &headers).await;
    }
    out.put_with("compressed", GZIP, &[("content-encoding", "gzip")]).await;
    out.put("taken", "the author's").await;
    for (key, bytes) in &objects {
        to.wait_for(key, bytes).await;
    }
    for key in ["small", "large"] {
        let (stored, _) = inbox.head(key).await.expect("it has arrived");
        for (name, value) in ATTRIBUTES {
            assert_eq!(stored.get(name).map(String::as_str), Some(value), "{name} of '{key}'");
        }
        if from.has_tags && to.has_tags {
            assert_eq!(inbox.tags(key).await, [("team".into(), "blue".into())]);
        }
    }
    assert!(to.proxy.count(|asked| asked.is_completion() && asked.path == "/inbox/large") > 0);
    let is_adopted = async || inbox.head("seeded").await.expect("it is there").0.contains_key("x-amz-meta-colour");
    to.wait_until("the source's attributes on the seeded object", is_adopted).await;
    to.wait_for("compressed", GZIP).await;
    assert_eq!(inbox.head("compressed").await.expect("it has arrived").0["content-encoding"], "gzip");

    // Overwrites.
    let objects = [("small", content(3, 2_001)), ("large", content(4, LARGE + 1)), ("seeded", b"changed".into())];
    for (key, bytes) in &objects {
        out.put(key, bytes.clone()).await;
    }
    for (key, bytes) in &objects {
        to.wait_for(key, bytes).await;
    }

    // Deletes remove only replicas. A source that is suddenly empty would not be followed.
    out.put("stays", "stays").await;
    wait_for_obstacle(&to.cluster, "taken", "object-key-taken").await;
    let mut kept = inbox.keys().await;
    kept.retain(|key| RACED.iter().any(|(raced, _)| key == raced));
    kept.extend(["stays".into(), "taken".into()]);
    for key in ["taken", "raced-small", "raced-large", "small", "large", "seeded", "compressed"] {
        out.delete(key).await;
    }
    to.wait_until(&format!("only the keys {kept:?}"), async || inbox.keys().await == kept).await;
    assert_eq!(inbox.get("taken").await.as_deref(), Some(OWN));
    eventually!(SOON, "all multipart uploads to end", inbox.uploads().await.is_empty());
}

/// Waits until the status of the cluster's subscription lists an object with this error code.
pub async fn wait_for_obstacle(cluster: &Cluster, key: &str, code: &str) {
    eventually!(SOON, format!("{} to report '{key}' as {code}", cluster.rhio.name()), {
        let entry = cluster.rhio.get("/api/v1/status").await.json()["subscriptions"][0].clone();
        let mut obstacles = entry["obstacles"].as_array().into_iter().flatten();
        if obstacles.any(|one| one["name"] == key && one["code"] == code) { Ok(()) } else { Err(entry.to_string()) }
    });
}
