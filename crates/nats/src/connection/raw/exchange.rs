//! A connection whose owner asks questions over it and waits for the answers, and a few of them that are lent.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::time::{Instant, timeout_at};

use super::connect::{ConnectError, Needs, connect_with};
use super::{Incoming, Lost, ROUND_TRIP, ReadHalf, WriteError, WriteHalf};
use crate::connection::eviction::GROUP;
use crate::connection::protocol::denied::Denied;
use crate::connection::protocol::encode::Publish;
use crate::connection::protocol::parse::Message;
use crate::connection::protocol::reply::{inbox, is_nobody, mark};
use crate::connection::servers::Servers;

pub(crate) use crate::connection::pool::Lent; // alias

/// The subscription that answers come to.
const ANSWERS: u64 = 1;
/// Subscriptions from this number on are for one mark each, which is the rest of the number.
const ONE_ANSWER: u64 = 1 << 48;
/// Messages that tell whether a queue group has another member, in two rounds. The server picks a random member for each, so it
/// misses a second one once in 2^48 times. The first round usually finds it.
const DRAWS: [usize; 2] = [4, 44];

/// Why a question has no answer.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AskError {
    /// No connection.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The connection is gone.
    #[error("lost the connection to NATS: {0}")]
    Lost(#[from] Lost),
    /// The server forbids it.
    #[error("NATS permission denied: {}", .0.text)]
    Denied(Denied),
    /// It can't be sent.
    #[error(transparent)]
    Write(WriteError),
    /// Nothing came in time.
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

/// A connection, and where answers to questions come to.
#[derive(Debug)]
pub struct Exchange {
    /// The half that sends.
    pub writer: WriteHalf,
    /// The half that yields what comes.
    pub reader: ReadHalf,
    inbox: String,
    /// The number of the last question.
    asked: u64,
    /// The number of the last subscription.
    sid: u64,
    /// Subscriptions besides the one to answers.
    listens: Vec<u64>,
    /// A question had no answer in time.
    is_doubtful: bool,
    is_evictable: bool,
}

impl Exchange {
    /// Connects, to a server that takes messages of `room` bytes if there is one, and listens to answers.
    ///
    /// # Errors
    /// When no server takes us.
    pub async fn open(servers: &Arc<Servers>, purpose: &str, room: u64) -> Result<Self, AskError> {
        Self::open_with(servers, purpose, Needs { room, small_buffers: false }).await
    }

    /// Like [`open`](Self::open).
    pub(crate) async fn open_with(servers: &Arc<Servers>, purpose: &str, needs: Needs) -> Result<Self, AskError> {
        let (writer, reader) = connect_with(servers, purpose, needs).await?;
        let inbox = inbox(servers);
        writer.subscribe(format!("{inbox}.*").as_bytes(), ANSWERS).await?;
        let listens = Vec::new();
        Ok(Self { writer, reader, inbox, asked: 0, sid: ANSWERS, listens, is_doubtful: false, is_evictable: false })
    }

    /// Lets other replicas evict this connection, until [`unsubscribe_all`](Self::unsubscribe_all).
    pub(crate) async fn allow_eviction(&mut self) -> Result<(), WriteError> {
        self.is_evictable = true;
        self.writer.allow_eviction().await
    }

    /// The prefix of this connection's reply subjects.
    pub fn inbox(&self) -> &str {
        &self.inbox
    }

    /// The subject that an answer with this mark comes to.
    pub fn answer_subject(&self, mark: u64) -> String {
        format!("{}.{mark}", self.inbox)
    }

    /// A mark that no question of this connection has had.
    pub fn next_mark(&mut self) -> u64 {
        self.asked += 1;
        self.asked
    }

    /// Notes that an answer did not come in time, so that the connection is not lent again.
    pub fn doubt(&mut self) {
        self.is_doubtful = true;
    }

    /// Takes messages under a subject of the caller's choice for answers with this mark, until
    /// [`forget_answer`](Self::forget_answer). The first one may be an app's.
    ///
    /// # Errors
    /// When it is no subject, or the connection is gone.
    pub async fn expect_answer(&self, subject: &str, mark: u64) -> Result<(), WriteError> {
        self.writer.subscribe(subject.as_bytes(), ONE_ANSWER + mark).await
    }

    /// Ends what [`expect_answer`](Self::expect_answer) began.
    pub fn forget_answer(&self, mark: u64) {
        self.writer.forget(ONE_ANSWER + mark);
    }

    /// The mark of an answer; `None` for any other message.
    pub fn answered(message: &Message) -> Option<u64> {
        match message.sid() {
            ANSWERS => mark(message.subject()),
            sid => sid.checked_sub(ONE_ANSWER),
        }
    }

    /// Listens to a subject; what comes there has the number that is returned.
    ///
    /// # Errors
    /// When it is no subject, or the connection is gone.
    pub async fn subscribe(&mut self, subject: &[u8]) -> Result<u64, WriteError> {
        self.listen(subject, None).await
    }

    /// Joins rhio's queue group on a subject; returns the subscription's number.
    ///
    /// # Errors
    /// When it is no subject, or the connection is gone.
    pub async fn occupy(&mut self, subject: &str) -> Result<u64, WriteError> {
        self.listen(subject.as_bytes(), Some(GROUP)).await
    }

    async fn listen(&mut self, subject: &[u8], group: Option<&[u8]>) -> Result<u64, WriteError> {
        self.sid += 1;
        match group {
            Some(group) => self.writer.join(subject, group, self.sid).await?,
            None => self.writer.subscribe(subject, self.sid).await?,
        }
        self.listens.push(self.sid);
        Ok(self.sid)
    }

    /// Whether the subscription `sid` is the only member of its queue group in this cluster, whoever else subscribes to the
    /// subject: then all that is sent to the group comes back. Other messages are dropped meanwhile.
    pub(crate) async fn is_alone(&mut self, subject: &str, sid: u64) -> Result<bool, AskError> {
        // Another connection may be drawing too.
        let ours = Bytes::from(self.inbox.clone());
        let draw = Publish { subject: subject.as_bytes(), reply: None, headers: &[], payload: &ours };
        for draws in DRAWS {
            for _ in 0..draws {
                self.writer.publish(&draw).await?;
            }
            // The server echoes this behind the draws.
            let mark = self.next_mark();
            self.writer.publish(&Publish { subject: self.answer_subject(mark).as_bytes(), ..draw }).await?;
            let (deadline, mut back) = (Instant::now() + ROUND_TRIP, 0);
            loop {
                let incoming = timeout_at(deadline, self.reader.next()).await;
                match incoming.map_err(|_| AskError::TimedOut(ROUND_TRIP))?? {
                    Incoming::Message(message) if Self::answered(&message) == Some(mark) => break,
                    Incoming::Message(message) if message.sid() == sid && message.payload() == ours => back += 1,
                    Incoming::Denied(denied) => return Err(AskError::Denied(denied)),
                    Incoming::Message(_) | Incoming::Info(_) => {}
                }
            }
            if back < draws {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Ends the latest subscription.
    pub(crate) fn unsubscribe_last(&mut self) {
        if let Some(sid) = self.listens.pop() {
            self.writer.forget(sid);
        }
    }

    /// Listens to answers alone from now on.
    pub fn unsubscribe_all(&mut self) {
        self.listens.drain(..).for_each(|sid| self.writer.forget(sid));
        if std::mem::take(&mut self.is_evictable) {
            self.writer.end_eviction();
        }
    }

    /// Asks one question. What else comes meanwhile is dropped.
    ///
    /// # Errors
    /// When there is no answer.
    pub async fn ask(&mut self, subject: &str, question: Bytes, within: Duration) -> Result<Message, AskError> {
        let mut answers = self.ask_all(subject, std::iter::once(question), within).await?;
        answers.pop().ok_or(AskError::TimedOut(within))
    }

    /// Asks several questions at once; the answers are in the order of the questions. What else comes meanwhile is
    /// dropped.
    ///
    /// # Errors
    /// When one of them is not answered.
    pub async fn ask_all(
        &mut self,
        subject: &str,
        questions: impl Iterator<Item = Bytes>,
        within: Duration,
    ) -> Result<Vec<Message>, AskError> {
        let payloads: Vec<Bytes> = questions.collect();
        let question = |payload| Publish { subject: subject.as_bytes(), reply: None, headers: &[], payload };
        self.ask_each(payloads.iter().map(question), within).await
    }

    /// Sends messages to whoever answers each of them; the answers are in the order of the messages. What else comes
    /// meanwhile is dropped.
    ///
    /// # Errors
    /// When one of them is not answered.
    pub async fn ask_each<'a>(
        &mut self,
        questions: impl Iterator<Item = Publish<'a>>,
        within: Duration,
    ) -> Result<Vec<Message>, AskError> {
        let first = self.asked + 1;
        let deadline = Instant::now() + within;
        for question in questions {
            self.asked += 1;
            let reply = self.answer_subject(self.asked);
            let question = Publish { reply: Some(reply.as_bytes()), ..question };
            timeout_at(deadline, self.writer.publish(&question)).await.map_err(|_| AskError::TimedOut(within))??;
        }
        let mut answers = vec![None; usize::try_from(self.asked + 1 - first).unwrap_or_default()];
        let mut missing = answers.len();
        while missing > 0 {
            let Ok(incoming) = timeout_at(deadline, self.reader.next()).await else {
                self.is_doubtful = true;
                return Err(AskError::TimedOut(within));
            };
            match incoming? {
                Incoming::Message(message) => {
                    let place = Self::answered(&message).and_then(|mark| mark.checked_sub(first));
                    let place = place.and_then(|at| answers.get_mut(usize::try_from(at).ok()?));
                    if let Some(place @ None) = place {
                        *place = Some(message);
                        missing -= 1;
                    }
                }
                Incoming::Denied(denied) => return Err(AskError::Denied(denied)),
                Incoming::Info(_) => {}
            }
        }
        Ok(answers.into_iter().flatten().collect())
    }

    /// Whether the next one can use it. A server may have taken the subject of answers from it meanwhile.
    pub(crate) fn is_good(&mut self) -> bool {
        // Nobody waits for it any more.
        while self.reader.next_ready().is_some() {}
        let is_there = self.writer.why().is_none() && !self.writer.info().lame_duck;
        is_there && !self.is_doubtful && !self.reader.was_denied()
    }

    /// Asks what several may answer, and hands over each answer's payload until that is enough or the time is over. What
    /// else comes meanwhile is dropped.
    pub async fn ask_all_round(&mut self, subject: &str, within: Duration, mut is_enough: impl FnMut(&[u8]) -> bool) {
        self.asked += 1;
        let (mark, reply) = (self.asked, self.answer_subject(self.asked));
        let (reply, payload) = (Some(reply.as_bytes()), Bytes::new());
        let question = Publish { subject: subject.as_bytes(), reply, headers: &[], payload: &payload };
        let deadline = Instant::now() + within;
        if !matches!(timeout_at(deadline, self.writer.publish(&question)).await, Ok(Ok(()))) {
            return;
        }
        while let Ok(Ok(incoming)) = timeout_at(deadline, self.reader.next()).await {
            match incoming {
                Incoming::Message(message) if Self::answered(&message) == Some(mark) => {
                    if is_nobody(&message) || is_enough(message.payload()) {
                        return;
                    }
                }
                Incoming::Denied(_) => return,
                Incoming::Message(_) | Incoming::Info(_) => {}
            }
        }
    }
}
