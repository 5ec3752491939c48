//! Request and response over a raw connection: one socket of rhio's own NATS client, which never reconnects.
//!
//! Each request has a *reply id*: a number that ends its reply subject, `<inbox>.<reply id>`, and so identifies its
//! responses.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::time::{Instant, timeout_at};

use super::connect::{ConnectError, Requirements, connect_with};
use super::{Incoming, Lost, ROUND_TRIP_TIMEOUT, ReadHalf, WriteError, WriteHalf};
use crate::connection::eviction::GROUP;
use crate::connection::protocol::denied::Denied;
use crate::connection::protocol::encode::Publish;
use crate::connection::protocol::parse::Message;
use crate::connection::protocol::reply::{inbox, is_no_responders, parse_reply_id};
use crate::connection::servers::Servers;

/// The subscription id of the inbox.
const INBOX_SID: u64 = 1;
/// A subscription for the responses to one request has this id plus the reply id.
const REPLY_SID_BASE: u64 = 1 << 48;
/// Probe messages that detect another member of a queue group, in two rounds. The server picks a random member for
/// each, so a second one is missed once in 2^48 times. The first round usually finds it.
const PROBE_ROUNDS: [usize; 2] = [4, 44];

/// Why a request has no response.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AskError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("lost the connection to NATS: {0}")]
    Lost(#[from] Lost),
    #[error("NATS permission denied: {}", .0.text)]
    Denied(Denied),
    /// The request is invalid or too large.
    #[error(transparent)]
    Write(WriteError),
    /// No response arrived within this time.
    #[error("NATS request timed out after {} ms", .0.as_millis())]
    TimedOut(Duration),
}

impl From<WriteError> for AskError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Lost(lost) => Self::Lost(lost),
            other => Self::Write(other),
        }
    }
}

/// A raw connection with an inbox for responses.
#[derive(Debug)]
pub struct Exchange {
    pub writer: WriteHalf,
    pub reader: ReadHalf,
    inbox: String,
    last_reply_id: u64,
    /// The last subscription id that was used.
    sid: u64,
    /// The subscriptions other than the inbox.
    subscriptions: Vec<u64>,
    has_timed_out: bool,
    is_evictable: bool,
}

impl Exchange {
    /// Connects and subscribes to a new inbox. It prefers a server whose `max_payload` is at least the given bytes.
    pub async fn open(servers: &Arc<Servers>, purpose: &str, max_payload: u64) -> Result<Self, AskError> {
        Self::open_with(servers, purpose, Requirements { max_payload, small_buffers: false }).await
    }

    pub(crate) async fn open_with(
        servers: &Arc<Servers>,
        purpose: &str,
        needs: Requirements,
    ) -> Result<Self, AskError> {
        Self::over(servers, connect_with(servers, purpose, needs).await?).await
    }

    /// Subscribes a new connection to its inbox.
    pub(crate) async fn over(
        servers: &Arc<Servers>,
        (writer, reader): (WriteHalf, ReadHalf),
    ) -> Result<Self, AskError> {
        let inbox = inbox(servers);
        writer.subscribe(format!("{inbox}.*").as_bytes(), INBOX_SID).await?;
        Ok(Self {
            writer,
            reader,
            inbox,
            last_reply_id: 0,
            sid: INBOX_SID,
            subscriptions: Vec::new(),
            has_timed_out: false,
            is_evictable: false,
        })
    }

    /// Lets a standby process make the server close this connection if this process freezes, until
    /// [`unsubscribe_all`](Self::unsubscribe_all).
    pub(crate) async fn allow_eviction(&mut self) -> Result<(), WriteError> {
        self.is_evictable = true;
        self.writer.allow_eviction().await
    }

    /// The prefix of this connection's reply subjects.
    pub fn inbox(&self) -> &str {
        &self.inbox
    }

    pub fn reply_subject(&self, reply_id: u64) -> String {
        format!("{}.{reply_id}", self.inbox)
    }

    pub fn next_reply_id(&mut self) -> u64 {
        self.last_reply_id += 1;
        self.last_reply_id
    }

    /// Records a timeout, so that the pool does not reuse the connection.
    pub fn record_timeout(&mut self) {
        self.has_timed_out = true;
    }

