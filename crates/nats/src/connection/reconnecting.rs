//! The async-nats connection, which reconnects by itself and buffers what is sent meanwhile.
//!
//! It carries JetStream's management requests, appends to the state stream, and rhio's own events. It cannot carry the
//! messages of applications, because it fails on subjects and headers that are not UTF-8.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use async_nats::connection::State;
use async_nats::{HeaderMap, Message, PublishError, Request, StatusCode, Subscriber};
pub(crate) use async_nats::{RequestError, RequestErrorKind, ServerInfo, Subject};
use bytes::Bytes;
use futures_util::StreamExt;
use tokio::sync::Mutex;

use super::raw::Lost;

pub(crate) mod connect;
mod monitor;
pub(crate) mod server_errors;

use server_errors::ServerErrors;

#[derive(Debug)]
pub(crate) struct Reconnecting {
    pub client: async_nats::Client,
    pub server_errors: Arc<ServerErrors>,
    /// Whether the CA file held the server's own certificate when the connection was configured.
    pub pins_server: bool,
    /// When the last completed round trip started.
    round_trip_start: Mutex<Option<Instant>>,
}

impl Reconnecting {
    /// The `INFO` of the current server, or of the last one during an outage.
    pub fn server_info(&self) -> ServerInfo {
        self.client.server_info()
    }

    pub fn is_connected(&self) -> bool {
        self.client.connection_state() == State::Connected
    }

    /// Connections made so far, including the first.
    pub fn connects(&self) -> u64 {
        self.client.statistics().connects.load(Ordering::Relaxed)
    }

    /// Queues a message, with a `Nats-Msg-Id` if `id` is given.
    pub async fn publish_with_id(&self, subject: &str, id: Option<&str>, payload: Bytes) -> Result<(), PublishError> {
        let mut headers = HeaderMap::new();
        if let Some(id) = id {
            headers.insert("Nats-Msg-Id", id);
        }
        self.client.publish_with_headers(subject.to_owned(), headers, payload).await
    }

    /// Sends a request and returns the first response. The default timeout is 10 s.
    pub async fn request(
        &self,
        subject: String,
        payload: Bytes,
        timeout: Option<Duration>,
    ) -> Result<Message, RequestError> {
        let mut request = Request::new().payload(payload);
        if timeout.is_some() {
            request = request.timeout(timeout);
        }
        self.client.send_request(subject, request).await
    }

    /// Waits until the server has echoed a message that was sent after this call; the library's `flush` only writes to the
    /// socket. Concurrent callers share a round trip, so there is one subscription at a time. The caller sets the timeout.
    pub async fn round_trip(&self) -> Result<(), RequestError> {
        let called = Instant::now();
        let mut last_start = self.round_trip_start.lock().await;
        if last_start.is_none_or(|start| start <= called) {
            let start = Instant::now();
            // rhio's locks between writers use `rhio-writes.` too, so the user's permissions need no further entry.
            let mut inbox = self.client.new_inbox();
            inbox.insert_str(inbox.rfind('.').map_or(0, |dot| dot + 1), "rhio-writes.");
            self.client.send_request(inbox.clone(), Request::new().inbox(inbox).timeout(None)).await?;
            *last_start = Some(start);
        }
        Ok(())
    }

    /// Prepares requests that several servers may respond to.
    pub fn scatter_gather(&self) -> ScatterGather<'_> {
        ScatterGather { client: &self.client, inbox: None }
    }
}

/// Sends requests and yields every response. Its calls fail only when the connection is closed for good.
pub(crate) struct ScatterGather<'a> {
    client: &'a async_nats::Client,
    /// Subscribed at the first request.
    inbox: Option<(String, Subscriber)>,
}

impl ScatterGather<'_> {
    pub fn server_id(&self) -> String {
        self.client.server_info().server_id
    }

    /// Sends an empty request.
    pub async fn send(&mut self, subject: &str) -> Result<(), Lost> {
        let (inbox, _) = match &mut self.inbox {
            Some(subscribed) => subscribed,
            none => {
                let inbox = self.client.new_inbox();
                let responses = self.client.subscribe(inbox.clone()).await.map_err(|_| Lost::ClosedLocally)?;
                none.insert((inbox, responses))
            }
        };
        let sent = self.client.publish_with_reply(subject.to_owned(), inbox.clone(), Bytes::new()).await;
        sent.map_err(|_| Lost::ClosedLocally)
    }

    /// The next response to any of its requests; `None` for "no responders". Cancel-safe.
    pub async fn receive(&mut self) -> Result<Option<Bytes>, Lost> {
        let (_, responses) = self.inbox.as_mut().ok_or(Lost::ClosedLocally)?;
        let response = responses.next().await.ok_or(Lost::ClosedLocally)?;
        Ok((response.status != Some(StatusCode::NO_RESPONDERS)).then_some(response.payload))
    }
}
