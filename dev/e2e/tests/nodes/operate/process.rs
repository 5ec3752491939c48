//! The daemon and the relay with a blocked standard error, idle clients, and signals during startup.

use std::fs;
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use common::buckets::{content, put};
use common::{SOON, expect_departures, publish, replicating_pair, texts, wait_for_records};
use rustix::fs::{CWD, Mode, OFlags, mkfifoat};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use serde_json::Value;
use testkit::gateway::Gateway;
use testkit::{Cluster, PortLease, Rhio, eventually, find_rhio};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::operate::relay::Relay;

/// Well below the timeouts that close idle connections.
const PROMPTLY: Duration = Duration::from_secs(5);
/// More than a listener keeps open.
const IDLE_CONNECTIONS: usize = 2100;

/// Starts a node's process with its standard error in a pipe.
fn spawn(rhio: &Rhio, arguments: &[&str]) -> Child {
    let mut command = Command::new(find_rhio().unwrap());
    command.arg("--config").arg(rhio.config_path()).args(arguments).current_dir(rhio.folder()).env_clear();
    command.env("AWS_EC2_METADATA_DISABLED", "true").env("RHIO_BIND_ADDRESS", "127.0.0.1");
    command.env("RHIO_HTTP_BIND_ADDRESS", "127.0.0.1");
    command.stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap()
}

/// A relay that has not started.
fn relay(port: &PortLease) -> Rhio {
    let mut rhio = Rhio::builder("relay").build();
    let text = format!(
        "log_format: json\nhttp_bind_port: {}\nrelay: {{bind_port: {}, urls: ['https://relay.example']}}\n",
        rhio.port(),
        port.port()
    );
    rhio.write_config_text(&text);
    rhio
}

fn send(child: &Child, signal: Signal) {
    kill_process(Pid::from_raw(child.id().unwrap().cast_signed()).unwrap(), signal).unwrap();
}

async fn assert_stops(mut child: Child, signal: Signal) {
    send(&child, signal);
    let status = timeout(Duration::from_secs(10), child.wait()).await.expect("the process exits").unwrap();
    assert_eq!(status.code(), Some(0), "{status} after {signal:?}");
}

async fn wait_until_live(rhio: &Rhio) {
    eventually!(SOON, "/livez", rhio.try_get("/livez").await.is_some());
}

/// Sends raw bytes, and returns the response.
async fn exchange(port: u16, request: &str) -> String {
    let exchange = async {
        let mut socket = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).await.unwrap();
        response
    };
    timeout(PROMPTLY, exchange).await.unwrap_or_else(|_| panic!("no response to {request:?} on port {port}"))
}

async fn status_of(port: u16, path: &str) -> String {
    let response = exchange(port, &format!("GET {path} HTTP/1.0\r\n\r\n")).await;
    response.split(' ').nth(1).unwrap_or_default().to_owned()
}

/// Makes the process log until it drops lines. A reload logs the new `log_level`, so twenty long ones fill the queue.
async fn overflow_log(rhio: &Rhio, child: &Child) {
    wait_until_live(rhio).await;
    let config = fs::read_to_string(rhio.config_path()).unwrap();
    let config: Vec<_> = config.lines().filter(|line| !line.starts_with("log_level:")).collect();
    let next = rhio.folder().join("next.yaml");
    let mut target = "x".repeat(60_000);
    eventually!(SOON, "dropped lines", {
        target.push('x');
        fs::write(&next, format!("{}\nlog_level: rhio=DEBUG,{target}=off\n", config.join("\n"))).unwrap();
        fs::rename(&next, rhio.config_path()).unwrap();
        send(child, Signal::HUP);
        // The HTTP server logs an invalid request.
        exchange(rhio.port(), "not HTTP\r\n\r\n").await;
        let metrics = rhio.get("/metrics").await.body;
        metrics.lines().find_map(|line| line.strip_prefix("rhio_log_lines_dropped_total ")).is_some_and(|n| n != "0")
    });
    assert_eq!(status_of(rhio.port(), "/livez").await, "200");
}

#[tokio::test]
async fn the_daemon_replicates_and_stops_while_its_log_is_not_read() {
    let (mut a, b) = replicating_pair().await;
    expect_departures(&mut a);
    a.start().await;
    let child = spawn(&b.rhio, &[]);
    overflow_log(&b.rhio, &child).await;
    publish(&a, "s.x", &[], "one").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 1).await), ["one"]);
    assert_stops(child, Signal::TERM).await;
}

