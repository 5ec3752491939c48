//! Account requirements and limits, as on hosted NATS. rhio names the relevant setting at startup and in `rhio check`.

use std::process::Command;

use common::login::{creds, operator_mode_with};
use common::{SOON, expect_elections, expect_nats_outage, finish, publish, start, wait_for_records, waits_with};
use nkeys::KeyPair;
use serde_json::{Value, json};
use testkit::{Cluster, LogEvent, NatsOptions, eventually, link};

/// A server whose clients are users of account A, with these settings. `rhio` has its own user.
fn server(account: &str, permissions: &str) -> NatsOptions {
    NatsOptions::new().config(&format!(
        "no_auth_user: app\naccounts {{ A {{ {account}, users: [\n  {{ user: app, password: app }}\n  \
         {{ user: rhio, password: rhio, permissions: {{ {permissions} }} }}\n] }} }}"
    ))
}

async fn cluster(name: &str, server: NatsOptions) -> Cluster {
    let cluster = Cluster::with(name, server, |rhio| {
        rhio.configure(|config| config.nats_lines.push_str("  credentials: { username: rhio, password: rhio }\n"))
    });
    let mut cluster = cluster.await;
    expect_elections(&mut cluster);
    cluster
}

/// The finding of one check of `rhio check`.
pub(crate) async fn finding(cluster: &Cluster, check: &str) -> Value {
    let mut command = Command::new(common::built_rhio());
    command.arg("--config").arg(cluster.rhio.config_path()).args(["check", "--json"]);
    command.current_dir(cluster.rhio.folder()).env_clear();
    let output = tokio::task::spawn_blocking(move || command.output().expect("rhio runs")).await.expect("it ends");
    let found: Vec<Value> = serde_json::from_slice(&output.stdout).expect("JSON");
    found.into_iter().find(|finding| finding["check"] == check).expect("a finding")
}

