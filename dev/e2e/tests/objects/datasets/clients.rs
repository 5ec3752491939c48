//! `rhio ls`, `rhio get` and `rhio put`, and the library below them.

use std::fs;
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use axum::http::{Method, Request};
use common::buckets::{self, Kind, content};
use common::s3_proxy::{Fate, Response, S3Proxy};
use common::{SOON, expect_departures};
use futures_util::{StreamExt, stream};
use rhio_client::datasets::{Body, Client, Error, HttpTransport, Query, Sending, Transport};
use serde_json::Value;
use testkit::{Cluster, eventually};
use tokio::io::AsyncReadExt;

const TOKEN: &str = "a-token-for-the-client-tests";
const LEN: usize = 1_500_000;

/// Starts a command in `folder`, with the node's configuration.
fn spawn(node: &Cluster, folder: &Path, arguments: &[&str]) -> Child {
    let mut command = Command::new(testkit::find_rhio().unwrap());
    command.env_clear().env("AWS_EC2_METADATA_DISABLED", "true").current_dir(folder);
    command.arg("-c").arg(node.rhio.config_path()).arg("-k").arg(node.rhio.key_path()).args(arguments);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

async fn ended(child: Child) -> Output {
    tokio::task::spawn_blocking(|| child.wait_with_output().unwrap()).await.unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end().to_owned()
}

fn hash(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_is_put_at_the_author_and_read_at_a_replica_and_a_light_node() {
    let ((mut a, mut b), mut c) = tokio::join!(buckets::bucket_pair(Kind::Folder), Cluster::new("c"));
    testkit::link(&mut a, &mut c);
    expect_departures(&mut c);
    let author = a.rhio.public_key();
    // The author has no token, so its commands use the tunnel. The others use HTTP.
    let api = format!("api: {{ token: {TOKEN} }}\n");
    b.rhio.config.extra.push_str(&api);
    c.rhio.config.extra.push_str(&format!(
        "{api}subscribe: {{ s3_buckets: [{{ public_key: '{author}', remote_bucket: out, fetch: on_demand }}] }}\n"
    ));
    tokio::join!(a.start(), b.start(), c.start());
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let run = async |node: &Cluster, arguments: &[&str]| ended(spawn(node, home, arguments)).await;
    let ok = async |node: &Cluster, arguments: &[&str]| {
        let output = run(node, arguments).await;
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        text(&output.stdout)
    };
    let json = async |node: &Cluster, arguments: &[&str]| -> Value {
        serde_json::from_str(&ok(node, &[arguments, &["--json"]].concat()).await).unwrap()
    };
    let fails = async |node: &Cluster, arguments: &[&str], status: i32, reason: &str| {
        let output = run(node, arguments).await;
        assert!(output.status.code() == Some(status) && text(&output.stderr).contains(reason), "{output:?}");
        text(&output.stderr)
    };
    let at = |key: &str| format!("{}/out/{key}", &author[..12]);

    // put: a file into the default bucket, a folder, and standard input.
    let big = content(1, LEN);
    let files = [("empty", ""), ("sub/a b?#%.txt", "one"), ("linked/x", "two"), ("\u{202e}red", "three")];
    for (name, text) in files {
        let path = home.join("source").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    fs::write(home.join("big.bin"), &big).unwrap();
    std::os::unix::fs::symlink(home.join("big.bin"), home.join("source/link")).unwrap();
    eventually!(SOON, "the bucket to accept objects", {
        let output = run(&a, &["put", "big.bin"]).await;
        if text(&output.stdout) == hash(&big) { Ok(()) } else { Err(format!("{output:?}")) }
    });
    assert_eq!(ok(&a, &["post", "source", "out/set"]).await.lines().count(), files.len());
    let mut piped = spawn(&a, home, &["put", "-", "out/set/piped"]);
    piped.stdin.take().unwrap().write_all(b"piped").unwrap();
    assert_eq!(text(&ended(piped).await.stdout), hash(b"piped"));
    fails(&a, &["put", "-"], 2, "BUCKET/KEY").await;
    assert_eq!(fails(&b, &["put", "source/linked", "unpublished"], 1, "unpublished").await.lines().count(), 1);
    assert_eq!(ok(&a, &["put", "source/linked/x", "out/set/sub/../../up"]).await, hash(b"two"));

    // ls
    let listing = eventually!(SOON, "the light node's catalog", {
        let listing = text(&run(&c, &["ls"]).await.stdout);
        if listing.lines().count() == 7 { Ok(listing) } else { Err(listing) }
    });
    assert!(
        listing.contains(&format!("{LEN}  remote  {}", hash(&big))) && listing.contains("\\u{202e}red"),
        "{listing}"
    );
    let first = json(&c, &["query", &at("set/"), "--limit", "2"]).await;
    let rest = json(&c, &["ls", &at("set/"), "--cursor", first["next"].as_str().unwrap()]).await;
    assert_eq!((first["objects"].as_array().unwrap().len(), rest["objects"].as_array().unwrap().len()), (2, 4));
    assert_eq!((&rest["objects"][0]["key"], &rest["next"]), (&"set/piped".into(), &Value::Null));
    assert!(ok(&a, &["ls", "self/out", "--glob", "*.bin"]).await.ends_with("/out/big.bin"));
    fails(&a, &["ls", "self/out/*.bin"], 0, "ls 'self/out/' --glob '*.bin'").await;
    fails(&a, &["ls", "self/out/set/", "--glob", "day=1/*"], 0, "globs match the whole key").await;

    // get: by hash, a range, and errors.
    assert_eq!(run(&c, &["get", &hash(&big), "-o", "-", "--nats"]).await.stdout, big);
    assert_eq!(run(&c, &["get", &at("big.bin"), "--range", "-7"]).await.stdout, big[LEN - 7..]);
    ok(&c, &["get", &at("big.bin"), "--range", "70000-200000", "-o", "new/range"]).await;
    assert_eq!(fs::read(home.join("new/range")).unwrap(), big[70_000..=200_000]);
    fails(&c, &["get", &at("big.bin"), "--range", "1500000-"], 1, "has 1500000 bytes").await;
    fails(&c, &["get", &at("nothing")], 1, "nothing").await;
    let mut unread = spawn(&c, home, &["get", &at("big.bin"), "-o", "-"]);
    unread.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    let unread = ended(unread).await;
    assert!(unread.status.success() && unread.stderr.is_empty(), "{unread:?}");

    // get: a good partial file is resumed, a damaged or too long one is not, and a right file is skipped.
    let (copy, partial) = (home.join("copy"), home.join(".copy.rhio-partial"));
    for (left, transferred) in
        [(&big[..1000], LEN - 1000), (&big[1..1001], 2 * LEN - 1000), (&content(2, LEN + 1), LEN)]
    {
        fs::write(&copy, content(3, LEN)).unwrap();
        fs::write(&partial, left).unwrap();
        assert_eq!(json(&c, &["get", &at("big.bin"), "-o", "copy"]).await["transferred"], transferred);
        assert!(fs::read(&copy).unwrap() == big && !partial.exists());
    }
    assert_eq!(json(&c, &["get", &at("big.bin"), "-o", "copy"]).await["skipped"], true);

    // get: a prefix, where two keys would lead out of the folder.
    fs::create_dir_all(home.join("outside")).unwrap();
    fs::create_dir_all(home.join("set")).unwrap();
    std::os::unix::fs::symlink(home.join("outside"), home.join("set/linked")).unwrap();
    assert!(fails(&c, &["get", &at("set")], 1, "2 of 6 objects failed").await.contains("set/linked/x"));
    assert_eq!(fs::read_dir(home.join("outside")).unwrap().count(), 0);
    assert!(!home.join("up").exists());
    for (name, text) in files.into_iter().filter(|(name, _)| *name != "linked/x") {
        assert_eq!(fs::read_to_string(home.join("set").join(name)).unwrap(), text);
    }
    eventually!(SOON, "the replica's copy", {
        let listing = text(&run(&b, &["ls", &at("set/")]).await.stdout);
        if listing.matches(" local ").count() == 6 { Ok(()) } else { Err(listing) }
    });
    assert_eq!(ok(&b, &["get", &at("set/linked/"), "-o", "all"]).await, "all/x");
    assert_eq!(ok(&b, &["get", &at("set/sub/../../up"), "-o", "all"]).await, "all/up");
    assert_eq!(fs::read(home.join("all/up")).unwrap(), b"two");

    tokio::join!(b.rhio.finish(), c.rhio.finish());
    a.rhio.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn put_does_not_delete_another_clients_version() {
    let (mut a, mut b) = buckets::pair_of(Kind::S3, Kind::Folder, None).await;
    buckets::put(&a, "out", "contested", "theirs").await;
    let proxy = S3Proxy::of(&mut a).await;
    common::start(&mut a, &mut b).await;
    buckets::wait_for_object(&b, "inbox", "contested", b"theirs").await;
    // To rhio, this looks like a PUT without a checksum that another client has overwritten at once.
    proxy.set(|asked| match asked.is_write() && asked.path.ends_with("/contested") {
        true => Fate::Respond(Response::new(200, "").with("etag", "\"opaque\"")),
        false => Fate::Pass,
    });
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("contested"), "ours").unwrap();
    let output = ended(spawn(&a, home.path(), &["put", "contested", "out/contested"])).await;
    assert_eq!(buckets::get(&a, "out", "contested").await.as_deref(), Some(&b"theirs"[..]));
    assert!(!output.status.success() && text(&output.stderr).contains("another client"), "{output:?}");
    common::finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn put_fails_if_another_client_overwrites_it_with_the_same_size() {
    let (mut a, mut b) = buckets::pair_of(Kind::S3, Kind::Folder, None).await;
    let proxy = S3Proxy::of(&mut a).await;
    common::start(&mut a, &mut b).await;
    let is_written = AtomicBool::new(false);
    proxy.set(move |asked| match asked.path.ends_with("/contested") {
        true if is_written.fetch_or(asked.is_write(), Ordering::SeqCst) => Fate::Hold,
        _ => Fate::Pass,
    });
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("contested"), "first").unwrap();
    let putting = spawn(&a, home.path(), &["put", "contested", "out/contested"]);
    buckets::wait_for_object(&a, "out", "contested", b"first").await;
    buckets::put(&a, "out", "contested", "other").await;
    proxy.heal();
    let output = ended(putting).await;
    assert!(!output.status.success() && text(&output.stderr).contains("another client"), "{output:?}");
    buckets::wait_for_object(&b, "inbox", "contested", b"other").await;
    common::finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn put_and_get_do_not_trust_a_catalog_that_lags_the_bucket() {
    let (mut a, mut b) = buckets::pair_of(Kind::S3, Kind::Folder, None).await;
    // Only a failed read makes the author list its bucket again.
    a.rhio.rewrite_config(|config| config.s3.as_mut().unwrap().poll_interval = "1h".into());
    b.rhio.rewrite_config(|config| config.subscribe_bucket_options.push((0, "fetch: on_demand".to_owned())));
    common::start(&mut a, &mut b).await;
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let run = async |node: &Cluster, arguments: &[&str]| ended(spawn(node, home, arguments)).await;

    // `deleted` has the content of `same`, so a read of it would succeed.
    let files = [("deleted", "1"), ("edited", "2"), ("empty", ""), ("overwritten", "3"), ("same", "1")];
    fs::create_dir(home.join("set")).unwrap();
    for (name, content) in files {
        fs::write(home.join("set").join(name), content).unwrap();
    }
    eventually!(SOON, "the bucket to accept objects", run(&a, &["put", "set"]).await.status.success());
    let again = run(&a, &["put", "set"]).await;
    assert!(text(&again.stderr).contains("skipped 5 of 5 files"), "{again:?}");
    assert_eq!(text(&again.stdout).lines().count(), files.len());

    buckets::delete(&a, "out", "set/deleted").await;
    buckets::put(&a, "out", "set/overwritten", "x").await;
    fs::write(home.join("set/edited"), "4").unwrap();
    let repaired = run(&a, &["put", "set", "out/set"]).await;
    assert!(text(&repaired.stderr).contains("skipped 2 of 5 files"), "{repaired:?}");
    for (name, _) in files {
        let key = format!("set/{name}");
        assert_eq!(buckets::get(&a, "out", &key).await, fs::read(home.join(&key)).ok(), "{key}");
    }

    eventually!(SOON, "the light node's catalog", text(&run(&b, &["ls"]).await.stdout).contains(&hash(b"4")));
    buckets::put(&a, "out", "set/edited", "newer").await;
    let address = format!("{}/out/set/edited", a.rhio.public_key());
    // The author may still serve the old version from memory, but no read may fail.
    eventually!(SOON, "the new version", {
        let read = run(&b, &["get", &address, "--range", "-3"]).await;
        assert!(read.status.success(), "{read:?}");
        text(&read.stdout) == "wer"
    });
    common::finish(a, b).await;
}

/// Breaks or damages what a real node sends and receives.
struct Faulty {
    http: HttpTransport,
    /// How many more responses break after their first chunk.
    breaks: AtomicUsize,
    /// How many more bodies are inverted.
    flips: AtomicUsize,
}

impl Transport for Faulty {
    fn send(&self, request: Request<Body>) -> Sending<'_> {
        let take =
            |count: &AtomicUsize| count.try_update(Ordering::SeqCst, Ordering::SeqCst, |n| n.checked_sub(1)).is_ok();
        let flip = |body: Body| Body::from_stream(body.map(|chunk| Ok(chunk?.iter().map(|byte| !byte).collect())));
        let cut = |body: Body| Body::from_stream(body.take(1).chain(stream::iter([Err(io::Error::other("reset"))])));
        Box::pin(async move {
            match *request.method() {
                Method::PUT if take(&self.flips) => self.http.send(request.map(flip)).await,
                Method::GET if take(&self.flips) => Ok(self.http.send(request).await?.map(flip)),
                Method::GET if take(&self.breaks) => Ok(self.http.send(request).await?.map(cut)),
                _ => self.http.send(request).await,
            }
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_library_survives_broken_streams_and_notices_wrong_bytes() {
    let mut a = Cluster::with_folder("a").await;
    a.create_bucket("out").await;
    a.publish_bucket("out");
    a.rhio.config.extra.push_str(&format!("api: {{ token: {TOKEN} }}\n"));
    a.start().await;
    let http = HttpTransport::new(&a.rhio.http_url(), Some(TOKEN)).unwrap();
    let faulty = Arc::new(Faulty { http, breaks: 0.into(), flips: 0.into() });
    let (client, home, big) = (Client::new(faulty.clone()), tempfile::tempdir().unwrap(), content(1, LEN));
    let put = async |key: &str, bytes: &[u8]| client.upload(bytes, Some("out"), key, |_| {}).await;
    eventually!(SOON, "the bucket to accept objects", put("big", &big).await.map_err(|error| error.to_string()));
    let (object, path) = (client.stat("self/out/big").await.unwrap(), home.path().join("big"));

    faulty.breaks.store(2, Ordering::SeqCst);
    assert_eq!(client.read(&object, 5..).unwrap().bytes().await.unwrap(), big[5..]);
    assert_eq!(faulty.breaks.load(Ordering::SeqCst), 0);

    faulty.flips.store(2, Ordering::SeqCst);
    assert!(matches!(client.download(&object, &path, |_| {}).await, Err(Error::Mismatch { .. })));
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0);
    assert!(matches!(put("flipped", b"x").await, Err(Error::Mismatch { .. })));

    // A reader keeps to its version; a download takes the new one.
    put("big", b"replaced").await.unwrap();
    assert!(matches!(client.read(&object, ..3).unwrap().bytes().await, Err(Error::Changed)));
    client.download(&object, &path, |_| {}).await.unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"replaced");

    // A source that fails stores nothing. Reading a folder fails.
    let failing = AsyncReadExt::chain(&big[..], tokio::fs::File::open(home.path()).await.unwrap());
    assert!(matches!(client.upload(failing, Some("out"), "cut", |_| {}).await, Err(Error::File { .. })));
    let unauthorized = Client::http(&a.rhio.http_url(), Some("wrong")).unwrap();
    let refused = unauthorized.upload(&content(1, 16 << 20)[..], Some("out"), "refused", |_| {}).await;
    assert_eq!(refused.as_ref().unwrap_err().status(), Some(401), "{refused:?}");
    put("last", b"").await.unwrap();
    let mut query = Query::new("self/out");
    query.limit = Some(1);
    let (mut pages, mut keys) = (unauthorized.pages(query), Vec::new());
    while let Some(page) = pages.next().await.unwrap() {
        keys.extend(page.objects.into_iter().map(|object| object.key));
    }
    assert_eq!(keys, ["big", "flipped", "last"]);

    a.rhio.pause();
    let frozen = client.clone().with_timeout(Duration::from_millis(100)).stat("self/out/big").await;
    a.rhio.resume();
    assert!(matches!(frozen, Err(Error::Timeout(_))), "{frozen:?}");
    a.rhio.finish().await;
}
