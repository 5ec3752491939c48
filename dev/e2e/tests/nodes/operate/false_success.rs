//! Mistakes that a command must name instead of reporting success.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Output, Stdio};

use common::{SOON, by_key, expect_departures, pair};
use serde_json::Value;
use testkit::{Cluster, Rhio, eventually, find_rhio};
use tokio::process::Command;
use tokio::time::timeout;

use crate::operate::cli::{err, out};

/// Runs `rhio check`, and succeeds if a check of this kind has this result and text, and the exit status agrees.
async fn finding(rhio: &Rhio, kind: &str, result: &str, text: &str) -> Result<(), String> {
    let output = rhio.cli(&["check", "--json"]).await;
    let found: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    let is_wanted = |one: &Value| one["check"] == kind && one["result"] == result && one.to_string().contains(text);
    let has_status = output.status.success() == (result != "fail");
    if has_status && found.iter().any(is_wanted) { Ok(()) } else { Err(Value::from(found).to_string()) }
}

#[tokio::test]
async fn a_key_beside_the_configuration_is_not_replaced_from_another_folder() {
    let root = tempfile::tempdir().unwrap();
    let site = root.path().join("site");
    let elsewhere = root.path().join("elsewhere");
    let run = async |arguments: &[&str]| -> Output {
        let mut command = Command::new(find_rhio().unwrap());
        command.args(["-c", "../site/config.yaml"]).args(arguments).current_dir(&elsewhere).env_clear();
        command.env("AWS_EC2_METADATA_DISABLED", "true").stdin(Stdio::null()).kill_on_drop(true);
        timeout(SOON, command.output()).await.expect("rhio exits").unwrap()
    };
    let local = "bind_address: 127.0.0.1\nbind_port: 0\nhttp_bind_port: 0\nnats: {endpoint: '127.0.0.1:1'}\n";
    fs::create_dir(&elsewhere).unwrap();
    for (setting, key) in [("", "private.key"), ("", "private-key.txt"), ("private_key_path: key.txt", "key.txt")] {
        rhio_key::generate(&site.join(key)).unwrap();
        fs::write(site.join("config.yaml"), format!("{local}{setting}\n")).unwrap();
        for arguments in [&["keygen"][..], &[], &["id"], &["check"]] {
            let output = run(arguments).await;
            let text = out(&output) + &err(&output);
            assert_eq!(output.status.code(), Some(1), "{arguments:?}: {text}");
            assert!(text.contains(&format!("../site/{key} exists beside the configuration")), "{arguments:?}: {text}");
            assert_eq!(fs::read_dir(&elsewhere).unwrap().count(), 0);
        }
    }
    // A second identity that exists already stays in use.
    let second = rhio_key::generate(&elsewhere.join("key.txt")).unwrap();
    let output = run(&["id"]).await;
    assert_eq!(out(&output), second.public_key().to_string());
    assert!(err(&output).contains("../site/key.txt is ignored"), "{}", err(&output));
}

#[tokio::test]
async fn check_fails_for_an_author_that_joined_under_another_name() {
    let mut a = Cluster::new("a").await;
    let mut b = Cluster::new("b").await;
    for site in [&mut a, &mut b] {
        site.create_stream("S", &["s.>"]).await;
        expect_departures(site);
    }
    a.publish("s.>", "S");
    b.rhio.config.extra = "subscribe: {nats_subjects: [{node: berlin, subject: 's.>', stream: S}]}".into();
    b.rhio.allow_event("peer-not-joined");
    tokio::join!(a.start(), b.start());
    eventually!(SOON, "the unknown author", finding(&b.rhio, "node", "fail", "has not joined").await);

    b.rhio.cli_ok(&["invite", "--name", "berlin"]).await;
    finding(&b.rhio, "node", "warn", "its invite is open").await.unwrap();
    assert!(b.rhio.cli_ok(&["check"]).await.ends_with("none failed, 1 warning"));
    b.rhio.cli_ok(&["peers", "remove", "berlin"]).await;

    let token = a.rhio.cli_ok(&["invite", "--name", "hamburg"]).await;
    b.rhio.cli_ok(&["join", &token, "--name", "Berlin"]).await;
    finding(&b.rhio, "node", "fail", "the daemon knows a peer 'Berlin'").await.unwrap();
}

#[tokio::test]
async fn check_fails_for_paths_that_the_daemon_cannot_create() {
    let mut a = Cluster::new("a").await;
    a.rhio.allow_events(["config_empty", "startup_failed"]);
    symlink("/nonexistent/volume", a.rhio.folder().join("link")).unwrap();
    for path in ["link", "link/", "link/blobs"] {
        a.rhio.set_env("RHIO_BLOBS_DIR", path);
        finding(&a.rhio, "blobs_dir", "fail", "cannot create").await.unwrap();
        a.rhio.spawn().unwrap();
        assert_eq!(a.rhio.wait_exit(SOON).await.unwrap().code(), Some(1));
    }
    a.rhio.remove_env("RHIO_BLOBS_DIR");
    a.rhio.set_env("RHIO_PRIVATE_KEY_PATH", "link/key.txt");
    finding(&a.rhio, "private_key", "fail", "cannot create").await.unwrap();
    assert!(!a.rhio.cli(&["keygen"]).await.status.success());
}

