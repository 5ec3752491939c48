//! A leaf node connection to this site's NATS. A mirror reads each message's sequence and timestamp from its reply subject.
//! NATS refuses such a reply subject from a client, and accepts it from a leaf node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rhio_core::mirrors::names::{INBOX_PREFIX, ORIGIN_PREFIX, REPLY_PREFIX};
use rhio_core::settings::nats::{self, Credentials, Endpoint, Nats, Transport};
use thiserror::Error;
use tokio::time::{Instant, sleep, timeout};

use super::{MINIMUM_VERSION, is_supported};
use crate::client::Client;
use crate::connection::protocol::reply::is_no_responders;
use crate::connection::raw::connect::{ConnectError, Requirements, connect, connect_to_server};
use crate::connection::raw::{ReadHalf, WriteHalf};
use crate::connection::servers::Servers;
use crate::connection::{AskError, Incoming, Lost, Publish, WriteError};

/// The path at which a WebSocket port serves leaf nodes.
const WEBSOCKET_PATH: &str = "/leafnode";
/// How long a subscription may take to reach the other servers.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(3);
/// A server reports at once that a request has no subscriber.
const NO_RESPONDERS_TIMEOUT: Duration = Duration::from_millis(250);
/// The timeout of each attempt to read `max_payload`, for which the mirrors wait.
const LIMIT_TIMEOUT: Duration = Duration::from_secs(2);
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Clone, Debug, Error)]
pub enum LeafError {
    #[error("nats.leaf_endpoint: {0}")]
    Connect(#[from] ConnectError),
    #[error("lost the leaf node connection: {0}")]
    Lost(#[from] Lost),
    #[error("failed to write to the leaf node connection: {0}")]
    Write(#[from] WriteError),
    #[error("NATS closed the leaf node connection: {0}")]
    Denied(String),
    #[error("nats.leaf_endpoint leads to another account or NATS deployment than nats.endpoint")]
    OtherAccount,
    #[error("mirrors need NATS {MINIMUM_VERSION} or later at this site, which runs {0:.40}")]
    OldServer(String),
}

impl LeafError {
    /// Whether the server has closed the connection with an error of its own.
    pub fn is_from_server(&self) -> bool {
        matches!(self, Self::Lost(Lost::Server(_)) | Self::Write(WriteError::Lost(Lost::Server(_))))
    }
}

/// Who may connect to a leaf node port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// It needs a login or a client certificate, or is on loopback.
    Restricted,
    Anyone,
    Unknown,
}

/// Opens leaf node connections with a client's TLS settings and current credentials.
#[derive(Clone, Debug)]
pub struct Connector {
    client: Client,
    servers: Arc<Servers>,
    /// Take precedence over the client's.
    credentials: Option<Credentials>,
}

impl Connector {
    pub fn new(client: &Client, settings: &nats::Leaf) -> Self {
        let with_path = |endpoint: &Endpoint| match &endpoint.transport {
            Transport::WebSocket { path } if !path.ends_with(WEBSOCKET_PATH) => {
                let path = format!("{}{WEBSOCKET_PATH}", path.trim_end_matches('/'));
                Endpoint { transport: Transport::WebSocket { path }, ..endpoint.clone() }
            }
            _ => endpoint.clone(),
        };
        let endpoint = settings.endpoint.iter().map(with_path).collect();
        let servers = Servers::for_leaf(Nats { endpoint, ..Nats::clone(&client.pool.servers) });
        Self { client: client.clone(), servers, credentials: settings.credentials.clone() }
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    fn credentials(&self) -> Option<Credentials> {
        self.credentials.clone().or_else(|| self.client.pool.servers.credentials())
    }

    pub async fn connect(&self) -> Result<(Leaf, Events), LeafError> {
        self.servers.set_credentials(self.credentials());
        let (writer, reader) = connect(&self.servers, "mirrors").await?;
        let version = writer.info().version.clone();
        if !is_supported(&version) {
            return Err(LeafError::OldServer(version));
        }
        let max_payload = Arc::new(AtomicU64::new(writer.info().max_payload));
        Ok((Leaf { writer, max_payload }, Events(reader)))
    }

    /// Tests each configured port. A server that refuses the test logs an authentication error.
    pub async fn admissions(&self) -> Vec<(Endpoint, Admission)> {
        let mut tests = Vec::new();
        for endpoint in &self.servers.endpoint {
            tests.push(async move {
                let admission = timeout(ADMISSION_TIMEOUT, self.admission(endpoint)).await;
                (endpoint.clone(), admission.unwrap_or(Admission::Unknown))
            });
        }
        join_all(tests).await
    }

    async fn admission(&self, endpoint: &Endpoint) -> Admission {
        let credentials = self.credentials();
        let is_anonymous = credentials.is_none();
        let port =
            Servers::for_leaf(Nats { endpoint: vec![endpoint.clone()], credentials, ..Nats::clone(&self.servers) });
        let Ok(info) = connect(&port, "login test").await.map(|(writer, _)| writer.info()) else {
            return Admission::Unknown;
        };
        if info.is_loopback() || info.tls_verify {
            return Admission::Restricted;
        }
        if is_anonymous {
            return Admission::Anyone;
        }
        // A leaf node port always claims to need a login, and a server without users accepts any.
        port.set_credentials(None);
        match connect(&port, "login test").await {
            Ok(_) => Admission::Anyone,
            Err(ConnectError::Unauthorized { .. }) => Admission::Restricted,
            Err(_) => Admission::Unknown,
        }
    }

    /// Checks that a connection has the permissions for a mirror, and is in the client's account, and gives it that
    /// account's `max_payload`. Its events have the [cause](Events::cause) of a failure.
    pub async fn check(&self, leaf: &Leaf) -> Result<(), LeafError> {
        let probe = format!("{ORIGIN_PREFIX}probe.{:016x}", fastrand::u64(..));
        leaf.subscribe(&probe).await?;
        for prefix in [INBOX_PREFIX, REPLY_PREFIX] {
            leaf.send(&Publish::new(&format!("{prefix}probe"), &Bytes::new())).await?;
        }
        leaf.flush().await?;
        let (is_elsewhere, limit) = tokio::join!(self.lacks_subscriber(&probe), leaf.current_max_payload(&self.client));
        leaf.max_payload.store(limit.unwrap_or(self.client.max_payload() as u64), Ordering::Relaxed);
        leaf.unsubscribe(&probe);
        if is_elsewhere { Err(LeafError::OtherAccount) } else { Ok(()) }
    }

    /// Whether the client's server keeps reporting that. `false` if it cannot be asked.
    async fn lacks_subscriber(&self, subject: &str) -> bool {
        let started = Instant::now();
        while started.elapsed() < PROPAGATION_TIMEOUT {
            let asking = async {
                let mut pooled = self.client.pool.checkout().await?;
                pooled.request(subject, Bytes::new(), NO_RESPONDERS_TIMEOUT).await
            };
            let response: Result<_, AskError> = asking.await;
            if !response.is_ok_and(|response| is_no_responders(&response)) {
                return false;
            }
            sleep(NO_RESPONDERS_TIMEOUT).await;
        }
        true
    }
}

/// The sending half. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Leaf {
    writer: WriteHalf,
    /// In bytes. The server closes the connection for a larger message.
    max_payload: Arc<AtomicU64>,
}

impl Leaf {
    pub async fn subscribe(&self, subject: &str) -> Result<(), LeafError> {
        Ok(self.writer.add_interest(subject.as_bytes()).await?)
    }

    pub fn unsubscribe(&self, subject: &str) {
        self.writer.remove_interest(subject.as_bytes());
    }

    /// Queues a message after all earlier ones, and waits while the queue is full.
    pub async fn send(&self, message: &Publish<'_>) -> Result<(), LeafError> {
        Ok(self.writer.publish_within(message, self.max_payload.load(Ordering::Relaxed)).await?)
    }

    /// Waits until the server has read everything that was queued.
    pub async fn flush(&self) -> Result<(), LeafError> {
        Ok(self.writer.round_trip().await?)
    }

    /// Closes the connection once the server has read what was queued.
    pub async fn close(&self) {
        let _ = self.flush().await;
        self.writer.close();
    }

    /// The limit that a new connection would have, in bytes. A leaf node port announces the one with which its server
    /// started, and never an account's. So this connects as a client, if possible to the same server.
    pub async fn current_max_payload(&self, client: &Client) -> Option<u64> {
        const PURPOSE: &str = "limits";
        let servers = &client.pool.servers;
        let server = self.writer.info();
        let same_server = connect_to_server(servers, PURPOSE, Requirements::default(), &server.server_name);
        let (writer, _reader) = match timeout(LIMIT_TIMEOUT, Box::pin(same_server)).await {
            Ok(Some(connected)) => connected,
            _ => timeout(LIMIT_TIMEOUT, Box::pin(connect(servers, PURPOSE))).await.ok()?.ok()?,
        };
        // The `INFO` with the account's limit follows the login's `PONG`.
        timeout(LIMIT_TIMEOUT, writer.round_trip()).await.ok()?.ok()?;
        let max = writer.info().max_payload;
        Some(if max == 0 { u64::MAX } else { max })
    }

    pub fn server_version(&self) -> String {
        self.writer.info().version.clone()
    }
}

#[derive(Debug)]
pub enum Event {
    /// A message for one of the subscriptions, with a reply subject.
    Request {
        subject: String,
        reply: String,
        payload: Bytes,
    },
    /// Somebody in the account has subscribed to a mirror's inbox.
    Subscribed(String),
    Unsubscribed(String),
}

/// The receiving half. Dropping it closes the connection.
#[derive(Debug)]
pub struct Events(ReadHalf);

impl Events {
    /// The denial that has closed the connection, if there was one. Otherwise this error.
    pub fn cause(&mut self, error: LeafError) -> LeafError {
        let mut pending = std::iter::from_fn(|| self.0.next_ready());
        let denial =
            pending.find_map(|event| if let Incoming::Denied(denied) = event { Some(denied.text) } else { None });
        denial.map_or(error, LeafError::Denied)
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> Result<Event, LeafError> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        loop {
            match self.0.next().await? {
                Incoming::Message(message) => {
                    let Some(reply) = message.reply().map(text) else { continue };
                    return Ok(Event::Request {
                        subject: text(message.subject()),
                        reply,
                        payload: message.shared_payload(),
                    });
                }
                Incoming::Interest(interest) if interest.subject.starts_with(INBOX_PREFIX.as_bytes()) => {
                    let inbox = text(&interest.subject);
                    return Ok(if interest.is_added { Event::Subscribed(inbox) } else { Event::Unsubscribed(inbox) });
                }
                Incoming::Denied(denied) => return Err(LeafError::Denied(denied.text)),
                Incoming::Interest(_) | Incoming::Info(_) => {}
            }
        }
    }
}
