//! Permission violations are reported with the server's error, and rhio recovers once the permission is granted.

use std::time::Duration;

use common::{SOON, expect_nats_outage, finish, publish, start, stream, texts, wait_for_records, waits_with};
use testkit::{Cluster, NatsOptions, eventually, link};

/// A server with these restrictions for rhio, and none for applications.
fn server(forbidden: &str) -> NatsOptions {
    NatsOptions::new().config(&format!(
        "no_auth_user: app\nauthorization {{ users: [\n  {{ user: app, password: app }}\n  \
         {{ user: rhio, password: rhio, permissions: {{ {forbidden} }} }}\n] }}"
    ))
}

async fn cluster(name: &str, server: NatsOptions) -> Cluster {
    let cluster = Cluster::with(name, server, |rhio| {
        rhio.configure(|config| config.nats_lines.push_str("  credentials: { username: rhio, password: rhio }\n"))
    });
    let mut cluster = cluster.await;
    cluster.create_stream("S", &["s.>"]).await;
    expect_nats_outage(&mut cluster);
    cluster.rhio.allow_events(["nats-permission", "out_of_order_permission"]);
    cluster
}

#[tokio::test]
async fn a_denied_subject_is_reported_with_the_servers_error() {
    let forbids = r#"publish: { deny: ["s.secret.>"] }"#;
    let (mut a, mut b) = tokio::join!(cluster("a", server("")), cluster("b", server(forbids)));
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    b.rhio.allow_text("NATS permission denied");
    start(&mut a, &mut b).await;
    publish(&a, "s.open", &[], "first").await;
    wait_for_records(&b, "S", 1).await;
    publish(&a, "s.secret.x", &[], "second").await;
    let entry = waits_with(&b, "nats-permission", "permission").await;
    let reported = entry["error"].as_str().or(entry["last_error"].as_str()).unwrap_or_default().to_owned();
    assert!(reported.contains("s.secret.x") && reported.contains("Permissions Violation"), "{entry}");

    b.nats.configure(|_| server("").name("allowed"));
    b.nats.restart().await;
    wait_for_records(&b, "S", 2).await;
    eventually!(SOON, "it to be active again", {
        let status = b.rhio.get("/api/v1/status").await.json();
        status["subscriptions"][0]["state"] == "active"
    });
    finish(a, b).await;
}

#[tokio::test]
async fn a_restored_permission_needs_no_restart() {
    let (mut a, mut b) = tokio::join!(cluster("a", server("")), cluster("b", server("")));
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "first").await;
    wait_for_records(&b, "S", 1).await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_text("ermissions Violation");
        cluster.nats.reload(|_| server(r#"subscribe: { deny: ["_INBOX.>"] }"#));
    }
    for cluster in [&a, &b] {
        cluster.rhio.wait_for_text("ermissions Violation", SOON).await;
    }
    publish(&a, "s.x", &[], "second").await;
    for cluster in [&mut a, &mut b] {
        cluster.nats.reload(|_| server(""));
    }
    publish(&a, "s.x", &[], "third").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 3).await), ["first", "second", "third"]);
    finish(a, b).await;
}