#[tokio::test]
async fn the_relay_reports_dropped_lines_once_its_log_is_read_again() {
    let port = PortLease::take();
    let rhio = relay(&port);
    let mut child = spawn(&rhio, &["relay"]);
    overflow_log(&rhio, &child).await;
    assert_eq!(status_of(port.port(), "/ping").await, "200");

    let mut log = BufReader::new(child.stderr.take().unwrap()).lines();
    let mut read_until = async |code: &str| loop {
        let line = timeout(SOON, log.next_line()).await.unwrap().unwrap().expect(code);
        let event: Value = serde_json::from_str(&line).expect("a whole line");
        if event["code"] == code {
            break event;
        }
    };
    assert!(read_until("log_lines_dropped").await["lines"].as_u64() > Some(0));
    // The queue is flushed at exit.
    assert_stops(child, Signal::TERM).await;
    read_until("stopped").await;
}

async fn idle_connections(port: u16, sent: &str) -> Vec<TcpStream> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let mut connections = Vec::new();
    for _ in 0..IDLE_CONNECTIONS {
        let mut connection = timeout(PROMPTLY, TcpStream::connect(("127.0.0.1", port))).await.unwrap().unwrap();
        connection.write_all(sent.as_bytes()).await.unwrap();
        connections.push(connection);
    }
    connections
}

#[tokio::test]
async fn idle_connections_delay_no_probe_and_interrupt_no_download() {
    let mut a = Cluster::with_folder("a").await;
    a.create_bucket("data").await;
    a.publish_bucket("data");
    // More than socket buffers take, so that the response stays in flight.
    let object = content(1, 16 << 20);
    put(&a, "data", "large", object.clone()).await;
    let gateway = Gateway::configure(&mut a, &[("lake", "self/data")]);
    a.start().await;

    // Without a request, with half a header, and kept alive after a response.
    for sent in ["", "GET /li", "GET /livez HTTP/1.1\r\nHost: rhio\r\n\r\n"] {
        let _idle = idle_connections(a.rhio.port(), sent).await;
        assert_eq!(status_of(a.rhio.port(), "/livez").await, "200");
    }

    rhio_tls::install_provider();
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let url = gateway.presign_get("lake", "large");
    let download = eventually!(SOON, "the object", client.get(&url).send().await.unwrap().error_for_status());
    let _idle = idle_connections(gateway.port, "").await;
    assert_eq!(status_of(gateway.port, "/").await, "403");
    assert!(download.bytes().await.unwrap() == object);
    a.rhio.finish().await;
}

#[tokio::test]
async fn idle_connections_delay_no_probe_of_the_relay() {
    let relay = Relay::start(&[&p2panda_core::SigningKey::generate()], String::new()).await;
    for (port, path) in [(relay.rhio.port(), "/livez"), (relay.port.port(), "/ping")] {
        let _idle = idle_connections(port, "").await;
        assert_eq!(status_of(port, path).await, "200");
    }
    relay.rhio.finish().await;
}

/// Starts a process that blocks while it reads its configuration. The returned function lets it continue.
async fn spawn_blocked(rhio: &Rhio, arguments: &[&str]) -> (Child, impl FnOnce()) {
    let path = rhio.config_path();
    let saved = path.with_extension("saved");
    fs::rename(&path, &saved).unwrap();
    mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR).unwrap();
    let child = spawn(rhio, arguments);
    // Opening a FIFO for writing succeeds only once it has a reader.
    let open = || rustix::fs::open(&path, OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty());
    let mut fifo = fs::File::from(eventually!(SOON, "the process to open its configuration", open()));
    let resume = move || {
        fs::rename(&saved, &path).unwrap();
        // The process may have exited.
        let _ = fifo.write_all(&fs::read(&path).unwrap());
    };
    (child, resume)
}

#[tokio::test]
async fn signals_during_startup_reload_or_stop_and_never_kill() {
    let node = Cluster::new("a").await;
    let port = PortLease::take();
    let relay = relay(&port);
    for (rhio, arguments) in [(&node.rhio, &[][..]), (&relay, &["relay"])] {
        let (mut child, resume) = spawn_blocked(rhio, arguments).await;
        for signal in [Signal::HUP, Signal::USR1, Signal::USR2] {
            send(&child, signal);
        }
        resume();
        eventually!(SOON, "/readyz", {
            assert_eq!(child.try_wait().unwrap(), None);
            rhio.try_get("/readyz").await.is_some_and(|response| response.status == 200)
        });
        assert_stops(child, Signal::TERM).await;

        for signal in [Signal::TERM, Signal::INT] {
            let (child, resume) = spawn_blocked(rhio, arguments).await;
            assert_stops(child, signal).await;
            resume();
        }
    }
}

#[tokio::test]
async fn other_commands_keep_the_default_action_of_signals() {
    let rhio = Rhio::builder("a").build();
    let (mut child, _resume) = spawn_blocked(&rhio, &["id"]).await;
    send(&child, Signal::HUP);
    let status = timeout(SOON, child.wait()).await.unwrap().unwrap();
    assert_eq!(status.signal(), Some(Signal::HUP.as_raw()));
}
