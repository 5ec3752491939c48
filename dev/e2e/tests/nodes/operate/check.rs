//! `rhio check` against real servers: its findings, its output, and the absence of side effects.

use std::net::UdpSocket;
use std::process::{Command, Output};

use async_nats::jetstream;
use common::peer::Peer;
use common::{SOON, expect_departures, pair};
use futures_util::TryStreamExt;
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, Node, PublishBucket, eventually, link};

use crate::operate::relay::Relay;

/// Runs `rhio check` with a cluster's configuration.
async fn check(cluster: &Cluster, arguments: &[&str]) -> Output {
    let mut command = Command::new(common::built_rhio());
    command.arg("--config").arg(cluster.rhio.config_path()).arg("check").args(arguments);
    command.current_dir(cluster.rhio.folder()).env_clear();
    tokio::task::spawn_blocking(move || command.output().expect("rhio runs")).await.expect("it ends")
}

/// The findings as JSON, and the exit status.
async fn findings(cluster: &Cluster) -> (Vec<Value>, Option<i32>) {
    let output = check(cluster, &["--json"]).await;
    let found: Vec<Value> = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|e| panic!("{e}: {}", String::from_utf8_lossy(&output.stdout)));
    assert_eq!(output.stderr, b"", "{}", String::from_utf8_lossy(&output.stderr));
    (found, output.status.code())
}

/// The only finding of a kind.
fn of<'a>(found: &'a [Value], check: &str) -> &'a Value {
    let all: Vec<_> = found.iter().filter(|finding| finding["check"] == check).collect();
    assert_eq!(all.len(), 1, "{check} in {found:#?}");
    all[0]
}

/// Asserts that a check has this result, and that its text contains these substrings.
fn expect(found: &[Value], check: &str, result: &str, words: &[&str]) {
    let finding = of(found, check);
    let said = format!("{} → {}", finding["detail"].as_str().unwrap_or_default(), finding["remedy"]);
    assert!(finding["result"] == result && words.iter().all(|words| said.contains(words)), "{finding:#}");
}

/// Asserts that all other checks pass.
fn expect_only(found: &[Value], failing: &[&str]) {
    let others = found.iter().filter(|finding| !failing.contains(&finding["check"].as_str().expect("a name")));
    let bad: Vec<_> = others.filter(|finding| finding["result"] != "ok").collect();
    assert!(bad.is_empty(), "{bad:#?}");
}

/// Every stream with its consumers.
async fn streams(cluster: &Cluster) -> Vec<(String, usize)> {
    let context = jetstream::new(cluster.client().await);
    let infos: Vec<_> = context.streams().try_collect().await.expect("a list");
    let mut all: Vec<_> = infos.into_iter().map(|info| (info.config.name, info.state.consumer_count)).collect();
    all.sort();
    all
}

/// Two linked clusters that replicate from `a` to `b`. Only `a` runs.
async fn author_running() -> (Cluster, Cluster) {
    let (mut a, mut b) = pair().await;
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    a.start().await;
    (a, b)
}

