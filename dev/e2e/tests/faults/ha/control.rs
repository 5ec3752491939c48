//! Status and commands on any replica.

use std::time::Duration;

use common::ha::{self, FAILOVER, Fault, Site};
use common::{SOON, publish, replicating_pair, wait_for_records};
use futures_util::StreamExt;
use serde_json::{Value, json};
use testkit::{Cluster, Gate, NatsOptions, Node, Rhio, eventually, link};

const TOKEN: &str = "sesame-0123456789";

fn with_token(cluster: &mut Cluster) {
    cluster.rhio.config.extra.push_str(&format!("api: {{ token: {TOKEN} }}\n"));
}

async fn status(replica: &Rhio) -> Value {
    replica.get("/api/v1/status").await.json()
}

/// Waits until a replica is ready and reports a connected peer and an active subscription.
async fn working(replica: &Rhio) -> Value {
    eventually!(FAILOVER, format!("a working node at {}", replica.name()), {
        let status = status(replica).await;
        let works = status["health"]["status"] == "Running" && status["subscriptions"][0]["state"] == "active";
        if works { Ok(status) } else { Err(status["health"].to_string()) }
    })
}

fn codes(health: &Value) -> Vec<&str> {
    health["problems"].as_array().unwrap().iter().map(|problem| problem["code"].as_str().unwrap()).collect()
}

/// The commands that a replica has run, as `verb name`.
fn commands(replica: &Rhio) -> Vec<String> {
    let completed = replica.logs().into_iter().filter(|line| line.code() == "command_completed");
    completed.map(|line| ["command", "name"].map(|key| line.field(key).unwrap().as_str().unwrap()).join(" ")).collect()
}

async fn invite(replica: &Rhio, name: &str) -> (u16, String) {
    let response = replica.request("POST", "/api/v1/invites", Some(TOKEN), &json!({ "name": name }).to_string()).await;
    (response.status, response.body)
}