    /// Subscribes to a reply subject of the caller's choice, and treats its messages as responses with this reply id,
    /// until [`unsubscribe_reply`](Self::unsubscribe_reply). An application that sees the request may reply first.
    pub async fn subscribe_reply(&self, subject: &str, reply_id: u64) -> Result<(), WriteError> {
        self.writer.subscribe(subject.as_bytes(), REPLY_SID_BASE + reply_id).await
    }

    /// Undoes [`subscribe_reply`](Self::subscribe_reply).
    pub fn unsubscribe_reply(&self, reply_id: u64) {
        self.writer.unsubscribe_now(REPLY_SID_BASE + reply_id);
    }

    /// The reply id of a response; `None` for any other message.
    pub fn reply_id(message: &Message) -> Option<u64> {
        match message.sid() {
            INBOX_SID => parse_reply_id(message.subject()),
            sid => sid.checked_sub(REPLY_SID_BASE),
        }
    }

    /// The next message. Skips `INFO` updates, and fails on a permissions violation. Cancel-safe.
    pub async fn next_message(&mut self) -> Result<Message, AskError> {
        loop {
            match self.reader.next().await? {
                Incoming::Message(message) => return Ok(message),
                Incoming::Denied(denied) => return Err(AskError::Denied(denied)),
                Incoming::Info(_) | Incoming::Interest(_) => {}
            }
        }
    }

    /// Subscribes, and returns the subscription id.
    pub async fn subscribe(&mut self, subject: &[u8]) -> Result<u64, WriteError> {
        self.add_subscription(subject, None).await
    }

    /// Joins rhio's queue group on a subject, and returns the subscription id.
    pub async fn join_group(&mut self, subject: &str) -> Result<u64, WriteError> {
        self.add_subscription(subject.as_bytes(), Some(GROUP)).await
    }

    async fn add_subscription(&mut self, subject: &[u8], group: Option<&[u8]>) -> Result<u64, WriteError> {
        self.sid += 1;
        self.writer.subscribe_in(subject, group, self.sid).await?;
        self.subscriptions.push(self.sid);
        Ok(self.sid)
    }

