//! Probes: messages that take the way of the records, and that every stream refuses.
//!
//! From NATS 2.11 on a probe is a message trace without delivery, which no NATS subscriber receives. A stream handles it in
//! its queue, but outside its Raft log. So a replicated stream is also sent an API request that goes through the log and
//! changes nothing. Where either is impossible, the probe is an ordinary empty message, which core subscribers receive.

use std::time::Duration;

use async_nats::jetstream::ErrorCode;
use async_nats::jetstream::stream::{Info, Stream};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use super::SinkError;
use super::acks::StreamId;
use crate::client::Client;
use crate::fault::last_given;
use crate::leader::is_clustered;
use crate::raw::connection::Incoming;
use crate::raw::encode::Publish;
use crate::raw::exchange::{AskError, Exchange};
use crate::raw::js::{AnswerError, Api, PubReply, QUESTION, Trace, inbox};
use crate::raw::parse::Message;

/// How long a request may take through a stream's Raft log, at least.
const COMMIT: Duration = Duration::from_millis(1500);

/// Takes the replies to other messages that arrive during a probe.
pub(super) type Others<'a> = &'a mut (dyn FnMut(u64, &Message) + Send);

/// A probe on one connection.
pub(super) struct Probe<'a> {
    pub exchange: &'a mut Exchange,
    /// The subject to publish to.
    pub subject: &'a [u8],
    /// The mark of its replies, and their subject.
    pub reply: (u64, String),
    pub timeout: Duration,
    pub others: Option<Others<'a>>,
}

/// The stream that a probe is for.
pub(super) struct Target<'a> {
    pub client: &'a Client,
    pub stream: &'a Stream,
    pub id: &'a StreamId,
    /// A stream of the same name answers too.
    pub has_namesake: bool,
}

/// What came of waiting for a stream to process all that was sent before.
#[derive(Debug)]
pub(super) enum Flushed {
    /// It has. This is the last sequence number that it has given.
    At(u64),
    /// It has. This number may be another stream's, or too low.
    About(u64),
    /// It refused the probe before it looked at its sequence number.
    Refused(AnswerError),
    /// The probe does not reach it: it has no leader, or does not capture the subject.
    Nobody,
    TimedOut,
}

/// What came of a request through a stream's Raft log.
enum Barrier {
    Passed,
    TimedOut,
    /// The stream or the user's permissions deny every such request.
    Impossible,
}

/// Whether a stream has a Raft log. One with a single replica has one while it is moved.
pub(super) fn is_replicated(info: &Info) -> bool {
    info.config.num_replicas > 1 || info.cluster.as_ref().is_some_and(|cluster| !cluster.replicas.is_empty())
}

impl<'a> Probe<'a> {
    /// A probe on a connection that nothing else is in flight on.
    pub fn alone(exchange: &'a mut Exchange, subject: &'a [u8], timeout: Duration) -> Self {
        let mark = exchange.next_mark();
        let reply = (mark, exchange.answer_subject(mark));
        Self { exchange, subject, reply, timeout, others: None }
    }

    /// Waits until the stream has processed all that reached it before the probe.
    pub async fn flush(&mut self, target: &Target<'_>) -> Result<Flushed, SinkError> {
        if let Some(flushed) = self.flush_unseen(target).await? {
            return Ok(flushed);
        }
        if target.stream.cached_info().config.no_ack {
            return Ok(Flushed::Nobody);
        }
        let refusals = self.refusals(&target.id.name, 1 + usize::from(target.has_namesake)).await?;
        let given = refusals.iter().filter_map(|refusal| match refusal {
            AnswerError::Server { description, .. } => last_given(description),
            AnswerError::Nobody | AnswerError::Unreadable => None,
        });
        Ok(match (given.min(), refusals.into_iter().next()) {
            (Some(given), _) if target.has_namesake => Flushed::About(given),
            (Some(given), _) => Flushed::At(given),
            (None, Some(AnswerError::Nobody)) => Flushed::Nobody,
            (None, Some(refusal)) => Flushed::Refused(refusal),
            (None, None) => Flushed::TimedOut,
        })
    }

    /// The same without a message that subscribers receive; `None` where that is impossible.
    async fn flush_unseen(&mut self, target: &Target<'_>) -> Result<Option<Flushed>, SinkError> {
        let queued = self.pass_queue(target.id).await?;
        if !is_clustered(target.stream.cached_info()) || !matches!(queued, Some(Flushed::At(_) | Flushed::About(_))) {
            return Ok(queued);
        }
        // It may have got replicas since it was opened.
        let Ok(info) = target.stream.get_info().await else { return Ok(Some(Flushed::TimedOut)) };
        if !is_replicated(&info) {
            return Ok(queued);
        }
        match barrier(target.client, &info, self.timeout.max(COMMIT)).await? {
            // The leader has applied what it had only proposed before.
            Barrier::Passed => self.pass_queue(target.id).await,
            Barrier::TimedOut => Ok(Some(Flushed::TimedOut)),
            Barrier::Impossible => Ok(None),
        }
    }

