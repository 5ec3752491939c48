//! A NATS client: the connections of one user, and core publish, subscribe and request over them.
//!
//! A *raw* connection is one socket, which never reconnects. The *reconnecting* connection replaces its own when that
//! is lost, and is shared by all management requests.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use rhio_core::jetstream::burst::LeaderWait;
use rhio_core::settings::nats::Credentials;
use rhio_core::subject::Filter;
use thiserror::Error;
use tokio::sync::Notify;

use crate::connection::listener::shared::{Messages, SharedListener};
use crate::connection::pool::Pool;
use crate::connection::protocol::{headers, info};
use crate::connection::raw::exchange::AskError;
use crate::connection::reconnecting::{self, Outbound, Reconnecting};
use crate::jetstream::JetStream;
use crate::leader::gate::{Connection, Gate};

pub mod connect;
mod domain_server;
mod ephemerals;
pub mod inspector;
pub mod permissions;
mod polls;
mod small_messages;

use domain_server::DomainServer;
use ephemerals::Ephemerals;
use polls::Polls;
use small_messages::SmallMessages;

#[derive(Debug, Error)]
#[error(transparent)]
pub struct ClientError(Box<dyn std::error::Error + Send + Sync>);

impl ClientError {
    pub(crate) fn of(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self(error.into())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    #[error("no responders for the NATS request")]
    NoResponders,
    #[error("NATS request timed out")]
    TimedOut,
    #[error("{0}")]
    Failed(String),
}

/// The response of a NATS service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// `Nats-Service-Error-Code`, such as 404.
    pub code: Option<u16>,
    pub payload: Bytes,
    /// `Nats-Service-Error`.
    pub error: Option<String>,
}

/// The server of the reconnecting connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// Changes at every restart.
    pub server_id: String,
    pub server_name: String,
    pub version: String,
    pub port: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub payload: Bytes,
}

/// A core NATS subscription, which ends when it is dropped.
#[derive(Debug)]
pub struct Subscription(pub(crate) Messages);

impl Subscription {
    /// Is signalled after a reconnect and when a full queue drops a message, so whenever some may have been missed.
    pub fn gaps(&self) -> Arc<Notify> {
        Arc::clone(&self.0.gaps)
    }
}

impl Stream for Subscription {
    type Item = Message;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Message>> {
        let next = self.0.receiver.poll_recv(context);
        next.map(|message| message.map(|message| Message { payload: message.shared_payload() }))
    }
}

/// The ack subject of a message from a work-queue or interest stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ack(pub(crate) Bytes);

/// The connections of one NATS user. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    /// The API of the configured domain.
    pub(crate) jetstream: JetStream,
    pub(crate) reconnecting: Arc<Reconnecting>,
    /// Raw connections for reads and one-off requests.
    pub(crate) pool: Arc<Pool>,
    /// The raw connection for subscriptions.
    pub(crate) listener: Arc<SharedListener>,
    pub(crate) polls: Arc<Polls>,
    pub(crate) ephemerals: Arc<Ephemerals>,
    domain_server: Arc<DomainServer>,
    gate: Arc<Gate>,
    pub(crate) small_messages: Arc<SmallMessages>,
}

impl Client {
    /// Sets how many publications and subscriptions poll through this client, and drops stale cached stream info.
    pub fn set_pollers(&self, count: usize) {
        self.pool.servers.pollers.store(count, Ordering::Relaxed);
        self.polls.prune();
    }

    /// The longest interval between two polls of an idle stream. Zero if there are too few pollers to back off.
    pub fn idle_interval(&self) -> Duration {
        self.pool.servers.idle_interval()
    }

    /// Replaces the credentials of new connections and of reconnects. Established connections stay, so the credentials must
    /// be for the same account.
    pub fn set_credentials(&self, credentials: Option<Credentials>) {
        self.pool.servers.set_credentials(credentials);
    }

    /// The connected server, or the last one during an outage.
    pub fn server_info(&self) -> ServerInfo {
        let info = self.reconnecting.server_info();
        ServerInfo {
            server_id: info.server_id.clone(),
            server_name: info.server_name.clone(),
            version: info.version.clone(),
            port: info.port,
        }
    }

    /// The id of the server that stores the streams, which changes at every restart. For another JetStream domain it is
    /// that domain's server, once that has responded. Otherwise it is the connected one.
    pub fn server_id(&self) -> String {
        let remote = if self.is_remote_domain() { self.domain_server.id() } else { None };
        remote.unwrap_or_else(|| self.reconnecting.server_info().server_id.clone())
    }

    /// Whether the streams are in another JetStream domain than the connected server.
    pub(crate) fn is_remote_domain(&self) -> bool {
        self.pool.servers.domain.is_some() && self.is_other_domain(&self.reconnecting.server_info())
    }

    /// Whether a JetStream domain is configured that is not this server's.
    fn is_other_domain(&self, server: &info::ServerInfo) -> bool {
        let domain = &self.pool.servers.domain;
        domain.is_some() && *domain != server.domain
    }

    /// Updates [`Self::server_id`] if the streams are in another domain.
    pub(crate) async fn refresh_domain_server(&self) {
        if let Some(domain) = self.pool.servers.domain.as_ref().filter(|_| self.is_remote_domain()) {
            self.domain_server.refresh(&self.pool, domain).await;
        }
    }

    /// Reconnects if the server has denied the inbox subscription. The server does not restore a subscription when its
    /// permission returns.
    pub(crate) fn reconnect_if_denied(&self) {
        if self.reconnecting.server_errors.take_inbox_denied() {
            self.listener.reconnect();
            self.reconnecting.reconnect();
        }
    }

