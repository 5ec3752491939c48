//! Apps with core subscriptions, and proxies, beside rhio.

use std::net::Ipv4Addr;
use std::time::Duration;

use async_nats::{Client, Message, Subscriber};
use common::{
    SOON, expect_elections, expect_nats_outage, finish, publish, replicating_pair, start, wait_for_records, waits_with,
};
use futures_util::StreamExt;
use serde_json::{Value, json};
use testkit::checker::Witness;
use testkit::{Cluster, NatsOptions, eventually, link};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// What apps reply. None of it is the destination's ack.
const REPLIES: [&str; 5] = [
    "",
    "ok",
    r#"{"error":{"code":400,"description":"bad request"}}"#,
    r#"{"stream":"AUDIT","seq":1}"#,
    r#"{"stream":"S","domain":"elsewhere","seq":1}"#,
];
/// Ends what a listener receives. No stream captures it.
const END: &str = "end";

async fn connect(a: &mut Cluster, b: &mut Cluster, destination: Value) {
    a.create_stream("S", &["s.>"]).await;
    b.create_stream_with("S", &["s.>"], destination).await;
    link(a, b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", a);
}

/// Waits until `b` has what `a` has, and checks that no sequence number was used for anything else.
async fn each_arrives_once(a: &Cluster, b: &Cluster) {
    let count = a.stream_len("S").await;
    eventually!(2 * SOON, format!("{count} messages"), b.try_len("S").await.is_some_and(|len| len >= count));
    a.check("S", "s.>", b, "S").await.until_clean(SOON).await.assert_clean();
    assert_eq!(common::stream(b, "S").await.cached_info().state.last_sequence, count);
}

/// A core subscription to the replicated subjects.
struct Listener {
    client: Client,
    messages: futures_util::stream::Select<Subscriber, Subscriber>,
}

impl Listener {
    async fn at(cluster: &Cluster) -> Self {
        let client = cluster.client().await;
        let (messages, end) = (client.subscribe("s.>").await.unwrap(), client.subscribe(END).await.unwrap());
        client.request("$JS.API.INFO", "".into()).await.expect("the server has read the subscriptions");
        Self { client, messages: futures_util::stream::select(messages, end) }
    }

    /// Checks that it has received nothing but replicated messages, and at least `count` of them.
    async fn saw_only_records(mut self, count: u64) {
        self.client.publish(END, "".into()).await.unwrap();
        let mut seen: Vec<Message> = Vec::new();
        let mut has_ended = false;
        loop {
            // Once the end has arrived, the rest is buffered.
            let wait = if has_ended { Duration::from_millis(100) } else { SOON };
            match tokio::time::timeout(wait, self.messages.next()).await {
                Ok(Some(message)) if message.subject.as_str() == END => has_ended = true,
                Ok(Some(message)) => seen.push(message),
                _ => break,
            }
        }
        let is_record = |message: &&Message| message.headers.as_ref().is_some_and(|h| h.get("X-Rhio-Source").is_some());
        let others: Vec<_> = seen.iter().filter(|message| !is_record(message)).collect();
        assert!(has_ended && others.is_empty(), "{others:?}");
        assert!(seen.len() as u64 >= count, "{} of {count}", seen.len());
    }
}

/// Aborts `b` with records that are stored and not committed, and starts it again.
async fn crash(b: &mut Cluster) {
    b.rhio.set_env("RHIO_FAILPOINTS", "records-acknowledged:1");
    b.rhio.spawn().expect("the subscriber starts");
    b.rhio.wait_exit(SOON).await.expect("it dies");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    b.rhio.wait_for_event("uncommitted_messages_found", SOON).await;
}

#[tokio::test]
async fn replies_of_a_core_subscriber_are_not_taken_for_acks() {
    // Pipelined writes, and bursts.
    for settings in [json!({}), json!({"deny_delete": true})] {
        let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
        connect(&mut a, &mut b, settings).await;
        let app = b.client().await;
        let mut requests = app.subscribe("s.>").await.unwrap();
        app.request("$JS.API.INFO", "".into()).await.expect("the server has read the subscription");
        let replying = tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                let Some(inbox) = request.reply else { continue };
                for reply in REPLIES {
                    app.publish(inbox.clone(), reply.into()).await.unwrap();
                }
            }
        });
        a.publisher(&["s.a", "s.b"]).await.publish(1000).await;
        // Its ack needs a brief reply subject.
        b.rhio.allow_text("maximum control line exceeded");
        publish(&a, &format!("s.{}", "x".repeat(4030)), &[], "long").await;
        start(&mut a, &mut b).await;
        each_arrives_once(&a, &b).await;
        common::wait_for_commits(&b, 1001).await;
        let status = b.rhio.get("/api/v1/status").await.json();
        assert!(!status["subscriptions"][0]["troubles"].to_string().contains("stream-"), "{status}");
        replying.abort();
        finish(a, b).await;
    }
}

/// Subscribes to `>`, and replies with this header block to every request, up to the second one to the JetStream API.
async fn reply_to_everything(server: &str, block: &[u8]) -> std::io::Result<()> {
    let mut app = BufReader::new(TcpStream::connect(server).await?);
    app.write_all(b"CONNECT {\"headers\":true,\"echo\":false,\"verbose\":false}\r\nSUB > 1\r\n").await?;
    let mut replies = 0;
    loop {
        let mut line = String::new();
        assert!(app.read_line(&mut line).await? > 0, "the server closed the connection");
        let (request, len) = match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["MSG", subject, _, inbox, len] | ["HMSG", subject, _, inbox, _, len] => (Some((subject, inbox)), len),
            ["MSG" | "HMSG", .., len] => (None, len),
            ["PONG"] => return Ok(()),
            _ => continue,
        };
        app.read_exact(&mut vec![0; len.parse::<usize>().unwrap() + 2]).await?;
        let Some((subject, inbox)) = request else { continue };
        let head = format!("HPUB {inbox} {0} {0}\r\n", block.len());
        app.write_all(&[head.as_bytes(), block, b"\r\n"].concat()).await?;
        replies += usize::from(subject.starts_with("$JS.API."));
        if replies == 2 {
            app.write_all(b"PING\r\n").await?;
        }
    }
}

