//! Status and commands on patterns, and `rhio peers show`.

use std::time::{Duration, Instant};

use async_nats::jetstream::{self, consumer::PullConsumer, consumer::pull};
use common::{SOON, finish, publish, start, wait_for_records};
use futures_util::StreamExt;
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, eventually, until_drained};

mod all_or_nothing;
mod coverage;
mod inventory;
mod local_writes;

const TOKEN: &str = "api: { token: sesame-0123456789 }\n";
const CONSUMERS: &str = "consumers: ['*']";
/// Enough for folded status, summarized replies, and more than one batch of a move.
const MANY: usize = 36;
const SLOW: Duration = Duration::from_secs(240);

/// Two stopped sites with the same entries, and the streams `S0`, `S1`, … of two messages each at the first.
async fn sites(streams: usize, options: &str, nats: NatsOptions) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::with("b", nats, |rhio| rhio));
    testkit::link(&mut a, &mut b);
    let keys = [b.rhio.public_key(), a.rhio.public_key()];
    for (site, key) in [&mut a, &mut b].into_iter().zip(keys) {
        let yaml = format!(
            "{TOKEN}publish: {{ streams: [{{ match: '*', {options} }}] }}\n\
             subscribe: {{ streams: [{{ name: all, public_key: '{key}', match: '*', {options} }}] }}"
        );
        site.rhio.rewrite_config(|config| config.extra = yaml);
        common::expect_restarts(site);
    }
    let context = context(&a).await;
    for index in 0..streams {
        add_stream(&context, index).await;
    }
    (a, b)
}

async fn context(site: &Cluster) -> jetstream::Context {
    let mut context = jetstream::new(site.client().await);
    context.set_timeout(SOON);
    context
}

async fn add_stream(context: &jetstream::Context, index: usize) {
    let subject = format!("s{index}");
    let config =
        jetstream::stream::Config { name: format!("S{index}"), subjects: vec![subject.clone()], ..Default::default() };
    context.create_stream(config).await.unwrap();
    for payload in ["1", "2"] {
        context.publish(subject.clone(), payload.into()).await.unwrap().await.unwrap();
    }
}

async fn add_app(context: &jetstream::Context, index: usize) {
    let config = pull::Config { durable_name: Some("app".into()), ..Default::default() };
    context.create_consumer_on_stream(config, format!("S{index}")).await.unwrap();
}

async fn wait_for_state(site: &Cluster, state: &str, count: usize) {
    let what = format!("{count} {state} at {}", site.rhio.name());
    until_drained(if count > MANY { SLOW } else { SOON }, &what, async || {
        // Paces the polls, because a large status is costly.
        tokio::time::sleep(Duration::from_millis(3 * count as u64)).await;
        let status = site.rhio.get("/api/v1/status").await.json();
        let found = status["subscriptions"].as_array().unwrap().iter().filter(|entry| entry["state"] == state).count();
        (count.abs_diff(found), status["health"]["problems"].to_string())
    })
    .await;
}

/// Runs a command, whose output must be short. Returns its exit code and output.
async fn run(site: &Cluster, command: &str) -> (Option<i32>, String) {
    let started = Instant::now();
    let output = site.rhio.cli(&command.split(' ').collect::<Vec<_>>()).await;
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let lines: Vec<_> = text.lines().filter(|line| !line.starts_with("progress")).collect();
    let text = lines.join("\n");
    println!("{}$ rhio {command}  # {:.1?}\n{text}", site.rhio.name(), started.elapsed());
    assert!(lines.len() < 120, "rhio {command} printed {} lines", lines.len());
    (output.status.code(), text)
}

async fn expect(site: &Cluster, command: &str, code: i32, part: &str) {
    let (found, text) = run(site, command).await;
    assert!(found == Some(code) && text.contains(part), "rhio {command}: {found:?} without '{part}': {text}");
}

async fn expect_soon(site: &Cluster, command: &str, code: i32, part: &str) {
    eventually!(SOON, format!("'{part}' from rhio {command}"), {
        let (found, text) = run(site, command).await;
        if found == Some(code) && text.contains(part) { Ok(()) } else { Err(text) }
    });
}