/// The findings of `rhio check --json` that do not pass, and the detail of the role.
async fn check(replica: &Rhio) -> (Vec<Value>, String) {
    let findings: Vec<Value> = serde_json::from_slice(&replica.cli(&["check", "--json"]).await.stdout).unwrap();
    let role = findings.iter().find(|finding| finding["check"] == "ha").unwrap()["detail"].to_string();
    (findings.into_iter().filter(|finding| finding["result"] == "fail").collect(), role)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_serves_the_leaders_api_and_its_own_metrics() {
    const MAX_PAYLOAD: usize = 70 * 1024;
    let small = NatsOptions::new().max_payload(MAX_PAYLOAD);
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::with("b", small, |rhio| rhio));
    tokio::join!(a.create_stream("S", &["s.>"]), b.create_stream("S", &["s.>"]));
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    with_token(&mut b);
    // These make the status larger than `max_payload`.
    let key = |seed| p2panda_core::SigningKey::from_bytes(&[seed; 32]).verifying_key().to_string();
    b.rhio.config.nodes.extend((0..200).map(|seed| Node { public_key: key(seed), endpoints: Vec::new() }));
    let mut b = ha::site(b, 2, &mut a).await;
    tokio::join!(a.start(), b.start());
    let (leader, standby) = (&b.replicas[b.leader().await], &b.replicas[b.standby().await]);
    publish(&a, "s.x", &[], "1").await;
    wait_for_records(&b, "S", 1).await;

    let (own, forwarded) = (working(leader).await, working(standby).await);
    assert!(forwarded.to_string().len() > MAX_PAYLOAD);
    assert_eq!((&own["role"], &forwarded["role"]), (&json!("active"), &json!("standby")));
    assert_eq!((&forwarded["ha"]["leader"], &forwarded["ha"]["term"]), (&own["ha"]["replica"], &own["ha"]["term"]));
    assert_eq!((&forwarded["started"], forwarded["peers"].as_array().unwrap().len()), (&own["started"], 201));
    let plain = status(&a.rhio).await;
    assert_eq!((&plain["role"], &plain["ha"]), (&json!("active"), &Value::Null));
    for path in ["/api/v1/peers/count", "/api/v1/blobs?limit=0", "/api/v1/nothing", "/api/v1/invites"] {
        let (expected, got) = (leader.get(path).await, standby.get(path).await);
        assert_eq!((got.status, &got.body), (expected.status, &expected.body), "{path}");
        assert_eq!(got.header("content-type"), Some("application/json"), "{path}");
    }

    let (of_leader, of_standby) = (leader.get("/metrics").await.body, standby.get("/metrics").await.body);
    for line in ["rhio_ha_leader 1", "rhio_ha_takeovers_total 1", "rhio_peers_connected 1"] {
        assert!(of_leader.lines().any(|other| other == line), "{line}");
    }
    for line in ["rhio_ha_leader 0", "rhio_ready 1", "rhio_nats_connected 1"] {
        assert!(of_standby.lines().any(|other| other == line), "{line}: {of_standby}");
    }
    assert!(["rhio_peer", "rhio_subscription", "rhio_transfer"].iter().all(|name| !of_standby.contains(name)));

    for (replica, role) in [(leader, "active ("), (standby, "standby (")] {
        assert!(replica.cli_ok(&["status"]).await.contains(&format!("role     {role}")));
        let (failed, detail) = check(replica).await;
        assert!(failed.is_empty() && detail.contains(role), "{failed:?} {detail}");
    }
    assert_eq!(status(&a.rhio).await["peers"][0]["connects"], plain["peers"][0]["connects"]);

    // Another client of the account records the forwarded commands, and sends them again, intact and truncated.
    let client = b.client().await;
    let mut requests = client.subscribe("_INBOX.rhio-api.*").await.unwrap();
    let mut replies = client.subscribe("_INBOX.rhio-api-reply.*").await.unwrap();
    // A round trip, after which the server has the subscriptions.
    client.request("$JS.API.INFO", "".into()).await.unwrap();
    let pause = "/api/v1/subscriptions/S/pause";
    for token in [None, Some("wrong")] {
        assert_eq!(standby.request("POST", pause, token, "").await.status, 401);
    }
    assert_eq!(standby.request("POST", "/api/v1/invites", Some(TOKEN), &"x".repeat(70_000)).await.status, 413);
    assert_eq!(standby.request("POST", pause, Some(TOKEN), "").await.status, 200);
    let (code, body) = invite(standby, "guest").await;
    assert!(code == 200 && body.contains("rhio1_"), "{body}");
    standby.cli_ok(&["resume", "S"]).await;
    let mut seen = Vec::new();
    for subscription in [&mut requests, &mut replies] {
        subscription.drain().await.unwrap();
        seen.extend(subscription.collect::<Vec<_>>().await);
    }
    assert!(seen.len() >= 10, "{}", seen.len());
    for message in &seen {
        let text = String::from_utf8_lossy(&message.payload);
        assert!([TOKEN, "rhio1_", "/api/v1"].iter().all(|secret| !text.contains(secret)));
        client.publish(message.subject.clone(), message.payload.clone()).await.unwrap();
        client.publish(message.subject.clone(), message.payload.slice(..20)).await.unwrap();
    }
    // The reply follows the server's delivery of the messages above.
    client.request("$JS.API.INFO", "".into()).await.unwrap();
    assert_eq!(standby.request("DELETE", "/api/v1/peers/guest", Some(TOKEN), "").await.status, 200);
    eventually!(SOON, "the last command's log line", commands(leader).len() >= 4);
    assert_eq!(commands(leader), ["pause S", "invite guest", "resume S", "remove-peer guest"]);

    // The leader's problems show on the standby.
    a.rhio.finish().await;
    eventually!(SOON, "the leader's problem", {
        let health = standby.get("/health").await.json();
        let shows = health["ready"] == true && codes(&health).iter().any(|code| code.starts_with("peer-"));
        if shows { Ok(()) } else { Err(health.to_string()) }
    });
    b.finish().await;
}