#[tokio::test]
async fn an_invite_needs_addresses_that_a_peer_can_dial() {
    let mut a = Cluster::new("a").await;
    a.rhio.allow_event("config_empty");
    a.rhio.config.extra = "network: {addresses: ['0.0.0.0:9103']}".into();
    a.start().await;
    for address in ["0.0.0.0:9102", "[::]:9102", "224.0.0.1:9102", "255.255.255.255:9102"] {
        let output = a.rhio.cli(&["invite", "--name", "b", "--endpoint", address]).await;
        assert!(!output.status.success() && err(&output).contains(address), "{output:?}");
    }
    let output = a.rhio.cli(&["invite", "--name", "b"]).await;
    assert!(!output.status.success() && err(&output).contains("0.0.0.0:9103"), "{output:?}");
    assert!(a.rhio.cli_ok(&["peers"]).await.starts_with("no peers"), "no invite is open");
    finding(&a.rhio, "configuration", "warn", "0.0.0.0:9103").await.unwrap();
    a.rhio.finish().await;
}

#[tokio::test]
async fn check_fails_for_an_author_that_discovery_has_not_found() {
    let (a, mut b) = pair().await;
    expect_departures(&mut b);
    b.subscribe("s.>", "S", &a);
    b.rhio.rewrite_config(|config| {
        config.nodes = vec![by_key(&a)];
        config.extra = "network: {discovery: true}".into();
    });
    finding(&b.rhio, "node", "warn", "not tested").await.unwrap();
    b.start().await;
    eventually!(SOON, "the missing author", finding(&b.rhio, "node", "fail", "not connected").await);
}

#[tokio::test]
async fn check_reports_the_problems_of_the_running_daemon() {
    let mut a = Cluster::new("a").await;
    a.create_stream("S", &["s.>"]).await;
    a.publish("s.>", "S");
    a.rhio.allow_events(["nats-unreachable", "config_restart_required"]);
    // Only the daemon has this variable.
    a.rhio.set_env("RHIO_NATS__ENDPOINT", "127.0.0.1:1");
    a.rhio.spawn().unwrap();
    a.rhio.remove_env("RHIO_NATS__ENDPOINT");
    a.rhio.wait_for_event("nats-unreachable", SOON).await;
    eventually!(SOON, "the daemon's failure", finding(&a.rhio, "daemon", "fail", "127.0.0.1:1").await);

    a.rhio.restart().await;
    a.rhio.rewrite_config(|config| config.extra = "network: {compression: never}".into());
    a.rhio.reload();
    eventually!(SOON, "the pending restart", finding(&a.rhio, "daemon", "warn", "need a restart").await);
}

#[tokio::test]
async fn check_fails_while_a_subscription_waits() {
    let (mut a, mut b) = common::replicating_pair().await;
    common::update_stream(&b, "S", serde_json::json!({"max_msgs": 1, "discard": "new"})).await;
    b.rhio.allow_event("stream-full-messages");
    a.publisher(&["s.x"]).await.publish(3).await;
    common::start(&mut a, &mut b).await;
    eventually!(SOON, "the full destination", finding(&b.rhio, "daemon", "fail", "subscription to 's.>'").await);
}

#[tokio::test]
async fn check_does_not_take_a_web_server_for_a_relay() {
    let mut a = Cluster::new("a").await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let extra = format!("network: {{relays: ['http://{}']}}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(async || "welcome")).into_future());
    a.rhio.rewrite_config(|config| config.extra = extra);
    finding(&a.rhio, "relay", "fail", "not a relay").await.unwrap();
}

#[tokio::test]
async fn status_without_the_key_does_not_accept_another_node_on_the_port() {
    let mut a = Cluster::new("a").await;
    a.rhio.allow_event("config_empty");
    a.start().await;
    let own = ["status", "--private-key-path", "unavailable.txt"];
    let shown =
        eventually!(SOON, "a ready node", Some(a.rhio.cli(&own).await).filter(|output| output.status.success()));
    assert!(out(&shown).starts_with("Running, ready: no problems, and nothing to replicate"), "{}", out(&shown));

    let mut other = Rhio::builder("other").nats(&a.nats).build();
    other.rewrite_config(|config| config.http_bind_port = a.rhio.port());
    fs::remove_file(other.key_path()).unwrap();
    for arguments in [&["status"][..], &["status", "--nats"]] {
        let output = other.cli(arguments).await;
        assert!(output.status.code() == Some(1) && err(&output).contains("another node"), "{output:?}");
    }
    a.rhio.finish().await;
}