/// Every third stream has a consumer.
fn with_consumer(streams: usize) -> impl Iterator<Item = usize> {
    (0..streams).step_by(3)
}

/// Takes each consumer's next message, which must have this payload.
async fn consume(site: &Cluster, streams: usize, payload: &str) {
    let context = context(site).await;
    for index in with_consumer(streams) {
        let consumer: PullConsumer = context.get_consumer_from_stream("app", format!("S{index}")).await.unwrap();
        let mut batch = consumer.batch().max_messages(1).expires(SOON).messages().await.unwrap();
        let message = batch.next().await.expect("a message").unwrap();
        assert_eq!(message.payload, payload, "S{index} at {}", site.rhio.name());
        message.double_ack().await.unwrap();
    }
}

/// A running primary whose consumers have taken one message, and its ready standby.
async fn failover_sites(streams: usize) -> (Cluster, Cluster) {
    let (mut a, mut b) = sites(streams, CONSUMERS, NatsOptions::new()).await;
    let context = context(&a).await;
    for index in with_consumer(streams) {
        add_app(&context, index).await;
    }
    consume(&a, streams, "1").await;
    start(&mut a, &mut b).await;
    wait_for_state(&b, "active", streams).await;
    wait_for_state(&a, "active", streams).await;
    expect_soon(&b, "promote all --dry-run", 0, "would promote").await;
    (a, b)
}

async fn move_and_back(a: &Cluster, b: &Cluster, streams: usize) {
    let consumers = with_consumer(streams).count();
    let total = |verb| format!("{streams} of {streams} subscriptions: {verb} {consumers} consumers");
    expect(a, "demote --all", 0, &total("demoted")).await;
    expect(b, "promote --all", 0, &total("promoted")).await;
    expect(b, "promote --all", 0, &total("promoted")).await;
    expect(b, "promote --all --dry-run", 1, "nothing to promote").await;
    expect(b, "promote --all --dry-run", 1, "would promote 0 consumers").await;
    consume(b, streams, "2").await;
    for index in 0..streams {
        publish(b, &format!("s{index}"), &[], "3").await;
    }
    expect(b, "demote all", 0, &total("demoted")).await;
    expect(a, "promote all", 0, &total("promoted")).await;
    for index in 0..streams {
        let name = format!("S{index}");
        assert_eq!((a.stream_len(&name).await, b.stream_len(&name).await), (3, 3), "{name}");
    }
    consume(a, streams, "3").await;
}