#[tokio::test]
async fn a_healthy_setup_passes_without_side_effects() {
    let (mut a, mut b) = tokio::join!(Cluster::with_s3("a"), Cluster::with_s3("b"));
    a.create_stream("S", &["s.>"]).await;
    b.create_stream("S", &["s.>"]).await;
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    a.publish_bucket("out");
    b.subscribe("s.>", "S", &a);
    b.subscribe_bucket("out", "inbox", &a);
    b.publish("s.b.>", "S");
    b.rhio.rewrite_config(|config| {
        config.import_dirs = vec![std::env::temp_dir().display().to_string()];
        config.s3.as_mut().expect("a section").events = Some("s3.events".into());
    });
    a.start().await;
    let before = streams(&b).await;
    let files = || std::fs::read_dir(b.rhio.folder()).expect("a folder").count();
    let files_before = files();

    let (found, code) = findings(&b).await;
    expect_only(&found, &["bucket_size", "bucket_space"]);
    expect(&found, "bucket_size", "warn", &["size unknown", "no catalog has arrived yet"]);
    assert_eq!(code, Some(0));
    let kinds: Vec<_> = found.iter().map(|finding| finding["check"].as_str().expect("a name")).collect();
    assert_eq!(
        kinds,
        [
            "configuration",
            "private_key",
            "udp_port",
            "udp_buffers",
            "http_port",
            "api",
            "nats",
            "jetstream",
            "state_stream",
            "nats_permissions",
            "publish_stream",
            "subscribe_stream",
            "subscribe_bucket",
            "conditional_requests",
            "s3_events",
            "blobs_dir",
            "import_dir",
            "bucket_size",
            "bucket_space",
            "node"
        ]
    );
    expect(&found, "private_key", "ok", &[&b.rhio.public_key()]);
    expect(&found, "udp_port", "ok", &["is free"]);
    expect(&found, "api", "ok", &["object keys", "add peers", "api.require_token"]);
    expect(&found, "state_stream", "ok", &["will be created"]);
    expect(&found, "node", "ok", &[&a.rhio.endpoint(), "accepts this node"]);
    let text = String::from_utf8(check(&b, &[]).await.stdout).expect("UTF-8");
    assert_eq!(text.lines().count(), found.len() + 2, "a line each, and the number:\n{text}");
    assert!(text.contains("\nok   stream 'S' ") && text.ends_with("20 checks, none failed, 2 warnings\n"), "{text}");
    assert!(!text.contains('\x1b'), "no colours without a terminal");

    assert_eq!(streams(&b).await, before, "no stream and no consumer");
    assert_eq!(files(), files_before, "no file");
    let secret = b.s3().secret_key();
    let key = b.rhio.signing_key().to_hex();
    assert!(!text.contains(secret) && !text.contains(&key), "no secret: {text}");

    // The running daemon's ports are no conflict, and it reports the connected peers.
    expect_departures(&mut b);
    b.start().await;
    let before = streams(&b).await;
    eventually!(SOON, "the daemon to be what is found", {
        let (found, code) = findings(&b).await;
        let fine = code == Some(0) && of(&found, "udp_port")["result"] == "ok";
        if fine { Ok(()) } else { Err(format!("{found:#?}")) }
    });
    eventually!(SOON, "readers come and go", streams(&b).await.len() == before.len());
    b.rhio.finish().await;
    a.rhio.finish().await;
}

#[tokio::test]
async fn nats_unreachable_or_refusing() {
    let mut cluster = Cluster::with("a", NatsOptions::new().password("ann", "ge-heim"), |rhio| rhio).await;
    cluster.publish("s.>", "S");
    cluster.rhio.rewrite_config(|config| {
        config.nats_lines = config.nats_lines.replace("ge-heim", "fal-sch");
    });
    let (found, code) = findings(&cluster).await;
    assert_eq!(code, Some(1));
    expect(&found, "nats", "fail", &["failed to authenticate to NATS", "nats.credentials"]);
    expect(&found, "publish_stream", "warn", &["not connected to NATS"]);
    let text = found.iter().map(Value::to_string).collect::<String>();
    assert!(!text.contains("fal-sch"), "{text}");

    // A daemon that cannot start has no peers yet.
    let public_key = "ea4a6c63e29c520abef5507b132ec5f9954776aebebe7b92421eea691446d22c".to_owned();
    let node = Node { public_key, endpoints: Vec::new() };
    cluster.rhio.rewrite_config(|config| config.nodes.push(node));
    cluster.rhio.allow_events(["nats-credentials", "nats_connect_failed", "nats_login_failed", "nats_server_error"]);
    cluster.rhio.spawn().expect("it starts");
    cluster.rhio.wait_for_event("nats-credentials", SOON).await;
    expect(&findings(&cluster).await.0, "node", "warn", &["skipped: not connected to NATS"]);
    cluster.rhio.terminate().await;

    cluster.nats.stop().await;
    let (found, code) = findings(&cluster).await;
    assert_eq!(code, Some(1));
    expect(&found, "nats", "fail", &["cannot connect to NATS", "check that the NATS server is running"]);
    for kind in ["jetstream", "state_stream", "publish_stream"] {
        expect(&found, kind, "warn", &["not connected to NATS"]);
    }
}

