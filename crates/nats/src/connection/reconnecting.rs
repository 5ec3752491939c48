//! The reconnecting connection: a [raw](super::raw) connection that a task replaces whenever it is lost. What is sent
//! during an outage waits in a queue. What was sent before it is not repeated, so its request times out.
//!
//! It carries JetStream's management requests, appends to the state stream, and rhio's own events. Any number of
//! requests share it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::protocol::encode::{Publish, check_subject};
use super::protocol::info::ServerInfo;
use super::protocol::parse::Message;
use super::protocol::reply::is_no_responders;
use super::raw::connect::{ConnectError, connect};
use super::raw::{Lost, WriteError, WriteHalf, check_size};
use super::servers::Servers;

mod monitor;
mod responses;
pub(crate) mod server_errors;
mod worker;

use responses::Responses;
use server_errors::ServerErrors;
use worker::{Command, State, Worker};

/// The messages that are queued before senders wait.
const MAX_QUEUED: usize = 2048;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum RequestError {
    #[error("no responders")]
    NoResponders,
    #[error("request timed out")]
    TimedOut,
    /// Nothing was sent.
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Its parts keep the connection's read buffer alive.
#[derive(Debug)]
pub(crate) struct Response {
    /// The header block; empty if there are no headers.
    pub headers: Bytes,
    pub payload: Bytes,
}

/// A message that owns its parts, so that it can wait in the queue.
#[derive(Clone, Debug)]
pub(crate) struct Outbound {
    subject: Bytes,
    /// The header block; empty if there are no headers.
    headers: Vec<u8>,
    payload: Bytes,
}

impl Outbound {
    pub fn new(subject: impl Into<Bytes>, payload: Bytes) -> Self {
        Self { subject: subject.into(), headers: Vec::new(), payload }
    }

    pub fn with_headers<'a>(self, headers: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        Self { headers: rhio_core::headers::block(headers), ..self }
    }

    async fn write(&self, writer: &WriteHalf, reply: Option<&str>) -> Result<(), WriteError> {
        let headers = [self.headers.as_slice()];
        let reply = reply.map(str::as_bytes);
        writer.publish(&Publish { subject: &self.subject, reply, headers: &headers, payload: &self.payload }).await
    }
}

/// The handle of the task. Dropping it closes the connection, after what is queued has been written.
#[derive(Debug)]
pub(crate) struct Reconnecting {
    pub server_errors: Arc<ServerErrors>,
    commands: mpsc::Sender<Command>,
    state: Arc<State>,
}

impl Reconnecting {
    /// Connects as `rhio <purpose>`. Only this first attempt can fail: later ones are repeated without limit.
    pub async fn connect(servers: &Arc<Servers>, purpose: &str) -> Result<Self, ConnectError> {
        let (writer, reader) = connect(servers, purpose).await?;
        let (commands, queue) = mpsc::channel(MAX_QUEUED);
        let state = Worker::spawn(servers, purpose, queue, writer, reader);
        Ok(Self { server_errors: Arc::clone(&state.server_errors), commands, state })
    }

    /// The `INFO` of the current server, or of the last one during an outage.
    pub fn server_info(&self) -> Arc<ServerInfo> {
        Arc::clone(&self.state.info.lock())
    }

    pub fn is_connected(&self) -> bool {
        self.state.is_connected.load(Ordering::Acquire)
    }

    /// Connections made so far, including the first.
    pub fn connects(&self) -> u64 {
        self.state.connects.load(Ordering::Acquire)
    }

    /// Replaces the connection, which restores a subscription that the server has revoked.
    pub fn reconnect(&self) {
        self.state.reconnect.notify_one();
    }

    /// Queues a message, and waits while the queue is full.
    pub async fn publish(&self, message: Outbound) -> Result<(), WriteError> {
        self.check(&message)?;
        Ok(self.enqueue(Command::Publish(message)).await?)
    }

    /// Sends a message, again after each reconnect, until a server has read it. The caller sets the timeout.
    pub async fn publish_confirmed(&self, message: Outbound) -> Result<(), WriteError> {
        loop {
            self.check(&message)?;
            let (sender, confirmed) = oneshot::channel();
            self.enqueue(Command::PublishConfirmed(message.clone(), sender)).await?;
            if confirmed.await.is_ok() {
                return Ok(());
            }
        }
    }

    /// Waits until everything queued is written to a socket. Fails if that socket closes first.
    pub async fn flush(&self) -> Result<(), Lost> {
        let (sender, flushed) = oneshot::channel();
        self.enqueue(Command::Flush(sender)).await?;
        flushed.await.map_err(|_| Lost::Closed)
    }

    /// Sends a request, and returns the first response. The default timeout is 10 s.
    pub async fn request(
        &self,
        subject: String,
        payload: Bytes,
        limit: Option<Duration>,
    ) -> Result<Response, RequestError> {
        let mut requester = self.requester();
        let exchange = async {
            requester.send(Outbound::new(subject, payload)).await?;
            Ok::<_, WriteError>(requester.receive().await?)
        };
        let message =
            timeout(limit.unwrap_or(DEFAULT_TIMEOUT), exchange).await.map_err(|_| RequestError::TimedOut)??;
        if is_no_responders(&message) {
            return Err(RequestError::NoResponders);
        }
        Ok(Response { headers: message.shared_headers(), payload: message.shared_payload() })
    }

    /// Prepares requests that several servers may respond to, or whose steps have timeouts of their own.
    pub fn requester(&self) -> Requester<'_> {
        Requester { connection: self, responses: self.state.responses.register() }
    }

    /// Finds what the task could not report to the sender.
    fn check(&self, message: &Outbound) -> Result<(), WriteError> {
        check_subject(&message.subject)?;
        check_size(message.headers.len() + message.payload.len(), self.state.info.lock().max_payload)
    }

    /// Fails only when the runtime shuts down.
    async fn enqueue(&self, command: Command) -> Result<(), Lost> {
        self.commands.send(command).await.map_err(|_| Lost::ClosedLocally)
    }
}

/// Sends requests with one reply subject, and yields every response. Dropping it cancels those that are still queued.
pub(crate) struct Requester<'a> {
    connection: &'a Reconnecting,
    responses: Responses<'a>,
}

impl Requester<'_> {
    pub fn server_id(&self) -> String {
        self.connection.server_info().server_id.clone()
    }

    /// Queues a request, and waits while the queue is full.
    pub async fn send(&self, message: Outbound) -> Result<(), WriteError> {
        self.connection.check(&message)?;
        Ok(self.connection.enqueue(Command::Request(message, self.responses.reply_id)).await?)
    }

    /// The next response to any of its requests. Cancel-safe.
    pub async fn receive(&mut self) -> Result<Message, Lost> {
        self.responses.next().await.ok_or(Lost::ClosedLocally)
    }
}