#[tokio::test]
async fn messages_after_a_denied_one_arrive_once() {
    let numbers: Vec<String> = (0..20).map(|number| number.to_string()).collect();
    // With access to `$SYS`, rhio can query its permissions.
    for (forbidden, knows_permissions) in [(r#""s.secret.>""#, true), (r#""s.secret.>", "$SYS.>""#, false)] {
        let forbids = format!("publish: {{ deny: [{forbidden}] }}");
        let (mut a, mut b) = tokio::join!(cluster("a", server("")), cluster("b", server(&forbids)));
        link(&mut a, &mut b);
        a.publish("s.>", "S");
        b.subscribe("s.>", "S", &a);
        b.rhio.allow_text("NATS permission denied");
        for text in &numbers {
            publish(&a, if text == "1" { "s.secret.x" } else { "s.open" }, &[], text.clone()).await;
        }
        start(&mut a, &mut b).await;
        waits_with(&b, "nats-permission", "permission").await;
        if knows_permissions {
            assert_eq!(b.stream_len("S").await, 1, "nothing stands behind it");
        }

        b.nats.configure(|_| server("").name("allowed"));
        b.nats.restart().await;
        let mut found = texts(&wait_for_records(&b, "S", 20).await);
        if !knows_permissions {
            // The later messages stay, so the denied one arrives out of order.
            found.sort_by_key(|text| text.parse::<u32>().expect("a number"));
        }
        assert_eq!(found, numbers);
        let state = stream(&b, "S").await.cached_info().state.clone();
        assert_eq!(state.last_sequence, 20, "each was stored once");
        finish(a, b).await;
    }
}

#[tokio::test]
async fn a_denied_job_is_not_taken_for_one_of_the_consumed_jobs_before_it() {
    // Without `$SYS`, rhio learns of the denial only after it has sent the next job.
    let forbids = r#"publish: { deny: ["q.secret", "$SYS.>"] }"#;
    let (mut a, mut b) = tokio::join!(cluster("a", server("")), cluster("b", server(forbids)));
    a.create_stream("Q", &["q.>"]).await;
    b.create_stream_with("Q", &["q.>"], serde_json::json!({"retention": "workqueue"})).await;
    link(&mut a, &mut b);
    a.publish("q.>", "Q");
    b.subscribe("q.>", "Q", &a);
    b.rhio.allow_text("NATS permission denied");
    for (subject, job) in [("q.open", "consumed"), ("q.secret", "denied"), ("q.open", "overtaking")] {
        publish(&a, subject, &[], job).await;
    }
    start(&mut a, &mut b).await;
    waits_with(&b, "nats-permission", "permission").await;
    b.rhio.kill();
    let queue = stream(&b, "Q").await;
    queue.delete_message(1).await.unwrap();

    b.nats.reload(|_| server(""));
    publish(&a, "q.last", &[], "last").await;
    b.start().await;
    let last = eventually!(SOON, "the last job", queue.get_last_raw_message_by_subject("q.last").await.ok());
    let mut jobs = Vec::new();
    for seq in 1..last.sequence {
        jobs.extend(queue.get_raw_message(seq).await.ok().map(|job| job.payload));
    }
    assert_eq!(jobs, ["denied", "overtaking"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_denied_pull_is_reported_with_the_servers_error() {
    let forbids = r#"publish: { deny: ["$JS.API.CONSUMER.MSG.NEXT.S.>"] }"#;
    let (mut a, mut b) = tokio::join!(cluster("a", server(forbids)), cluster("b", server("")));
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    a.rhio.allow_text("NATS permission denied");
    start(&mut a, &mut b).await;
    publish(&a, "s.open", &[], "first").await;
    let entry = waits_with(&a, "nats-permission", "permission").await;
    assert!(entry.to_string().contains("CONSUMER.MSG.NEXT"), "{entry}");
    finish(a, b).await;
}

#[tokio::test]
async fn a_denied_cleanup_and_a_stale_connection_are_reported() {
    let forbids = server(r#"publish: { deny: ["$JS.API.CONSUMER.DELETE.>"] }"#);
    let impatient = forbids.config("ping_interval: \"1s\"\nping_max: 1");
    let (mut a, mut b) = tokio::join!(cluster("a", impatient), cluster("b", server("")));
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    start(&mut a, &mut b).await;
    a.rhio.wait_for_text("CONSUMER.DELETE", SOON).await;
    publish(&a, "s.x", &[], "first").await;
    wait_for_records(&b, "S", 1).await;

    a.rhio.pause();
    // Long enough for the server to close all its connections as stale.
    tokio::time::sleep(Duration::from_secs(5)).await;
    a.rhio.resume();
    let fragment = "waiting: failed to read the stream: lost the connection to NATS: the server closed the connection with an error: Stale";
    a.rhio.wait_for_text(fragment, SOON).await;
    let entry = a.rhio.get("/api/v1/publications").await.json()[0].clone();
    assert!(entry["last_error"].is_string() && entry["troubles"]["nats-lost"].is_u64(), "{entry}");
    publish(&a, "s.x", &[], "second").await;
    wait_for_records(&b, "S", 2).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_denied_stream_request_is_reported_on_either_side() {
    let forbids =
        |request: &str| server(&format!(r#"publish: {{ deny: ["$JS.API.{request}.S", "$JS.API.{request}.S.>"] }}"#));
    let (a, b) = (cluster("a", forbids("CONSUMER.CREATE")), cluster("b", forbids("STREAM.INFO")));
    let (mut a, mut b) = tokio::join!(a, b);
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    start(&mut a, &mut b).await;
    for (cluster, subject) in [(&a, "$JS.API.CONSUMER.CREATE.S"), (&b, "$JS.API.STREAM.INFO.S")] {
        let entry = waits_with(cluster, "nats-permission", "permission").await;
        assert!(entry.to_string().contains(subject), "{entry}");
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_denial_is_reported_instead_of_a_timeout() {
    let forbids = r#"publish: { deny: ["$RHIO.>"] }"#;
    let (mut a, mut b) = tokio::join!(cluster("a", server("")), cluster("b", server(forbids)));
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    start(&mut a, &mut b).await;
    publish(&a, "s.open", &[], "first").await;
    let entry = waits_with(&b, "nats-permission", "permission").await;
    assert!(entry.to_string().contains("$RHIO."), "{entry}");

    b.rhio.allow_text("NATS authentication failed");
    // A removed user is reported as an authentication failure, not as an outage.
    b.nats.configure(|_| NatsOptions::new().config("authorization { users: [{ user: app, password: app }] }"));
    b.nats.restart().await;
    waits_with(&b, "nats-credentials", "credentials").await;
    let health = eventually!(SOON, "the server's state to say so", {
        let health = b.rhio.get("/health").await.json();
        if health["nats"]["last_error_code"] == "nats-credentials" { Ok(health) } else { Err(health.to_string()) }
    });
    assert_eq!(health["nats"]["state"], "failing", "{health}");
    b.nats.configure(|_| server("").name("allowed"));
    b.nats.restart().await;
    wait_for_records(&b, "S", 1).await;
    finish(a, b).await;
}

#[tokio::test]
async fn the_documented_permissions_suffice_with_an_inbox_prefix() {
    for prefix in ["_INBOX", "_INBOX_rhio"] {
        let server = |name: &str| {
            // The node's key is not known yet, so all subjects of the state stream are allowed.
            let publish = README_PUBLISH.map(|subject| format!("\"{}\"", subject.replace("_INBOX", prefix))).join(", ");
            let listen =
                README_SUBSCRIBE.map(|subject| format!("\"{}\"", subject.replace("_INBOX", prefix))).join(", ");
            server(&format!("publish: {{ allow: [{publish}] }}, subscribe: {{ allow: [{listen}] }}")).name(name)
        };
        let (mut a, mut b) = tokio::join!(cluster("a", server("a")), cluster("b", server("b")));
        link(&mut a, &mut b);
        a.publish("s.>", "S");
        b.subscribe("s.>", "S", &a);
        for cluster in [&mut a, &mut b] {
            cluster.rhio.rewrite_config(|config| config.nats_lines.push_str(&format!("  inbox_prefix: {prefix}\n")));
        }
        start(&mut a, &mut b).await;
        publish(&a, "s.x", &[], "first").await;
        wait_for_records(&b, "S", 1).await;
        b.rhio.restart().await;
        a.rhio.restart().await;
        publish(&a, "s.x", &[], "second").await;
        wait_for_records(&b, "S", 2).await;
        for cluster in [&a, &b] {
            assert!(!cluster.rhio.has_text("ermissions Violation"), "{prefix}: something is forbidden");
        }
        finish(a, b).await;
    }
}

/// What the README lists, for streams called S.
const README_PUBLISH: [&str; 20] = [
    "$JS.API.STREAM.INFO.*",
    "$JS.API.STREAM.CREATE.RHIO",
    "$JS.API.STREAM.UPDATE.RHIO",
    "$JS.API.STREAM.PURGE.RHIO",
    "$JS.API.STREAM.MSG.GET.*",
    "$JS.API.STREAM.MSG.DELETE.S",
    "$JS.API.DIRECT.GET.S",
    "$JS.API.CONSUMER.CREATE.>",
    "$JS.API.CONSUMER.MSG.NEXT.*.*",
    "$JS.API.CONSUMER.INFO.*.*",
    "$JS.API.CONSUMER.DELETE.*.*",
    "$JS.ACK.>",
    "$RHIO.>",
    "s.>",
    "rhio.events.object",
    "rhio.events.blob",
    "_INBOX.>",
    "$SYS.REQ.USER.INFO",
    "rhio.resync",
    "rhio.status",
];
const README_SUBSCRIBE: [&str; 6] = ["_INBOX.>", "rhio.import", "rhio.deletes", "rhio.resync", "rhio.status", "$SRV.>"];

#[tokio::test]
async fn an_account_may_require_max_bytes() {
    let server = || {
        NatsOptions::new().config(
            "no_auth_user: app\naccounts { A { users: [{ user: app, password: app }], \
             jetstream: { max_mem: -1, max_file: -1, max_bytes_required: true } } }",
        )
    };
    let (mut a, mut b) =
        tokio::join!(Cluster::with("a", server(), |rhio| rhio), Cluster::with("b", server(), |rhio| rhio));
    for cluster in [&mut a, &mut b] {
        cluster.create_stream_with("S", &["s.>"], serde_json::json!({"max_bytes": 10_000_000})).await;
        cluster.rhio.rewrite_config(|config| config.nats_lines.push_str("  state: { max_bytes: 64MiB }\n"));
    }
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "first").await;
    wait_for_records(&b, "S", 1).await;
    finish(a, b).await;
}