/// Ways in which creating the state stream fails: the account, rhio's permissions, its state settings, the error code,
/// and a part of the remedy.
const REFUSALS: [[&str; 5]; 7] = [
    [
        "jetstream: { max_file: -1, disk_max_stream_bytes: 1MB }",
        "",
        "max_bytes: 2MiB",
        "state-max-bytes",
        "nats.state.max_bytes",
    ],
    ["jetstream: { max_file: 1000000 }", "", "max_bytes: 64MiB", "nats-storage-full", "storage"],
    ["jetstream: { max_file: -1, max_streams: 1 }", "", "", "account-full-streams", "max_streams"],
    ["jetstream: enabled", "", "replicas: 3", "state-replicas", "nats.state.replicas"],
    ["jetstream: enabled", r#"publish: { deny: ["$JS.API.STREAM.CREATE.>"] }"#, "", "nats-permission", "permission"],
    ["jetstream: enabled", r#"publish: { deny: ["$JS.API.STREAM.INFO.>"] }"#, "", "nats-permission", "permission"],
    ["jetstream: disabled", "", "", "jetstream-disabled", "enable"],
];

#[tokio::test]
async fn a_refused_state_stream_is_reported_with_a_remedy() {
    for [account, permissions, settings, code, remedy] in REFUSALS {
        let mut cluster = cluster("a", server(account, permissions)).await;
        if account.contains("max_streams") {
            cluster.create_stream("S", &["s.>"]).await;
        }
        cluster.rhio.rewrite_config(|config| config.nats_lines.push_str(&format!("  state: {{ {settings} }}\n")));
        cluster.rhio.allow_text("state stream RHIO");
        cluster.rhio.allow_event("config_empty");
        cluster.rhio.spawn().expect("it starts");
        let logged = cluster.rhio.wait_for_event(LogEvent::startup_retry(), SOON).await.message;
        assert!(logged.starts_with("state stream RHIO: ") && logged.contains(remedy), "{account}: {logged}");
        let state = eventually!(SOON, format!("the state to have '{code}'"), {
            let health = match cluster.rhio.try_get("/health").await {
                Some(answer) => answer.json(),
                None => Value::Null,
            };
            let found = health["state"]["last_error_code"] == code;
            if found { Ok(health["state"].clone()) } else { Err(health.to_string()) }
        });
        assert_eq!(state["state"], "failing", "{state}");
        if code == "jetstream-disabled" {
            continue;
        }
        let found = finding(&cluster, "state_stream").await;
        // A single server does not advertise its replica limit.
        let expected = if code == "state-replicas" { "ok" } else { "fail" };
        assert_eq!(found["result"], expected, "{account}: {found}");
        assert!(expected == "ok" || found["remedy"].as_str().is_some_and(|logged| logged.contains(remedy)), "{found}");
    }
}

#[tokio::test]
async fn an_account_that_requires_max_bytes_gets_a_state_stream_that_fits() {
    let no_info = r#"publish: { deny: ["$JS.API.INFO"] }"#;
    // The account's limits, the server's, rhio's permissions and settings, and the MiB that the state stream gets.
    for (limits, store, permissions, settings, mib) in [
        ("max_file: 410MB", "", "", "", 100),
        ("max_file: 410MB, disk_max_stream_bytes: 20MB", "", "", "", 20),
        ("max_file: 410MB, max_mem: 40MB", "", "", "storage: memory", 10),
        ("max_file: -1", "max_file_store: 100MB", "", "", 64),
        ("max_file: 410MB", "", no_info, "", 256),
    ] {
        let account = format!("jetstream: {{ {limits}, max_bytes_required: true }}");
        let (mut a, mut b) =
            tokio::join!(Cluster::new("a"), cluster("b", server(&account, permissions).jetstream(store)));
        a.create_stream("S", &["s.>"]).await;
        b.create_stream_with("S", &["s.>"], json!({"max_bytes": 10 << 20})).await;
        b.rhio.rewrite_config(|config| config.nats_lines.push_str(&format!("  state: {{ {settings} }}\n")));
        link(&mut a, &mut b);
        a.publish("s.>", "S");
        b.subscribe("s.>", "S", &a);
        if mib == 100 {
            let found = finding(&b, "state_stream").await;
            assert!(found["result"] == "ok" && found["detail"].to_string().contains("at most 100"), "{found}");
        }
        start(&mut a, &mut b).await;
        assert_eq!(common::stream(&b, "RHIO").await.cached_info().config.max_bytes, mib << 20, "{account}");
        publish(&a, "s.x", &[], "first").await;
        wait_for_records(&b, "S", 1).await;
        finish(a, b).await;
    }
}

/// The guide's first code block in this language below the recipe's heading.
fn recipe(language: &str) -> &'static str {
    let guide = include_str!("../../../../../docs/reference/nats.md");
    let (_, recipe) = guide.split_once("## Streams of another account").expect("the recipe");
    let (_, code) = recipe.split_once(&format!("```{language}\n")).expect("a block of code");
    code.split_once("```").expect("its end").0
}

#[tokio::test]
async fn a_stream_of_another_account_is_published_as_the_guide_says() {
    let server = NatsOptions::new().config(&format!("no_auth_user: app\n{}", recipe("text").replace("\"…\"", "rhio")));
    let (mut a, mut b) = tokio::join!(cluster("a", server), Cluster::new("b"));
    for cluster in [&a, &b] {
        cluster.create_stream("ORDERS", &["orders.>"]).await;
    }
    publish(&a, "orders.old", &[("Kind", "old")], "0").await;
    let login = async_nats::ConnectOptions::with_user_and_password("rhio".into(), "rhio".into());
    let mirror: async_nats::jetstream::stream::Config = serde_json::from_str(recipe("json")).expect("a configuration");
    async_nats::jetstream::new(a.nats.client_with(login).await).create_stream(mirror).await.expect("the mirror");
    link(&mut a, &mut b);
    a.publish("orders.>", "ORDERS_MIRROR");
    b.subscribe("orders.>", "ORDERS", &a);
    assert_eq!(finding(&a, "publish_stream").await["result"], "ok");
    start(&mut a, &mut b).await;
    // More than the mirror's consumer delivers without flow control.
    for _ in 0..12 {
        publish(&a, "orders.new", &[], vec![b'x'; 500_000]).await;
    }
    eventually!(SOON, "all messages", b.stream_len("ORDERS").await == 13);
    let (sent, arrived) = (common::records(&a, "ORDERS").await, common::records(&b, "ORDERS").await);
    assert!(sent.iter().zip(&arrived).all(|(a, b)| (&a.subject, &a.payload) == (&b.subject, &b.payload)));
    finish(a, b).await;
}

#[tokio::test]
async fn a_connection_limit_is_reported_until_it_is_raised() {
    let server = |max: i64| server(&format!("jetstream: enabled, limits: {{ max_connections: {max} }}"), "");
    let (mut a, mut b) = tokio::join!(cluster("a", server(-1)), cluster("b", server(-1)));
    for cluster in [&a, &b] {
        cluster.create_stream("S", &["s.>"]).await;
    }
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    publish(&a, "s.x", &[], "first").await;
    b.rhio.allow_text("is at its connection or subscription limit");
    a.rhio.start().await;
    b.nats.configure(|_| server(2));
    b.nats.restart().await;
    b.rhio.start().await;
    let entry = waits_with(&b, "nats-crowded", "limit").await;
    assert!(entry.to_string().contains("maximum account active connections exceeded"), "{entry}");
    b.nats.configure(|_| server(-1));
    b.nats.restart().await;
    wait_for_records(&b, "S", 1).await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_interest_stream_that_expires_rhios_consumer_gets_a_warning() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    let limits = json!({"retention": "interest", "consumer_limits": {"inactive_threshold": 30_000_000_000_u64}});
    a.create_stream_with("S", &["s.>"], limits).await;
    b.create_stream("S", &["s.>"]).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    let found = finding(&a, "publish_stream").await;
    assert_eq!(found["result"], "warn", "{found}");
    assert!(found["detail"].as_str().is_some_and(|logged| logged.contains("after 30s of inactivity")), "{found}");
    a.rhio.allow_event("stream-forgets-consumers");
    start(&mut a, &mut b).await;
    a.rhio.wait_for_event("stream-forgets-consumers", SOON).await;
    let status = a.rhio.get("/api/v1/status").await.json();
    assert_eq!(status["publications"][0]["last_error_code"], "stream-forgets-consumers", "{status}");
    publish(&a, "s.x", &[], "first").await;
    wait_for_records(&b, "S", 1).await;
    finish(a, b).await;
}

/// Hosted accounts may have limits for some replica counts only. Creating a consumer with one replica then fails.
#[tokio::test]
async fn an_account_with_only_an_r3_tier_works() {
    let (operator, system, account) = (KeyPair::new_operator(), KeyPair::new_account(), KeyPair::new_account());
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("user.creds");
    std::fs::write(&path, creds(&account, &KeyPair::new_user())).expect("it is written");
    let room = r#""tiered_limits":{"R3":{"mem_storage":-1,"disk_storage":-1,"streams":-1,"consumer":-1}}"#;
    let server = NatsOptions::new().config(&operator_mode_with(&operator, &system, &account, room)).creds_file(&path);
    let (mut a, mut b) = tokio::join!(Cluster::of_three("a", server, |rhio| rhio), Cluster::new("b"));
    a.create_stream_with("S", &["s.>"], json!({"num_replicas": 3})).await;
    b.create_stream("S", &["s.>"]).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    expect_elections(&mut a);
    let default = a.rhio.config.nats_lines.clone();
    a.rhio.rewrite_config(|config| config.nats_lines.push_str("  state: { replicas: 1 }\n"));
    let found = finding(&a, "state_stream").await;
    assert!(found["result"] == "fail" && found["remedy"].to_string().contains("nats.state.replicas"), "{found}");
    a.rhio.rewrite_config(|config| config.nats_lines = default);
    assert_eq!(finding(&a, "state_stream").await["result"], "ok");
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "first").await;
    wait_for_records(&b, "S", 1).await;
    a.rhio.restart().await;
    publish(&a, "s.x", &[], "second").await;
    wait_for_records(&b, "S", 2).await;
    finish(a, b).await;
}

