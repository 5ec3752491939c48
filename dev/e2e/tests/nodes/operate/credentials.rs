//! Secrets in files are read again when they change, and take effect without restarting anything.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use common::buckets::{Kind, content, pair_of, put, wait_for_object};
use common::{SOON, counted, expect_nats_outage, finish, publish, start, wait_for_records};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;
use testkit::checker::Running;
use testkit::{Cluster, NatsOptions, eventually};

use super::reload::{PENDING, RESTARTING, count, flows, wait_for_pending, wait_until_healthy};

/// A Secret as the kubelet mounts it: each key is a link through `..data`, which is swapped in one step.
struct Mounted {
    folder: TempDir,
    version: usize,
}

impl Mounted {
    fn new(keys: &[(&str, &str)]) -> Self {
        let mut secret = Self { folder: tempfile::tempdir().expect("a folder"), version: 0 };
        secret.update(keys);
        for (key, _) in keys {
            symlink(format!("..data/{key}"), secret.path(key)).expect("a link");
        }
        secret
    }

    fn update(&mut self, keys: &[(&str, &str)]) {
        self.version += 1;
        let name = format!("..{}", self.version);
        fs::create_dir(self.path(&name)).expect("a folder");
        for (key, value) in keys {
            fs::write(self.path(&name).join(key), format!("{value}\n")).expect("a file");
        }
        symlink(&name, self.path("..data_tmp")).expect("a link");
        fs::rename(self.path("..data_tmp"), self.path("..data")).expect("it is swapped");
        let _ = fs::remove_dir_all(self.path(&format!("..{}", self.version - 1)));
    }

    fn path(&self, key: &str) -> PathBuf {
        self.folder.path().join(key)
    }

    /// The `_file` keys for these keys of it.
    fn settings(&self, keys: &[&str]) -> String {
        let settings: Vec<_> = keys.iter().map(|key| format!("{key}_file: {}", json!(self.path(key)))).collect();
        format!("{{ {} }}", settings.join(", "))
    }
}

/// A server on which the test needs no login, and `rhio` has this password. `other` is a user of another account.
fn server(name: &str, password: &str) -> NatsOptions {
    NatsOptions::new().name(name).config(&format!(
        "accounts {{\n A {{ jetstream: enabled, users: [{{user: test, password: test}}, {{user: rhio, password: {password}}}] }}\n\
         B {{ jetstream: enabled, users: [{{user: other, password: other}}] }}\n}}\nno_auth_user: test\n"
    ))
}

fn login(password: &str) -> [(&str, &str); 2] {
    [("username", "rhio"), ("password", password)]
}

async fn with_password(name: &str) -> (Cluster, Mounted) {
    let mut cluster = Cluster::with(name, server(name, "first-secret"), |rhio| rhio).await;
    let secret = Mounted::new(&login("first-secret"));
    let lines = format!("  credentials: {}\n", secret.settings(&["username", "password"]));
    cluster.rhio.rewrite_config(|config| config.nats_lines = lines);
    cluster.create_stream("S", &["s.>"]).await;
    (cluster, secret)
}

fn expect_refusals(cluster: &mut Cluster) {
    expect_nats_outage(cluster);
    cluster.rhio.allow_events([PENDING, "nats_login_failed", "nats-credentials"]);
    cluster.rhio.allow_text("failed to authenticate to NATS");
}

async fn rotate(cluster: &mut Cluster, secret: &mut Mounted, to: &async_nats::Client, load: &Running) {
    let name = cluster.rhio.name().to_owned();
    secret.update(&login("second-secret"));
    let problem = wait_for_pending(cluster).await;
    assert!(problem.contains("'nats'") && problem.contains("failed to authenticate"), "{problem}");
    flows(load, to).await;
    cluster.nats.reload(|_| server(&name, "second-secret"));
    wait_until_healthy(cluster).await;
    flows(load, to).await;

    let mark = cluster.rhio.log_mark();
    cluster.nats.reload(|_| server(&name, "third-secret"));
    cluster.rhio.wait_for_event_after(mark, "nats_login_failed", SOON).await;
    secret.update(&login("third-secret"));
    cluster.rhio.wait_for_event_after(mark, "nats_reconnected", SOON).await;
    flows(load, to).await;
}