#[tokio::test]
async fn misconfigured_streams() {
    let mut cluster = Cluster::new("a").await;
    let author = Peer::beside(&cluster).await;
    cluster.create_stream("OTHER", &["other.>"]).await;
    cluster.create_stream("PART", &["part.a"]).await;
    let counter = json!({"allow_msg_counter": true, "allow_direct": true});
    cluster.create_stream_with("COUNT", &["c.>"], counter).await;
    cluster.publish("s.>", "MISSING");
    cluster.publish("s.>", "OTHER");
    for (subject, stream) in [("s.>", "MISSING"), ("t.>", "OTHER"), ("part.*", "PART"), ("c.>", "COUNT")] {
        cluster.rhio.rewrite_config(|config| {
            config.subscribe.push(testkit::Subscribe::new(subject, stream, author.public_key()));
        });
    }
    let before = streams(&cluster).await;
    let (found, code) = findings(&cluster).await;
    assert_eq!(code, Some(1));
    let said: Vec<_> = found
        .iter()
        .filter(|finding| finding["check"] == "publish_stream" || finding["check"] == "subscribe_stream")
        .map(|finding| format!("{} {} → {}", finding["result"], finding["detail"], finding["remedy"]))
        .collect();
    let wanted = [
        ["\"fail\"", "does not exist", "nats stream add 'MISSING' --subjects 's.>' --defaults"],
        ["\"fail\"", "(it has other.>)", "nats stream edit 'OTHER' --subjects 'other.>,s.>'"],
        ["\"fail\"", "does not exist", "nats stream add 'MISSING'"],
        ["\"fail\"", "(it has other.>)", "nats stream edit 'OTHER' --subjects 'other.>,t.>'"],
        ["\"warn\"", "only a part", "nats stream edit 'PART' --subjects 'part.*'"],
        ["\"fail\"", "is a counter (allow_msg_counter)", "use another destination stream"],
    ];
    assert_eq!(said.len(), wanted.len(), "{said:#?}");
    for (said, wanted) in said.iter().zip(wanted) {
        assert!(wanted.iter().all(|words| said.contains(words)), "{wanted:?} in {said}");
    }
    // The two publications of one subject from two streams, too.
    expect(&found, "overlap", "warn", &["'MISSING'", "'OTHER'"]);
    // The author is not in 'nodes'.
    expect(&found, "node", "warn", &["without a configured address"]);
    assert_eq!(streams(&cluster).await, before, "nothing was created");
}

#[tokio::test]
async fn destinations_show_their_guarantees_and_how_to_strengthen_them() {
    let mut cluster = Cluster::new("a").await;
    let queue = json!({"retention": "workqueue", "duplicate_window": 90_000_000_000_u64});
    let markers = json!({"allow_msg_ttl": true, "subject_delete_marker_ttl": 60_000_000_000_u64});
    let exclusive = "exclusive: true";
    let cases = [
        ("PLAIN", json!({}), "exclusive: false", "ok", "nats stream edit 'PLAIN' --allow-fast"),
        ("FAST", json!({"allow_batched": true}), "exclusive: false", "ok", "enforced by the server (allow_batched)"),
        ("STRICT", json!({}), "strict_order: true", "ok", "one round trip per message"),
        ("QUEUE", queue.clone(), "exclusive: false", "warn", "to prevent duplicates, set `exclusive: true`"),
        ("OWNED", queue.clone(), exclusive, "ok", "none (exclusive)"),
        ("SHARED", queue, "deduplicate: true", "ok", "duplicate window of 1 min 30 s"),
        ("SOURCES", json!({"sources": [{"name": "PLAIN"}]}), exclusive, "warn", "has sources"),
        ("MARKERS", markers, exclusive, "warn", "delete markers"),
        ("TIMERS", json!({"allow_msg_schedules": true}), exclusive, "warn", "schedules"),
        ("COPIED", json!({"republish": {"src": "COPIED.>", "dest": "copy.>"}}), exclusive, "warn", "republishes"),
        ("LOCAL", json!({}), exclusive, "warn", "also publishes"),
    ];
    let mut entries = Vec::new();
    for (stream, settings, option, ..) in &cases {
        cluster.create_stream_with(stream, &[&format!("{stream}.>")], settings.clone()).await;
        entries.push(format!("{{node: hamburg, subject: '{stream}.in', stream: {stream}, {option}}}"));
    }
    cluster.publish("LOCAL.out", "LOCAL");
    let extra = format!("subscribe: {{nats_subjects: [{}]}}", entries.join(", "));
    cluster.rhio.rewrite_config(|config| config.extra = extra);
    let (found, code) = findings(&cluster).await;
    assert_eq!(code, Some(0), "{found:#?}");
    for (stream, _, _, result, text) in cases {
        expect(&named(found.clone(), stream), "subscribe_stream", result, &[text]);
    }
}

