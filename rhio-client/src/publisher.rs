//! Signs messages and publishes them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rhio_core::id::{OpHash, OpSeq, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::messages::signed::{self, Forked, HEADER, MessageRef, Unsignable};
use rhio_core::settings::nats::Nats;
use rhio_key::Identity;
use rhio_key::memory::{Ends, Memory, MemoryError, Page};
use rhio_nats::raw::connection::Lost;
use rhio_nats::raw::exchange::AskError;
use rhio_nats::raw::js::AnswerError;
use rhio_nats::sender::{Captor, Kept, Outgoing, Sender};
use thiserror::Error;
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::message::{Message, Unsendable};
use crate::resume::{LookError, Search};

/// Messages that are signed and under way at once.
const MAX_BATCH: usize = 256;
/// How long other programs with this key may publish under a subject before this one gives up.
const TURN: Duration = Duration::from_secs(30);
/// How often it asks whether it is its turn.
const ASK: Duration = Duration::from_millis(5);
/// After this long it is looked again whether a stream captures a subject, and whether somebody else uses the key.
const LOOK_AGAIN: Duration = Duration::from_secs(60);
/// Subjects that are known to be captured, or not.
const MAX_KNOWN: usize = 10_000;
/// What JetStream knows a message by that it got before.
const MSG_ID: &str = "Nats-Msg-Id";

/// A message was not published, or it is not known whether it was.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PublishError {
    /// NATS can't carry it.
    #[error(transparent)]
    Unsendable(#[from] Unsendable),
    /// It can't be signed.
    #[error(transparent)]
    Unsignable(#[from] Unsignable),
    /// The server takes none as large.
    #[error("message of {len} bytes (with headers) exceeds the NATS size limit of {max} bytes for this subject")]
    TooLarge {
        /// With headers and signature.
        len: usize,
        /// The server's limit, or the stream's.
        max: u64,
    },
    /// The stream has refused it.
    #[error("JetStream did not store the message: {0}")]
    Refused(AnswerError),
    /// The stream has a message with the same `Nats-Msg-Id`, which the app has given. It was not stored once more.
    #[error("duplicate message not stored: stream '{stream}' already has this Nats-Msg-Id at sequence {seq}")]
    Repeated {
        /// The stream.
        stream: String,
        /// The number of the message that it has.
        seq: u64,
    },
    /// Another program signs with this key under this subject: whoever verifies the messages finds two of one number.
    #[error(
        "another process is publishing to '{0}' with this key; give each process its own key, or share one state directory"
    )]
    Forked(String),
    /// It can't be found out how far the log is.
    #[error(transparent)]
    Look(#[from] LookError),
    /// Nor be remembered.
    #[error(transparent)]
    Memory(#[from] MemoryError),
    /// There is no connection, or no answer. The message may have been sent.
    #[error(transparent)]
    Nats(#[from] AskError),
}

impl PublishError {
    /// Whether it is about this message alone, so that others may be published all the same.
    pub fn is_about_message(&self) -> bool {
        matches!(
            self,
            Self::Unsendable(_)
                | Self::Unsignable(_)
                | Self::TooLarge { .. }
                | Self::Refused(_)
                | Self::Repeated { .. }
        )
    }
}

/// A message that was published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// Its number among the messages of this key under its subject; the first has 0.
    pub number: u64,
    /// What names it in the next one.
    pub hash: OpHash,
    /// Where a stream has stored it; `None` when none captures the subject.
    pub kept: Option<Kept>,
}

/// Signs messages with one key and publishes them. Those of one subject arrive in the order in which they are published.
#[derive(Debug)]
pub struct Publisher {
    me: PublicKey,
    own: Mutex<Own>,
}

// Released as unwind safe, which the connection's mutexes would take away.
impl std::panic::UnwindSafe for Publisher {}

#[derive(Debug)]
struct Own {
    key: Identity,
    settings: Nats,
    sender: Sender,
    memory: Memory,
    known: HashMap<String, Known>,
}

/// Which stream captures a subject, if any does, and when that was looked up.
#[derive(Debug)]
struct Known {
    stream: Option<Captor>,
    at: Instant,
}

/// A subject's log while a batch is on its way.
struct Log {
    page: Page,
    stream: Option<Captor>,
}

impl Log {
    /// A stream says what becomes of each message.
    fn is_answered(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.answers)
    }
}

/// A message that is signed.
struct Ready {
    head: Head,
    outgoing: Outgoing,
    /// The app has said what JetStream is to know it by.
    is_named: bool,
}

impl Publisher {
    /// Connects. In `state` it is remembered where the key's logs end: a folder of this key alone, which programs with the
    /// key on one machine share. Without one that is looked up in streams; under subjects that no stream captures a program
    /// that was started again then begins anew, which looks like two with one key.
    ///
    /// # Errors
    /// When no server takes us, or the folder can't be made.
    pub async fn connect(settings: Nats, key: &Identity, state: Option<PathBuf>) -> Result<Self, PublishError> {
        let memory = Memory::open(state)?;
        let sender = Sender::connect(settings.clone()).await?;
        let own = Own { key: key.clone(), settings, sender, memory, known: HashMap::new() };
        Ok(Self { me: key.public_key(), own: Mutex::new(own) })
    }

