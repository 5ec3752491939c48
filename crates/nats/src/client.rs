//! A connection to NATS, as the rest of rhio sees it.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use rhio_core::settings::nats::Credentials;
use rhio_core::subject::Filter;
use thiserror::Error;

use crate::connection::listener::shared::{Inbound, Messages};
use crate::connection::pool::Pool;
use crate::connection::raw::exchange::AskError;
use crate::connection::reconnecting::{self, Reconnecting, RequestErrorKind, Subject};
use crate::jetstream::JetStream;
use crate::leader::gate::{Connection, Gate, LeaderWait};

pub mod connect;
mod domain_server;
pub mod inspector;
pub(crate) mod polls;

use domain_server::Home;
use polls::Polls;

/// How often a confirmed publish checks the connection.
const CONNECTION_POLL: Duration = Duration::from_millis(50);

/// NATS did not do what it was asked for, in the words of the library.
#[derive(Debug, Error)]
#[error(transparent)]
pub struct ClientError(Box<dyn std::error::Error + Send + Sync>);

impl ClientError {
    pub(crate) fn of(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self(error.into())
    }
}

/// Why a request has no answer.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// Nobody serves the subject.
    #[error("no responders for the NATS request")]
    NobodyServes,
    /// Nothing came in time.
    #[error("NATS request timed out")]
    TimedOut,
    /// The library's words.
    #[error("{0}")]
    Failed(String),
}

/// What a service answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// Its number for what went wrong, such as 404, when something did.
    pub code: Option<u16>,
    /// The content.
    pub payload: Bytes,
    /// The error that the service named, by the rules of NATS services.
    pub error: Option<String>,
}

/// The server at the other end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// Another one after every restart.
    pub server_id: String,
    /// Its name.
    pub server_name: String,
    /// Its version.
    pub version: String,
    /// Its TCP port.
    pub port: u16,
}

/// A message that was delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Its content.
    pub payload: Bytes,
}

/// What is delivered under a subject, until it is dropped.
#[derive(Debug)]
pub struct Subscription(pub(crate) Messages);

impl Stream for Subscription {
    type Item = Message;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Message>> {
        let next = self.0.poll_next(context);
        next.map(|message| message.map(|message| Message { payload: message.shared_payload() }))
    }
}

/// Where a message of a work queue is acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ack(pub(crate) Subject);

/// A connection to NATS. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) sdk: async_nats::Client, // legacy
    /// The API of the configured domain.
    pub(crate) jetstream: JetStream,
    pub(crate) reconnecting: Arc<Reconnecting>,
    /// Raw connections for reads and one-off requests.
    pub(crate) pool: Arc<Pool>,
    /// The raw connection for subscriptions.
    pub(crate) inbound: Arc<Inbound>,
    pub(crate) polls: Arc<Polls>,
    home: Arc<Home>,
    gate: Arc<Gate>,
}

impl Client {
    /// Sets how many publications and subscriptions poll their streams through this client.
    pub fn set_pollers(&self, count: usize) {
        self.pool.settings().pollers.store(count, Ordering::Relaxed);
        self.polls.prune();
    }

    /// The [idle interval](crate::connection::idle::idle_interval) of this client's pollers.
    pub fn idle_interval(&self) -> Duration {
        self.pool.settings().idle_interval()
    }

    /// Replaces the credentials of new connections and of reconnects. Established connections stay, so the credentials must
    /// be for the same account.
    pub fn set_credentials(&self, credentials: Option<Credentials>) {
        self.pool.settings().set_credentials(credentials);
    }

    /// Whether the CA file held the server's own certificate when this client was made. That choice of verifier is final.
    pub fn pins_server(&self) -> bool {
        self.reconnecting.pins_server
    }

    /// The server that this connection leads to now, or led to last.
    pub fn server_info(&self) -> ServerInfo {
        let info = self.reconnecting.server_info();
        ServerInfo { server_id: info.server_id, server_name: info.server_name, version: info.version, port: info.port }
    }

    /// The server that the streams depend on; another one after every restart. That is the one that this connection leads
    /// to, unless they are in another JetStream domain and the one that keeps them has said who it is.
    pub fn server_id(&self) -> String {
        let far = if self.is_far() { self.home.server() } else { None };
        far.unwrap_or_else(|| self.reconnecting.server_info().server_id)
    }

    /// Whether the streams are in another JetStream domain than the server that this connection leads to.
    pub(crate) fn is_far(&self) -> bool {
        self.pool.settings().domain.is_some() && self.is_other_domain(&self.reconnecting.server_info())
    }

    /// Whether a JetStream domain is configured that is not this server's.
    fn is_other_domain(&self, server: &reconnecting::ServerInfo) -> bool {
        let domain = &self.pool.settings().domain;
        domain.is_some() && *domain != server.domain
    }

    /// Asks who keeps the streams, if they are far.
    pub(crate) async fn look_home(&self) {
        if let Some(domain) = self.pool.settings().domain.as_ref().filter(|_| self.is_far()) {
            self.home.look(&self.pool, domain).await;
        }
    }

