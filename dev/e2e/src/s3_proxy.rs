//! A fault-injecting proxy for a real S3 server. It can reject, delay or abort requests, store wrong content, and
//! acknowledge writes that it dropped.

mod archive;
mod provider;
mod response;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use md5::Digest as _;
use parking_lot::Mutex;
use testkit::{Bucket, Cluster, Headers};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, RwLock};
use tokio::task::JoinSet;

pub use archive::encrypted_archive;
pub use provider::Provider;
pub use response::Response;

/// The name of the object with which rhio tests conditional requests.
pub const CONDITIONS_PROBE: &str = ".rhio-probe-bucket-conditions";

/// The parts of a request that rules match on.
#[derive(Clone, Debug)]
pub struct Asked {
    pub method: String,
    /// Bucket and key.
    pub path: String,
    pub query: String,
    /// Whether it has a `Range` header, as object reads do.
    pub ranged: bool,
    /// Whether it declares a checksum of its body up front.
    pub summed: bool,
    /// Names are in lower case.
    pub headers: Headers,
    /// The size of the body.
    pub len: u64,
    /// The body of a POST; empty for other methods.
    pub document: String,
}

impl Asked {
    /// The value of a header, by its name in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// Whether the query has this parameter, with or without a value.
    pub fn has(&self, name: &str) -> bool {
        self.query.split('&').any(|pair| pair.split('=').next() == Some(name))
    }

    /// The decoded value of a query parameter.
    pub fn param(&self, name: &str) -> Option<String> {
        self.value(name).map(decoded)
    }

    /// Whether it is a CreateMultipartUpload.
    pub fn is_creation(&self) -> bool {
        self.method == "POST" && self.has("uploads")
    }

    /// Whether it is a CopyObject or an UploadPartCopy.
    pub fn is_copy(&self) -> bool {
        self.is_write() && self.headers.contains_key("x-amz-copy-source")
    }

    /// Whether it stores an object or a part of one.
    pub fn is_write(&self) -> bool {
        self.method == "PUT"
    }

    /// The number of the part of an upload that it stores.
    pub fn part(&self) -> Option<u32> {
        self.value("partNumber")?.parse().ok().filter(|_| self.is_write())
    }

    /// Whether it reads an object.
    pub fn is_reading(&self, key: &str) -> bool {
        self.method == "GET" && self.ranged && self.path.ends_with(&format!("/{key}"))
    }

    /// Whether it completes an upload.
    pub fn is_completion(&self) -> bool {
        self.method == "POST" && self.value("uploadId").is_some()
    }

    /// A value of its query.
    fn value(&self, name: &str) -> Option<&str> {
        self.query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    /// Whether it lists a bucket's objects.
    pub fn is_listing(&self) -> bool {
        self.method == "GET" && self.query.contains("list-type=2")
    }
}

fn decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Changes to a request and to its response: see [`Fate::edit`].
#[derive(Clone)]
pub struct Edit {
    request: Arc<dyn Fn(&mut Asked) + Send + Sync>,
    response: Arc<dyn Fn(&mut Response) + Send + Sync>,
}

impl std::fmt::Debug for Edit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Edit")
    }
}

/// The proxy's action for a request.
#[derive(Clone, Debug)]
pub enum Fate {
    /// Forwards it.
    Pass,
    /// Forwards it after a delay.
    Delay(Duration),
    /// Holds it until the rule returns another action. Then forwards it, with the rule's edit if any.
    Hold,
    /// Responds with this status and body.
    Answer(u16, String),
    /// Drops the connection after half of the request body.
    Cut,
    /// Drops the connection after half of the response.
    Half,
    /// Corrupts the last byte of the response.
    Damaged,
    /// Stalls after half of the request body until the client disconnects. Then applies this outcome.
    Stuck(Rest),
    /// Stores wrong content, and acknowledges the write.
    Keep(Other),
    /// Acknowledges the write without storing it.
    Lose,
    /// Forwards it, and drops the response.
    Mute,
    /// Responds with a gateway timeout, and forwards it once it is notified.
    Late(Arc<Notify>),
    /// Forwards it twice in sequence, and returns the second response.
    Twice,
    /// The proxy sends this response; the server is not asked.
    Respond(Response),
    /// Edits the request or the response.
    Edit(Edit),
}