/// A standby finds a process without a lease by this request.
#[tokio::test]
async fn a_process_responds_over_nats_as_soon_as_it_runs() {
    let mut site = Cluster::new("a").await;
    site.rhio.allow_event("config_empty");
    let gate = Gate::to(site.nats.port()).await;
    gate.delay_replies(Duration::from_millis(100));
    site.rhio.config.nats_endpoint = format!("127.0.0.1:{}", gate.port());
    let client = site.client().await;
    site.start().await;
    let reply = client.request("rhio.status", "".into()).await.unwrap();
    let status: Value = serde_json::from_slice(&reply.payload).unwrap();
    assert_eq!(status["public_key"], site.rhio.public_key().to_string());
    site.rhio.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_runs_on_the_current_leader_or_not_at_all() {
    let (mut a, mut b) = replicating_pair().await;
    with_token(&mut b);
    let mut b = ha::site(b, 2, &mut a).await;

    // While a process without a lease runs, there is no leader.
    tokio::join!(a.start(), b.cluster.start());
    for replica in &mut b.replicas {
        replica.start().await;
        eventually!(SOON, "a ready standby", replica.get("/readyz").await.status == 200);
    }
    let standby = &b.replicas[0];
    let (own, peers, (code, body), (failed, _), listed) = tokio::join!(
        status(standby),
        standby.get("/api/v1/peers"),
        invite(standby, "early"),
        check(standby),
        standby.cli(&["peers"])
    );
    assert_eq!((&own["role"], &own["ha"]["leader"]), (&json!("standby"), &Value::Null));
    assert_eq!((&own["health"]["ready"], codes(&own["health"])), (&json!(true), vec!["no-leader"]));
    assert!(peers.status == 503 && code == 503 && body.contains("has not run"), "{body}");
    assert!(failed.len() == 1 && failed[0]["check"] == "ha", "{failed:?}");
    assert!(!listed.status.success() && String::from_utf8_lossy(&listed.stderr).contains("no leader"));
    b.cluster.rhio.terminate().await;

    // Requests that arrive during a handover wait for the next leader.
    let (old, new) = (b.leader().await, b.standby().await);
    working(&b.replicas[new]).await;
    b.replicas[old].inject(Fault::Terminate).await;
    let next = &b.replicas[new];
    let ((code, body), _, shown) = tokio::join!(
        invite(next, "http"),
        next.cli_ok(&["invite", "--name", "cli"]),
        next.cli_ok(&["status", "--nats"])
    );
    assert!(code == 200 && shown.contains("active ("), "{body} {shown}");

    // Requests that queue up at a frozen leader do not run when it wakes.
    b.replicas[old].recover().await;
    working(&b.replicas[old]).await;
    let (frozen, standby) = (new, old);
    b.replicas[frozen].inject(Fault::Freeze).await;
    let client = b.client().await;
    client.publish(format!("rhio.node.{}.invite", b.rhio.public_key()), "queued".into()).await.unwrap();
    let (code, body) = invite(&b.replicas[standby], "forwarded").await;
    assert_eq!(b.leader().await, standby);
    b.replicas[frozen].recover().await;
    let last = working(&b.replicas[frozen]).await;
    assert_eq!(last["role"], "standby");
    assert!(!b.replicas[frozen].get("/metrics").await.body.contains("rhio_subscription"));

    // On a slow machine, the standby may have taken over in time.
    assert!(code == 200 || (code == 503 && body.contains("has not run")), "{code} {body}");
    let expected = ["invite cli", "invite http"].into_iter().chain((code == 200).then_some("invite forwarded"));
    assert_eq!(all_commands(&b), sorted(expected.map(str::to_owned).collect()));
    b.finish().await;
    a.rhio.finish().await;
}

fn all_commands(site: &Site) -> Vec<String> {
    sorted(site.replicas.iter().flat_map(|replica| commands(replica)).collect())
}

fn sorted(mut commands: Vec<String>) -> Vec<String> {
    commands.sort();
    commands
}

#[tokio::test]
async fn check_warns_of_a_lease_on_one_server_of_a_cluster() {
    let (mut three, mut single) =
        tokio::join!(Cluster::of_three("a", NatsOptions::new(), |rhio| rhio), Cluster::new("b"));
    for (cluster, outcome) in [(&mut three, "warn"), (&mut single, "ok")] {
        cluster.rhio.set_env("RHIO_HA__ENABLED", "true");
        cluster.rhio.set_env("RHIO_NATS__STATE__REPLICAS", "1");
        cluster.rhio.rewrite_config(|_| {});
        let findings: Vec<Value> = serde_json::from_str(&cluster.rhio.cli_ok(&["check", "--json"]).await).unwrap();
        let state = findings.iter().find(|finding| finding["check"] == "state_stream").unwrap();
        assert_eq!(state["result"], outcome, "{state}");
    }
}