    /// The key that messages are signed with.
    pub fn public_key(&self) -> PublicKey {
        self.me
    }

    /// Signs a message and publishes it. When this returns, the stream that captures the subject has stored it; where none
    /// does, the server has it. While the server is away it is tried for some seconds.
    ///
    /// # Errors
    /// When it was not published, or that is not known.
    pub async fn publish(&self, message: Message) -> Result<Receipt, PublishError> {
        let mut published = self.publish_all(&[message]).await;
        // There is one for each message.
        published.pop().unwrap_or(Err(PublishError::Nats(AskError::Lost(Lost::GivenUp))))
    }

    /// The same for several messages, which are on their way together: much faster where the server is far away. There is
    /// a result for each, in their order. One that is refused holds up no other. Those with a header that speaks to
    /// JetStream, such as a `Nats-Msg-Id` of your own, are answered before the next is sent: that has the number of one that
    /// was refused.
    pub async fn publish_all(&self, messages: &[Message]) -> Vec<Result<Receipt, PublishError>> {
        let mut own = self.own.lock().await;
        let mut published = Vec::with_capacity(messages.len());
        let mut rest = messages;
        while !rest.is_empty() {
            let demanding = rest.iter().take(MAX_BATCH).position(Message::has_demands);
            let (batch, behind) = rest.split_at(demanding.map_or(MAX_BATCH, |at| at + 1).min(rest.len()));
            rest = behind;
            match own.publish(batch).await {
                Ok(results) => published.extend(results),
                Err(error) => published.extend(batch.iter().map(|_| Err(error.clone()))),
            }
        }
        published
    }
}

impl Own {
    async fn publish(&mut self, batch: &[Message]) -> Result<Vec<Result<Receipt, PublishError>>, PublishError> {
        let checked: Vec<_> = batch.iter().map(check).collect();
        // In the order of their names, so that two programs never wait for each other.
        let subjects: BTreeSet<&str> = checked.iter().flatten().map(|message| &*message.subject).collect();
        let mut logs = BTreeMap::new();
        for subject in subjects {
            logs.insert(subject, self.open(subject).await?);
        }
        let max = self.sender.max_len().await?;
        let mut signed = Vec::with_capacity(batch.len());
        for message in checked {
            signed.push(message.and_then(|message| match logs.get_mut(&*message.subject) {
                Some(log) => self.sign(message, log, max),
                // There is one for each.
                None => Err(AskError::Lost(Lost::GivenUp).into()),
            }));
        }
        // Before anything leaves: whoever comes next must know that these numbers may have been seen.
        for (subject, log) in &mut logs {
            self.memory.write(subject, &mut log.page)?;
        }
        let published = self.send(signed, &logs).await?;
        self.take_note(&published, batch, &mut logs)?;
        Ok(published)
    }

    async fn open(&mut self, subject: &str) -> Result<Log, PublishError> {
        let mut page = self.turn(subject).await?;
        let known = self.known.get(subject).filter(|known| known.at.elapsed() < LOOK_AGAIN);
        if let Some(known) = known.filter(|_| page.ends.is_settled()) {
            return Ok(Log { page, stream: known.stream.clone() });
        }
        let stream = self.sender.captured_by(subject).await?;
        if let Some(stream) = &stream {
            let is_first = !self.known.contains_key(subject);
            page.ends.head = self.resume(stream, subject, page.ends, is_first).await?;
        }
        page.ends = Ends::settled(page.ends.head);
        if self.known.len() >= MAX_KNOWN {
            self.known.clear();
        }
        self.known.insert(subject.to_owned(), Known { stream: stream.clone(), at: Instant::now() });
        Ok(Log { page, stream })
    }

    /// The end of a subject's log, as soon as no other program publishes there.
    async fn turn(&self, subject: &str) -> Result<Page, MemoryError> {
        let begun = Instant::now();
        loop {
            match self.memory.page(subject) {
                Err(MemoryError::Busy(_)) if begun.elapsed() < TURN => sleep(ASK).await,
                page => return page,
            }
        }
    }

    /// Compares what is remembered with what the stream holds. `is_first`: this program has not published there yet, and
    /// what it remembers may be old.
    async fn resume(
        &mut self,
        stream: &Captor,
        subject: &str,
        ends: Ends,
        is_first: bool,
    ) -> Result<Option<Head>, PublishError> {
        let me = self.key.public_key();
        let search = Search { settings: &self.settings, me, stream, subject };
        let found = if !ends.is_settled() {
            search.settle(&mut self.sender, ends).await?
        } else if is_first {
            search.begin(&mut self.sender, ends.head, self.key.generated).await?
        } else {
            let own = search.newest(&mut self.sender).await?.and_then(|(_, own)| own);
            signed::check_sole_signer(ends.head, own.as_ref()).map(|()| ends.head)
        };
        found.map_err(|Forked| PublishError::Forked(subject.to_owned()))
    }

