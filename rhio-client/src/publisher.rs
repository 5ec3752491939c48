//! Signs messages and publishes them. The messages of one key and subject form a hash-linked log, whose head is
//! persisted.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rhio_core::id::{OpHash, OpSeq, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::settings::nats::Nats;
use rhio_core::signed;
use rhio_core::signed::{Forked, HEADER, MessageRef, Unsignable};
use rhio_key::Identity;
use rhio_key::memory::{Ends, Memory, MemoryError, Page};
use rhio_nats::connection::raw::Lost;
use rhio_nats::connection::raw::exchange::AskError;
use rhio_nats::jetstream::wire::ResponseError;
use rhio_nats::sender::{CapturingStream, Kept, Outgoing, Sender};
use thiserror::Error;
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::message::{Message, Unsendable};
use crate::resume::{LookError, Search};

/// The maximum number of signed messages in flight.
const MAX_BATCH: usize = 256;
/// How long to wait for a subject's lock, which other processes with this key may hold.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between two attempts to take that lock.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// After this long, the publisher checks again which stream captures a subject, and whether another process uses the
/// key.
const CAPTURE_TTL: Duration = Duration::from_secs(60);
/// The capacity of the cache of capturing streams.
const MAX_CACHED_SUBJECTS: usize = 10_000;
/// The header by which JetStream deduplicates.
const MSG_ID: &str = "Nats-Msg-Id";

