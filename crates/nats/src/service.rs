//! A NATS service (micro API): its endpoints, discovery under `$SRV`, and calls to such a service.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_core::headers;
use rhio_core::subject::Filter;
use rhio_core::text::visible;
use serde_json::{Value, json};
use thiserror::Error;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::client::{Client, ClientError, Reply};
use crate::connection::listener::shared::{Messages, SharedListener};
use crate::connection::protocol::denied::Operation;
use crate::connection::protocol::reply::is_no_responders;
use crate::connection::{AskError, Incoming, Message, Publish};
use crate::jetstream::wire::PROBE_HEADERS;

/// The default queue group of the micro API.
const GROUP: &str = "q";
/// How long the server may take to report denied subjects.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The first subscription id of a probe, above those that a pooled connection uses.
const PROBE_SID: u64 = 1 << 40;

/// Why a [`call`] has no reply. Only after `NoReply` may a service have received the request.
#[derive(Debug, Error)]
pub enum CallError {
    #[error("no responders")]
    NoResponders,
    /// The server does not let this user publish to it.
    #[error("{0}")]
    Denied(AskError),
    /// There is no connection, or the request is too large.
    #[error("{0}")]
    NotSent(AskError),
    /// The request timed out, or the connection was lost.
    #[error("{0}")]
    NoReply(AskError),
}

/// Sends a request to a service. Unlike [`Client::request`], it reports a missing permission at once.
pub async fn call(client: &Client, subject: &str, payload: Bytes, timeout: Duration) -> Result<Reply, CallError> {
    let mut exchange = client.pool.checkout().await.map_err(CallError::NotSent)?;
    let reply = exchange.request(subject, payload, timeout).await.map_err(|error| match &error {
        AskError::Denied(denied) if denied.operation != Operation::Subscribe => CallError::Denied(error),
        AskError::Write(_) | AskError::Connect(_) => CallError::NotSent(error),
        _ => CallError::NoReply(error),
    })?;
    if is_no_responders(&reply) {
        return Err(CallError::NoResponders);
    }
    let header = |name| headers::get(reply.headers(), name).map(|value| String::from_utf8_lossy(value).into_owned());
    let code = header("Nats-Service-Error-Code").and_then(|code| code.trim().parse().ok());
    Ok(Reply { code, error: header("Nats-Service-Error"), payload: reply.shared_payload() })
}

/// Those of the subjects that the user may not subscribe to; none if the server does not respond. Subscribing to them
/// would log a permissions violation after every reconnect.
pub async fn denied_subjects(client: &Client, subjects: &[&str]) -> Vec<String> {
    let probe = async {
        let mut exchange = client.pool.checkout().await?;
        for (sid, subject) in (PROBE_SID..).zip(subjects) {
            exchange.writer.subscribe_in(subject.as_bytes(), Some(GROUP.as_bytes()), sid).await?;
            exchange.writer.unsubscribe(sid).await?;
        }
        // The errors precede the first PONG, but have certainly reached the reader only by the second.
        exchange.writer.round_trip().await?;
        exchange.writer.round_trip().await?;
        let denied = std::iter::from_fn(|| exchange.reader.next_ready()).filter_map(|incoming| match incoming {
            Incoming::Denied(denied) => subjects.iter().find(|subject| subject.as_bytes() == denied.subject),
            _ => None,
        });
        Ok::<_, AskError>(denied.map(|subject| (*subject).to_owned()).collect())
    };
    tokio::time::timeout(PROBE_TIMEOUT, probe).await.ok().and_then(Result::ok).unwrap_or_default()
}

/// A service that is registered until it is dropped.
#[derive(Debug)]
pub struct Service {
    listener: Arc<SharedListener>,
    registration: Arc<Registration>,
    _discovery: AbortOnDropHandle<()>,
}

/// What discovery reports.
#[derive(Debug)]
struct Registration {
    name: String,
    id: String,
    version: String,
    description: String,
    public_key: String,
    started: String,
    endpoints: Mutex<Vec<Arc<Endpoint>>>,
}

#[derive(Debug)]
struct Endpoint {
    name: String,
    subject: String,
    stats: Mutex<Stats>,
}