#[tokio::test]
async fn a_queue_that_can_fill_the_storage_of_the_state_stream_is_a_warning() {
    let account = "no_auth_user: app\n\
                   accounts { A { users: [{ user: app, password: app }], jetstream: { max_mem: -1, max_file: 4MB } } }";
    let limited_account = || NatsOptions::new().config(account);
    let limited_server = || NatsOptions::new().jetstream("max_file_store: 4MB");
    for (server, mut settings, result, text) in [
        (limited_server(), json!({}), "warn", "nats stream edit 'Q' --discard new --max-bytes"),
        (limited_server(), json!({"storage": "memory"}), "ok", "a work queue"),
        (limited_account(), json!({}), "warn", "storage limit of 4.0 MiB"),
        (limited_account(), json!({"max_bytes": 4_000_000}), "warn", "fill the account's storage"),
        (limited_account(), json!({"max_bytes": 2_000_000}), "ok", "max_file_store"),
    ] {
        let mut cluster = Cluster::with("a", server, |rhio| rhio).await;
        settings["retention"] = "workqueue".into();
        cluster.create_stream_with("Q", &["q.>"], settings).await;
        cluster.publish("q.>", "Q");
        let (found, code) = findings(&cluster).await;
        expect(&found, "publish_stream", result, &[text]);
        assert_eq!(code, Some(0), "{found:#?}");
    }
}

#[tokio::test]
async fn missing_buckets_and_unreachable_servers() {
    let mut cluster = Cluster::with_s3("a").await;
    cluster.publish_bucket("missing");
    let (found, code) = findings(&cluster).await;
    assert_eq!(code, Some(1));
    expect_only(&found, &["publish_bucket", "bucket_size", "bucket_space"]);
    expect(&found, "bucket_size", "warn", &["skipped: the bucket cannot be listed"]);
    expect(&found, "publish_bucket", "fail", &["does not exist", "s3 mb 's3://missing'"]);

    cluster.create_bucket("there").await;
    cluster.rhio.rewrite_config(|config| {
        config.publish_buckets = vec![PublishBucket { bucket: "there".into(), allow: None }];
        config.s3.as_mut().expect("a section").credentials =
            Some((testkit::S3_ACCESS_KEY.into(), "wrong-secret".into()));
    });
    let (found, code) = findings(&cluster).await;
    assert_eq!(code, Some(1));
    expect(&found, "publish_bucket", "fail", &["invalid S3 credentials", "SignatureDoesNotMatch", "s3.credentials"]);
    cluster.rhio.rewrite_config(|config| {
        config.s3.as_mut().expect("a section").credentials = Some(("nobody".into(), "wrong-secret".into()));
    });
    let (found, _) = findings(&cluster).await;
    expect(&found, "publish_bucket", "fail", &["invalid S3 credentials", "InvalidAccessKeyId", "s3.credentials"]);
    assert!(!format!("{found:?}").contains("wrong-secret"));

    cluster.s3_mut().stop().await;
    let (found, code) = findings(&cluster).await;
    assert_eq!(code, Some(1));
    expect(&found, "publish_bucket", "fail", &["check that the S3 server is running"]);
}

