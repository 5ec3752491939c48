//! Probes: messages that follow the same path as records, and that no stream stores. The reply to one shows that the
//! destination stream has processed all earlier writes, or which other streams a subject reaches.
//!
//! From NATS 2.11 on, a probe is a message trace without delivery, which no NATS subscriber receives. A stream handles
//! it in its ingest queue, but outside its Raft log. So a replicated stream is also sent a no-op API request that goes
//! through the log. Where either is impossible, the probe is an empty message with an unsatisfiable expected sequence.
//! Every stream rejects that, but core subscribers receive it.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::acks::StreamId;
use super::destination::Destination;
use super::error::SinkError;
use crate::client::Client;
use crate::connection::protocol::reply::inbox;
use crate::connection::{AskError, Exchange, Message, Publish};
use crate::fault::parse_last_sequence;
use crate::jetstream::types::{ErrorCode, StreamConfig, StreamInfo};
use crate::jetstream::wire::{PROBE_HEADERS, PubReply, ResponseError, Trace};
use crate::jetstream::{self, DeleteMode, ErrorKind};
use crate::leader::is_clustered;

pub(super) mod mqtt;

/// Minimum timeout of a request that goes through a stream's Raft log.
const MIN_COMMIT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Takes a reply and its reply id.
type ReplyHandler<'a> = &'a mut (dyn FnMut(u64, &Message) + Send);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplySubject {
    Set,
    Omitted,
}

/// A probe on one connection.
pub(super) struct Probe<'a> {
    pub exchange: &'a mut Exchange,
    pub subject: &'a [u8],
    /// The reply id and the subject of its replies.
    pub reply_id: u64,
    pub reply: String,
    pub timeout: Duration,
    /// Receives the replies to other messages that arrive during the probe.
    pub on_other_reply: Option<ReplyHandler<'a>>,
}

/// The result of waiting for a stream to process all earlier messages.
#[derive(Debug)]
pub(super) enum Flushed {
    /// It has processed them, and this is its last assigned sequence.
    Exact(u64),
    /// It has processed them, but this sequence may be too low, or another stream's. It is 0 if none was reported.
    Approximate(u64),
    /// It rejected the probe before comparing sequences.
    Rejected(ResponseError),
    /// It has no leader, or does not capture the subject.
    Unreachable,
    TimedOut,
}

/// A request that goes through a stream's Raft log and removes nothing.
enum NoOp {
    Delete,
    Purge,
}

/// The result of a [`NoOp`].
enum Barrier {
    Passed,
    TimedOut,
    /// The stream or the user's permissions deny every such request.
    Impossible,
}

/// Whether a stream has a Raft log. One with a single replica has one while it is moved.
pub(super) fn is_replicated(info: &StreamInfo) -> bool {
    info.config.num_replicas > 1 || info.cluster.as_ref().is_some_and(|cluster| !cluster.replicas.is_empty())
}

impl<'a> Probe<'a> {
    /// A probe on a connection with nothing else in flight.
    pub fn on_idle(exchange: &'a mut Exchange, subject: &'a [u8], timeout: Duration) -> Self {
        let reply_id = exchange.next_reply_id();
        let reply = exchange.reply_subject(reply_id);
        Self { exchange, subject, reply_id, reply, timeout, on_other_reply: None }
    }

    /// Waits until the stream has processed every message that reached it before the probe. With
    /// `has_same_name_stream`, a second stream of the same name replies too.
    pub async fn flush(&mut self, destination: &Destination, has_same_name_stream: bool) -> Result<Flushed, SinkError> {
        if let Some(flushed) = self.flush_by_trace(destination).await? {
            return Ok(flushed);
        }
        if destination.config().no_ack {
            return Ok(Flushed::Unreachable);
        }
        let rejections = self.rejections(destination.name(), 1 + usize::from(has_same_name_stream)).await?;
        let last_seq = rejections.iter().filter_map(|rejection| match rejection {
            ResponseError::Server { description, .. } => parse_last_sequence(description),
            ResponseError::NoResponders | ResponseError::Unreadable => None,
        });
        Ok(match (last_seq.min(), rejections.into_iter().next()) {
            (Some(last_seq), _) if has_same_name_stream => Flushed::Approximate(last_seq),
            (Some(last_seq), _) => Flushed::Exact(last_seq),
            (None, Some(ResponseError::NoResponders)) => Flushed::Unreachable,
            (None, Some(rejection)) => Flushed::Rejected(rejection),
            (None, None) => Flushed::TimedOut,
        })
    }

    /// Flushes without a message that subscribers receive. `None` if that is impossible.
    async fn flush_by_trace(&mut self, destination: &Destination) -> Result<Option<Flushed>, SinkError> {
        let queued = self.pass_queue(&destination.id).await?;
        let has_passed = matches!(queued, Some(Flushed::Exact(_) | Flushed::Approximate(_)));
        if !is_clustered(destination.info_at_open()) || !has_passed {
            return Ok(queued);
        }
        // The stream may have gained replicas since it was opened.
        let Ok(info) = destination.stream.get_info().await else { return Ok(Some(Flushed::TimedOut)) };
        if !is_replicated(&info) {
            return Ok(queued);
        }
        match barrier(&destination.client, &info.config, self.timeout.max(MIN_COMMIT_TIMEOUT)).await? {
            // The leader has now applied its earlier proposals, so its sequence is current.
            Barrier::Passed => self.pass_queue(&destination.id).await,
            Barrier::TimedOut => Ok(Some(Flushed::TimedOut)),
            Barrier::Impossible => Ok(None),
        }
    }

