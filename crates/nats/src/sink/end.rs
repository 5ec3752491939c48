//! Where the stream ends, and how much it takes.

use std::time::Duration;

use async_nats::jetstream::stream::{Config, DiscardPolicy};
use rhio_core::id::LocalSeq;
use rhio_core::messages::headers::TtlPolicy;
use rhio_core::messages::subscriber::burst::{BurstLimit, StreamEnd};
use rhio_core::subject::Filter;
use tokio::time::Instant;

use super::super::fault::ServerFault;
use super::super::leader;
use super::super::leader::gate::{LeaderWait, Raw};
use super::super::limits::MESSAGE_OVERHEAD;
use super::super::raw::exchange::AskError;
use super::super::raw::parse::Message;
use super::super::reader::single::checkout;
use super::super::state::is_missing;
use super::acks::Outcome;
use super::probe::{Flushed, Probe, Target};
use super::{Sink, SinkError, mqtt};

/// How long an answer may take.
const ANSWER: Duration = Duration::from_millis(500);
/// How long a stream may take to store what its server has read.
const GROWTH: Duration = Duration::from_secs(1);
/// The same for what earlier connections have sent. Who has waited in vain begins anew.
const BACKLOG: Duration = Duration::from_secs(10);
/// Between two looks at one that does not say what it has stored.
const LOOK: Duration = Duration::from_millis(2);

/// All that decides whether a stream has room for a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filling {
    config: Config,
    created: u64,
    messages: u64,
    last: u64,
}

impl Sink {
    /// How full the stream was when it was opened.
    pub fn filling(&self) -> Filling {
        let info = self.stream.cached_info();
        let (messages, last) = (info.state.messages, info.state.last_sequence);
        Filling { config: info.config.clone(), created: self.created, messages, last }
    }

    /// Waits until this connection reaches a sole leader. A deposed one would reject what its successor stores, and respond to a
    /// probe with an old sequence. Replies that arrive meanwhile are kept.
    ///
    /// # Errors
    /// When the connection is gone.
    pub async fn await_leader(&mut self) -> Result<LeaderWait, SinkError> {
        let others = |mark, reply: &Message| _ = self.burst.take(&mut self.acks, mark, reply);
        match self.client.await_leader(Raw::new(&mut self.exchange, others), &self.name).await {
            Err(AskError::TimedOut(_)) => Ok(LeaderWait::TimedOut),
            wait => Ok(wait?),
        }
    }

    /// Asks where the stream ends, by a probe. That takes the way of the records, so everything that was sent before has been
    /// taken or dropped when the answer comes. Replies that arrive meanwhile only reach the [tally](Self::tally).
    /// `None` when nobody leads the stream.
    ///
    /// # Errors
    /// When the connection is gone, or the stream refuses for another reason.
    pub async fn end(&mut self, subject: &[u8], mark: u64) -> Result<Option<StreamEnd>, SinkError> {
        let (reply, subject) = ((mark, self.reply(subject, mark).await?), self.wire(subject));
        let (id, has_namesake) = (self.acks.own().clone(), self.acks.has_namesake());
        let target = Target { client: &self.client, stream: &self.stream, id: &id, has_namesake };
        let mut others = |mark, reply: &Message| _ = self.burst.take(&mut self.acks, mark, reply);
        let exchange = &mut self.exchange;
        let mut probe = Probe { exchange, subject: &subject, reply, timeout: ANSWER, others: Some(&mut others) };
        let flushed = Box::pin(probe.flush(&target)).await?;
        self.end_reply(mark);
        if self.acks.deadline().is_some_and(|deadline| deadline <= Instant::now()) {
            self.acks.release();
        }
        while let Some((mark, outcome)) = self.acks.next() {
            self.end_reply(mark);
            // The probe would never reach the stream either.
            if matches!(outcome, Outcome::Elsewhere(_)) {
                self.read_outcome(outcome)?;
            }
        }
        let (given, is_exact) = match flushed {
            Flushed::At(given) => (LocalSeq(given), true),
            Flushed::About(given) => (LocalSeq(given), false),
            Flushed::Refused(refusal) => match self.refused(refusal) {
                SinkError::Refused { fault: ServerFault::Missing, .. } => return Ok(None),
                refusal => return Err(refusal),
            },
            Flushed::Nobody | Flushed::TimedOut => return Ok(None),
        };
        // Who answered may have lost the stream since.
        let Ok(stored) = self.last().await else { return Ok(None) };
        Ok(Some(StreamEnd { given: if is_exact { given } else { given.max(stored) }, stored }))
    }

