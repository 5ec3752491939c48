//! Linking two sites with `rhio invite` and `rhio join`.

use std::process::Output;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use common::admin::api;
use common::peer::{Peer, closed_with};
use common::{SOON, finish, publish, start, texts, wait_for_records, waits_with};
use futures_util::FutureExt;
use rhio_core::subject::Filter;
use rhio_core::wire::{CloseCode, Frame, Interest};
use rhio_net::protocol::token::Token;
use rhio_net::stream;
use serde_json::{Value, json};
use testkit::{Cluster, LogEvent, eventually};

mod defaults;
mod forged;

const NOT_JOINED: &str = "peer-not-joined";
const REFUSALS: [&str; 4] = ["peer_unknown", "peer_join_refused", "peer_rejected_this_node", "peer-refuses-us"];

/// A site without peers, with the streams S and T.
async fn site(name: &str) -> Cluster {
    let mut site = Cluster::new(name).await;
    site.create_stream("S", &["s.>"]).await;
    site.create_stream("T", &["t.>"]).await;
    common::expect_departures(&mut site);
    site.rhio.allow_events([NOT_JOINED, "config_empty"]);
    site
}

fn subscribe(site: &mut Cluster, subject: &str, stream: &str, node: &str) {
    let entry = format!("subscribe:\n  nats_subjects: [{{ subject: '{subject}', stream: {stream}, node: {node} }}]\n");
    site.rhio.rewrite_config(|config| config.extra += &entry);
}

/// `a` publishes `s.>`, and `b` subscribes to it at `berlin`. Both run, and are not linked.
async fn sites() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(site("a"), site("b"));
    a.publish("s.>", "S");
    subscribe(&mut b, "s.>", "S", "berlin");
    start(&mut a, &mut b).await;
    (a, b)
}

async fn invite(site: &Cluster, name: &str, more: &[&str]) -> String {
    let endpoint = site.rhio.endpoint();
    site.rhio.cli_ok(&[&["invite", "--name", name, "--endpoint", &endpoint], more].concat()).await.trim().to_owned()
}

async fn join(site: &Cluster, token: &str, name: &str) -> Output {
    site.rhio.cli(&["join", token, "--name", name]).await
}

async fn link(a: &Cluster, b: &Cluster) {
    b.rhio.cli_ok(&["join", &invite(a, "hamburg", &[]).await, "--name", "berlin"]).await;
}

#[track_caller]
fn refused(output: Output, words: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && said.contains(words), "'{words}' in {}: {said}", output.status);
}

async fn joined(site: &Cluster) -> Vec<String> {
    let peers = site.rhio.get("/api/v1/peers").await.json();
    let joined = peers.as_array().unwrap().iter().filter(|peer| peer["joined"] == true);
    joined.map(|peer| peer["name"].as_str().unwrap().to_owned()).collect()
}

async fn health_is(site: &Cluster, wanted: &str) {
    eventually!(SOON, format!("health {wanted}"), {
        let health = site.rhio.get("/health").await.json();
        if health["status"] == wanted { Ok(()) } else { Err(health.to_string()) }
    });
}

/// The stored roster of a site.
async fn stored(site: &Cluster) -> Option<String> {
    let state = async_nats::jetstream::new(site.client().await).get_stream("RHIO").await.ok()?;
    let message =
        state.get_last_raw_message_by_subject(&format!("$RHIO.{}.peers", site.rhio.public_key())).await.ok()?;
    Some(String::from_utf8_lossy(&message.payload).into_owned())
}