    /// Makes the connection anew when the server has taken from it the subject that answers come under: that is not given back
    /// when it is allowed again.
    pub(crate) async fn hear_again(&self) {
        if self.reconnecting.server_errors.take_inbox_denied() {
            self.inbound.reconnect();
            // It fails only when the connection is closed for good.
            let _ = self.reconnecting.client.force_reconnect().await;
        }
    }

    /// What the servers say when they refuse our credentials, as long as they do.
    pub fn refusal(&self) -> Option<String> {
        self.reconnecting.server_errors.auth_error()
    }

    /// The prefix of reply subjects, below which this user may publish and subscribe.
    pub fn inbox_prefix(&self) -> &str {
        &self.pool.settings().inbox_prefix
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

    /// Waits until a connection reaches a sole leader of a stream: see [`Gate`].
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

    /// Whether this process is one of several replicas: see [`crate::fence::register`].
    pub(crate) fn is_replica(&self) -> bool {
        self.pool.settings().replica.get().is_some()
    }

    /// Whether there is a connection at this moment.
    pub fn is_connected(&self) -> bool {
        self.reconnecting.is_connected()
    }

    /// Connections made so far, the first one included.
    pub fn connects(&self) -> u64 {
        self.reconnecting.connects()
    }

    /// Bytes that a message may have with its headers, as the server says.
    pub fn max_payload(&self) -> usize {
        self.reconnecting.client.max_payload()
    }

    /// Sends a message; it is on its way when [`Self::flush`] has returned.
    ///
    /// # Errors
    /// When the subject is none, or the connection is closed for good.
    pub async fn publish(&self, subject: impl Into<String>, payload: Bytes) -> Result<(), ClientError> {
        self.reconnecting.client.publish(subject.into(), payload).await.map_err(ClientError::of)
    }

    /// Publishes a message, and waits until a server has read it. After a reconnect it is sent again, so it may arrive
    /// twice; streams deduplicate by `id`. The caller sets the timeout.
    ///
    /// # Errors
    /// As [`Self::publish`].
    pub async fn publish_confirmed(&self, subject: &str, id: Option<&str>, payload: Bytes) -> Result<(), ClientError> {
        loop {
            // A message that is queued during an outage would always be sent twice.
            poll_until(|| self.is_connected()).await;
            let connection = self.connects();
            self.reconnecting.publish_with_id(subject, id, payload.clone()).await.map_err(ClientError::of)?;
            tokio::select! {
                echoed = self.reconnecting.round_trip() => echoed.map_err(ClientError::of)?,
                () = poll_until(|| self.connects() != connection) => {}
            }
            if self.connects() == connection {
                return Ok(());
            }
        }
    }

    /// Takes a message out of a work queue. Nothing is lost when that fails: it is delivered again.
    pub async fn acknowledge(&self, ack: Ack) {
        let _ = self.reconnecting.client.publish(ack.0, Bytes::from_static(b"+ACK")).await;
    }

    /// Waits until all that was published is written to the socket, which does not mean that the server has read it. It
    /// needs a deadline while there is no connection.
    ///
    /// # Errors
    /// When the connection is closed for good.
    pub async fn flush(&self) -> Result<(), ClientError> {
        self.reconnecting.client.flush().await.map_err(ClientError::of)
    }

    /// Listens under a subject; wildcards are allowed.
    ///
    /// # Errors
    /// When the subject is none.
    pub async fn subscribe(&self, subject: impl Into<String>) -> Result<Subscription, ClientError> {
        let subject = subject.into();
        Filter::parse(&subject).map_err(ClientError::of)?;
        let messages = self.inbound.subscribe(vec![subject], None);
        self.inbound.confirm().await;
        Ok(Subscription(messages))
    }

    /// Starts making the connection for subscriptions, so that a service answers as soon as it is offered.
    pub fn prepare_to_listen(&self) {
        self.inbound.start();
    }

    /// Asks a service and waits so long for its answer.
    ///
    /// # Errors
    /// When there is none.
    pub async fn request(&self, subject: &str, payload: Bytes, within: Duration) -> Result<Reply, RequestError> {
        match self.reconnecting.request(subject.to_owned(), payload, Some(within)).await {
            Ok(answer) => {
                let header =
                    |name| answer.headers.as_ref().and_then(|headers| headers.get(name)).map(ToString::to_string);
                let code = header("Nats-Service-Error-Code").and_then(|code| code.parse().ok());
                Ok(Reply { code, error: header("Nats-Service-Error"), payload: answer.payload })
            }
            Err(error) => Err(match error.kind() {
                RequestErrorKind::NoResponders => RequestError::NobodyServes,
                RequestErrorKind::TimedOut => RequestError::TimedOut,
                _ => RequestError::Failed(error.to_string()),
            }),
        }
    }
}

/// A lone leaf node reports its own name as the cluster's.
fn is_in_cluster(server: &reconnecting::ServerInfo) -> bool {
    server.cluster.as_ref().is_some_and(|cluster| *cluster != server.server_name)
}

async fn poll_until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(CONNECTION_POLL).await;
    }
}