    /// Whether the subscription `sid` is the only member of its queue group in this cluster, regardless of other
    /// subscribers: then every message to the group comes back. Other messages are dropped meanwhile.
    pub(crate) async fn is_alone(&mut self, subject: &str, sid: u64) -> Result<bool, AskError> {
        // The payload identifies this connection, because another may be probing too.
        let ours = Bytes::from(self.inbox.clone());
        let probe = Publish::new(subject, &ours);
        for probes in PROBE_ROUNDS {
            for _ in 0..probes {
                self.writer.publish(&probe).await?;
            }
            // The server echoes this after the probes.
            let reply_id = self.next_reply_id();
            self.writer.publish(&Publish { subject: self.reply_subject(reply_id).as_bytes(), ..probe }).await?;
            let deadline = Instant::now() + ROUND_TRIP_TIMEOUT;
            let mut returned = 0;
            loop {
                let message = timeout_at(deadline, self.next_message()).await;
                let message = message.map_err(|_| AskError::TimedOut(ROUND_TRIP_TIMEOUT))??;
                if Self::reply_id(&message) == Some(reply_id) {
                    break;
                }
                returned += usize::from(message.sid() == sid && message.payload() == ours);
            }
            if returned < probes {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Publishes a message, and returns whether the server has denied that. Other messages are dropped meanwhile.
    pub(crate) async fn is_denied(&mut self, message: &Publish<'_>) -> Result<bool, AskError> {
        let reply_id = self.next_reply_id();
        let marker = self.reply_subject(reply_id);
        let verdict = async {
            self.writer.publish(message).await?;
            // The server handles both in order, so the marker's echo or denial follows a denial of the message.
            self.writer.publish(&Publish::new(&marker, &Bytes::new())).await?;
            loop {
                match self.next_message().await {
                    Ok(echo) if Self::reply_id(&echo) == Some(reply_id) => return Ok(false),
                    Ok(_) => {}
                    Err(AskError::Denied(denied)) if denied.subject == marker.as_bytes() => return Ok(false),
                    Err(AskError::Denied(denied)) if denied.subject == message.subject => return Ok(true),
                    Err(error) => return Err(error),
                }
            }
        };
        let verdict = timeout_at(Instant::now() + ROUND_TRIP_TIMEOUT, verdict).await;
        self.has_timed_out |= verdict.is_err();
        verdict.map_err(|_| AskError::TimedOut(ROUND_TRIP_TIMEOUT))?
    }

    /// Ends the latest subscription.
    pub(crate) fn unsubscribe_last(&mut self) {
        if let Some(sid) = self.subscriptions.pop() {
            self.writer.unsubscribe_now(sid);
        }
    }

    /// Ends all subscriptions except the inbox and those for single reply ids.
    pub fn unsubscribe_all(&mut self) {
        self.subscriptions.drain(..).for_each(|sid| self.writer.unsubscribe_now(sid));
        if std::mem::take(&mut self.is_evictable) {
            self.writer.end_eviction();
        }
    }

    /// Sends one request. Other messages are dropped meanwhile.
    pub async fn request(&mut self, subject: &str, request: Bytes, timeout: Duration) -> Result<Message, AskError> {
        let mut responses = self.request_each(std::iter::once(Publish::new(subject, &request)), timeout).await?;
        responses.pop().ok_or(AskError::TimedOut(timeout))
    }

    /// Pipelines requests, and returns the first response to each, in their order. The timeout is for all of them.
    /// Other messages are dropped meanwhile.
    pub async fn request_each<'a>(
        &mut self,
        requests: impl Iterator<Item = Publish<'a>>,
        timeout: Duration,
    ) -> Result<Vec<Message>, AskError> {
        let first = self.last_reply_id + 1;
        let deadline = Instant::now() + timeout;
        for request in requests {
            self.last_reply_id += 1;
            let reply = self.reply_subject(self.last_reply_id);
            let request = request.reply_to(&reply);
            timeout_at(deadline, self.writer.publish(&request)).await.map_err(|_| AskError::TimedOut(timeout))??;
        }
        let mut responses = vec![None; usize::try_from(self.last_reply_id + 1 - first).unwrap_or_default()];
        let mut missing = responses.len();
        while missing > 0 {
            let Ok(message) = timeout_at(deadline, self.next_message()).await else {
                self.has_timed_out = true;
                return Err(AskError::TimedOut(timeout));
            };
            let message = message?;
            let slot = Self::reply_id(&message).and_then(|reply_id| reply_id.checked_sub(first));
            let slot = slot.and_then(|at| responses.get_mut(usize::try_from(at).ok()?));
            if let Some(slot @ None) = slot {
                *slot = Some(message);
                missing -= 1;
            }
        }
        Ok(responses.into_iter().flatten().collect())
    }

    /// Whether the pool may reuse it. After a denial, the server may have revoked its inbox subscription.
    pub(crate) fn is_reusable(&mut self) -> bool {
        // Discards stale events.
        while self.reader.next_ready().is_some() {}
        let is_open = self.writer.close_reason().is_none() && !self.writer.info().lame_duck;
        is_open && !self.has_timed_out && !self.reader.was_denied
    }

    /// Sends an empty request, and passes the payload of each response to `is_enough`, until that returns `true` or the
    /// timeout. Other messages are dropped meanwhile.
    pub async fn scatter_gather(&mut self, subject: &str, timeout: Duration, mut is_enough: impl FnMut(&[u8]) -> bool) {
        let reply_id = self.next_reply_id();
        let reply = self.reply_subject(reply_id);
        let payload = Bytes::new();
        let request = Publish::new(subject, &payload).reply_to(&reply);
        let deadline = Instant::now() + timeout;
        if !matches!(timeout_at(deadline, self.writer.publish(&request)).await, Ok(Ok(()))) {
            return;
        }
        while let Ok(Ok(message)) = timeout_at(deadline, self.next_message()).await {
            if Self::reply_id(&message) == Some(reply_id)
                && (is_no_responders(&message) || is_enough(message.payload()))
            {
                return;
            }
        }
    }
}