    /// Traces a message through the stream's queue; `None` when traces do not get there.
    async fn pass_queue(&mut self, id: &StreamId) -> Result<Option<Flushed>, SinkError> {
        let reached = |trace: &Trace| {
            let own = trace.streams().iter().find(|stream| stream.name == id.name && stream.domain == id.domain);
            own.map(|stream| stream.last.map_or(Flushed::About(0), Flushed::At))
        };
        let Some(trace) = self.trace(|trace| reached(trace).is_some()).await? else { return Ok(None) };
        let otherwise = if trace.is_complete() { Flushed::Nobody } else { Flushed::TimedOut };
        Ok(reached(&trace).or((!trace.is_cut()).then_some(otherwise)))
    }

    /// Traces a message without delivering it, until the trace is complete or `is_enough`, or the timeout. `None` when the
    /// server or the user's permissions allow no traces.
    pub async fn trace(&mut self, is_enough: impl Fn(&Trace) -> bool + Send + Sync) -> Result<Option<Trace>, AskError> {
        if !Trace::is_supported(&self.exchange.writer.info().version) {
            return Ok(None);
        }
        let (block, mut trace) = (Trace::headers(&self.reply.1), Trace::default());
        let take = |event: &Message| {
            trace.add(event.payload());
            trace.is_complete() || is_enough(&trace)
        };
        match self.send(&block, false, take).await {
            Err(AskError::Denied(denied)) if denied.subject == self.reply.1.as_bytes() => Ok(None),
            sent => sent.map(|()| Some(trace)),
        }
    }

    /// Sends an ordinary empty message, and collects the refusals of streams of this name: `count`, or fewer by the timeout.
    pub async fn refusals(&mut self, name: &str, count: usize) -> Result<Vec<AnswerError>, AskError> {
        let mut refusals = Vec::new();
        let take = |reply: &Message| match PubReply::read(reply) {
            PubReply::Refused { stream, error } if stream == name => {
                refusals.push(error);
                refusals.len() >= count
            }
            PubReply::Nobody => {
                refusals.push(AnswerError::Nobody);
                true
            }
            PubReply::Refused { .. } | PubReply::Stored { .. } | PubReply::Other => false,
        };
        self.send(QUESTION, true, take).await?;
        Ok(refusals)
    }

    /// Passes the replies to `is_enough` until it says so, or the timeout.
    async fn send(
        &mut self,
        block: &[u8],
        wants_reply: bool,
        mut is_enough: impl FnMut(&Message) -> bool + Send,
    ) -> Result<(), AskError> {
        let (deadline, payload) = (Instant::now() + self.timeout, Bytes::new());
        let reply = wants_reply.then_some(self.reply.1.as_bytes());
        let probe = Publish { subject: self.subject, reply, headers: &[block], payload: &payload };
        let Ok(sent) = timeout_at(deadline, self.exchange.writer.publish(&probe)).await else { return Ok(()) };
        sent?;
        while let Ok(incoming) = timeout_at(deadline, self.exchange.reader.next()).await {
            match incoming? {
                Incoming::Message(message) => {
                    let Some(mark) = Exchange::answered(&message) else { continue };
                    if mark != self.reply.0 {
                        self.others.iter_mut().for_each(|others| others(mark, &message));
                    } else if is_enough(&message) {
                        return Ok(());
                    }
                }
                Incoming::Denied(denied) => return Err(AskError::Denied(denied)),
                Incoming::Info(_) => {}
            }
        }
        self.exchange.doubt();
        Ok(())
    }
}

#[derive(Deserialize)]
struct Response {
    #[serde(default)]
    success: bool,
    error: Option<ResponseError>,
}

#[derive(Deserialize)]
struct ResponseError {
    err_code: u64,
    description: String,
}

impl Response {
    /// Whether the stream has applied the request. The leader denies one with the same code before it proposes it.
    fn is_applied(&self) -> bool {
        let not_found = [ErrorCode::STREAM_MESSAGE_DELETE_FAILED.0, ErrorCode::SEQUENCE_NOT_FOUND.0];
        let is_not_found =
            |error: &ResponseError| not_found.contains(&error.err_code) && !error.description.contains("not permitted");
        self.success || self.error.as_ref().is_some_and(is_not_found)
    }
}

/// Waits until a replicated stream has applied all that its leader has proposed so far.
async fn barrier(client: &Client, info: &Info, timeout: Duration) -> Result<Barrier, AskError> {
    let (settings, config) = (client.pool.settings(), &info.config);
    let requests = [
        // No message has this number. One beyond the last would make old servers reset the stream's replicas.
        (config.deny_delete, "MSG.DELETE", json!({"seq": 0, "no_erase": true})),
        // No message has this subject, and none is before the first.
        (config.deny_purge, "PURGE", json!({"seq": 1, "filter": inbox(settings)})),
    ];
    for (_, verb, request) in requests.into_iter().filter(|(is_denied, ..)| !is_denied) {
        let subject = Api::new(settings).subject(&format!("STREAM.{verb}.{}", config.name));
        let mut lent = client.pool.lend().await?;
        let is_applied = match lent.exchange()?.ask(&subject, request.to_string().into(), timeout).await {
            Ok(answer) => serde_json::from_slice(answer.payload()).is_ok_and(|answer: Response| answer.is_applied()),
            Err(AskError::TimedOut(_)) => false,
            Err(AskError::Denied(_)) => continue,
            Err(error) => return Err(error),
        };
        return Ok(if is_applied { Barrier::Passed } else { Barrier::TimedOut });
    }
    Ok(Barrier::Impossible)
}
