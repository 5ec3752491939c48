//! Pushes messages to a mirror, and confirms from the stream's state that they are stored. The server sends no acks.

use std::collections::VecDeque;
use std::io::Write;
use std::time::Duration;

use rhio_core::backoff::Backoff;
use rhio_core::mirrors::capacity::Usage;
use rhio_core::mirrors::content;
use rhio_core::mirrors::feed::{Gap, Rewind, Step};
use rhio_core::mirrors::span::Message;
use rhio_nats::connection::WriteError;
use rhio_nats::connection::protocol::encode::Publish;
use rhio_nats::mirror::leaf::{Leaf, LeafError};
use rhio_nats::mirror::stream::{self, Description};
use rhio_replication::status::ErrorCode;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::local;
use crate::context::Context;
use crate::error::Error;
use crate::origin::{Attachment, consumer_name};

/// The most that is in flight. The server queues it without a bound of its own.
const WINDOW: Usage = Usage { messages: 8192, bytes: 4 << 20 };
/// The most skipped sequences in flight to a replicated mirror, where each is a Raft entry.
const MAX_SKIPPED: u64 = 250_000;
/// The interval between two reads of the stream's state while the window is full.
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(4), Duration::from_millis(100));
/// How long the mirror may store nothing of what is in flight.
const STORE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long an earlier session's messages may take to be stored.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the server may take to request a consumer before it is prompted. It waits 2 s between two requests.
const PROMPT_DELAY: Duration = Duration::from_secs(4);
/// A server waits 30 s for the response to a request that was sent while rhio was away.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);

pub struct Feeder<'a> {
    cx: &'a Context,
    attachment: &'a Attachment,
    /// The mirror when it was last read.
    pub local: Description,
    /// The last sequence that was pushed or skipped. The author has signed for every gap after it.
    sent: u64,
    /// The sequence and size of each message in flight.
    in_flight: VecDeque<(u64, Usage)>,
    in_flight_usage: Usage,
    /// What was stored since [`Self::take_stored`].
    stored: Usage,
    progress_at: Instant,
    /// A buffer for reply subjects.
    reply: Vec<u8>,
}

/// Waits until the leaf node connection is subscribed to a mirror's requests.
pub async fn connected(attachment: &Attachment) -> Result<Leaf, Error> {
    let mut changes = attachment.line().subscribe();
    let waiting = timeout(REQUEST_TIMEOUT, changes.wait_for(|line| line.leaf.is_some() || line.failure.is_some()));
    let _ = waiting.await;
    let line = attachment.line().borrow();
    line.leaf.clone().ok_or_else(|| match &line.failure {
        Some(failure) => Error::Failed(failure.clone()),
        None => Error::failed(ErrorCode::LeafUnreachable, "timed out connecting to nats.leaf_endpoint"),
    })
}

impl<'a> Feeder<'a> {
    /// Waits until the server has a consumer at the mirror's last sequence.
    pub async fn open(cx: &'a Context, attachment: &'a Attachment) -> Result<Self, Error> {
        attachment.line().send_modify(|line| line.feed.set_skip(None));
        let mut feeder = Self {
            cx,
            attachment,
            local: Description::default(),
            sent: 0,
            in_flight: VecDeque::new(),
            in_flight_usage: Usage::default(),
            stored: Usage::default(),
            progress_at: Instant::now(),
            reply: Vec::new(),
        };
        let mut position = feeder.await_consumer().await?;
        let started = Instant::now();
        loop {
            feeder.local = local::describe(cx, attachment.stream()).await?;
            feeder.sent = feeder.local.state.last;
            if feeder.sent == position {
                return Ok(feeder);
            }
            if started.elapsed() >= SETTLE_TIMEOUT {
                attachment.reset().await?;
                return Err(Rewind { position: feeder.sent }.into());
            }
            sleep(POLL_BACKOFF.max).await;
            position = feeder.await_consumer().await?;
        }
    }

    /// The last sequence that was pushed or skipped.
    pub fn sent(&self) -> u64 {
        self.sent
    }