/// What is stored of an aborted request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rest {
    /// As with a real server: the upstream connection is dropped too.
    Real,
    /// The announced length, with wrong content in place of the missing part.
    Other(Other),
}

/// The wrong content that is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Other {
    /// Its second half is zeros.
    Zeros,
    /// Its second half is missing.
    Short,
    /// Previously written content.
    Old,
}

impl Other {
    /// The content to store, given the bytes received and the announced length.
    fn of(self, mut came: Vec<u8>, len: usize) -> Vec<u8> {
        came.truncate(len / 2);
        match self {
            Self::Zeros => came.resize(len, 0),
            Self::Short => {}
            Self::Old => came = vec![0x6f; len],
        }
        came
    }
}

impl Fate {
    /// An S3 error response.
    pub fn refusal(status: u16, code: &str) -> Self {
        Self::Answer(status, Response::error(status, code).text())
    }

    /// The server's response is changed.
    pub fn rewrite(response: impl Fn(&mut Response) + Send + Sync + 'static) -> Self {
        Self::edit(|_| {}, response)
    }

    /// The server gets the request without these headers.
    pub fn without(headers: &'static [&'static str]) -> Self {
        Self::edit(|asked| asked.headers.retain(|name, _| !headers.contains(&name.as_str())), |_| {})
    }

    /// The request's path, query, headers or document are changed, and then the response. A changed request is signed
    /// again with the test servers' credentials.
    pub fn edit(
        request: impl Fn(&mut Asked) + Send + Sync + 'static,
        response: impl Fn(&mut Response) + Send + Sync + 'static,
    ) -> Self {
        Self::Edit(Edit { request: Arc::new(request), response: Arc::new(response) })
    }
}

type Rule = Box<dyn Fn(&Asked) -> Fate + Send>;

struct State {
    target: String,
    rule: Mutex<Rule>,
    seen: Mutex<Vec<Asked>>,
    unanswered: AtomicUsize,
    /// Each forwarded request shares it.
    server: RwLock<()>,
    stuck: AtomicUsize,
    includes_probes: AtomicBool,
}

/// The proxy. It ends when dropped.
pub struct S3Proxy {
    endpoint: String,
    state: Arc<State>,
    _tasks: JoinSet<()>,
}

impl S3Proxy {
    /// A pass-through proxy for the server at this endpoint.
    pub async fn before(server: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let target = server.trim_start_matches("http://").to_owned();
        let state = Arc::new(State {
            target,
            rule: Mutex::new(Box::new(|_| Fate::Pass)),
            seen: Mutex::default(),
            unanswered: AtomicUsize::new(0),
            server: RwLock::default(),
            stuck: AtomicUsize::new(0),
            includes_probes: AtomicBool::new(false),
        });
        let (shared, mut tasks) = (Arc::clone(&state), JoinSet::new());
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let state = Arc::clone(&shared);
                connections.spawn(async move {
                    // An aborted request is the client's concern.
                    let _ = serve(&state, stream).await;
                });
            }
        });
        Self { endpoint, state, _tasks: tasks }
    }

    /// Puts a proxy between a cluster's rhio and its S3 server, from the next start.
    pub async fn of(cluster: &mut Cluster) -> Self {
        let server = cluster.s3().endpoint();
        Self::between(cluster, &server).await
    }

    /// Like `of`, for another S3 server with the same credentials.
    pub async fn between(cluster: &mut Cluster, server: &str) -> Self {
        let proxy = Self::before(server).await;
        let endpoint = proxy.endpoint.clone();
        cluster.rhio.rewrite_config(|config| config.s3.as_mut().expect("an S3 server").endpoint = endpoint);
        proxy
    }

    /// Its URL.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Every request so far, in order of arrival.
    pub fn requests(&self) -> Vec<Asked> {
        self.state.seen.lock().clone()
    }

    /// Sets the rule for later requests.
    pub fn set(&self, rule: impl Fn(&Asked) -> Fate + Send + 'static) {
        *self.state.rule.lock() = Box::new(rule);
    }

    /// Applies the rule to rhio's probes of conditional requests too, and records them. By default they only pass.
    pub fn include_probes(&self) {
        self.state.includes_probes.store(true, Ordering::SeqCst);
    }

    /// From now on the server behaves like this provider.
    pub fn emulate(&self, provider: Provider) {
        self.include_probes();
        self.set(provider.rule());
    }

    /// Forwards all later requests unchanged.
    pub fn heal(&self) {
        self.set(|_| Fate::Pass);
    }

    /// How many requests the server has not answered yet.
    pub fn unanswered(&self) -> usize {
        self.state.unanswered.load(Ordering::SeqCst)
    }

    /// Runs `requests` while the proxy holds back new ones. `None` if it is forwarding a request.
    pub async fn while_idle<T>(&self, requests: impl Future<Output = T>) -> Option<T> {
        let _exclusive = self.state.server.try_write().ok()?;
        Some(requests.await)
    }

    /// How many requests are [stuck](Fate::Stuck) or still storing their remains.
    pub fn stuck(&self) -> usize {
        self.state.stuck.load(Ordering::SeqCst)
    }

    /// The number of matching requests so far.
    pub fn count(&self, which: impl Fn(&Asked) -> bool) -> usize {
        self.state.seen.lock().iter().filter(|asked| which(asked)).count()
    }
}

