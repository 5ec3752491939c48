//! The operator against an API server that fails in ways that a real one cannot be made to.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use rustls::pki_types::PrivateKeyDer;
use serde_json::json;
use testkit::{PortLease, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

const DEADLINE: Duration = Duration::from_secs(60);
const LAST_PAGE: &str = r#"{"metadata": {"resourceVersion": "7"}, "items": []}"#;
const FIRST_PAGE: &str = r#"{"metadata": {"resourceVersion": "7", "continue": "more"}, "items": []}"#;

struct Operator {
    process: Child,
    folder: tempfile::TempDir,
    port: PortLease,
}

impl Operator {
    /// Starts an operator whose API server passes each connection to `serve`.
    fn start(scheme: &str, serve: impl FnMut(TcpStream) + Send + 'static) -> Self {
        Self::start_with(scheme, None, serve)
    }

    /// The same with another standard error than the log file.
    fn start_with(scheme: &str, stderr: Option<Stdio>, serve: impl FnMut(TcpStream) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = format!("{scheme}://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || listener.incoming().map_while(Result::ok).for_each(serve));

        let (folder, port) = (tempfile::tempdir().unwrap(), PortLease::take());
        let [ca, kubeconfig, log] = ["ca.crt", "kubeconfig", "log"].map(|name| folder.path().join(name));
        std::fs::write(&ca, rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap().cert.pem()).unwrap();
        let config = json!({
            "clusters": [{"name": "test", "cluster": {"server": server, "certificate-authority": ca}}],
            "users": [{"name": "test", "user": {}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        });
        std::fs::write(&kubeconfig, config.to_string()).unwrap();
        let process = Command::new(env!("CARGO_BIN_EXE_rhio-operator"))
            .args(["run", "--http-bind-port", &port.port().to_string()])
            .env_clear()
            .env("KUBECONFIG", kubeconfig)
            .stdout(Stdio::null())
            .stderr(stderr.unwrap_or_else(|| std::fs::File::create(log).unwrap().into()))
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        Self { process, folder, port }
    }

    /// Waits until the watch of pods has failed `count` times with this cause.
    async fn logs(&self, cause: &str, count: usize) {
        eventually!(DEADLINE, cause, {
            let log = std::fs::read_to_string(self.folder.path().join("log")).unwrap();
            let parts = ["operator_watch_failed", "Pod", cause];
            let found = log.lines().filter(|line| parts.iter().all(|part| line.contains(part))).count();
            if found >= count { Ok(()) } else { Err(log) }
        });
    }

    async fn get(&self, path: &str) -> std::io::Result<String> {
        let mut socket = tokio::net::TcpStream::connect(("127.0.0.1", self.port.port())).await?;
        socket.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        tokio::time::timeout(DEADLINE, socket.read_to_string(&mut response)).await??;
        Ok(response)
    }

    async fn answers(&self, path: &str, status: &str) {
        eventually!(DEADLINE, status, self.get(path).await.is_ok_and(|response| response.contains(status)));
    }
}

/// Reads a request's head, and returns its first line.
fn read_request(socket: &TcpStream) -> String {
    let lines = BufReader::new(socket).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    head.first().cloned().unwrap_or_default()
}

/// The body ends when the socket is dropped.
fn respond(mut socket: &TcpStream, status: u16, body: &str) {
    let _ = write!(socket, "HTTP/1.1 {status} Status\r\nConnection: close\r\n\r\n{body}");
}

/// Responds as an empty cluster. Returns the socket of a watch.
fn respond_empty(socket: TcpStream, request: &str) -> Option<TcpStream> {
    let is_watch = request.contains("watch=true");
    respond(&socket, 200, if is_watch { "" } else { LAST_PAGE });
    is_watch.then_some(socket)
}

#[tokio::test]
async fn an_untrusted_certificate_is_logged_and_retried_with_backoff() {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
    let config = rustls::ServerConfig::builder_with_provider(rhio_tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![issued.cert.der().clone()], key)
        .unwrap();
    let (config, started) = (Arc::new(config), Instant::now());
    let operator = Operator::start("https", move |mut socket| {
        let _ = rustls::ServerConnection::new(config.clone()).unwrap().complete_io(&mut socket);
    });
    operator.logs("invalid peer certificate", 3).await;
    assert!(started.elapsed() >= Duration::from_secs(1 + 2));
    operator.answers("/readyz", "503 Service Unavailable").await;
    operator.answers("/livez", "200 OK").await;
}

#[tokio::test]
async fn a_throttled_listing_is_logged_and_continues_at_its_page() {
    let mut script = [(200, FIRST_PAGE), (429, "slow down"), (429, "slow down"), (200, LAST_PAGE)].into_iter();
    let (sender, requests) = std::sync::mpsc::channel();
    let mut watches = Vec::new();
    let operator = Operator::start("http", move |socket| {
        let request = read_request(&socket);
        if request.contains("/pods")
            && let Some((status, body)) = script.next()
        {
            sender.send(request.contains("continue=more")).unwrap();
            respond(&socket, status, body);
        } else {
            watches.extend(respond_empty(socket, &request));
        }
    });
    operator.logs("throttling requests: slow down", 1).await;
    operator.answers("/readyz", "200 OK").await;
    assert_eq!(requests.try_iter().collect::<Vec<_>>(), [false, true, true, true]);
}

#[tokio::test]
async fn readiness_follows_the_watches() {
    let (is_down, watches) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
    let operator = Operator::start("http", {
        let (is_down, watches) = (is_down.clone(), watches.clone());
        move |socket| {
            let request = read_request(&socket);
            if is_down.load(Ordering::SeqCst) {
                respond(&socket, 503, "etcd is down");
            } else {
                watches.lock().extend(respond_empty(socket, &request));
            }
        }
    });
    operator.answers("/readyz", "200 OK").await;
    is_down.store(true, Ordering::SeqCst);
    watches.lock().clear();
    operator.logs("etcd is down", 1).await;
    operator.answers("/readyz", "503 Service Unavailable").await;
    is_down.store(false, Ordering::SeqCst);
    operator.answers("/readyz", "200 OK").await;
}

#[tokio::test]
async fn a_blocked_log_idle_clients_and_sighup_stop_neither_work_nor_probes() {
    let (_unread, mut stderr) = UnixStream::pair().unwrap();
    stderr.set_nonblocking(true).unwrap();
    while stderr.write(&[b'\n'; 4096]).is_ok() {}
    stderr.set_nonblocking(false).unwrap();
    // The first failure is logged before the listing is retried.
    let mut has_failed = false;
    let mut watches = Vec::new();
    let mut operator = Operator::start_with("http", Some(OwnedFd::from(stderr).into()), move |socket| {
        let request = read_request(&socket);
        if std::mem::replace(&mut has_failed, true) {
            watches.extend(respond_empty(socket, &request));
        } else {
            respond(&socket, 503, "etcd is down");
        }
    });
    operator.answers("/readyz", "200 OK").await;
    let pid = Pid::from_raw(operator.process.id().unwrap().cast_signed()).unwrap();
    kill_process(pid, Signal::HUP).unwrap();

    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let connect = |_| TcpStream::connect(("127.0.0.1", operator.port.port())).unwrap();
    let idle: Vec<_> = (0..1100).map(connect).collect();
    let promptly = Duration::from_secs(5);
    tokio::time::timeout(promptly, operator.answers("/livez", "200 OK")).await.unwrap();
    idle[0].set_read_timeout(Some(promptly)).unwrap();
    assert_eq!(idle[0].peek(&mut [0]).unwrap(), 0, "the oldest connection is closed");

    kill_process(pid, Signal::TERM).unwrap();
    let status = tokio::time::timeout(promptly, operator.process.wait()).await.unwrap().unwrap();
    assert_eq!(status.code(), Some(0));
}

mod release {
    use super::*;

    #[tokio::test]
    #[ignore = "waits for the request timeout of 15 s"]
    async fn a_listing_that_hangs_times_out_and_is_retried() {
        let (mut hung, mut watches) = (None, Vec::new());
        let operator = Operator::start("http", move |socket| {
            let request = read_request(&socket);
            if request.contains("/pods") && hung.is_none() {
                respond(hung.insert(socket), 200, r#"{"items": ["#);
            } else {
                watches.extend(respond_empty(socket, &request));
            }
        });
        operator.logs("did not answer in 15s", 1).await;
        operator.answers("/readyz", "200 OK").await;
    }
}