    pub fn in_flight(&self) -> Usage {
        self.in_flight_usage
    }

    pub fn take_stored(&mut self) -> Usage {
        std::mem::take(&mut self.stored)
    }

    /// Pushes the next message. The author has signed that it has none between the last one and this.
    pub async fn push(&mut self, message: &Message) -> Result<(), Error> {
        let seq = message.position.seq.0;
        if self.is_congested(seq) {
            Box::pin(self.make_way(seq)).await?;
        }
        let (leaf, inbox) = loop {
            match self.deliver(message)? {
                Some(target) => break target,
                None => Box::pin(self.await_consumer()).await.map(drop)?,
            }
        };
        let parts = &message.parts;
        let headers = content::deliverable(&parts.headers, &parts.payload);
        let delivery = Publish {
            subject: inbox.as_bytes(),
            reply: Some(&self.reply),
            headers: &[&headers],
            payload: &parts.payload,
        };
        match leaf.send(&delivery).await {
            Err(LeafError::Write(WriteError::TooLarge { len, max })) => {
                return Err(Box::pin(self.too_large(&leaf, seq, len, max)).await);
            }
            sent => sent?,
        }
        if self.in_flight.is_empty() {
            self.progress_at = Instant::now();
        }
        let usage = Usage::of_message(parts);
        self.in_flight.push_back((seq, usage));
        self.in_flight_usage = self.in_flight_usage.plus(usage);
        self.sent = seq;
        Ok(())
    }

    /// A leaf node connection keeps the limit with which it began, so a raised one takes a new connection.
    async fn too_large(&self, leaf: &Leaf, seq: u64, len: usize, max: u64) -> Error {
        let current = leaf.current_max_payload(&self.cx.client).await;
        if current.is_some_and(|current| len as u64 <= current) {
            leaf.close().await;
            return Error::Restart("max_payload was raised");
        }
        let message = format!(
            "cannot mirror message {seq}: it has {len} bytes with its headers, and the max_payload of this site's NATS \
             server or account is {}",
            current.unwrap_or(max)
        );
        Error::failed(ErrorCode::MessageTooLarge, message)
    }

    /// Assigns the message to the open consumer, and writes its reply subject. `None` if there is no such consumer.
    fn deliver(&mut self, message: &Message) -> Result<Option<(Leaf, String)>, Rewind> {
        let seq = message.position.seq.0;
        let mut outcome = Ok(None);
        self.attachment.line().send_if_modified(|line| {
            let Some(leaf) = line.leaf.clone() else { return false };
            outcome = line.feed.deliver(self.sent, seq).map(|step| {
                let (Step::Deliver { number }, Some(consumer)) = (step, line.feed.open_consumer()) else { return None };
                let name = consumer_name(consumer.id);
                self.reply.clear();
                // Writing to a vector cannot fail.
                let _ = write!(self.reply, "$JS.ACK.M.{name}.1.{seq}.{number}.{}.0@", message.position.time);
                self.reply.extend_from_slice(&message.parts.subject);
                Some((leaf, consumer.inbox.clone()))
            });
            false
        });
        outcome
    }

    /// Whether the gap before this sequence has to be skipped in steps.
    pub fn has_long_gap_before(&self, next: u64) -> bool {
        next.saturating_sub(self.sent + 1) > MAX_SKIPPED && self.local.replicas() > 1
    }

    fn is_congested(&self, next: u64) -> bool {
        let Usage { messages, bytes } = self.in_flight_usage;
        messages >= WINDOW.messages || bytes >= WINDOW.bytes || self.skipped_before(next) > MAX_SKIPPED
    }

    /// The Raft entries that the skipped sequences up to this one take.
    fn skipped_before(&self, next: u64) -> u64 {
        let sequences = next.saturating_sub(self.local.state.last + 1);
        if self.local.replicas() == 1 { 0 } else { sequences.saturating_sub(self.in_flight_usage.messages) }
    }