    /// Signs a message behind the last one of its log. `max`: bytes that the server takes.
    fn sign(&self, message: &Message, log: &mut Log, max: Option<u64>) -> Result<Ready, PublishError> {
        let headers: Vec<_> = message.headers.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
        let content = MessageRef { subject: message.subject.as_bytes(), headers: &headers, payload: &message.payload };
        let time = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_micros() as u64);
        let signature = signed::sign(self.key.signing_key(), &content, log.page.ends.head, time)?;
        let id = signature.head.hash.to_string();
        let mut more = vec![(HEADER, &*signature.value)];
        let is_named = message.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(MSG_ID));
        if log.stream.is_some() && !is_named {
            more.push((MSG_ID, &id[..32]));
        }
        let (subject, payload) = (message.subject.clone(), message.payload.clone());
        let outgoing = Outgoing { subject, headers: message.block(&more), payload };
        let len = outgoing.len();
        let of_stream = log.stream.as_ref().and_then(|stream| stream.max_len);
        if let Some(max) = max.into_iter().chain(of_stream).min().filter(|max| len as u64 > *max) {
            return Err(PublishError::TooLarge { len, max });
        }
        log.page.ends.head = Some(signature.head);
        Ok(Ready { head: signature.head, outgoing, is_named })
    }

    async fn send(
        &mut self,
        signed: Vec<Result<Ready, PublishError>>,
        logs: &BTreeMap<&str, Log>,
    ) -> Result<Vec<Result<Receipt, PublishError>>, PublishError> {
        let is_answered = |ready: &Ready| logs.get(&*ready.outgoing.subject).is_some_and(Log::is_answered);
        let (mut stored, mut plain) = (Vec::new(), Vec::new());
        for ready in signed.iter().flatten() {
            if is_answered(ready) { &mut stored } else { &mut plain }.push(ready.outgoing.clone());
        }
        if !plain.is_empty() {
            self.sender.send(&plain).await?;
        }
        let kept = if stored.is_empty() { Vec::new() } else { self.sender.store(&stored).await? };
        let mut kept = kept.into_iter();
        let mut receipts = Vec::with_capacity(signed.len());
        for ready in signed {
            receipts.push(match ready {
                Ok(ready) if is_answered(&ready) => match kept.next() {
                    Some(Ok(kept)) => self.stored(&ready, kept).await,
                    Some(Err(refused)) => Err(PublishError::Refused(refused)),
                    None => Err(AskError::Lost(Lost::GivenUp).into()),
                },
                ready => ready.map(|ready| receipt(&ready, None)),
            });
        }
        Ok(receipts)
    }

    /// A stream has this message, or another one with the `Nats-Msg-Id` that the app has given.
    async fn stored(&mut self, ready: &Ready, kept: Kept) -> Result<Receipt, PublishError> {
        if kept.repeated && ready.is_named {
            // It may be this one, sent again after the answer got lost.
            let subject = &*ready.outgoing.subject;
            let there = self.sender.next(&kept.stream, subject, kept.seq).await;
            let there = there.map_err(LookError::of)?.filter(|there| there.seq == kept.seq);
            let own = there
                .and_then(|there| signed::verify_header(self.key.public_key(), subject.as_bytes(), &there.headers));
            if own.map(|own| own.head) != Some(ready.head) {
                return Err(PublishError::Repeated { stream: kept.stream, seq: kept.seq });
            }
        }
        Ok(receipt(ready, Some(kept)))
    }

    /// Remembers what was taken. A number whose message a stream has refused is free again, unless one behind it was taken.
    fn take_note(
        &mut self,
        published: &[Result<Receipt, PublishError>],
        batch: &[Message],
        logs: &mut BTreeMap<&str, Log>,
    ) -> Result<(), PublishError> {
        for (subject, log) in logs {
            let (mut taken, mut is_unsure) = (log.page.ends.taken, false);
            for (_, result) in batch.iter().zip(published).filter(|(message, _)| message.subject == *subject) {
                match result {
                    Ok(receipt) => taken = Some(Head { seq: OpSeq(receipt.number), hash: receipt.hash }),
                    Err(PublishError::Refused(AnswerError::Nobody | AnswerError::Unreadable)) => is_unsure = true,
                    Err(_) => {}
                }
            }
            if is_unsure {
                // The stream may be gone.
                self.known.remove(*subject);
                log.page.ends.taken = taken;
            } else {
                log.page.ends = Ends::settled(taken);
            }
            self.memory.write(subject, &mut log.page)?;
        }
        Ok(())
    }
}

/// What can't be sent is said before anything is looked up for it.
fn check(message: &Message) -> Result<&Message, PublishError> {
    signed::check_target(message.subject.as_bytes())?;
    message.check()?;
    Ok(message)
}

fn receipt(ready: &Ready, kept: Option<Kept>) -> Receipt {
    Receipt { number: ready.head.seq.0, hash: ready.head.hash, kept }
}
