//! Commands over NATS, HTTP and the CLI, and who may give them.

use std::io::{Read, Write};
use std::process::Stdio;

use common::buckets::ask;
use common::{SOON, expect_departures, finish, pair, publish, replicating_pair, start, wait_for_records};
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, eventually, link};

use crate::operate::cli::{command, err, out, rhio};

const TOKEN: &str = "sesame-0123456789";

fn with_token(cluster: &mut Cluster) {
    cluster.rhio.config.extra.push_str(&format!("api: {{ token: {TOKEN} }}\n"));
}

async fn subscription(cluster: &Cluster) -> Value {
    cluster.rhio.get("/api/v1/subscriptions").await.json()[0].clone()
}

async fn wait_for_state(cluster: &Cluster, state: &str) -> Value {
    eventually!(SOON, format!("the state {state}"), {
        let entry = subscription(cluster).await;
        if entry["state"] == state { Ok(entry) } else { Err(entry.to_string()) }
    })
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// Every operation of the OpenAPI document that is not a GET or HEAD, with `S` for the name.
async fn command_routes(cluster: &Cluster) -> Vec<(String, String)> {
    let document = cluster.rhio.get("/api/v1/openapi.json").await.json();
    assert_eq!(document["components"]["securitySchemes"]["bearer"]["scheme"], "bearer");
    let mut routes = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        let is_command = |(method, _): &(&String, &Value)| !["get", "head", "parameters"].contains(&method.as_str());
        for (method, operation) in methods.as_object().unwrap().iter().filter(is_command) {
            assert_eq!(operation["security"], json!([{ "bearer": [] }]), "{path}");
            routes.push((method.to_uppercase(), path.replace("{name}", "S")));
        }
    }
    assert!(routes.len() >= 7, "{routes:?}");
    routes
}