    /// The server's error message, while it rejects the credentials.
    pub fn auth_error(&self) -> Option<String> {
        self.reconnecting.server_errors.auth_error()
    }

    /// The prefix of reply subjects, below which this user may publish and subscribe.
    pub fn inbox_prefix(&self) -> &str {
        &self.pool.servers.inbox_prefix
    }

    /// Whether the connected server is in a cluster that holds the streams.
    pub fn is_clustered(&self) -> bool {
        let server = self.reconnecting.server_info();
        !self.is_other_domain(&server) && is_in_cluster(&server)
    }

    /// Whether the connected server holds the streams alone.
    fn is_standalone(&self) -> bool {
        let server = self.reconnecting.server_info();
        server.jetstream && !self.is_other_domain(&server) && !is_in_cluster(&server)
    }

    /// Waits until exactly one server responds as the stream's leader on a connection. During a partition, two may.
    /// The result is `Elected` if there were none or two in between, `TimedOut` if there still are, else `Unchanged`.
    pub(crate) async fn await_leader(
        &self,
        mut connection: impl Connection,
        stream: &str,
    ) -> Result<LeaderWait, AskError> {
        if self.is_standalone() {
            return Ok(LeaderWait::Unchanged);
        }
        let subject = self.jetstream.api().subject(&format!("STREAM.INFO.{stream}"));
        Box::pin(self.gate.pass(&mut connection, subject)).await
    }

    /// The name of the stream leader that [`Self::await_leader`] has last found through this server.
    pub(crate) fn known_leader(&self, server: String, stream: &str) -> Option<String> {
        self.gate.leader(server, self.jetstream.api().subject(&format!("STREAM.INFO.{stream}")))
    }

    /// Whether this process is one of several that run with the same node key for high availability.
    pub(crate) fn is_replica(&self) -> bool {
        self.pool.servers.replica.get().is_some()
    }

    pub fn is_connected(&self) -> bool {
        self.reconnecting.is_connected()
    }

    /// Connections made so far, the first one included.
    pub fn connects(&self) -> u64 {
        self.reconnecting.connects()
    }

    /// The server's limit for headers and payload together, in bytes.
    pub fn max_payload(&self) -> usize {
        let max = self.reconnecting.server_info().max_payload;
        usize::try_from(max).ok().filter(|max| *max > 0).unwrap_or(usize::MAX)
    }

    /// Queues a message; [`Self::flush`] waits until it is written. Fails if the subject is invalid or the message
    /// too large.
    pub async fn publish(&self, subject: impl Into<String>, payload: Bytes) -> Result<(), ClientError> {
        let subject: String = subject.into();
        self.reconnecting.publish(Outbound::new(subject, payload)).await.map_err(ClientError::of)
    }

    /// Publishes a message, and waits until a server has read it. After a reconnect it is sent again, so it may arrive
    /// twice; streams deduplicate by `id`. The caller sets the timeout.
    pub async fn publish_confirmed(&self, subject: &str, id: Option<&str>, payload: Bytes) -> Result<(), ClientError> {
        let message = Outbound::new(subject.to_owned(), payload).with_headers(id.map(|id| ("Nats-Msg-Id", id)));
        self.reconnecting.publish_confirmed(message).await.map_err(ClientError::of)
    }

    /// Acknowledges a queue's message. If the ack is lost, the message is redelivered.
    pub async fn acknowledge(&self, ack: Ack) {
        let _ = self.reconnecting.publish(Outbound::new(ack.0, Bytes::from_static(b"+ACK"))).await;
    }

    /// Waits until everything queued is written to the socket, which does not mean that the server has read it. It
    /// waits through an outage, so the caller sets a timeout.
    pub async fn flush(&self) -> Result<(), ClientError> {
        self.reconnecting.flush().await.map_err(ClientError::of)
    }

    /// Subscribes without a queue group, and waits for the server to confirm, up to a timeout. Fails on a bad filter.
    pub async fn subscribe(&self, subject: impl Into<String>) -> Result<Subscription, ClientError> {
        let subject = subject.into();
        Filter::parse(&subject).map_err(ClientError::of)?;
        let messages = self.listener.subscribe(vec![subject], None);
        self.listener.confirm().await;
        Ok(Subscription(messages))
    }

    /// Starts connecting for subscriptions, so that a service responds as soon as it is registered.
    pub fn start_listener(&self) {
        self.listener.start();
    }

    pub async fn request(&self, subject: &str, payload: Bytes, timeout: Duration) -> Result<Reply, RequestError> {
        let response = match self.reconnecting.request(subject.to_owned(), payload, Some(timeout)).await {
            Ok(response) => response,
            Err(reconnecting::RequestError::NoResponders) => return Err(RequestError::NoResponders),
            Err(reconnecting::RequestError::TimedOut) => return Err(RequestError::TimedOut),
            Err(error) => return Err(RequestError::Failed(error.to_string())),
        };
        let header =
            |name| headers::get(&response.headers, name).map(|value| String::from_utf8_lossy(value).into_owned());
        let code = header("Nats-Service-Error-Code").and_then(|code| code.parse().ok());
        Ok(Reply { code, error: header("Nats-Service-Error"), payload: response.payload })
    }
}

/// A lone leaf node reports its own name as the cluster's.
fn is_in_cluster(server: &info::ServerInfo) -> bool {
    server.cluster.as_ref().is_some_and(|cluster| *cluster != server.server_name)
}