#[tokio::test]
async fn replies_with_malformed_headers_do_not_end_the_process() {
    let (mut a, mut b) = replicating_pair().await;
    expect_nats_outage(&mut a);
    expect_nats_outage(&mut b);
    start(&mut a, &mut b).await;
    let servers = [a.nats.address(), b.nats.address()];
    for block in [&b"NATS/1.0\r\nA: x\ry\r\n\r\n"[..], b"NATS/1.0 9\r\n\xff\r\n\r\n"] {
        let replying = servers.iter().map(|server| reply_to_everything(server, block));
        let replied = tokio::time::timeout(SOON, futures_util::future::try_join_all(replying)).await;
        assert!(a.rhio.is_running() && b.rhio.is_running());
        replied.expect("rhio keeps sending requests").unwrap();
    }
    a.publisher(&["s.a"]).await.publish(10).await;
    each_arrives_once(&a, &b).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_core_subscriber_receives_no_probe_after_a_crash() {
    let (mut a, mut b) = replicating_pair().await;
    expect_nats_outage(&mut a);
    let listener = Listener::at(&b).await;
    a.publisher(&["s.a", "s.b"]).await.publish(2000).await;
    a.start().await;
    crash(&mut b).await;
    each_arrives_once(&a, &b).await;
    listener.saw_only_records(2000).await;
    finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_core_subscriber_receives_no_probe_from_a_replicated_stream() {
    replicated(json!({"num_replicas": 3})).await;
}

/// As the stream of a KV bucket does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_core_subscriber_receives_no_probe_from_a_replicated_stream_that_denies_deletes() {
    replicated(json!({"num_replicas": 3, "deny_delete": true})).await;
}

/// A crash, a leader that can't commit what it has proposed, and changes of leader.
async fn replicated(settings: Value) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::of_three("b", NatsOptions::new(), |rhio| rhio));
    connect(&mut a, &mut b, settings).await;
    let address = b.nats.address();
    b.rhio.rewrite_config(|config| config.nats_endpoint = address);
    expect_elections(&mut a);
    expect_elections(&mut b);
    // An election takes up to 9 s, and more than one may be due.
    common::expect_stalls(&mut b);
    let client = b.client().await;
    eventually!(2 * SOON, "rhio's server to lead", {
        let is_leader = b.leader(&client, "S").await == Some(0);
        if !is_leader {
            b.step_down(&client, "S").await;
        }
        is_leader
    });
    let (listener, witness) = (Listener::at(&b).await, Witness::of(&client, "S"));
    let running = a.publisher(&["s.a", "s.b"]).await.run(300);
    a.start().await;
    crash(&mut b).await;
    for round in 0..3 {
        let sent = running.sent();
        eventually!(2 * SOON, "replication to catch up", b.try_len("S").await.is_some_and(|len| len > sent));
        if round > 0 {
            b.step_down(&client, "S").await;
            continue;
        }
        (1..3).for_each(|follower| b.server(follower).pause());
        // The length of the fault: several times what rhio waits for an ack before it probes.
        tokio::time::sleep(Duration::from_millis(1500)).await;
        (1..3).for_each(|follower| b.server(follower).resume());
    }
    running.stop().await;
    each_arrives_once(&a, &b).await;
    let count = a.stream_len("S").await;
    assert_eq!(witness.until(count as usize, SOON).await.len() as u64, count);
    listener.saw_only_records(count).await;
    finish(a, b).await;
}

/// A proxy to a NATS server that adds a token to the ack subjects of stream S. Returns its address.
async fn garbling_proxy(server: String) -> String {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut from_client, mut to_client) = client.into_split();
            let (from_server, mut to_server) = TcpStream::connect(&server).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
            tokio::spawn(async move {
                let (mut from_server, mut line) = (BufReader::new(from_server), Vec::new());
                while from_server.read_until(b'\n', &mut line).await? > 0 {
                    if line.starts_with(b"MSG s.") {
                        line = String::from_utf8_lossy(&line).replace(" $JS.ACK.S.", " $JS.ACK.v9.S.").into_bytes();
                    }
                    to_client.write_all(&std::mem::take(&mut line)).await?;
                }
                std::io::Result::Ok(())
            });
        }
    });
    address
}

#[tokio::test]
async fn a_delivery_that_cannot_be_parsed_is_reported_and_not_skipped() {
    let (mut a, mut b) = replicating_pair().await;
    let (direct, proxy) = (a.nats.address(), garbling_proxy(a.nats.address()).await);
    a.rhio.rewrite_config(|config| config.nats_endpoint = proxy);
    expect_nats_outage(&mut a);
    expect_nats_outage(&mut b);
    let client = a.client().await;
    client.request("s.a", "first".into()).await.expect("it is stored");
    start(&mut a, &mut b).await;
    let entry = waits_with(&a, "stream-failed", "").await;
    assert!(entry.to_string().contains("$JS.ACK.v9.S."), "{entry}");

    a.rhio.rewrite_config(|config| config.nats_endpoint = direct);
    a.rhio.restart().await;
    assert_eq!(common::texts(&wait_for_records(&b, "S", 1).await), ["first"]);
    finish(a, b).await;
}
