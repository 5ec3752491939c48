//! A JetStream stream that can lose its last changes.
//!
//! It has sequences and timestamps, compare-and-set on a subject's last message, deletes and message ids. An
//! acknowledgement is no fsync: [`Stream::forget`] undoes the last appends and deletes, as a power cut does, and their
//! sequences are assigned again.
//!
//! Not modelled: limits by size or age (faults delete and expire messages instead), and the end of the duplicate window.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use rhio_core::id::OpSeq;
use rhio_core::log::omission::SignedOmission;
use rhio_core::log::operation::Operation;
use rhio_core::peers::grant::SignedGrant;

/// The header with a message's id, for deduplication.
pub const MESSAGE_ID: &str = "Nats-Msg-Id";

/// A response to `STREAM.INFO`.
#[derive(Clone, Copy, Debug)]
pub struct Info {
    /// The `Created` time.
    pub created: u64,
    /// The first sequence that is stored.
    pub first: u64,
    /// The last assigned sequence.
    pub last: u64,
    /// `None` if the sender knows no leader.
    pub leader: Option<Leadership>,
}

/// What a leader's `STREAM.INFO` shows about its followers.
#[derive(Clone, Copy, Debug)]
pub struct Leadership {
    /// The time since a majority has responded to it.
    pub silence: u64,
}

/// A stored message.
#[derive(Clone, Debug)]
pub struct Message {
    /// Its sequence number.
    pub seq: u64,
    /// When it was stored, in nanoseconds.
    pub time: u64,
    /// Its subject.
    pub subject: Rc<str>,
    /// Its headers.
    pub headers: Rc<[(String, String)]>,
    /// Its payload.
    pub payload: Bytes,
    /// It came with a backup of another site's stream. Only the checker knows this.
    pub is_from_backup: bool,
    /// Its decoded payload, shared by all clones.
    pub decoded: Rc<Decoded>,
}

/// A cache for the payload of a state message, because every scan would decode and verify it again.
#[derive(Debug, Default)]
pub struct Decoded {
    /// The operations of a commit.
    pub operations: OnceCell<Vec<Operation>>,
    /// Their verified omissions.
    pub omissions: OnceCell<Vec<(OpSeq, SignedOmission)>>,
    grant: OnceCell<SignedGrant>,
}

impl Message {
    /// The forwarding grant that it holds.
    ///
    /// # Panics
    /// If it holds none.
    pub fn grant(&self) -> &SignedGrant {
        self.decoded.grant.get_or_init(|| SignedGrant::read(self.payload.clone()).expect("a verified grant"))
    }

    /// The first value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str())
    }
}

/// What happened to a stream, so that it can be taken back.
#[derive(Clone, Debug)]
enum Change {
    Appended(u64),
    Deleted(Message),
    /// All at once.
    Purged(Vec<Message>),
}

/// Something that a power cut took back.
#[derive(Clone, Debug)]
pub enum Forgotten {
    /// A message is gone.
    Message(Message),
    /// A deleted message is there again.
    Delete(Message),
}

/// The last message of the subject is another one than was expected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrongLast;

/// A stream.
#[derive(Clone, Debug)]
pub struct Stream {
    /// The `Created` time that it reports, in nanoseconds. A restore or an edit changes it.
    pub created: u64,
    /// When it was really created. Only the checker knows this.
    pub life: u64,
    /// The id under which its author has last published it.
    pub published_as: Option<u64>,
    messages: BTreeMap<u64, Message>,
    /// The messages that workers have removed. Only the checker knows them.
    consumed: BTreeMap<u64, Message>,
    /// The sequence of each message id. Ids outlive their messages until a restart.
    ids: BTreeMap<String, u64>,
    last: u64,
    /// The greatest number that it ever gave.
    peak: u64,
    again: BTreeSet<u64>,
    changes: Vec<Change>,
}

impl Stream {
    /// An empty stream.
    pub fn new(created: u64) -> Self {
        Self {
            created,
            life: created,
            published_as: None,
            messages: BTreeMap::new(),
            consumed: BTreeMap::new(),
            ids: BTreeMap::new(),
            last: 0,
            peak: 0,
            again: BTreeSet::new(),
            changes: Vec::new(),
        }
    }

    /// A backup of it, as another site restores it. No power cut undoes that.
    pub fn backup(&self, created: u64) -> Self {
        let copy = |message: &Message| (message.seq, Message { is_from_backup: true, ..message.clone() });
        Self { messages: self.from(0).map(copy).collect(), last: self.last, peak: self.last, ..Self::new(created) }
    }

    /// Its info, as sent by `leader`.
    pub fn info(&self, leader: Option<Leadership>) -> Info {
        Info { created: self.created, first: self.first(), last: self.last, leader }
    }

    /// The messages that are stored or consumed, in stream order.
    pub fn received(&self) -> Vec<&Message> {
        let mut all: Vec<_> = self.consumed.values().chain(self.messages.values()).collect();
        all.sort_by_key(|message| message.seq);
        all
    }

    /// The sequence of the message that was stored with this id.
    pub fn seq_of_id(&self, id: &str) -> Option<u64> {
        self.ids.get(id).copied()
    }

    /// The last sequence number that it gave.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// The first sequence number that is still there, or the next one that it will give.
    pub fn first(&self) -> u64 {
        self.messages.keys().next().copied().unwrap_or(self.last + 1)
    }