#[tokio::test]
async fn http_commands_need_the_token_and_survive_a_kill() {
    let (mut a, mut b) = replicating_pair().await;
    with_token(&mut b);
    start(&mut a, &mut b).await;
    let id = wait_for_state(&b, "active").await["id"].as_str().unwrap().to_owned();
    for (method, path) in command_routes(&b).await {
        for token in [None, Some("wrong"), Some(&TOKEN[..8])] {
            // An invalid body shows that the token is checked first.
            for body in [r#"{"name": "x"}"#, "{"] {
                let answer = b.rhio.request(&method, &path, token, body).await;
                assert_eq!(answer.status, 401, "{method} {path}: {}", answer.body);
                assert!(answer.header("www-authenticate").is_some_and(|value| value.starts_with("Bearer")));
            }
        }
        let disabled = a.rhio.request(&method, &path, Some(TOKEN), "").await;
        assert!(disabled.status == 401 && disabled.body.contains("disabled"), "{method} {path}: {}", disabled.body);
    }
    assert!(!b.rhio.has_event("command_completed") && !a.rhio.has_event("command_completed"));
    assert_eq!(subscription(&b).await["state"], "active");
    for (cluster, enabled) in [(&a, false), (&b, true)] {
        assert_eq!(cluster.rhio.get("/api/v1/status").await.json()["commands_enabled"], enabled);
    }

    let large = format!(r#"{{"name": "{}"}}"#, "x".repeat(70_000));
    for (method, path, body, status) in [
        ("POST", "/api/v1/subscriptions/nothing/pause", "", 404),
        ("POST", "/api/v1/subscriptions/%FF/pause", "", 400),
        ("DELETE", "/api/v1/peers/count", "", 404),
        ("POST", "/api/v1/peers", r#"{"token": "x", "name": "y"}"#, 400),
        ("POST", "/api/v1/invites", "{", 400),
        ("POST", "/api/v1/invites", &large, 413),
        ("GET", "/api/v1/subscriptions/S/pause", "", 405),
    ] {
        let answer = b.rhio.request(method, path, Some(TOKEN), body).await;
        assert!(
            answer.status == status && answer.json()["error"].is_string(),
            "{path}: {} {}",
            answer.status,
            answer.body
        );
    }

    let encoded: String = id.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let paused = b.rhio.request("POST", &format!("/api/v1/subscriptions/{encoded}/pause"), Some(TOKEN), "").await;
    assert!(paused.status == 200 && paused.json()["message"].as_str().unwrap().contains("paused"), "{}", paused.body);
    b.rhio.kill();
    b.start().await;
    publish(&a, "s.x", &[], "1").await;
    eventually!(SOON, "the lag", subscription(&b).await["lag"]["messages"] == 1);
    let entry = subscription(&b).await;
    assert_eq!((&entry["state"], &entry["percent_complete"]), (&json!("paused"), &json!(0.0)), "{entry}");
    assert_eq!((&entry["seconds_remaining"], b.stream_len("S").await), (&Value::Null, 0));
    eventually!(SOON, "a healthy node", b.rhio.get("/health").await.json()["status"] == "Running");
    let metrics = b.rhio.get("/metrics").await.body;
    assert!(metrics.lines().any(|line| line.starts_with("rhio_subscription_paused{") && line.ends_with(" 1")));
    let shown = b.rhio.cli_ok(&["status"]).await;
    assert!(shown.contains("paused  1 message"), "{shown}");

    // From a machine that has the token but no configuration.
    let elsewhere = tempfile::tempdir().unwrap();
    let resume = |token| {
        let mut command = command(elsewhere.path(), &["resume", &id, "--url", &b.rhio.http_url(), "--json"]);
        command.env("RHIO_API__TOKEN", token).output().unwrap()
    };
    let refused = resume("sesame-wrong");
    assert_eq!((refused.status.code(), parsed(&out(&refused))), (Some(1), json!({ "error": "invalid API token" })));
    assert!(parsed(&out(&resume(TOKEN)))["message"].as_str().unwrap().contains("resumed"));
    wait_for_records(&b, "S", 1).await;
    eventually!(SOON, "100 percent", subscription(&b).await["percent_complete"] == 100.0);
    assert!(!b.rhio.has_text("sesame"));
    finish(a, b).await;
}

#[tokio::test]
async fn a_command_completes_after_its_client_has_disconnected() {
    let (mut a, mut b) = replicating_pair().await;
    with_token(&mut b);
    common::expect_nats_outage(&mut b);
    start(&mut a, &mut b).await;
    wait_for_state(&b, "active").await;
    // The frozen server keeps the command from storing the pause before the client is gone.
    b.nats.pause();
    let mut socket = std::net::TcpStream::connect(("127.0.0.1", b.rhio.config.http_bind_port)).unwrap();
    write!(socket, "POST /api/v1/subscriptions/S/pause HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n\r\n")
        .unwrap();
    socket.set_read_timeout(Some(std::time::Duration::from_millis(700))).unwrap();
    assert!(socket.read(&mut [0]).is_err(), "it replied without NATS");
    socket.shutdown(std::net::Shutdown::Write).unwrap();
    socket.set_read_timeout(Some(SOON)).unwrap();
    assert_eq!(socket.read(&mut [0]).unwrap(), 0, "the server drops the request");
    b.nats.resume();
    b.rhio.wait_for_event("command_completed", SOON).await;
    wait_for_state(&b, "paused").await;
    finish(a, b).await;
}

#[tokio::test]
async fn two_sites_link_by_name_with_the_cli_alone() {
    let (mut a, mut b) = pair().await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.config.nodes.clear();
        cluster.rhio.allow_events(["peer-not-joined", "config_warning"]);
        expect_departures(cluster);
    }
    a.publish("s.>", "S");
    b.rhio.config.extra =
        "name: hamburg\nsubscribe: { nats_subjects: [{ name: meters, node: berlin, subject: 's.>', stream: S }] }\n"
            .into();
    start(&mut a, &mut b).await;
    let entry = wait_for_state(&b, "waiting").await;
    assert_eq!([&entry["label"], &entry["author"], &entry["author_name"]], ["meters", "", "berlin"]);

    let token = a.rhio.cli_ok(&["invite", "--name", "hamburg", "--ttl", "5m", "--endpoint", &a.rhio.endpoint()]).await;
    assert!(token.starts_with("rhio1_") && !token.contains(char::is_whitespace), "{token}");
    let (secret, cut) = (&token[20..60], &token[..token.len() - 4]);
    for wrong in
        [&["join", cut, "--name", "berlin"][..], &["join", "berlin", "--name", &token], &["pause", &token], &[&token]]
    {
        let output = b.rhio.cli(&[wrong, &["--json"]].concat()).await;
        assert!(!output.status.success() && parsed(&out(&output))["error"].is_string(), "{output:?}");
        assert!(!out(&output).contains(secret) && !err(&output).contains(secret), "{output:?}");
    }
    let config = b.rhio.config_path();
    let mut join =
        command(b.rhio.folder(), &["-c", config.to_str().unwrap(), "connect", "-", "--name", "berlin", "--json"]);
    let mut join = join.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    writeln!(join.stdin.take().unwrap(), "{token}").unwrap();
    let joined = parsed(&out(&join.wait_with_output().unwrap()));
    assert_eq!((&joined["name"], &joined["public_key"]), (&json!("berlin"), &json!(a.rhio.public_key())), "{joined}");

    a.rhio.kill();
    b.rhio.kill();
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "1").await;
    wait_for_records(&b, "S", 1).await;
    let shown = out(&b.rhio.cli(&["status"]).await);
    assert!(shown.contains("name     hamburg") && shown.contains("meters  berlin"), "{shown}");
    assert!(!shown.contains(&a.rhio.public_key()[..10]), "{shown}");
    assert_eq!(a.rhio.get("/api/v1/publications").await.json()[0]["readers"][0]["name"], "hamburg");
    let metrics = b.rhio.get("/metrics").await.body;
    assert!(metrics.contains(r#"peer_name="berlin""#) && metrics.contains(r#"label="meters""#), "{metrics}");
    let listed = b.rhio.cli_ok(&["peers"]).await;
    assert!(listed.contains("berlin") && listed.contains(&format!("{} (joined)", a.rhio.public_key())), "{listed}");
    assert_eq!(parsed(&a.rhio.cli_ok(&["peers", "--nats", "--json"]).await)[0]["name"], "hamburg");

    let exported = b.rhio.cli_ok(&["peers", "export"]).await;
    let expected = format!(
        "nodes:\n  - name: \"berlin\"\n    public_key: \"{}\"\n    endpoints: [\"{}\"]",
        a.rhio.public_key(),
        a.rhio.endpoint()
    );
    assert_eq!(exported, expected);
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("config.yaml"), exported).unwrap();
    let checked = rhio(folder.path(), &["check", "--offline"]);
    assert!(checked.status.success(), "{checked:?}");

    let inherited = b.rhio.cli(&["peers", "inherit", &a.rhio.public_key()]).await;
    assert!(err(&inherited).contains("no joined peers under key"), "{inherited:?}");
    a.rhio.allow_event("peer_rejected_this_node");
    b.rhio.cli_ok(&["peers", "remove", "berlin"]).await;
    assert_eq!(b.rhio.cli_ok(&["peers", "export"]).await, "nodes: []");
    assert!(!a.rhio.has_text(secret) && !b.rhio.has_text(secret));
    a.rhio.kill();
    b.rhio.kill();
}

#[tokio::test]
async fn the_cli_reaches_its_own_node_on_a_shared_nats() {
    let (mut a, mut b) = pair().await;
    b.rhio.config.nats_endpoint = a.nats.address();
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_event("config_empty");
        expect_departures(cluster);
    }
    a.start().await;
    b.start().await;
    // An invite is revoked only by the node that made it.
    for round in 0..4 {
        let name = format!("guest{round}");
        b.rhio.cli_ok(&["invite", "--name", &name]).await;
        assert_eq!(a.rhio.cli(&["peers", "remove", &name]).await.status.code(), Some(1));
        b.rhio.cli_ok(&["peers", "remove", &name]).await;
    }
    // Without the key file, the node is identified by its configuration.
    b.rhio.cli_ok(&["-k", "missing.txt", "invite", "--name", "guest"]).await;
    assert!(!a.rhio.has_event("command_completed"));

    b.rhio.kill();
    for line in [&["invite", "--name", "x"][..], &["resync", "S"], &["peers"], &["-k", "missing.txt", "pause", "S"]] {
        let output = b.rhio.cli(line).await;
        assert!(output.status.code() == Some(1) && !err(&output).contains("no running subscription"), "{output:?}");
    }
    assert!(!a.rhio.has_event("command_completed"));
    a.rhio.finish().await;
}