#[tokio::test]
async fn buckets_are_sized_from_a_listing_or_the_stored_catalog() {
    let (mut a, mut b) = tokio::join!(Cluster::with_s3("a"), Cluster::with_folder("b"));
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    link(&mut a, &mut b);
    a.publish_bucket("out");
    b.subscribe_bucket("out", "inbox", &a);
    for key in ["x", "y", "z"] {
        a.bucket("out").unwrap().put(key, vec![1; 20_000]).await;
    }
    a.rhio.rewrite_config(|config| config.blobs_dir = None);
    a.rhio.set_env("RHIO_NATS__STATE__MAX_BYTES", "1MiB");
    let output = a.rhio.cli(&["check", "--json"]).await;
    let found: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    expect(&found, "blobs_dir", "ok", &[&a.rhio.folder().join("blobs").display().to_string(), "working directory"]);
    expect(&found, "bucket_size", "ok", &["publication: 3 objects", "hash trees 12 KiB", "S3 requests"]);
    expect(&found, "bucket_space", "warn", &["limit of 1.0 MiB is too small", "nats.state.max_bytes"]);
    assert_eq!(of(&found, "bucket_size")["estimate"]["basis"], "listing");
    assert!(of(&found, "nats").get("estimate").is_none());
    a.rhio.remove_env("RHIO_NATS__STATE__MAX_BYTES");

    expect_departures(&mut a);
    expect_departures(&mut b);
    tokio::join!(a.start(), b.start());
    eventually!(SOON, "the objects", ["x", "y", "z"].iter().all(|key| b.folder().join("inbox").join(key).exists()));
    eventually!(SOON, "the whole catalog", {
        let (found, _) = findings(&b).await;
        if of(&found, "bucket_size")["estimate"]["objects"] == 3 { Ok(()) } else { Err(format!("{found:#?}")) }
    });
    let (found, code) = findings(&b).await;
    assert_eq!(code, Some(0));
    expect(&found, "bucket_size", "ok", &["about 3 objects"]);
    expect(&found, "bucket_space", "ok", &["indexes need up to", "catalogs need up to"]);

    // The author's own catalog counts while its bucket cannot be listed.
    b.rhio.finish().await;
    a.rhio.terminate().await;
    a.rhio.rewrite_config(|config| config.s3.as_mut().unwrap().credentials = Some(("nobody".into(), "wrong".into())));
    expect(&findings(&a).await.0, "bucket_size", "ok", &["about 3 objects"]);
}

#[tokio::test]
async fn an_unreachable_node() {
    let (a, b) = {
        let (mut a, mut b) = pair().await;
        a.publish("s.>", "S");
        b.subscribe("s.>", "S", &a);
        (a, b)
    };
    let (found, code) = findings(&b).await;
    assert_eq!(code, Some(1));
    expect_only(&found, &["node"]);
    expect(&found, "node", "fail", &["timed out", &a.rhio.endpoint(), "firewall"]);
}

#[tokio::test]
async fn a_node_that_does_not_know_us() {
    let (mut a, b) = author_running().await;
    a.rhio.allow_event("peer_unknown");
    a.rhio.rewrite_config(|config| config.nodes.clear());
    a.rhio.reload();
    a.rhio.wait_for_event("config_reloaded", SOON).await;
    let (found, code) = findings(&b).await;
    assert_eq!(code, Some(1));
    expect_only(&found, &["node"]);
    expect(&found, "node", "fail", &["refuses this node", "add this node's public key", &b.rhio.public_key()]);
    a.rhio.finish().await;
}

#[tokio::test]
async fn another_key_or_another_network_at_a_nodes_address() {
    let (a, mut b) = author_running().await;
    let other = Peer::beside(&a).await;
    b.rhio.rewrite_config(|config| {
        config.nodes = vec![Node { public_key: other.public_key(), endpoints: vec![a.rhio.endpoint()] }];
    });
    let (found, code) = findings(&b).await;
    assert_eq!(code, Some(1));
    let said = found.iter().filter(|finding| finding["check"] == "node").map(|finding| finding.to_string());
    let said: Vec<_> = said.collect();
    assert!(said[0].contains("public key"), "{said:?}");

    let node = a.rhio.as_node();
    b.rhio.rewrite_config(|config| {
        config.nodes = vec![node];
        config.network_id = "another-network".into();
    });
    let (found, _) = findings(&b).await;
    expect(&found, "node", "fail", &["network 'another-network'", "network_id"]);

    b.rhio.rewrite_config(|config| {
        config.nodes[0].endpoints = vec!["no-such-host.invalid".into()];
    });
    let (found, _) = findings(&b).await;
    expect(&found, "node", "fail", &["cannot resolve any of its endpoints", "no-such-host.invalid:9102"]);
    a.rhio.finish().await;
}