    async fn make_way(&mut self, next: u64) -> Result<(), Error> {
        let mut delays = POLL_BACKOFF.start();
        while self.is_congested(next) {
            if self.in_flight.is_empty() {
                self.skip_towards(next - 1).await?;
            } else if !self.confirm().await? {
                sleep(delays.next_delay()).await;
            }
        }
        Ok(())
    }

    /// Reads how far the mirror is. Returns whether it has advanced.
    pub async fn confirm(&mut self) -> Result<bool, Error> {
        let before = self.local.state;
        self.local = local::describe(self.cx, self.attachment.stream()).await?;
        let state = self.local.state;
        if state.created != before.created {
            return Err(Error::Restart("the mirror was restored or re-created"));
        }
        while let Some((_, usage)) = self.in_flight.pop_front_if(|(seq, _)| *seq <= state.last) {
            self.stored = self.stored.plus(usage);
            self.in_flight_usage = self.in_flight_usage.minus(usage);
        }
        self.check_position()?;
        if state.last > before.last {
            self.progress_at = Instant::now();
        } else if state.last < self.sent && self.progress_at.elapsed() >= STORE_TIMEOUT {
            self.attachment.reset().await?;
            return Err(not_storing(self.attachment.stream(), state.last));
        }
        Ok(state.last > before.last)
    }

    /// Fails if the server has requested what was sent before.
    pub fn check_position(&self) -> Result<(), Rewind> {
        let position = self.attachment.line().borrow().feed.open_consumer().map(|consumer| consumer.position);
        position.filter(|position| *position != self.sent).map_or(Ok(()), |position| Err(Rewind { position }))
    }

    /// Waits until everything that was sent is stored.
    pub async fn drain(&mut self) -> Result<(), Error> {
        let mut delays = POLL_BACKOFF.start();
        loop {
            self.confirm().await?;
            if self.local.state.last >= self.sent {
                return Ok(());
            }
            sleep(delays.next_delay()).await;
        }
    }

    /// Advances the mirror towards the end of a gap that the author has signed, as far as is safe at once. Without a message
    /// to push, that takes a new consumer.
    pub async fn skip_towards(&mut self, end: u64) -> Result<(), Error> {
        self.drain().await?;
        let is_cheap = self.local.replicas() == 1 || self.local.state.messages == 0;
        let through = if is_cheap { end } else { end.min(self.sent + MAX_SKIPPED) };
        self.attachment.line().send_modify(|line| line.feed.set_skip(Some(Gap { after: self.sent, through })));
        self.await_consumer().await?;
        self.attachment.reset().await?;
        self.await_consumer().await?;
        self.sent = through;
        self.progress_at = Instant::now();
        self.drain().await
    }

    /// Waits for an open consumer, and returns its position.
    pub async fn await_consumer(&self) -> Result<u64, Error> {
        let name = self.attachment.stream();
        let mut changes = self.attachment.line().subscribe();
        let started = Instant::now();
        let mut has_elected = false;
        loop {
            connected(self.attachment).await?;
            let opened = timeout(PROMPT_DELAY, changes.wait_for(|line| line.feed.open_consumer().is_some())).await;
            if let Some(position) = opened.ok().and_then(|line| Some(line.ok()?.feed.open_consumer()?.position)) {
                return Ok(position);
            }
            if started.elapsed() >= REQUEST_TIMEOUT {
                let message = format!("the server does not request messages for the mirror '{name}'");
                return Err(Error::failed(ErrorCode::MirrorStalled, message));
            }
            connected(self.attachment).await?;
            // A new leader requests its consumer at once.
            if local::describe(self.cx, name).await?.replicas() > 1 && !std::mem::replace(&mut has_elected, true) {
                let stepped_down = stream::step_down(&self.cx.client, name).await;
                debug!(stream = name, ?stepped_down, "asked a mirror's leader to step down");
            } else {
                self.attachment.wake_server();
            }
        }
    }
}

pub fn not_storing(stream: &str, last: u64) -> Error {
    Error::failed(ErrorCode::MirrorStalled, format!("the mirror '{stream}' stores nothing after sequence {last}"))
}