#[derive(Debug, Default)]
struct Stats {
    requests: u64,
    errors: u64,
    last_error: String,
    processing: Duration,
}

impl Service {
    /// Registers a service, with `public_key` in its metadata. Fails if the name is no valid subject.
    pub async fn register(
        client: &Client,
        name: &str,
        version: &str,
        description: &str,
        public_key: String,
    ) -> Result<Self, ClientError> {
        Filter::parse(name).map_err(ClientError::of)?;
        let id: String = std::iter::repeat_with(fastrand::alphanumeric).take(22).collect();
        let subjects =
            |verb| [format!("$SRV.{verb}"), format!("$SRV.{verb}.{name}"), format!("$SRV.{verb}.{name}.{id}")];
        let listener = Arc::clone(&client.listener);
        let requests = listener.subscribe(["PING", "INFO", "STATS"].into_iter().flat_map(subjects).collect(), None);
        let registration = Arc::new(Registration {
            name: name.into(),
            id,
            version: version.into(),
            description: description.into(),
            public_key,
            started: rhio_dates::rfc3339(SystemTime::now()),
            endpoints: Mutex::default(),
        });
        let discovery = tokio::spawn(serve_discovery(Arc::clone(&listener), requests, Arc::clone(&registration)));
        Ok(Self { listener, registration, _discovery: AbortOnDropHandle::new(discovery) })
    }

    /// Adds an endpoint. Fails if the subject is invalid.
    pub async fn endpoint(&self, name: &str, subject: &str) -> Result<Requests, ClientError> {
        Filter::parse(subject).map_err(ClientError::of)?;
        let endpoint = Arc::new(Endpoint { name: name.into(), subject: subject.into(), stats: Mutex::default() });
        self.registration.endpoints.lock().push(Arc::clone(&endpoint));
        let messages = self.listener.subscribe(vec![subject.into()], Some(GROUP));
        let registration = Arc::clone(&self.registration);
        Ok(Requests { listener: Arc::clone(&self.listener), registration, endpoint, messages })
    }

    /// Waits until the server knows the endpoints, or for a few seconds without a connection.
    pub async fn confirm(&self) {
        self.listener.confirm().await;
    }
}

/// The next message that is neither replicated nor one of the empty probes that rhio sends to a destination stream's
/// subjects. A peer must not control this node through a subscription that covers the service's subjects. Cancel-safe.
async fn next_local(messages: &mut Messages) -> Option<Message> {
    loop {
        let message = messages.receiver.recv().await?;
        if headers::get(message.headers(), headers::PUBLIC_KEY).is_none() && message.headers() != PROBE_HEADERS {
            return Some(message);
        }
        debug!(subject = visible(message.subject()), "ignored a request that was replicated from a peer");
    }
}

async fn serve_discovery(listener: Arc<SharedListener>, mut requests: Messages, registration: Arc<Registration>) {
    while let Some(request) = next_local(&mut requests).await {
        let Some(subject) = request.reply() else { continue };
        let payload = Bytes::from(registration.discovery_response(request.subject()).to_string());
        if let Err(error) = listener.reply(&Publish { subject, reply: None, headers: &[], payload: &payload }).await {
            debug!(%error, "failed to reply to a NATS service discovery request");
        }
    }
}

impl Registration {
    /// The response to a request under `$SRV`.
    fn discovery_response(&self, subject: &[u8]) -> Value {
        let endpoints =
            |each: fn(&Endpoint) -> Value| self.endpoints.lock().iter().map(|one| each(one)).collect::<Value>();
        let (kind, more) = if subject.starts_with(b"$SRV.INFO") {
            ("info", vec![("description", json!(self.description)), ("endpoints", endpoints(Endpoint::info))])
        } else if subject.starts_with(b"$SRV.STATS") {
            ("stats", vec![("started", json!(self.started)), ("endpoints", endpoints(Endpoint::stats))])
        } else {
            ("ping", Vec::new())
        };
        let common = [
            ("type", json!(format!("io.nats.micro.v1.{kind}_response"))),
            ("name", json!(self.name)),
            ("id", json!(self.id)),
            ("version", json!(self.version)),
            ("metadata", json!({"public_key": self.public_key})),
        ];
        common.into_iter().chain(more).collect()
    }
}

