//! Where the stream ends, and how much it takes.

use std::time::Duration;

use async_nats::jetstream::stream::{Config, DiscardPolicy};
use bytes::Bytes;
use rhio_core::apply::burst::{Room, StreamEnd};
use rhio_core::headers::Lifetimes;
use rhio_core::id::LocalSeq;
use rhio_core::subject::Filter;
use tokio::time::{Instant, timeout_at};

use super::super::fault::{ServerFault, last_given};
use super::super::raw::encode::Publish;
use super::super::raw::exchange::AskError;
use super::super::raw::js::{PubAck, QUESTION};
use super::super::state::is_missing;
use super::{Sink, SinkError};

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

    /// Asks where the stream ends, by a message that it refuses. That takes the way of all others, so everything that was
    /// sent before has been taken or dropped when the answer comes. What is answered about other messages meanwhile is
    /// lost, so nothing may be awaited but this. `None` when nobody leads the stream.
    ///
    /// # Errors
    /// When the connection is gone, or the stream refuses for another reason.
    pub async fn end(&mut self, subject: &[u8], mark: u64) -> Result<Option<StreamEnd>, SinkError> {
        let reply = self.reply(subject, mark).await?;
        let question = Publish { subject, reply: Some(reply.as_bytes()), headers: &[QUESTION], payload: &Bytes::new() };
        self.exchange.writer.publish(&question).await?;
        let deadline = Instant::now() + ANSWER;
        let refusal = loop {
            match timeout_at(deadline, self.told()).await {
                Err(_) => return Ok(None),
                Ok(told) => match told? {
                    (answered, Err(refusal)) if answered == mark => break refusal,
                    _ => {}
                },
            }
        };
        let given = match &refusal {
            SinkError::Refused { fault: ServerFault::Missing, .. } => return Ok(None),
            SinkError::Refused { reason, .. } => last_given(reason).map(LocalSeq),
            _ => None,
        };
        let Some(given) = given else { return Err(refusal) };
        // Who answered may have lost the stream since.
        Ok(self.last().await.ok().map(|stored| StreamEnd { given, stored }))
    }

    /// Waits until the stream has stored what its server has read, from whatever connection. A server that is alone queues up
    /// to 100,000 messages, and may store a few hundred a second. A question like that of [`Sink::end`] goes behind them, under
    /// any subject. Where none may be asked, nothing is waited for.
    ///
    /// # Errors
    /// When that takes too long, or NATS does not answer.
    pub async fn settle(&self, filter: &Filter) -> Result<(), SinkError> {
        let Some(both) = self.subjects.iter().find_map(|captured| captured.intersection(filter)) else { return Ok(()) };
        let tokens = both.as_str().split('.').map(|token| if matches!(token, "*" | ">") { "rhio" } else { token });
        let subject = tokens.collect::<Vec<_>>().join(".");
        if self.is_silent() || self.rights.forbid(subject.as_bytes()).is_some() {
            return Ok(());
        }
        let payload = Bytes::new();
        let question = Publish { subject: subject.as_bytes(), reply: None, headers: &[QUESTION], payload: &payload };
        let mut lent = self.client.pool.lend().await?;
        let answers = match lent.exchange()?.ask_each(std::iter::once(question), BACKLOG).await {
            Err(AskError::Denied(_)) => return Ok(()),
            answers => answers?,
        };
        match answers.first().map(|answer| self.read_answer(PubAck::read(answer))) {
            // A queue that is full answers before its turn.
            Some(Err(error @ SinkError::Refused { fault: ServerFault::Overrun, .. })) => Err(error),
            _ => Ok(()),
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

    /// How much may be sent at once: a stream that refuses messages when it is full may refuse one and take the next, so
    /// near its limits they are sent one by one.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn room(&self) -> Result<Room, SinkError> {
        let config = &self.stream.cached_info().config;
        let limited = config.max_messages > 0 || config.max_bytes > 0;
        if config.discard != DiscardPolicy::New || !limited && !config.discard_new_per_subject {
            return Ok(Room::default());
        }
        if config.discard_new_per_subject {
            return Ok(Room { records: 1, bytes: 0 });
        }
        let state = self.stream.get_info().await.map_err(|error| self.failed(error))?.state;
        let left = |limit: i64, used: u64| match u64::try_from(limit) {
            // Others may write at the same time, and what is stored is larger than what is sent.
            Ok(limit) if limit > 0 => usize::try_from(limit.saturating_sub(used) / 4).unwrap_or(usize::MAX),
            _ => usize::MAX,
        };
        let most = Room::default();
        Ok(Room {
            records: most.records.min(left(config.max_messages, state.messages)),
            bytes: most.bytes.min(left(config.max_bytes, state.bytes)),
        })
    }

    /// Which records may expire by themselves.
    pub(super) fn lifetimes(&self) -> Lifetimes {
        let config = &self.stream.cached_info().config;
        match (config.allow_message_ttl, config.max_messages_per_subject) {
            (false, _) => Lifetimes::None,
            (true, 1) => Lifetimes::OfAll,
            (true, _) => Lifetimes::OfValues,
        }
    }
}