#[tokio::test]
async fn two_sites_link_replicate_both_ways_and_survive_kill_9() {
    let (mut a, mut b) = tokio::join!(site("a"), site("b"));
    a.publish("s.>", "S");
    b.publish("t.>", "T");
    subscribe(&mut b, "s.>", "S", "berlin");
    subscribe(&mut a, "t.>", "T", "hamburg");
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "one").await;
    publish(&b, "t.x", &[], "eins").await;
    assert_eq!(waits_with(&b, NOT_JOINED, "rhio invite").await["author_name"], "berlin");
    health_is(&b, "Degraded").await;

    // With the default addresses.
    let token = a.rhio.cli_ok(&["invite", "--name", "hamburg"]).await.trim().to_owned();
    let left = Duration::from_millis(Token::parse(&token).unwrap().expires) - UNIX_EPOCH.elapsed().unwrap();
    assert!((14 * 60..=15 * 60).contains(&left.as_secs()), "{left:?}");
    a.rhio.kill();
    a.start().await;
    assert!(b.rhio.cli_ok(&["join", &token, "--name", "berlin"]).await.contains(&a.rhio.public_key()));
    tokio::join!(wait_for_records(&b, "S", 1), wait_for_records(&a, "T", 1));
    tokio::join!(health_is(&a, "Running"), health_is(&b, "Running"));
    assert_eq!((joined(&a).await, joined(&b).await), (vec!["hamburg".to_owned()], vec!["berlin".to_owned()]));
    a.rhio.wait_for_event(LogEvent::code("peer_connected").field("peer_name", "hamburg"), SOON).await;

    let marks = (a.rhio.log_mark(), b.rhio.log_mark());
    a.rhio.kill();
    b.rhio.kill();
    publish(&a, "s.x", &[], "two").await;
    publish(&b, "t.x", &[], "zwei").await;
    start(&mut a, &mut b).await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["one", "two"]);
    assert_eq!(texts(&wait_for_records(&a, "T", 2).await), ["eins", "zwei"]);
    let secret = hex::encode(Token::parse(&token).unwrap().secret);
    for (site, mark) in [(&a, marks.0), (&b, marks.1)] {
        let log = std::fs::read_to_string(site.rhio.log_path()).unwrap();
        assert!(!log[mark as usize..].contains(NOT_JOINED), "a stored peer is never reported as missing");
        for text in [log, stored(site).await.unwrap()] {
            assert!(!text.contains(&token) && !text.contains(&secret));
        }
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_joiner_that_only_publishes_redials_and_its_export_replaces_the_join() {
    let (mut a, mut b) = tokio::join!(site("a"), site("b"));
    b.publish("s.>", "S");
    subscribe(&mut a, "s.>", "S", "hamburg");
    start(&mut a, &mut b).await;
    link(&a, &b).await;
    publish(&b, "s.x", &[], "one").await;
    wait_for_records(&a, "S", 1).await;
    assert_eq!(a.rhio.get("/api/v1/peers").await.json()[0]["addresses"], json!([]), "only the joiner can dial");

    a.rhio.kill();
    a.start().await;
    publish(&b, "s.x", &[], "two").await;
    wait_for_records(&a, "S", 2).await;

    let export = b.rhio.cli_ok(&["peers", "export"]).await;
    b.rhio.terminate().await;
    api(&b.client().await, "STREAM.PURGE.RHIO", json!({ "filter": "$RHIO.*.peers" })).await;
    b.rhio.rewrite_config(|config| config.extra += &export);
    b.start().await;
    publish(&b, "s.x", &[], "three").await;
    assert_eq!(texts(&wait_for_records(&a, "S", 3).await), ["one", "two", "three"]);
    refused(b.rhio.cli(&["peers", "remove", "berlin"]).await, "configuration file");
    finish(a, b).await;
}

#[tokio::test]
async fn bad_tokens_and_taken_names_are_refused_and_change_nothing() {
    let (mut a, b) = sites().await;
    a.rhio.allow_events(REFUSALS);
    let short = invite(&a, "late", &["--ttl", "1s"]).await;
    let (revoked, replaced) = (invite(&a, "gone", &[]).await, invite(&a, "hamburg", &[]).await);
    assert!(a.rhio.cli_ok(&["peers", "remove", "gone"]).await.contains("revoked"));
    let token = invite(&a, "hamburg", &[]).await;
    let expires = UNIX_EPOCH + Duration::from_millis(Token::parse(&short).unwrap().expires);
    eventually!(SOON, "the token to expire", SystemTime::now() > expires);

    let altered = |token: &str, change: fn(&mut Token)| {
        let mut token = Token::parse(token).unwrap();
        change(&mut token);
        token.encode().unwrap()
    };
    let invalid = "used, expired, revoked or altered";
    for (token, words) in [
        (short.clone(), "has expired"),
        (revoked, invalid),
        (replaced, invalid),
        (altered(&short, |token| token.expires += 3_600_000), invalid),
        (altered(&token, |token| token.secret[0] ^= 1), invalid),
        (altered(&token, |token| token.network ^= 1), "network_id"),
        (token[..token.len() - 3].to_owned(), "truncated or altered"),
    ] {
        refused(join(&b, &token, "berlin").await, words);
    }
    refused(join(&a, &token, "myself").await, "this node issued the token");
    assert_eq!((joined(&a).await.len(), stored(&b).await), (0, None));

    b.rhio.cli_ok(&["join", &token, "--name", "berlin"]).await;
    refused(join(&b, &token, "berlin").await, "already used");
    refused(a.rhio.cli(&["invite", "--name", "hamburg"]).await, "belongs to another peer");
    let second = invite(&a, "second", &[]).await;
    refused(join(&b, &second, "other").await, "already the peer 'berlin'");
    refused(join(&b, &second, "berlin").await, "by another name");
    refused(a.rhio.cli(&["peers", "remove", "nobody"]).await, "no peer or open invite");
    assert_eq!((joined(&a).await, joined(&b).await), (vec!["hamburg".to_owned()], vec!["berlin".to_owned()]));
    finish(a, b).await;
}

#[tokio::test]
async fn an_invite_is_listed_until_it_is_used() {
    let (a, b) = sites().await;
    let token = invite(&a, "hamburg", &[]).await;
    let listed = a.rhio.cli_ok(&["peers", "list"]).await;
    assert!(listed.contains("Open invites (1)") && listed.contains("hamburg"), "{listed}");
    let status = a.rhio.get("/api/v1/status").await;
    assert!(status.json()["invites"][0]["name"] == "hamburg" && !status.body.contains(&token), "{}", status.body);
    assert!(join(&b, &token, "berlin").await.status.success());
    assert!(!a.rhio.cli_ok(&["peers"]).await.contains("invites"));
}

#[tokio::test]
async fn of_two_concurrent_joins_one_wins() {
    let ((mut a, b), mut c) = tokio::join!(sites(), site("c"));
    a.rhio.allow_events(REFUSALS);
    c.start().await;
    let token = invite(&a, "hamburg", &[]).await;
    let (first, second) = tokio::join!(join(&b, &token, "berlin"), join(&c, &token, "berlin"));
    let (winner, loser, output) = if first.status.success() { (&b, &c, second) } else { (&c, &b, first) };
    refused(output, "used");
    assert_eq!((joined(winner).await.len(), joined(loser).await.len(), joined(&a).await.len()), (1, 0, 1));
    assert!(stored(&a).await.unwrap().contains(&winner.rhio.public_key()));
    c.rhio.finish().await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_join_that_kill_9_interrupts_on_either_side_is_repeated_by_its_joiner_only() {
    let (mut a, mut b, mut c) = tokio::join!(site("a"), site("b"), site("c"));
    a.publish("s.>", "S");
    subscribe(&mut b, "s.>", "S", "berlin");
    a.rhio.allow_events(REFUSALS);
    a.rhio.set_env("RHIO_FAILPOINTS", "join-stored:1");
    b.rhio.set_env("RHIO_FAILPOINTS", "join-accepted:1");
    tokio::join!(start(&mut a, &mut b), c.start());
    publish(&a, "s.x", &[], "one").await;
    let token = invite(&a, "hamburg", &[]).await;

    refused(join(&b, &token, "berlin").await, "repeat the join");
    a.rhio.wait_exit(SOON).await.expect("it dies");
    a.rhio.remove_env("RHIO_FAILPOINTS");
    a.start().await;
    refused(join(&c, &token, "berlin").await, "used");

    // The command waits for a reply that never comes, so this one is sent without waiting.
    let request = json!({ "token": token, "name": "berlin" }).to_string();
    let client = b.client().await;
    client.publish_with_reply("rhio.join", "nobody", request.into()).await.unwrap();
    b.rhio.wait_exit(SOON).await.expect("it dies");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    b.rhio.cli_ok(&["join", &token, "--name", "berlin"]).await;
    assert_eq!(texts(&wait_for_records(&b, "S", 1).await), ["one"]);
    c.rhio.finish().await;
    finish(a, b).await;
}

#[tokio::test]
async fn removal_ends_access_at_once_and_survives_kill_9_until_a_new_invite() {
    let (mut a, mut b) = sites().await;
    a.rhio.allow_events(REFUSALS);
    common::expect_restarts(&mut b);
    b.rhio.allow_events([NOT_JOINED, "not-published-for-us"]);
    b.rhio.allow_events(REFUSALS);
    let token = invite(&a, "hamburg", &[]).await;
    b.rhio.cli_ok(&["join", &token, "--name", "berlin"]).await;
    publish(&a, "s.x", &[], "one").await;
    wait_for_records(&b, "S", 1).await;

    a.rhio.cli_ok(&["peers", "remove", "hamburg"]).await;
    publish(&a, "s.x", &[], "two").await;
    waits_with(&b, "peer-refuses-us", "nodes").await;
    let mark = a.rhio.log_mark();
    a.rhio.kill();
    a.start().await;
    a.rhio.wait_for_event_after(mark, "peer_unknown", SOON).await;
    assert_eq!((b.stream_len("S").await, joined(&a).await.len()), (1, 0));

    b.rhio.cli_ok(&["peers", "remove", "berlin"]).await;
    waits_with(&b, NOT_JOINED, "rhio invite").await;
    refused(join(&b, &token, "berlin").await, "used");
    link(&a, &b).await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["one", "two"]);
    finish(a, b).await;
}

#[tokio::test]
async fn lost_state_is_rewritten_at_run_time_and_degrades_health_after_a_stop() {
    let (a, mut b) = sites().await;
    b.rhio.allow_events(["state_stream_recreated", "peers_restored", "state-failed", "state-damaged"]);
    b.rhio.allow_event(LogEvent::containing("state stream"));
    link(&a, &b).await;
    common::delete_stream(&b, "RHIO").await;
    b.rhio.wait_for_event("peers_restored", SOON).await;
    b.rhio.kill();
    b.start().await;
    publish(&a, "s.x", &[], "one").await;
    wait_for_records(&b, "S", 1).await;

    // A damaged record is reported, and purging it lets the node store its peers again.
    let (client, subject) = (b.client().await, format!("$RHIO.{}.peers", b.rhio.public_key()));
    client.request(subject.clone(), "damaged".into()).await.unwrap();
    b.rhio.wait_for_event("state-damaged", SOON).await;
    health_is(&b, "Degraded").await;
    api(&client, "STREAM.PURGE.RHIO", json!({ "filter": subject })).await;
    eventually!(SOON, "the roster", stored(&b).await.is_some_and(|roster| roster.contains("berlin")));

    b.rhio.kill();
    common::delete_stream(&b, "RHIO").await;
    b.start().await;
    waits_with(&b, NOT_JOINED, "rhio invite").await;
    health_is(&b, "Degraded").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_node_that_shares_the_state_stream_inherits_no_peers() {
    let (a, b) = sites().await;
    link(&a, &b).await;
    let mut sibling = testkit::Rhio::builder("sibling").nats(&b.nats).build();
    sibling.allow_event(NOT_JOINED);
    sibling.rewrite_config(|config| config.extra.clone_from(&b.rhio.config.extra));
    sibling.start().await;
    sibling.wait_for_event(NOT_JOINED, SOON).await;
    assert_eq!(sibling.get("/api/v1/peers").await.json(), json!([]));
    sibling.finish().await;
    finish(a, b).await;
}

#[tokio::test]
async fn unknown_nodes_read_nothing_and_are_bounded_while_an_invite_is_open() {
    let (mut a, b) = sites().await;
    a.rhio.allow_events(REFUSALS);
    publish(&a, "s.x", &[], "secret").await;
    let token = invite(&a, "hamburg", &[]).await;

    let watch = Frame::Watch(Interest::Messages(Filter::parse("s.>").unwrap())).encode();
    let oversized = bytes::Bytes::from_static(&[3, 18, 0xff, 0xff, 0xff, 0xff]);
    for request in [&watch, &oversized] {
        let stranger = Peer::beside(&a).await;
        let connection = stranger.dial(&a).await;
        if let Ok((mut writer, mut reader)) = stream::open(&connection).await {
            let _ = writer.send_bytes(request.clone()).await;
            assert!(!matches!(reader.next().await, Ok(Some(_))));
        }
        assert_eq!(closed_with(&connection).await, CloseCode::Refused);
        assert!(!matches!(connection.accept_uni().now_or_never(), Some(Ok(_))), "no capabilities are sent");
    }

    // Silent connections: 32 are screened until their timeout, and the others are closed at once.
    let stranger = Peer::beside(&a).await;
    let started = Instant::now();
    // One after the other: a dial whose handshake waits for many others opens further connections, which take slots too.
    let mut connections = Vec::new();
    for _ in 0..40 {
        connections.push(stranger.dial(&a).await);
    }
    assert_eq!(a.rhio.get("/api/v1/peers").await.json(), Value::Array(Vec::new()));
    let codes = futures_util::future::join_all(connections.iter().map(closed_with)).await;
    let count = |code| codes.iter().filter(|found| **found == code).count();
    // The two connections above may not have given their slots back yet.
    let screened = count(CloseCode::Refused);
    // A slot is held for the whole timeout. It serves a second connection only if that one's handshake took longer.
    let turns = started.elapsed().div_duration_f64(Duration::from_secs(4)) as usize;
    assert!((30..=32 * turns).contains(&screened), "in {turns} turns: {codes:?}");
    assert_eq!(screened + count(CloseCode::Unavailable), 40, "{codes:?}");

    b.rhio.cli_ok(&["join", &token, "--name", "berlin"]).await;
    wait_for_records(&b, "S", 1).await;
    finish(a, b).await;
}