impl Endpoint {
    fn info(&self) -> Value {
        json!({"name": self.name, "subject": self.subject, "queue_group": GROUP, "metadata": {}})
    }

    fn stats(&self) -> Value {
        let stats = self.stats.lock();
        let nanos = u64::try_from(stats.processing.as_nanos()).unwrap_or(u64::MAX);
        json!({
            "name": self.name,
            "subject": self.subject,
            "queue_group": GROUP,
            "num_requests": stats.requests,
            "num_errors": stats.errors,
            "last_error": stats.last_error,
            "processing_time": nanos,
            "average_processing_time": nanos / stats.requests.max(1),
        })
    }
}

/// The requests of one endpoint. Dropping it removes the endpoint.
#[derive(Debug)]
pub struct Requests {
    listener: Arc<SharedListener>,
    registration: Arc<Registration>,
    endpoint: Arc<Endpoint>,
    messages: Messages,
}

impl Drop for Requests {
    fn drop(&mut self) {
        self.registration.endpoints.lock().retain(|endpoint| !Arc::ptr_eq(endpoint, &self.endpoint));
    }
}

impl Requests {
    /// The next request that was not replicated; `None` when the listener has stopped. Cancel-safe.
    pub async fn next(&mut self) -> Option<Request> {
        let message = next_local(&mut self.messages).await?;
        let listener = Arc::clone(&self.listener);
        let endpoint = Arc::clone(&self.endpoint);
        Some(Request { listener, endpoint, payload: message.shared_payload(), message, received: Instant::now() })
    }
}

#[derive(Debug)]
pub struct Request {
    listener: Arc<SharedListener>,
    endpoint: Arc<Endpoint>,
    message: Message,
    payload: Bytes,
    received: Instant,
}

impl Request {
    /// The value of a header, whatever the case of its name.
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        headers::get(self.message.headers(), name)
    }

    pub fn payload(&self) -> &Bytes {
        &self.payload
    }

    pub fn subject(&self) -> &[u8] {
        self.message.subject()
    }

    /// Sends a response. Fails if there is no connection, or it exceeds `max_payload`.
    pub async fn respond(&self, content_type: &str, content: Bytes) -> Result<(), ClientError> {
        self.send(&format!("Content-Type: {content_type}"), content).await
    }

    /// Sends an error response: a code as in HTTP, and one sentence.
    pub async fn respond_error(&self, code: u16, reason: String) -> Result<(), ClientError> {
        // The reason may quote the request. A header is one line, and clients print the payload to a terminal.
        let reason = visible(reason.as_bytes());
        self.send_error(code, &reason, "text/plain", Bytes::from(reason.clone())).await
    }

    /// Like [`Self::respond_error`], with a JSON payload.
    pub async fn respond_error_json(&self, code: u16, reason: &str, json: Bytes) -> Result<(), ClientError> {
        self.send_error(code, &visible(reason.as_bytes()), "application/json", json).await
    }

    async fn send_error(&self, code: u16, line: &str, content_type: &str, payload: Bytes) -> Result<(), ClientError> {
        {
            let mut stats = self.endpoint.stats.lock();
            stats.errors += 1;
            // The reason is not kept: it may quote another client's request.
            stats.last_error = format!("{code}:the request was refused");
        }
        let headers =
            format!("Nats-Service-Error: {line}\r\nNats-Service-Error-Code: {code}\r\nContent-Type: {content_type}");
        self.send(&headers, payload).await
    }

    async fn send(&self, headers: &str, payload: Bytes) -> Result<(), ClientError> {
        if let Some(subject) = self.message.reply() {
            let headers = &[b"NATS/1.0\r\n", headers.as_bytes(), b"\r\n\r\n"];
            let reply = Publish { subject, reply: None, headers, payload: &payload };
            self.listener.reply(&reply).await.map_err(ClientError::of)?;
        }
        let mut stats = self.endpoint.stats.lock();
        stats.requests += 1;
        stats.processing += self.received.elapsed();
        Ok(())
    }
}