    /// The message with this number.
    pub fn get(&self, seq: u64) -> Option<&Message> {
        self.messages.get(&seq)
    }

    /// Everything that is there, from a number on.
    pub fn from(&self, seq: u64) -> impl DoubleEndedIterator<Item = &Message> {
        self.messages.range(seq..).map(|(_, message)| message)
    }

    /// Whether this number was given to another message before, which the stream forgot.
    pub fn is_again(&self, seq: u64) -> bool {
        self.again.contains(&seq)
    }

    /// The last message of a subject.
    pub fn last_of(&self, subject: &str) -> Option<&Message> {
        self.messages.values().rev().find(|message| &*message.subject == subject)
    }

    /// Appends a message, when the last one of its subject has the number `expected` (0: there is none).
    pub fn append(
        &mut self,
        now: u64,
        subject: &str,
        headers: Vec<(String, String)>,
        payload: Bytes,
        expected: Option<u64>,
    ) -> Result<Message, WrongLast> {
        if expected.is_some_and(|expected| self.last_of(subject).map_or(0, |last| last.seq) != expected) {
            return Err(WrongLast);
        }
        self.last += 1;
        if self.last <= self.peak {
            self.again.insert(self.last);
        }
        self.peak = self.peak.max(self.last);
        let (subject, headers) = (subject.into(), headers.into());
        let message = Message {
            seq: self.last,
            time: now,
            subject,
            headers,
            payload,
            is_from_backup: false,
            decoded: Rc::default(),
        };
        self.messages.insert(self.last, message.clone());
        self.ids.extend(message.header(MESSAGE_ID).map(|id| (id.to_owned(), message.seq)));
        self.changes.push(Change::Appended(self.last));
        Ok(message)
    }

    /// Removes a message.
    pub fn delete(&mut self, seq: u64) -> Option<Message> {
        let message = self.messages.remove(&seq)?;
        self.changes.push(Change::Deleted(message.clone()));
        Some(message)
    }

    /// Removes the first message from `seq` on, as a worker's acknowledgement does.
    pub fn consume(&mut self, seq: u64) -> Option<Message> {
        let seq = self.from(seq).next()?.seq;
        let message = self.delete(seq)?;
        self.consumed.insert(seq, message.clone());
        Some(message)
    }

    /// Removes everything under a subject below a number, all at once.
    pub fn purge(&mut self, subject: &str, below: u64) -> Vec<Message> {
        let old = self.messages.range(..below).filter(|(_, message)| *message.subject == *subject);
        let seqs: Vec<_> = old.map(|(seq, _)| *seq).collect();
        let gone: Vec<_> = seqs.iter().filter_map(|seq| self.messages.remove(seq)).collect();
        if !gone.is_empty() {
            self.changes.push(Change::Purged(gone.clone()));
        }
        gone
    }

    /// Restarts without the last `count` changes. The ids are rebuilt from the stored messages.
    pub fn forget(&mut self, count: usize) -> Vec<Forgotten> {
        let mut forgotten = Vec::new();
        for _ in 0..count {
            match self.changes.pop() {
                None => break,
                Some(Change::Appended(seq)) => {
                    self.last = seq - 1;
                    forgotten.extend(self.messages.remove(&seq).map(Forgotten::Message));
                }
                Some(Change::Deleted(message)) => self.restore(message, &mut forgotten),
                Some(Change::Purged(messages)) => {
                    messages.into_iter().for_each(|message| self.restore(message, &mut forgotten));
                }
            }
        }
        let id = |message: &Message| Some((message.header(MESSAGE_ID)?.to_owned(), message.seq));
        self.ids = self.messages.values().filter_map(id).collect();
        forgotten
    }

    /// A message is there again.
    fn restore(&mut self, message: Message, forgotten: &mut Vec<Forgotten>) {
        self.consumed.remove(&message.seq);
        self.messages.insert(message.seq, message.clone());
        forgotten.push(Forgotten::Delete(message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(stream: &mut Stream, subject: &str, expected: Option<u64>) -> Result<u64, WrongLast> {
        stream.append(1, subject, vec![], Bytes::new(), expected).map(|message| message.seq)
    }

    #[test]
    fn an_append_is_refused_when_another_message_came_first() {
        let mut stream = Stream::new(0);
        assert_eq!(append(&mut stream, "a", Some(0)), Ok(1));
        assert_eq!(append(&mut stream, "b", Some(0)), Ok(2));
        assert_eq!(append(&mut stream, "a", Some(0)), Err(WrongLast));
        assert_eq!(append(&mut stream, "a", Some(1)), Ok(3));
        stream.delete(3);
        assert_eq!(append(&mut stream, "a", Some(1)), Ok(4), "a deleted message is no longer the last");
    }

    #[test]
    fn power_cut_undoes_appends_and_deletes() {
        let mut stream = Stream::new(0);
        (0..3).for_each(|_| assert!(append(&mut stream, "a", None).is_ok()));
        stream.delete(1);
        append(&mut stream, "a", None).unwrap();
        stream.forget(2);
        assert_eq!((stream.first(), stream.last()), (1, 3));
        stream.forget(1);
        assert_eq!(append(&mut stream, "b", None), Ok(3), "the number is given again");
    }
}