/// A received request, possibly with part of its body unread.
struct Request {
    asked: Asked,
    first: String,
    headers: Vec<String>,
    body: Vec<u8>,
    missing: u64,
}

impl Request {
    /// Reads a request; `None` at the end of the connection.
    async fn read(client: &mut TcpStream) -> std::io::Result<Option<Self>> {
        let mut bytes = Vec::new();
        let end = loop {
            if client.read_buf(&mut bytes).await? == 0 {
                return Ok(None);
            }
            if let Some(at) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
                break at + 4;
            }
        };
        let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
        let body = bytes.split_off(end);
        let mut lines = head.trim_end().split("\r\n");
        let first = lines.next().unwrap_or_default().to_owned();
        let kept = lines.filter(|line| !line.to_ascii_lowercase().starts_with("connection:"));
        let headers: Vec<String> = kept.map(str::to_owned).collect();
        let named = response::parse_headers(headers.iter().map(String::as_str));
        let len = named.get("content-length").and_then(|len| len.parse().ok()).unwrap_or(0u64);
        let missing = len.saturating_sub(body.len() as u64);
        let mut words = first.split(' ');
        let method = words.next().unwrap_or_default().to_owned();
        let target = words.next().unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let ranged = named.contains_key("range");
        let summed = named.keys().any(|name| name == "content-md5" || name.starts_with("x-amz-checksum-"));
        let (path, query) = (path.to_owned(), query.to_owned());
        let asked = Asked { method, path, query, ranged, summed, headers: named, len, document: String::new() };
        let mut request = Self { asked, first, headers, body, missing };
        if request.asked.method == "POST" {
            request.take(client, missing).await?;
            request.asked.document = String::from_utf8_lossy(&request.body).into_owned();
        }
        Ok(Some(request))
    }

    /// Edits a fully buffered request. This invalidates the client's signature.
    fn edit(&mut self, target: &str, change: &dyn Fn(&mut Asked)) {
        let mut new = self.asked.clone();
        change(&mut new);
        let old = &self.asked;
        if (&new.path, &new.query, &new.headers, &new.document) == (&old.path, &old.query, &old.headers, &old.document)
        {
            return;
        }
        if new.document != old.document {
            self.body = new.document.into_bytes();
        }
        let replaced = ["authorization", "content-length", "host", "x-amz-content-sha256", "x-amz-date"];
        new.headers.retain(|name, _| !replaced.contains(&name.as_str()));
        let headers: Vec<_> = new.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let pairs = new.query.split('&').filter(|pair| !pair.is_empty());
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let query: Vec<_> = pairs.map(|(name, value)| (name, decoded(value))).collect();
        let query: Vec<_> = query.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let path = new.path.trim_start_matches('/');
        let signed = Bucket::presign(&format!("http://{target}"), &new.method, path, &query, &headers);
        self.first = format!("{} {signed} HTTP/1.1", new.method);
        self.headers = headers.iter().map(|(name, value)| format!("{name}: {value}")).collect();
        self.headers.extend([format!("host: {target}"), format!("content-length: {}", self.body.len())]);
    }

    fn len(&self) -> usize {
        self.body.len() + usize::try_from(self.missing).expect("it fits into memory")
    }

    /// The bytes to forward before the unread part of the body.
    fn head(&self) -> Vec<u8> {
        let head = format!("{}\r\n{}\r\nConnection: close\r\n\r\n", self.first, self.headers.join("\r\n"));
        [head.as_bytes(), &self.body].concat()
    }

    /// Reads more of the body, and updates the missing length.
    async fn take(&mut self, client: &mut TcpStream, bytes: u64) -> std::io::Result<()> {
        let came = client.take(bytes).read_to_end(&mut self.body).await?;
        self.missing -= came as u64;
        Ok(())
    }

    /// Stores other content under its key with a separate request. Returns the ETag.
    async fn store(&self, state: &State, content: Vec<u8>) -> String {
        let (bucket, key) = self.asked.path.trim_start_matches('/').split_once('/').expect("a bucket and a key");
        let bucket = Bucket::new(&format!("http://{}", state.target), bucket);
        if let (Some(number), Some(upload)) = (self.asked.value("partNumber"), self.asked.value("uploadId")) {
            let upload = percent_encoding::percent_decode_str(upload).decode_utf8().expect("UTF-8");
            return bucket.put_part(key, &upload, number.parse().expect("a number"), content).await;
        }
        let label = |line: &String| {
            let (name, value) = line.split_once(':')?;
            let name = name.to_ascii_lowercase();
            (name.starts_with("x-amz-meta-") || name == "content-type").then(|| (name, value.trim().to_owned()))
        };
        let metadata: Vec<_> = self.headers.iter().filter_map(label).collect();
        let metadata: Vec<_> = metadata.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        bucket.put_with(key, content, &metadata).await;
        let (headers, _) = bucket.head(key).await.expect("it is there");
        headers["etag"].clone()
    }
}