#[tokio::test]
async fn a_whole_site_moves_and_moves_back() {
    let (a, b) = failover_sites(MANY).await;
    expect(&a, "promote --all", 1, "nothing to promote").await;
    expect(&b, "promote all:S1", 1, "nothing to promote").await;
    expect(&a, "demote all --consumer typo", 1, "nothing to demote").await;
    move_and_back(&a, &b, MANY).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_planned_move_needs_the_streams_without_consumers_and_no_refusal() {
    let (mut a, mut b) = failover_sites(2).await;
    expect(&b, "pause all:S1", 0, "is paused").await;
    publish(&a, "s1", &[], "3").await;
    expect(&b, "promote --all --dry-run", 1, "'all:S1' is paused and lacks messages").await;
    expect(&b, "resume all", 0, "is resumed").await;
    wait_for_records(&b, "S1", 3).await;

    for site in [&mut a, &mut b] {
        site.rhio.allow_event("pattern-refused");
    }
    a.create_stream("RESERVED", &["rhio.reserved"]).await;
    expect_soon(&b, "status", 0, "refused 'RESERVED'").await;
    expect(&a, "demote --all", 0, "demoted 1 consumer").await;
    for command in ["verify all", "promote all --dry-run", "promote --all"] {
        expect(&b, command, 1, "error: pattern 'all': refused 'RESERVED'").await;
    }
    expect(&b, "verify all:S1", 0, "all:S1: equal").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_forced_promotion_moves_a_site_whose_primary_is_frozen() {
    let (mut a, b) = failover_sites(MANY).await;
    a.rhio.pause();
    let (code, text) = run(&b, "promote --all --force").await;
    assert!(code == Some(0) && text.contains("promoted 12 consumers") && text.contains("may be incomplete"), "{text}");
    consume(&b, MANY, "2").await;
    a.rhio.kill();
    b.rhio.finish().await;
}

#[tokio::test]
async fn a_forced_promotion_reaches_the_copies_of_lost_streams() {
    let (mut a, mut b) = failover_sites(1).await;
    a.rhio.terminate().await;
    jetstream::new(a.client().await).delete_stream("S0").await.unwrap();
    a.rhio.rewrite_config(|config| config.extra = format!("publish: {{ streams: [{{ match: '*', {CONSUMERS} }}] }}"));
    a.start().await;
    expect_soon(&b, "status", 0, "gone 'S0'").await;
    b.rhio.restart().await;
    expect_soon(&b, "verify all", 1, "pattern 'all' matches nothing").await;
    expect(&b, "promote --all", 1, "no standby for 'S0'").await;
    expect(&b, "promote --all --force", 0, "promoted 1 consumer").await;
    consume(&b, 1, "2").await;
    expect(&b, "demote all:S0", 0, "demoted 1 consumer").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_paused_pattern_pauses_later_matches_across_restarts() {
    let (mut a, mut b) = sites(1, "", NatsOptions::new()).await;
    start(&mut a, &mut b).await;
    wait_for_state(&b, "active", 1).await;
    wait_for_records(&b, "S0", 2).await;
    expect(&b, "pause all", 0, "pattern 'all' is paused").await;
    publish(&a, "s0", &[], "3").await;
    b.rhio.kill();
    add_stream(&context(&a).await, 1).await;
    add_stream(&context(&a).await, 2).await;
    b.start().await;
    wait_for_state(&b, "paused", 3).await;

    expect(&b, "resume all:S1", 0, "is resumed").await;
    b.rhio.restart().await;
    wait_for_state(&b, "active", 1).await;
    wait_for_records(&b, "S1", 2).await;
    assert_eq!(b.stream_len("S0").await, 2);
    let later = jetstream::new(b.client().await).get_stream("S2").await;
    assert_eq!(later.map_or(0, |stream| stream.cached_info().state.messages), 0);

    expect(&b, "pause all", 0, "is paused").await;
    wait_for_state(&b, "paused", 3).await;
    expect(&b, "resume all", 0, "is resumed").await;
    wait_for_state(&b, "active", 3).await;
    wait_for_records(&b, "S0", 3).await;
    wait_for_records(&b, "S2", 2).await;
    finish(a, b).await;
}

/// The status must exceed the site's `max_payload`.
async fn operate(b: &Cluster, streams: usize) {
    expect(b, "verify all", 0, &format!("{streams} of {streams} subscriptions are equal")).await;
    expect(b, "pause all:S7", 0, "is paused").await;
    expect(b, "status", 0, "all:S7").await;
    assert!(b.rhio.cli_ok(&["status", "--all", "--nats"]).await.matches("all:S").count() >= streams);
    let reply = b.client().await.request("rhio.status", "".into()).await.unwrap();
    let status: Value = serde_json::from_slice(&reply.payload).unwrap();
    assert_eq!((&status["is_truncated"], &status["subscriptions"][0]["pattern"]), (&json!(true), &json!("all")));
    let gauge =
        format!(r#"rhio_pattern_matches{{pattern="all",section="subscribe.streams",state="matched"}} {streams}"#);
    assert!(b.rhio.get("/metrics").await.body.contains(&gauge));
    assert_eq!(b.rhio.get("/api/v1/history").await.status, 200);

    let others = format!("(and {} more)", streams - 1);
    expect(b, "pause all", 0, &others).await;
    expect(b, "resume all", 0, &others).await;
    wait_for_state(b, "active", streams).await;
    let stream = jetstream::new(b.client().await).get_stream("S7").await.unwrap();
    stream.delete_message(2).await.unwrap();
    expect(b, "verify all", 1, "all:S7: different").await;
    expect(b, "resync all", 0, "subscription").await;
    eventually!(SLOW, "the restored message", b.stream_len("S7").await == 2);
}

#[tokio::test]
async fn a_large_pattern_has_a_short_status_and_short_replies() {
    let (mut a, mut b) = sites(MANY, "", NatsOptions::new().max_payload(48 * 1024)).await;
    start(&mut a, &mut b).await;
    wait_for_state(&b, "active", MANY).await;
    operate(&b, MANY).await;
    a.rhio.finish().await;
    wait_for_state(&b, "waiting", MANY).await;
    let health = b.rhio.get("/health").await.json();
    assert!((1..=3).contains(&health["problems"].as_array().unwrap().len()), "{health}");
    expect(&b, "status", 0, "36 waiting").await;
    expect(&b, "verify all", 1, "pattern 'all' is not current").await;
    b.rhio.finish().await;
}

#[tokio::test]
async fn join_shows_a_working_subscribe_section_and_commands_take_the_name_in_status() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    a.create_stream("ENERGY", &["energy.>"]).await;
    a.publish("energy.>", "ENERGY");
    publish(&a, "energy.x", &[], "1").await;
    b.rhio.rewrite_config(|config| config.extra = TOKEN.to_owned());
    b.rhio.allow_event("config_empty");
    common::expect_departures(&mut b);
    start(&mut a, &mut b).await;
    let token = a.rhio.cli_ok(&["invite", "--name", "hub", "--endpoint", &a.rhio.endpoint()]).await;
    let joined = b.rhio.cli_ok(&["join", &token, "--name", "edge-1"]).await;
    let (_, shown) = joined.split_once('\n').expect("a listing");
    assert!(shown.contains("energy.> (stream ENERGY)"), "{shown}");
    expect(&b, "peers show edge-1 --nats", 0, shown).await;
    expect(&b, &format!("peers show edge-1 --url {}", b.rhio.http_url()), 0, shown).await;
    expect(&b, "peers show typo", 1, "unknown node").await;
    expect(&a, "peers show hub", 0, "publishes nothing").await;

    let listing: Value = serde_json::from_str(&b.rhio.cli_ok(&["peers", "show", "edge-1", "--json"]).await).unwrap();
    let fleet = "    - { node: 'edge-*', subject: 'energy.>', local_subject: '{node}.energy.>', stream: FLEET }";
    b.create_stream("FLEET", &["edge-1.>"]).await;
    b.rhio.rewrite_config(|config| config.extra = format!("{}{fleet}", listing["subscribe"].as_str().unwrap()));
    b.rhio.reload();
    wait_for_state(&b, "active", 2).await;
    wait_for_records(&b, "ENERGY", 1).await;
    expect_soon(&b, "status", 0, "as edge-1.energy.>").await;
    expect(&b, "verify energy.>", 0, "energy.>: equal").await;
    expect(&b, "pause energy.>", 0, "is paused").await;
    wait_for_state(&b, "paused", 1).await;
    expect(&b, "pause edge-*", 0, "is paused").await;
    wait_for_state(&b, "paused", 2).await;
    finish(a, b).await;
}

mod release {
    use super::*;

    #[tokio::test]
    #[ignore = "slow: make test-release"]
    async fn commands_cover_a_thousand_streams() {
        let streams = 1000;
        let (mut a, mut b) = failover_sites(streams).await;
        // A thousand sessions share the CPUs, so one can wait 20 s for its turn.
        [&mut a, &mut b].into_iter().for_each(common::expect_stalls);
        operate(&b, streams).await;
        move_and_back(&a, &b, streams).await;
        a.rhio.pause();
        expect(&b, "promote --all --force", 0, &format!("{streams} of {streams} subscriptions")).await;
        expect(&b, "status", 0, "promoted").await;
        a.rhio.kill();
        b.rhio.finish().await;
    }
}