#[tokio::test]
async fn ports_in_use_by_other_programs() {
    let mut cluster = Cluster::new("a").await;
    let _udp = UdpSocket::bind(("0.0.0.0", cluster.rhio.port())).expect("it is ours");
    let tcp = std::net::TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let port = tcp.local_addr().expect("an address").port();
    cluster.rhio.rewrite_config(|config| config.http_bind_port = port);
    let (found, code) = findings(&cluster).await;
    assert_eq!(code, Some(1));
    expect(&found, "udp_port", "fail", &["is in use", "bind_port"]);
    expect(&found, "http_port", "fail", &["is in use", "http_bind_port"]);
}

#[tokio::test]
async fn a_missing_key_is_not_generated() {
    let (a, mut b) = author_running().await;
    std::fs::remove_file(b.rhio.key_path()).expect("it was there");
    let (found, code) = findings(&b).await;
    expect(&found, "private_key", "ok", &["generated on first start", "rhio keygen"]);
    expect(&found, "node", "warn", &["not dialled"]);
    assert_eq!(code, Some(0));
    assert!(!b.rhio.key_path().exists());
    std::fs::write(b.rhio.key_path(), "rubbish").expect("it can be written");
    let (found, code) = findings(&b).await;
    expect(&found, "private_key", "fail", &["expected 64 hex digits"]);
    assert!(!format!("{found:?}").contains("rubbish"));
    assert_eq!(code, Some(1));
    b.rhio.rewrite_config(|config| config.bind_port = 0);
    a.rhio.finish().await;
}

#[tokio::test]
async fn a_wrong_configuration_is_exit_2() {
    let mut cluster = Cluster::new("a").await;
    cluster.rhio.write_config_text("bind_prt: 1\n");
    let output = check(&cluster, &["--json"]).await;
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("bind_prt"), "{output:?}");
    let found: Vec<Value> = serde_json::from_slice(&output.stdout).expect("JSON");
    expect(&found, "configuration", "fail", &["config.yaml:1: bind_prt"]);
}

#[tokio::test]
async fn reachable_and_unreachable_relays() {
    let mut cluster = Cluster::new("a").await;
    let relay = Relay::start(&[cluster.rhio.signing_key()], String::new()).await;
    for (address, result, words) in [
        (relay.url(), "ok", "responded in"),
        ("http://localhost:1".to_owned(), "fail", "check that the relay is running"),
    ] {
        let extra = format!("network: {{ relays: [\"{address}\"] }}");
        cluster.rhio.rewrite_config(|config| config.extra = extra);
        let (found, _) = findings(&cluster).await;
        expect(&found, "relay", result, &[words]);
    }
}

#[tokio::test]
async fn names_and_local_subjects_are_checked() {
    let (mut a, mut b) = pair().await;
    a.publish("s.>", "S");
    a.start().await;
    b.create_stream("EDGES", &["edge.>"]).await;
    let entry = |node: &str, local: &str| {
        format!(
            "name: hub\nnodes: [{{name: hamburg, public_key: '{}', endpoints: ['{}']}}]\nsubscribe: {{nats_subjects: \
             [{{name: meters, node: {node}, subject: 's.>', stream: EDGES, local_subject: '{local}'}}]}}",
            a.rhio.public_key(),
            a.rhio.endpoint()
        )
    };
    b.rhio.config.nodes.clear();
    b.rhio.rewrite_config(|config| config.extra = entry("hamburg", "edge.s.>"));
    let (found, code) = findings(&b).await;
    expect_only(&found, &[]);
    assert_eq!(code, Some(0));
    expect(&found, "configuration", "ok", &["node 'hub'"]);
    expect(&found, "subscribe_stream", "ok", &["entry 'meters' receives 's.>' from hamburg as 'edge.s.>'"]);
    let text = String::from_utf8(check(&b, &[]).await.stdout).expect("UTF-8");
    assert!(text.contains("\nok   node hamburg "), "{text}");

    b.rhio.rewrite_config(|config| config.extra = entry("munich", "other.s.>"));
    let (found, _) = findings(&b).await;
    expect(&found, "subscribe_stream", "fail", &["does not capture", "'edge.>,other.s.>'"]);
    expect(&named(found, "munich"), "node", "warn", &["no daemon is running", "rhio invite --name munich"]);
}

fn named(found: Vec<Value>, name: &str) -> Vec<Value> {
    found.into_iter().filter(|finding| finding["name"] == name).collect()
}

