//! A primary and its standby, and a comparison of their streams that does not involve rhio.

use std::ops::Range;
use std::time::Duration;

use async_nats::{Client, jetstream};
use common::admin::api;
use common::{SOON, entries};
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, eventually};

/// The server's code for "no message found".
const NO_MESSAGE: u64 = 10037;
pub const HOUR_NANOS: u64 = 3_600_000_000_000;

/// `b` mirrors all streams of `a`. Neither runs yet.
pub async fn sites() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), standby(NatsOptions::new()));
    pair(&mut a, &mut b);
    (a, b)
}

pub async fn standby(nats: NatsOptions) -> Cluster {
    leaf_site("b", nats).await
}

/// A site that can have mirrors.
pub async fn leaf_site(name: &str, nats: NatsOptions) -> Cluster {
    let mut site = Cluster::with(name, nats.leaf_listener(), |rhio| rhio).await;
    use_leaf_ports(&mut site);
    site
}

/// Each site mirrors what is active at the other.
pub fn both_ways(a: &mut Cluster, b: &mut Cluster) {
    let configure = |site: &mut Cluster, peer: &Cluster| {
        let published = json!({"match": "*", "mirror": true, "consumers": ["*"]});
        let mut subscribed = json!({"name": "all", "node": peer.rhio.name()});
        subscribed.as_object_mut().unwrap().extend(published.as_object().unwrap().clone());
        let sections = json!({"publish": {"streams": [published]}, "subscribe": {"streams": [subscribed]}});
        entries::configure(site, &[peer], &sections);
    };
    configure(a, b);
    configure(b, a);
}

pub fn leaf_address(site: &mut Cluster, server: usize) -> String {
    site.server(server).leaf_url().replace("nats-leaf://", "")
}

pub fn use_leaf_ports(site: &mut Cluster) {
    let addresses: Vec<_> = (0..site.servers()).map(|server| leaf_address(site, server)).collect();
    set_leaf_endpoint(site, &addresses.join(","));
}

pub fn set_leaf_endpoint(site: &mut Cluster, endpoint: &str) {
    site.rhio.rewrite_config(|config| {
        let others = config.nats_lines.lines().filter(|line| !line.contains("leaf_endpoint"));
        let lines: Vec<_> = others.map(str::to_owned).chain([format!("  leaf_endpoint: '{endpoint}'\n")]).collect();
        config.nats_lines = lines.join("\n");
    });
}

pub fn pair(a: &mut Cluster, b: &mut Cluster) {
    let publication = json!({"match": "*", "mirror": true, "consumers": ["*"]});
    entries::configure(a, &[b], &json!({"publish": {"streams": [publication]}}));
    subscribe(b, a, true);
}

pub fn subscribe(site: &mut Cluster, author: &Cluster, mirror: bool) {
    let entry = json!({"name": "all", "node": author.rhio.name(), "match": "*", "mirror": mirror, "consumers": ["*"]});
    entries::configure(site, &[author], &json!({"subscribe": {"streams": [entry]}}));
}

/// Publishes each number as a message, and waits until all are stored.
pub async fn send(client: &Client, subject: &str, numbers: Range<u64>) {
    let mut context = jetstream::new(client.clone());
    context.set_timeout(SOON);
    for window in numbers.collect::<Vec<_>>().chunks(1000) {
        let mut acks = Vec::new();
        for number in window {
            acks.push(context.publish(subject.to_owned(), number.to_string().into()).await.unwrap());
        }
        for ack in acks {
            ack.await.unwrap();
        }
    }
}

/// Publishes a message with this `Nats-Msg-Id`.
pub async fn is_duplicate(client: &Client, subject: &str, id: &str) -> bool {
    let mut context = jetstream::new(client.clone());
    context.set_timeout(SOON);
    let mut headers = async_nats::HeaderMap::new();
    headers.insert("Nats-Msg-Id", id);
    context.publish_with_headers(subject.to_owned(), headers, "".into()).await.unwrap().await.unwrap().duplicate
}

pub async fn delete(client: &Client, stream: &str, seq: u64) {
    api(client, &format!("STREAM.MSG.DELETE.{stream}"), json!({"seq": seq, "no_erase": true})).await;
}

/// Acknowledges the next jobs of a pull consumer, except those for which `is_left` holds.
pub async fn work(client: &Client, stream: &str, consumer: &str, count: usize, is_left: impl Fn(u64) -> bool) {
    let stream = jetstream::new(client.clone()).get_stream(stream).await.unwrap();
    let consumer: jetstream::consumer::PullConsumer = stream.get_consumer(consumer).await.unwrap();
    let mut jobs = consumer.batch().max_messages(count).expires(SOON).messages().await.unwrap();
    while let Some(job) = futures_util::StreamExt::next(&mut jobs).await {
        let job = job.unwrap();
        if !is_left(job.info().unwrap().stream_sequence) {
            job.double_ack().await.unwrap();
        }
    }
}

pub async fn add_consumer(client: &Client, stream: &str, name: &str) {
    let config = json!({"durable_name": name, "ack_policy": "explicit", "ack_wait": HOUR_NANOS});
    api(client, &format!("CONSUMER.CREATE.{stream}.{name}"), json!({"stream_name": stream, "config": config})).await;
}