/// Serves one request and closes the connection: connections are not what is tested.
async fn serve(state: &State, mut client: TcpStream) -> std::io::Result<()> {
    let Some(mut request) = Request::read(&mut client).await? else { return Ok(()) };
    let is_probe = [&request.asked.path, &request.asked.query].iter().any(|text| text.contains(CONDITIONS_PROBE));
    // Every session looks for it once, which is no request for an object.
    let is_stamp_lookup = request.asked.method == "HEAD" && request.asked.path.ends_with(".rhio-probe-bucket-moves");
    if (is_probe || is_stamp_lookup) && !state.includes_probes.load(Ordering::SeqCst) {
        return pass(state, &mut request, &mut client).await;
    }
    let mut fate = (state.rule.lock())(&request.asked);
    state.seen.lock().push(request.asked.clone());
    while matches!(fate, Fate::Hold) {
        fate = match (state.rule.lock())(&request.asked) {
            next @ (Fate::Hold | Fate::Edit(_)) => next,
            _ => break,
        };
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let missing = request.missing;
    match fate {
        Fate::Answer(status, document) => {
            // Drain the body first, or the client may miss the response.
            tokio::io::copy(&mut (&mut client).take(missing), &mut tokio::io::sink()).await?;
            let length = document.len();
            let body = if request.asked.method == "HEAD" { String::new() } else { document };
            answer(&mut client, &format!("{status} Test"), &format!("Content-Length: {length}"), &body).await
        }
        Fate::Respond(response) => {
            tokio::io::copy(&mut (&mut client).take(missing), &mut tokio::io::sink()).await?;
            client.write_all(&response.encode(&request.asked.method)).await?;
            client.shutdown().await
        }
        Fate::Edit(edit) => {
            request.take(&mut client, missing).await?;
            // A server stores nothing of an aborted request, and editing would make it whole.
            if request.missing > 0 {
                return Ok(());
            }
            request.edit(&state.target, &*edit.request);
            let mut response = Response::parse(&ask(state, &request).await?).ok_or(std::io::ErrorKind::InvalidData)?;
            (edit.response)(&mut response);
            client.write_all(&response.encode(&request.asked.method)).await?;
            client.shutdown().await
        }
        Fate::Delay(delay) => {
            tokio::time::sleep(delay).await;
            pass(state, &mut request, &mut client).await
        }
        Fate::Pass | Fate::Hold => pass(state, &mut request, &mut client).await,
        Fate::Cut => {
            let mut server = TcpStream::connect(&state.target).await?;
            server.write_all(&request.head()).await?;
            tokio::io::copy(&mut (&mut client).take(missing / 2), &mut server).await?;
            Ok(())
        }
        Fate::Half => {
            request.take(&mut client, missing).await?;
            let answer = ask(state, &request).await?;
            client.write_all(answer.get(..answer.len() / 2).unwrap_or_default()).await?;
            client.shutdown().await
        }
        Fate::Damaged => {
            request.take(&mut client, missing).await?;
            let mut answer = ask(state, &request).await?;
            if let Some(last) = answer.last_mut() {
                *last ^= 1;
            }
            client.write_all(&answer).await?;
            client.shutdown().await
        }
        Fate::Stuck(rest) => stuck(state, &mut request, &mut client, rest).await,
        Fate::Keep(other) => {
            request.take(&mut client, missing).await?;
            let kept = other.of(request.body.clone(), request.len());
            let etag = request.store(state, kept).await;
            answer(&mut client, "200 OK", &format!("ETag: {etag}\r\nContent-Length: 0"), "").await
        }
        Fate::Lose => {
            request.take(&mut client, missing).await?;
            let sum = hex::encode(md5::Md5::digest(&request.body));
            answer(&mut client, "200 OK", &format!("ETag: \"{sum}\"\r\nContent-Length: 0"), "").await
        }
        Fate::Mute => {
            request.take(&mut client, missing).await?;
            ask(state, &request).await.map(drop)
        }
        Fate::Late(release) => {
            request.take(&mut client, missing).await?;
            answer(&mut client, "504 Gateway Timeout", "Content-Length: 0", "").await?;
            release.notified().await;
            ask(state, &request).await.map(drop)
        }
        Fate::Twice => {
            request.take(&mut client, missing).await?;
            ask(state, &request).await?;
            client.write_all(&ask(state, &request).await?).await?;
            client.shutdown().await
        }
    }
}

async fn answer(client: &mut TcpStream, status: &str, headers: &str, body: &str) -> std::io::Result<()> {
    let head = format!("HTTP/1.1 {status}\r\nContent-Type: application/xml\r\n{headers}\r\nConnection: close\r\n\r\n");
    client.write_all(format!("{head}{body}").as_bytes()).await?;
    client.shutdown().await
}

/// Forwards a request and its response.
async fn pass(state: &State, request: &mut Request, client: &mut TcpStream) -> std::io::Result<()> {
    let _shared = state.server.read().await;
    let mut server = TcpStream::connect(&state.target).await?;
    server.write_all(&request.head()).await?;
    state.unanswered.fetch_add(1, Ordering::SeqCst);
    let answered = async {
        tokio::io::copy(&mut (&mut *client).take(request.missing), &mut server).await?;
        tokio::io::copy(&mut server, client).await
    };
    let answered = answered.await;
    state.unanswered.fetch_sub(1, Ordering::SeqCst);
    answered?;
    client.shutdown().await
}

/// Forwards a fully buffered request, and returns the whole response.
async fn ask(state: &State, request: &Request) -> std::io::Result<Vec<u8>> {
    let mut server = TcpStream::connect(&state.target).await?;
    server.write_all(&request.head()).await?;
    let mut answer = Vec::new();
    server.read_to_end(&mut answer).await?;
    Ok(answer)
}

/// Reads half of the body, and waits until the client disconnects.
async fn stuck(state: &State, request: &mut Request, client: &mut TcpStream, rest: Rest) -> std::io::Result<()> {
    let len = request.len();
    let mut server = match rest {
        Rest::Real => Some(TcpStream::connect(&state.target).await?),
        Rest::Other(_) => None,
    };
    if let Some(server) = &mut server {
        server.write_all(&request.head()).await?;
        request.missing -= tokio::io::copy(&mut (&mut *client).take(request.missing / 2), server).await?;
    } else {
        request.take(client, request.missing / 2).await?;
    }
    state.stuck.fetch_add(1, Ordering::SeqCst);
    // Discard the rest until the connection closes.
    let _ = tokio::io::copy(client, &mut tokio::io::sink()).await;
    if let Rest::Other(other) = rest {
        let kept = other.of(std::mem::take(&mut request.body), len);
        request.store(state, kept).await;
    }
    state.stuck.fetch_sub(1, Ordering::SeqCst);
    Ok(())
}