#[tokio::test]
async fn an_author_that_has_not_joined_has_no_catalog_yet() {
    let mut b = Cluster::new("b").await;
    b.rhio.config.extra = "subscribe: {s3_buckets: [{node: hamburg, remote_bucket: out, fetch: on_demand}]}".into();
    b.rhio.allow_event("peer-not-joined");
    b.start().await;
    eventually!(SOON, "the finding", {
        let found = findings(&b).await.0;
        of(&found, "bucket_size")["detail"].as_str().is_some_and(|detail| detail.contains("no catalog has arrived yet"))
    });
}

#[tokio::test]
async fn joined_peers_are_checked_through_the_daemon() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    tokio::join!(a.create_stream("S", &["s.>"]), b.create_stream("S", &["s.>"]));
    a.publish("s.>", "S");
    b.rhio.config.extra = "subscribe: {nats_subjects: [{node: hamburg, subject: 's.>', stream: S}]}".into();
    b.rhio.allow_event("peer-not-joined");
    tokio::join!(a.start(), b.start());
    let node = async |cluster: &Cluster, name: &str, words: &str| {
        let found = named(findings(cluster).await.0, name);
        found.first().is_some_and(|node| node["detail"].as_str().is_some_and(|detail| detail.contains(words)))
    };
    eventually!(SOON, "the finding", node(&b, "hamburg", "has not joined, so its subscriptions wait").await);
    let token = a.rhio.cli_ok(&["invite", "--name", "berlin"]).await;
    b.rhio.cli_ok(&["join", &token, "--name", "hamburg"]).await;
    eventually!(SOON, "the finding", node(&b, "hamburg", "joined; the daemon is connected").await);
    eventually!(SOON, "the finding", node(&a, &b.rhio.public_key(), "joined; the daemon is connected").await);
}

#[tokio::test]
async fn a_subscription_to_a_mistyped_subject_fails() {
    let (mut a, mut b) = common::pair().await;
    a.publish("s.energy.>", "S");
    b.subscribe("s.enrgy.>", "S", &a);
    b.rhio.allow_event("author-publishes-nothing");
    common::start(&mut a, &mut b).await;
    common::waits_with(&b, "author-publishes-nothing", "on the author").await;
    let (found, status) = findings(&b).await;
    expect(&found, "subscription", "fail", &["no active publication", "on the author"]);
    assert_eq!(status, Some(1));
}

#[test]
fn offline_needs_no_server_and_no_key() {
    let folder = tempfile::tempdir().unwrap();
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    server.set_nonblocking(true).unwrap();
    let address = server.local_addr().unwrap();
    let run = |extra: &str, arguments: &[&str]| {
        let text = format!(
            "http_bind_port: {}\nnats: {{endpoint: '{address}'}}\ns3: {{endpoint: 'http://{address}'}}\n\
             subscribe: {{s3_buckets: [{{node: hamburg, remote_bucket: a, local_bucket: b}}]}}\n{extra}",
            address.port()
        );
        std::fs::write(folder.path().join("config.yaml"), text).unwrap();
        crate::operate::cli::rhio(folder.path(), &[&["check", "--offline"], arguments].concat())
    };
    let json = |output: &Output| serde_json::from_slice::<Vec<Value>>(&output.stdout).expect("JSON");
    let valid = run("", &["--json"]);
    assert_eq!(valid.status.code(), Some(0), "{valid:?}");
    expect(&json(&valid), "configuration", "ok", &["1 subscription"]);
    expect(&json(&valid), "node", "warn", &["not in 'nodes'"]);
    assert!(crate::operate::cli::out(&run("", &[])).ends_with("2 checks, none failed, 1 warning"));

    let invalid = run("bind_prot: 1", &[]);
    assert!(
        invalid.status.code() == Some(2) && crate::operate::cli::err(&invalid).contains("config.yaml:5: bind_prot")
    );
    let invalid = run("bind_prot: 1", &["--json"]);
    assert_eq!(invalid.status.code(), Some(2));
    expect(&json(&invalid), "configuration", "fail", &["config.yaml:5: bind_prot"]);

    assert_eq!(server.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock, "nothing has connected");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1, "only the configuration");
}