    /// Waits until the stream has stored what its server has read, from whatever connection. A server that is alone queues up
    /// to 100,000 messages, and may store a few hundred a second. A probe goes behind them, under any subject. Where none may
    /// be sent, nothing is waited for.
    ///
    /// # Errors
    /// When that takes too long, or NATS does not answer.
    pub async fn settle(&self, filter: &Filter) -> Result<(), SinkError> {
        if Box::pin(mqtt::is_used(&self.client)).await
            && Box::pin(mqtt::flush(&self.client, &self.stream, BACKLOG)).await?
        {
            return Ok(());
        }
        let Some(both) = self.subjects.iter().find_map(|captured| captured.intersection(filter)) else { return Ok(()) };
        let tokens = both.as_str().split('.').map(|token| if matches!(token, "*" | ">") { "rhio" } else { token });
        let subject = tokens.collect::<Vec<_>>().join(".");
        let subject = self.wire(subject.as_bytes());
        if self.rights.forbid(&subject).is_some() {
            return Ok(());
        }
        let (id, has_namesake) = (self.acks.own(), self.acks.has_namesake());
        let target = Target { client: &self.client, stream: &self.stream, id, has_namesake };
        let mut lent = checkout(&self.client, &self.name).await?;
        match Box::pin(Probe::alone(lent.exchange()?, &subject, BACKLOG).flush(&target)).await {
            Ok(Flushed::At(_) | Flushed::About(_) | Flushed::Nobody) | Err(SinkError::Denied(_)) => Ok(()),
            Ok(Flushed::Refused(refusal)) => match self.refused(refusal) {
                // A queue that is full answers before its turn.
                error @ SinkError::Refused { fault: ServerFault::Overrun, .. } => Err(error),
                _ => Ok(()),
            },
            Ok(Flushed::TimedOut) => Err(AskError::TimedOut(BACKLOG).into()),
            Err(error) => Err(error),
        }
    }

    /// Waits until the stream has given a number, for a moment; returns the last one that it has. This is how a stream is
    /// watched that never says what it has stored (`no_ack`).
    ///
    /// # Errors
    /// When the connection is gone, or NATS does not answer.
    pub async fn grown(&mut self, wanted: LocalSeq) -> Result<LocalSeq, SinkError> {
        // The server has read everything then.
        self.exchange.writer.round_trip().await?;
        let deadline = Instant::now() + GROWTH;
        loop {
            let last = self.last().await?;
            if last >= wanted || Instant::now() > deadline {
                return Ok(last);
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Makes sure that the stream is there and still captures a subject. Nothing is wrong when nobody answers: its leader
    /// may be about to change.
    ///
    /// # Errors
    /// When it is gone, or does not.
    pub async fn check(&self, subject: &[u8]) -> Result<(), SinkError> {
        let stream = match self.client.jetstream().get_stream(&self.name).await {
            Ok(stream) => stream,
            Err(error) if is_missing(&error) => return Err(SinkError::Missing(self.name.clone())),
            Err(_) => return Ok(()),
        };
        let subjects = &stream.cached_info().config.subjects;
        if subjects.iter().filter_map(|filter| Filter::parse(filter).ok()).any(|filter| filter.matches(subject)) {
            return Ok(());
        }
        let (stream, subject) = (self.name.clone(), String::from_utf8_lossy(subject).into_owned());
        Err(SinkError::NotCaptured { stream, subject, subjects: subjects.join(", ") })
    }

    /// How much of `most` may be sent at once: a stream that refuses messages when it is full may refuse one and take the next, so
    /// near its limits they are sent one by one.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn room(&self, most: BurstLimit) -> Result<BurstLimit, SinkError> {
        let config = &self.stream.cached_info().config;
        let limited = config.max_messages > 0 || config.max_bytes > 0;
        if config.discard != DiscardPolicy::New || !limited && !config.discard_new_per_subject {
            return Ok(most);
        }
        if config.discard_new_per_subject {
            return Ok(BurstLimit { records: 1, bytes: 0 });
        }
        let state = Box::pin(leader::info(&self.stream)).await.map_err(|error| self.failed(error))?.state;
        let left = |limit: i64, used: u64| match u64::try_from(limit) {
            // Others may write at the same time, and what is stored is larger than what is sent.
            Ok(limit) if limit > 0 => usize::try_from(limit.saturating_sub(used) / 4).unwrap_or(usize::MAX),
            _ => usize::MAX,
        };
        let headers_that_fit = left(config.max_bytes, state.bytes) / MESSAGE_OVERHEAD as usize;
        Ok(BurstLimit {
            records: most.records.min(left(config.max_messages, state.messages)).min(headers_that_fit),
            bytes: most.bytes.min(left(config.max_bytes, state.bytes)),
        })
    }

    /// Which records may expire by themselves.
    pub(super) fn lifetimes(&self) -> TtlPolicy {
        let config = &self.stream.cached_info().config;
        match (config.allow_message_ttl, config.max_messages_per_subject) {
            (false, _) => TtlPolicy::None,
            (true, 1) => TtlPolicy::OfAll,
            (true, _) => TtlPolicy::OfValues,
        }
    }
}