/// A publish failed, or its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PublishError {
    /// A header is not valid in NATS.
    #[error(transparent)]
    Unsendable(#[from] Unsendable),
    /// The message cannot be signed.
    #[error(transparent)]
    Unsignable(#[from] Unsignable),
    /// The message exceeds the size limit.
    #[error("message of {len} bytes (with headers) exceeds the NATS size limit of {max} bytes for this subject")]
    TooLarge {
        /// Its size in bytes, with headers and signature.
        len: usize,
        /// The server's limit, or the stream's.
        max: u64,
    },
    /// The stream rejected the message.
    #[error("JetStream did not store the message: {0}")]
    Refused(ResponseError),
    /// The stream already has a message with the application's `Nats-Msg-Id`, so this one was not stored.
    #[error("duplicate message not stored: stream '{stream}' already has this Nats-Msg-Id at sequence {seq}")]
    Repeated {
        /// The stream's name.
        stream: String,
        /// The sequence of the existing message.
        seq: u64,
    },
    /// Another process signs with this key on this subject, so verifiers see two messages with one number.
    #[error(
        "another process is publishing to '{0}' with this key; give each process its own key, or share one state directory"
    )]
    Forked(String),
    /// The head of the log cannot be read from the stream.
    #[error(transparent)]
    Look(#[from] LookError),
    /// The signing state cannot be read or written.
    #[error(transparent)]
    Memory(#[from] MemoryError),
    /// The connection failed or a request timed out. The message may have been sent.
    #[error(transparent)]
    Nats(#[from] AskError),
}

impl PublishError {
    /// Whether the error affects only this message, so that others can still be published.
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
    /// Its hash, which the next message links to.
    pub hash: OpHash,
    /// Where a stream has stored it; `None` when none captures the subject.
    pub kept: Option<Kept>,
}

/// Signs messages with one key and publishes them. Messages on one subject arrive in the order in which they are
/// published.
#[derive(Debug)]
pub struct Publisher {
    me: PublicKey,
    inner: Mutex<Inner>,
}

// Released as unwind safe, which the connection's mutexes would take away.
impl std::panic::UnwindSafe for Publisher {}

#[derive(Debug)]
struct Inner {
    key: Identity,
    settings: Nats,
    sender: Sender,
    memory: Memory,
    captures: HashMap<String, Capture>,
}

/// The stream that captures a subject, if any, and when that was looked up.
#[derive(Debug)]
struct Capture {
    stream: Option<CapturingStream>,
    at: Instant,
}

/// A subject's log, which is locked while a batch is in flight.
struct Log {
    page: Page,
    stream: Option<CapturingStream>,
}

impl Log {
    /// Whether a stream acknowledges each message.
    fn is_acknowledged(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.acks)
    }
}

struct SignedMessage {
    head: Head,
    outgoing: Outgoing,
    /// The application has set `Nats-Msg-Id`.
    has_msg_id: bool,
}

impl Publisher {
    /// Connects to NATS. `state` is a folder that stores the heads of this key's logs; processes that use the key on
    /// one machine share it. Without it, the heads are read from streams. On a subject that no stream captures, a
    /// restarted process then starts a new log, which verifiers report as a fork.
    ///
    /// # Errors
    /// If the connection fails, or the folder cannot be created.
    pub async fn connect(settings: Nats, key: &Identity, state: Option<PathBuf>) -> Result<Self, PublishError> {
        let memory = Memory::open(state)?;
        let sender = Sender::connect(settings.clone()).await?;
        let inner = Inner { key: key.clone(), settings, sender, memory, captures: HashMap::new() };
        Ok(Self { me: key.public_key(), inner: Mutex::new(inner) })
    }

    /// The key that messages are signed with.
    pub fn public_key(&self) -> PublicKey {
        self.me
    }

    /// Signs a message and publishes it. On success, the stream that captures the subject has stored it; without a
    /// stream, the server has received it. It is retried for some seconds while the server is unreachable.
    ///
    /// # Errors
    /// If the publish failed, or its outcome is unknown.
    pub async fn publish(&self, message: Message) -> Result<Receipt, PublishError> {
        let mut published = self.publish_all(&[message]).await;
        // There is always one result for each message.
        published.pop().unwrap_or(Err(PublishError::Nats(AskError::Lost(Lost::ClosedLocally))))
    }

    /// Publishes several messages pipelined, which is much faster over a long round trip. Returns a result for each, in
    /// order. A rejected message does not block the others. After a message with a JetStream header, such as your own
    /// `Nats-Msg-Id`, the pipeline waits for the acknowledgement, so that the next message can reuse the number of a
    /// rejected one.
    pub async fn publish_all(&self, messages: &[Message]) -> Vec<Result<Receipt, PublishError>> {
        let mut inner = self.inner.lock().await;
        let mut published = Vec::with_capacity(messages.len());
        let mut rest = messages;
        while !rest.is_empty() {
            let barrier = rest.iter().take(MAX_BATCH).position(Message::has_jetstream_headers);
            let (batch, later) = rest.split_at(barrier.map_or(MAX_BATCH, |at| at + 1).min(rest.len()));
            rest = later;
            match inner.publish(batch).await {
                Ok(results) => published.extend(results),
                Err(error) => published.extend(batch.iter().map(|_| Err(error.clone()))),
            }
        }
        published
    }
}

impl Inner {
    async fn publish(&mut self, batch: &[Message]) -> Result<Vec<Result<Receipt, PublishError>>, PublishError> {
        let checked: Vec<_> = batch.iter().map(check).collect();
        // Lock the subjects in sorted order, so that two processes cannot deadlock.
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
                // Unreachable: every subject has a log.
                None => Err(AskError::Lost(Lost::ClosedLocally).into()),
            }));
        }
        // Persist before sending, so that a successor knows that these numbers may have been used.
        for (subject, log) in &mut logs {
            self.memory.write(subject, &mut log.page)?;
        }
        let published = self.send(signed, &logs).await?;
        self.persist_heads(&published, batch, &mut logs)?;
        Ok(published)
    }

    async fn open(&mut self, subject: &str) -> Result<Log, PublishError> {
        let mut page = self.lock_log(subject).await?;
        let cached = self.captures.get(subject).filter(|cached| cached.at.elapsed() < CAPTURE_TTL);
        if let Some(cached) = cached.filter(|_| page.ends.is_settled()) {
            return Ok(Log { page, stream: cached.stream.clone() });
        }
        let stream = self.sender.captured_by(subject).await?;
        if let Some(stream) = &stream {
            let is_first = !self.captures.contains_key(subject);
            page.ends.head = self.resume(stream, subject, page.ends, is_first).await?;
        }
        page.ends = Ends::settled(page.ends.head);
        if self.captures.len() >= MAX_CACHED_SUBJECTS {
            self.captures.clear();
        }
        self.captures.insert(subject.to_owned(), Capture { stream: stream.clone(), at: Instant::now() });
        Ok(Log { page, stream })
    }

    /// Locks a subject's log, waiting while another process publishes to it.
    async fn lock_log(&self, subject: &str) -> Result<Page, MemoryError> {
        let started = Instant::now();
        loop {
            match self.memory.page(subject) {
                Err(MemoryError::Busy(_)) if started.elapsed() < LOCK_TIMEOUT => sleep(LOCK_RETRY_INTERVAL).await,
                page => return page,
            }
        }
    }

    /// Reconciles the persisted head with the stream. `is_first` means that this process has not published to the
    /// subject yet, so the head may be outdated.
    async fn resume(
        &mut self,
        stream: &CapturingStream,
        subject: &str,
        ends: Ends,
        is_first: bool,
    ) -> Result<Option<Head>, PublishError> {
        let me = self.key.public_key();
        let search = Search { settings: &self.settings, me, stream, subject };
        let found = if !ends.is_settled() {
            search.settle(&mut self.sender, ends).await?
        } else if is_first {
            search.resume_at_start(&mut self.sender, ends.head, self.key.generated).await?
        } else {
            let own = search.newest(&mut self.sender).await?.and_then(|(_, own)| own);
            signed::check_sole_signer(ends.head, own.as_ref()).map(|()| ends.head)
        };
        found.map_err(|Forked| PublishError::Forked(subject.to_owned()))
    }

    /// Signs a message as the next of its log. `max` is the server's size limit, in bytes.
    fn sign(&self, message: &Message, log: &mut Log, max: Option<u64>) -> Result<SignedMessage, PublishError> {
        let headers: Vec<_> = message.headers.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
        let content = MessageRef { subject: message.subject.as_bytes(), headers: &headers, payload: &message.payload };
        let time = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_micros() as u64);
        let signature = signed::sign(self.key.signing_key(), &content, log.page.ends.head, time)?;
        let id = signature.head.hash.to_string();
        let mut extra = vec![(HEADER, &*signature.value)];
        let has_msg_id = message.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(MSG_ID));
        if log.stream.is_some() && !has_msg_id {
            extra.push((MSG_ID, &id[..32]));
        }
        let subject = message.subject.clone();
        let payload = message.payload.clone();
        let outgoing = Outgoing { subject, headers: message.block(&extra), payload };
        let len = outgoing.len();
        let of_stream = log.stream.as_ref().and_then(|stream| stream.max_len);
        if let Some(max) = max.into_iter().chain(of_stream).min().filter(|max| len as u64 > *max) {
            return Err(PublishError::TooLarge { len, max });
        }
        log.page.ends.head = Some(signature.head);
        Ok(SignedMessage { head: signature.head, outgoing, has_msg_id })
    }

    async fn send(
        &mut self,
        signed: Vec<Result<SignedMessage, PublishError>>,
        logs: &BTreeMap<&str, Log>,
    ) -> Result<Vec<Result<Receipt, PublishError>>, PublishError> {
        let is_acknowledged =
            |message: &SignedMessage| logs.get(&*message.outgoing.subject).is_some_and(Log::is_acknowledged);
        let mut stored = Vec::new();
        let mut plain = Vec::new();
        for message in signed.iter().flatten() {
            if is_acknowledged(message) { &mut stored } else { &mut plain }.push(message.outgoing.clone());
        }
        if !plain.is_empty() {
            self.sender.send(&plain).await?;
        }
        let kept = if stored.is_empty() { Vec::new() } else { self.sender.store(&stored).await? };
        let mut kept = kept.into_iter();
        let mut receipts = Vec::with_capacity(signed.len());
        for message in signed {
            receipts.push(match message {
                Ok(message) if is_acknowledged(&message) => match kept.next() {
                    Some(Ok(kept)) => self.stored(&message, kept).await,
                    Some(Err(refused)) => Err(PublishError::Refused(refused)),
                    None => Err(AskError::Lost(Lost::ClosedLocally).into()),
                },
                message => message.map(|message| receipt(&message, None)),
            });
        }
        Ok(receipts)
    }

    /// Handles an acknowledgement, which may be for an earlier message with the application's `Nats-Msg-Id`.
    async fn stored(&mut self, message: &SignedMessage, kept: Kept) -> Result<Receipt, PublishError> {
        if kept.repeated && message.has_msg_id {
            // The duplicate may be this message, sent again after a lost acknowledgement.
            let subject = &*message.outgoing.subject;
            let existing = self.sender.next(&kept.stream, subject, kept.seq).await;
            let existing = existing.map_err(LookError::of)?.filter(|existing| existing.seq == kept.seq);
            let own = existing.and_then(|existing| {
                signed::verify_header(self.key.public_key(), subject.as_bytes(), &existing.headers)
            });
            if own.map(|own| own.head) != Some(message.head) {
                return Err(PublishError::Repeated { stream: kept.stream, seq: kept.seq });
            }
        }
        Ok(receipt(message, Some(kept)))
    }

    /// Persists the acknowledged heads. The number of a rejected message is reused, unless a later message was
    /// accepted.
    fn persist_heads(
        &mut self,
        published: &[Result<Receipt, PublishError>],
        batch: &[Message],
        logs: &mut BTreeMap<&str, Log>,
    ) -> Result<(), PublishError> {
        for (subject, log) in logs {
            let mut taken = log.page.ends.taken;
            let mut is_unsure = false;
            for (_, result) in batch.iter().zip(published).filter(|(message, _)| message.subject == *subject) {
                match result {
                    Ok(receipt) => taken = Some(Head { seq: OpSeq(receipt.number), hash: receipt.hash }),
                    Err(PublishError::Refused(ResponseError::NoResponders | ResponseError::Unreadable)) => {
                        is_unsure = true
                    }
                    Err(_) => {}
                }
            }
            if is_unsure {
                // The stream may be gone.
                self.captures.remove(*subject);
                log.page.ends.taken = taken;
            } else {
                log.page.ends = Ends::settled(taken);
            }
            self.memory.write(subject, &mut log.page)?;
        }
        Ok(())
    }
}

/// Rejects an invalid message before any request is sent for it.
fn check(message: &Message) -> Result<&Message, PublishError> {
    signed::check_target(message.subject.as_bytes())?;
    message.check()?;
    Ok(message)
}

fn receipt(message: &SignedMessage, kept: Option<Kept>) -> Receipt {
    Receipt { number: message.head.seq.0, hash: message.head.hash, kept }
}