#[tokio::test]
async fn a_nats_password_rotates_under_load_whether_the_file_or_the_server_changes_first() {
    let ((mut a, mut of_a), (mut b, mut of_b)) = tokio::join!(with_password("a"), with_password("b"));
    testkit::link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    [&mut a, &mut b].into_iter().for_each(expect_refusals);
    start(&mut a, &mut b).await;
    let load = a.publisher(&["s.x"]).await.run(100);
    let destination = b.client().await;
    flows(&load, &destination).await;
    tokio::join!(rotate(&mut a, &mut of_a, &destination, &load), rotate(&mut b, &mut of_b, &destination, &load));
    for cluster in [&a, &b] {
        let counts = ["nats_credentials_rotated", RESTARTING, "peer_disconnected"].map(|code| count(cluster, code));
        assert_eq!(counts, [2, 0, 0]);
        assert!(!cluster.rhio.has_text("-secret"), "a password is in the log");
    }

    // A crash in the middle of a rotation.
    of_b.update(&login("fourth-secret"));
    wait_for_pending(&b).await;
    b.rhio.kill();
    let mark = b.rhio.log_mark();
    b.rhio.spawn().expect("it can be started");
    b.rhio.wait_for_event_after(mark, "nats-credentials", SOON).await;
    b.nats.reload(|_| server("b", "fourth-secret"));
    flows(&load, &destination).await;
    let sent = load.stop().await.sent();
    let report = a.check("S", "s.>", &b, "S").await.until_clean(SOON).await;
    assert_eq!(report.arrived as u64, sent);
    finish(a, b).await;
}

#[tokio::test]
async fn credentials_of_another_account_move_the_whole_node_there() {
    let (mut a, mut secret) = with_password("a").await;
    a.rhio.allow_event(PENDING);
    a.publish("s.>", "S");
    a.start().await;
    wait_until_healthy(&a).await;
    secret.update(&[("username", "other"), ("password", "other")]);
    assert!(wait_for_pending(&a).await.contains("stream 'S'"));

    let other =
        a.nats.client_with(async_nats::ConnectOptions::with_user_and_password("other".into(), "other".into())).await;
    testkit::create_stream(&other, "S", &["s.>"], json!({})).await.expect("a stream");
    a.rhio.wait_for_event(RESTARTING, SOON).await;
    other.request("s.x", "there".into()).await.expect("it is stored");
    eventually!(SOON, "the message to be signed", {
        a.rhio.get("/api/v1/publications").await.json()[0]["sealed"]["messages"] == 1
    });
    assert_eq!(count(&a, "nats_credentials_rotated"), 0);
    a.rhio.finish().await;
}

#[tokio::test]
async fn a_secret_file_that_is_named_before_it_exists_is_waited_for() {
    let (mut a, mut b) = common::replicating_pair().await;
    b.rhio.allow_event("config_reload_failed");
    start(&mut a, &mut b).await;
    let token = b.rhio.folder().join("token");
    b.rhio.rewrite_config(|config| config.extra = format!("api: {{ token_file: {} }}", json!(token)));
    b.rhio.reload();
    assert!(wait_for_pending(&b).await.contains("token_file"));
    publish(&a, "s.x", &[], "meanwhile").await;
    wait_for_records(&b, "S", 1).await;
    fs::write(token, "0123456789abcdef0123456789abcdef").expect("a file");
    wait_until_healthy(&b).await;
    assert_eq!(b.rhio.get("/api/v1/status").await.json()["commands_enabled"], true);
    assert_eq!(count(&b, RESTARTING), 0);
    finish(a, b).await;
}