/// A subject mapping can only be detected by publishing a message.
#[tokio::test]
async fn a_subject_mapping_is_reported_after_one_message() {
    for others in [&["s.>", "site1.>"][..], &["s.>"]] {
        let mapping = r#"jetstream: enabled, mappings: { "s.>": "site1.>" }"#;
        let (mut a, mut b) = tokio::join!(Cluster::new("a"), cluster("b", server(mapping, "")));
        a.create_stream("S", &["s.>"]).await;
        b.create_stream("S", others).await;
        if others.len() == 1 {
            b.create_stream("T", &["site1.>"]).await;
        }
        link(&mut a, &mut b);
        a.publish("s.>", "S");
        b.subscribe("s.>", "S", &a);
        expect_nats_outage(&mut a);
        b.rhio.allow_event("stream-changes-subjects");
        for number in 0..100 {
            publish(&a, "s.x", &[], number.to_string()).await;
        }
        start(&mut a, &mut b).await;
        let entry = waits_with(&b, "stream-changes-subjects", "account mapping").await;
        assert!(entry.to_string().contains("s.x"), "{entry}");
        b.rhio.restart().await;
        waits_with(&b, "stream-changes-subjects", "account mapping").await;
        let written = b.stream_len(if others.len() == 1 { "T" } else { "S" }).await;
        assert!((1..=2).contains(&written), "one for each start: {written}");
        finish(a, b).await;
    }
}