    /// Traces a message through the stream's ingest queue. `None` if traces are unavailable, or if this one missed the
    /// stream but an ordinary message may travel further: to a server without trace support, or into another account.
    async fn pass_queue(&mut self, id: &StreamId) -> Result<Option<Flushed>, SinkError> {
        let reached = |trace: &Trace| {
            let own = trace.streams().iter().find(|stream| id.is(&stream.name, &stream.domain));
            own.map(|stream| stream.last.map_or(Flushed::Approximate(0), Flushed::Exact))
        };
        let Some(trace) = self.trace(|trace| reached(trace).is_some()).await? else { return Ok(None) };
        let otherwise = if trace.is_complete() { Flushed::Unreachable } else { Flushed::TimedOut };
        Ok(reached(&trace).or((!trace.has_untraced_hops()).then_some(otherwise)))
    }

    /// Traces a message without delivering it, until the trace is complete or `is_enough`, or the timeout. `None` when
    /// the server or the user's permissions allow no traces.
    pub async fn trace(&mut self, is_enough: impl Fn(&Trace) -> bool + Send + Sync) -> Result<Option<Trace>, AskError> {
        if !Trace::is_supported(&self.exchange.writer.info().version) {
            return Ok(None);
        }
        let block = Trace::headers(&self.reply);
        let mut trace = Trace::default();
        let on_reply = |event: &Message| {
            trace.add(event.payload());
            trace.is_complete() || is_enough(&trace)
        };
        // The trace header names where its events go, so the message needs no reply subject.
        match self.send(&block, ReplySubject::Omitted, on_reply).await {
            Err(AskError::Denied(denied)) if denied.subject == self.reply.as_bytes() => Ok(None),
            sent => sent.map(|()| Some(trace)),
        }
    }

    /// Publishes the empty message, and collects the rejections by streams of this name: `count`, or fewer by the timeout.
    pub async fn rejections(&mut self, name: &str, count: usize) -> Result<Vec<ResponseError>, AskError> {
        let mut rejections = Vec::new();
        let on_reply = |reply: &Message| match PubReply::read(reply) {
            PubReply::Rejected { stream, error } if stream == name => {
                rejections.push(error);
                rejections.len() >= count
            }
            PubReply::NoResponders => {
                rejections.push(ResponseError::NoResponders);
                true
            }
            PubReply::Rejected { .. } | PubReply::Stored { .. } | PubReply::Other => false,
        };
        self.send(PROBE_HEADERS, ReplySubject::Set, on_reply).await?;
        Ok(rejections)
    }

    /// Publishes the probe, and passes its replies to `is_enough` until that returns `true` or the timeout expires.
    async fn send(
        &mut self,
        block: &[u8],
        reply_subject: ReplySubject,
        mut is_enough: impl FnMut(&Message) -> bool + Send,
    ) -> Result<(), AskError> {
        let deadline = Instant::now() + self.timeout;
        let payload = Bytes::new();
        let reply = (reply_subject == ReplySubject::Set).then_some(self.reply.as_bytes());
        let probe = Publish { subject: self.subject, reply, headers: &[block], payload: &payload };
        let Ok(sent) = timeout_at(deadline, self.exchange.writer.publish(&probe)).await else { return Ok(()) };
        sent?;
        while let Ok(message) = timeout_at(deadline, self.exchange.next_message()).await {
            let message = message?;
            let Some(reply_id) = Exchange::reply_id(&message) else { continue };
            if reply_id != self.reply_id {
                self.on_other_reply.iter_mut().for_each(|handle| handle(reply_id, &message));
            } else if is_enough(&message) {
                return Ok(());
            }
        }
        self.exchange.record_timeout();
        Ok(())
    }
}

/// Waits until a replicated stream has applied everything that its leader has proposed so far.
async fn barrier(client: &Client, config: &StreamConfig, timeout: Duration) -> Result<Barrier, AskError> {
    let allowed = [(!config.deny_delete).then_some(NoOp::Delete), (!config.deny_purge).then_some(NoOp::Purge)];
    for request in allowed.into_iter().flatten() {
        let mut pooled = client.pool.checkout().await?;
        let mut jetstream = client.jetstream.over(&mut pooled, timeout);
        let response = match request {
            // No message has sequence 0. A sequence beyond the last would make old servers reset the stream's replicas.
            NoOp::Delete => jetstream.delete_message(&config.name, 0, DeleteMode::NoErase).await,
            // No message has this subject, and none precedes sequence 1.
            NoOp::Purge => jetstream.purge(&config.name, Some(&inbox(&client.pool.servers)), Some(1)).await,
        };
        let is_applied = match response.map_err(jetstream::Error::into_kind) {
            Ok(success) => success,
            Err(ErrorKind::Response(error)) => is_not_found(&error),
            Err(ErrorKind::Transport(AskError::Denied(_))) => continue,
            Err(ErrorKind::Transport(error)) if !matches!(error, AskError::TimedOut(_)) => return Err(error),
            Err(_) => false,
        };
        return Ok(if is_applied { Barrier::Passed } else { Barrier::TimedOut });
    }
    Ok(Barrier::Impossible)
}

/// Whether the stream has applied a delete and found no such message. The leader uses the same code when it denies a
/// delete without proposing it.
fn is_not_found(error: &ResponseError) -> bool {
    let ResponseError::Server { err_code, description, .. } = error else { return false };
    let codes = [ErrorCode::STREAM_MESSAGE_DELETE_FAILED.0, ErrorCode::SEQUENCE_NOT_FOUND.0];
    codes.contains(&u64::from(*err_code)) && !description.contains("not permitted")
}