/// Gives rhio's identity on the S3 server these keys. The test keeps its own.
fn accept(cluster: &Cluster, keys: &[(&str, &str)]) {
    let server = cluster.s3();
    let identity = |name: &str, keys: &[(&str, &str)]| {
        let keys: Vec<_> = keys.iter().map(|(id, secret)| json!({"accessKey": id, "secretKey": secret})).collect();
        json!({"name": name, "credentials": keys, "actions": ["Admin", "Read", "Write", "List", "Tagging"]})
    };
    let identities = [identity("test", &[(server.access_key(), server.secret_key())]), identity("rhio", keys)];
    let file = server.log_path().with_file_name("s3.json");
    fs::write(file, json!({"identities": identities}).to_string()).expect("a file");
    let pid = Pid::from_raw(server.process_id().try_into().expect("a PID")).expect("a PID");
    kill_process(pid, Signal::HUP).expect("it is signalled");
}

#[tokio::test]
async fn s3_keys_rotate_during_a_transfer_whether_the_files_or_the_server_change_first() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    let [id, secret] = ["access_key", "secret_key"].map(|name| b.rhio.folder().join(name));
    let write = |path: &PathBuf, value: &str| fs::write(path, value).expect("a file");
    write(&id, "id-1");
    write(&secret, "hidden-1");
    accept(&b, &[("id-1", "hidden-1")]);
    let (endpoint, files) = (b.s3().endpoint(), json!({"access_key_file": id, "secret_key_file": secret}));
    b.rhio.rewrite_config(|config| {
        config.s3 = None;
        config.extra = format!("s3: {}", json!({"endpoint": endpoint, "credentials": files}));
    });
    common::expect_restarts(&mut b);
    b.rhio.allow_events([PENDING, "bucket-unavailable", "s3-credentials", "s3-refuses"]);
    // The transfer outlasts the rotation, until the rate limit is lifted.
    a.rhio.rewrite_config(|config| config.extra = "network: { max_rate: 1MB/s }".into());
    let large = content(1, 40 << 20);
    put(&a, "out", "large", large.clone()).await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "the transfer", b.rhio.get("/api/v1/transfers").await.json()[0].is_object());

    // One file, then the other, then the server.
    write(&id, "id-2");
    assert!(wait_for_pending(&b).await.contains("'s3'"));
    write(&secret, "hidden-2");
    accept(&b, &[("id-1", "hidden-1"), ("id-2", "hidden-2")]);
    b.rhio.wait_for_event("s3_credentials_rotated", SOON).await;
    accept(&b, &[("id-2", "hidden-2")]);
    a.rhio.rewrite_config(|config| config.extra.clear());
    a.rhio.reload();
    wait_for_object(&b, "inbox", "large", &large).await;
    let metrics = b.rhio.get("/metrics").await.body;
    assert!(metrics.contains("rhio_transfers_total{direction=\"receive\",outcome=\"failed\"} 0\n"), "{metrics}");
    assert!(counted(&b, "rhio_transfer_bytes_total").await < large.len() as f64 * 1.01, "nothing is fetched twice");

    accept(&b, &[("id-3", "hidden-3")]);
    // Without `poll_interval`, health checks take up to 35 s to notice that an idle bucket fails.
    eventually!(2 * SOON, "the refusal", b.rhio.get("/health").await.body.contains("s3-credentials"));
    put(&a, "out", "small", "while locked out").await;
    write(&id, "id-3");
    write(&secret, "hidden-3");
    wait_for_object(&b, "inbox", "small", b"while locked out").await;
    assert_eq!(["s3_credentials_rotated", RESTARTING, "peer_disconnected"].map(|code| count(&b, code)), [2, 0, 0]);

    b.rhio.kill();
    put(&a, "out", "last", "after a crash").await;
    b.start().await;
    wait_for_object(&b, "inbox", "last", b"after a crash").await;
    assert!(!b.rhio.has_text("hidden-"), "a secret key is in the log");
    finish(a, b).await;
}