async fn ask(client: &Client, what: String, body: String) -> Result<Value, String> {
    let request = client.request(format!("$JS.API.STREAM.{what}"), body.into());
    let reply = tokio::time::timeout(Duration::from_secs(5), request).await.map_err(|error| error.to_string())?;
    Ok(serde_json::from_slice(&reply.map_err(|error| error.to_string())?.payload).unwrap())
}

/// A stream's description. Fails if it is missing or has no leader.
pub async fn describe(client: &Client, stream: &str) -> Result<Value, String> {
    let info = ask(client, format!("INFO.{stream}"), String::new()).await?;
    if info["error"].is_null() { Ok(info) } else { Err(info.to_string()) }
}

/// Each message as the server returns it: sequence, timestamp, subject, header lines and payload.
pub async fn stored(client: &Client, stream: &str) -> Result<Vec<Value>, String> {
    let mut messages = Vec::new();
    let mut next = 1;
    loop {
        let request = json!({"seq": next, "next_by_subj": ">"}).to_string();
        let mut reply = ask(client, format!("MSG.GET.{stream}"), request).await?;
        match reply["message"]["seq"].as_u64() {
            Some(seq) => next = seq + 1,
            None if reply["error"]["err_code"] == NO_MESSAGE => return Ok(messages),
            None => return Err(reply.to_string()),
        }
        messages.push(comparable(reply["message"].take()));
    }
}

/// NATS removes the headers of a compare-and-set from every mirror, and rhio the identity of a site's upstream stream.
fn comparable(mut message: Value) -> Value {
    let block = message.as_object_mut().unwrap().remove("hdrs").unwrap_or_else(|| "".into());
    let block = data_encoding::BASE64.decode(block.as_str().unwrap().as_bytes()).unwrap();
    let lines = str::from_utf8(&block).unwrap().lines().skip(1);
    let portable = |line: &str| {
        let words = if line.starts_with("Nats-Stream-Source: ") { 6 } else { usize::MAX };
        line.split(' ').take(words).collect::<Vec<_>>().join(" ")
    };
    message["hdrs"] =
        lines.filter(|line| !line.is_empty() && !line.starts_with("Nats-Expected-")).map(portable).collect();
    message
}

async fn compare(source: &Client, mirror: &Client, stream: &str) -> Result<Vec<Value>, String> {
    let end = |info: Value| ["messages", "last_seq"].map(|key| info["state"][key].clone());
    let ends = [end(describe(source, stream).await?), end(describe(mirror, stream).await?)];
    if ends[0] != ends[1] {
        return Err(format!("the counts and last sequences are {ends:?}"));
    }
    let (expected, found) = tokio::try_join!(stored(source, stream), stored(mirror, stream))?;
    match (0..expected.len().max(found.len())).find(|index| expected.get(*index) != found.get(*index)) {
        Some(index) => Err(format!("the source has {:?}, the mirror {:?}", expected.get(index), found.get(index))),
        None => Ok(found),
    }
}

pub async fn identical_within(deadline: Duration, source: &Client, mirror: &Client, stream: &str) -> Vec<Value> {
    eventually!(deadline, format!("{stream} to be identical"), compare(source, mirror, stream).await)
}

/// Waits until both sites have the same messages and the same last sequence, and returns the messages.
pub async fn identical(a: &Cluster, b: &Cluster, stream: &str) -> Vec<Value> {
    identical_within(SOON, &a.client().await, &b.client().await, stream).await
}

pub async fn health_is(site: &Cluster, wanted: &str) {
    eventually!(SOON, format!("{} to be {wanted}", site.rhio.name()), {
        let health = site.rhio.get("/health").await.json();
        if health["status"] == wanted { Ok(()) } else { Err(health["problems"].to_string()) }
    });
}

pub async fn has_problem(site: &Cluster, text: &str) {
    eventually!(SOON, format!("the problem '{text}'"), {
        let problems = site.rhio.get("/health").await.json()["problems"].to_string();
        if problems.contains(text) { Ok(()) } else { Err(problems) }
    });
}

/// The names of the streams that keep a replaced stream's messages.
pub async fn kept_streams(site: &Cluster) -> Vec<String> {
    let names = api(&site.client().await, "STREAM.NAMES", json!({})).await;
    let names = names["streams"].as_array().into_iter().flatten().filter_map(Value::as_str);
    names.filter(|name| name.starts_with("RHIO_KEPT_")).map(str::to_owned).collect()
}

pub async fn role_is(site: &Cluster, role: &str) -> Value {
    eventually!(SOON, format!("{} to be {role}", site.rhio.name()), {
        let found = site.rhio.get("/api/v1/status").await.json()["site"].take();
        if found["role"] == role && found["ready"] != false { Ok(found) } else { Err(found.to_string()) }
    })
}

pub async fn refusal(site: &Cluster, arguments: &[&str], reason: &str) {
    let output = site.rhio.cli(arguments).await;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.code() == Some(1) && text.contains(reason), "rhio {arguments:?}: {text}");
}