#[tokio::test]
async fn applications_give_commands_over_nats_but_peers_do_not() {
    let (mut a, mut b) = replicating_pair().await;
    start(&mut a, &mut b).await;
    wait_for_state(&b, "active").await;
    assert!(ask(&b, "rhio.pause", "S").await.unwrap().ends_with("is paused"));
    assert!(ask(&b, "rhio.invite", "guest").await.unwrap().starts_with("rhio1_"));
    assert!(ask(&b, "rhio.remove-peer", "guest").await.is_ok());
    assert_eq!(ask(&b, "rhio.join", "{}").await.unwrap_err().0, 400);

    let own = |last: &str| format!("rhio.node.{}.{last}", b.rhio.public_key());
    let (client, mut headers) = (b.client().await, async_nats::HeaderMap::new());
    headers.insert("X-Rhio-PublicKey", a.rhio.public_key().as_str());
    client.publish_with_headers(own("invite"), headers, "replicated".into()).await.unwrap();
    client.flush().await.unwrap();
    // This later request stores its invite after the first one would have.
    assert_eq!(parsed(&ask(&b, &own("invite"), r#"{"name": "local", "ttl": "1h"}"#).await.unwrap())["name"], "local");
    assert_eq!(ask(&b, &own("remove-peer"), "replicated").await.unwrap_err().0, 404);

    assert_eq!(ask(&b, &own("import"), "/x").await.unwrap_err().0, 404);
    assert_eq!(parsed(&ask(&b, &own("status"), "").await.unwrap())["subscriptions"][0]["state"], "paused");
    assert!(parsed(&ask(&b, &own("resume"), "S").await.unwrap())["message"].is_string());
    wait_for_state(&b, "active").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_user_without_the_command_subjects_replicates_and_reports_them() {
    let server = NatsOptions::new().config(
        r#"no_auth_user: app
        authorization { users: [{ user: app, password: app }, { user: rhio, password: rhio, permissions: {
          publish: { allow: ["$JS.>", "$RHIO.>", "$SYS.REQ.USER.INFO", "_INBOX.>", "s.>", "rhio.resync", "rhio.status"] }
          subscribe: { allow: ["_INBOX.>", "rhio.import", "rhio.deletes", "rhio.resync", "rhio.status", "$SRV.>"] } } }] }"#,
    );
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::with("b", server, |rhio| rhio));
    b.rhio.config.nats_lines.push_str("  credentials: { username: rhio, password: rhio }\n");
    for cluster in [&a, &b] {
        cluster.create_stream("S", &["s.>"]).await;
    }
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "1").await;
    wait_for_records(&b, "S", 1).await;
    b.rhio.wait_for_event("nats_commands_denied", SOON).await;
    let shown = out(&b.rhio.cli(&["status", "--nats"]).await);
    assert!(shown.contains("unavailable over NATS") && shown.contains("rhio.pause"), "{shown}");
    assert!(b.rhio.cli_ok(&["resync", "S"]).await.contains("subscription"));
    let refused = b.rhio.cli(&["pause", "S"]).await;
    assert!(err(&refused).contains(&format!("rhio.node.{}.*", b.rhio.public_key())), "{refused:?}");

    // With a token, HTTP takes over.
    with_token(&mut b);
    b.rhio.kill();
    b.start().await;
    wait_for_state(&b, "active").await;
    assert_eq!(b.rhio.cli(&["pause", "S", "--nats"]).await.status.code(), Some(1));
    b.rhio.cli_ok(&["pause", "S"]).await;
    assert_eq!(subscription(&b).await["state"], "paused");
    eventually!(SOON, "a healthy node", b.rhio.get("/health").await.json()["status"] == "Running");
    assert!(!b.rhio.has_text("ermissions Violation"));
    finish(a, b).await;
}
