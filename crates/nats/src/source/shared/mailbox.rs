//! The queue from a group, which reads a stream for several publications, to one of them. The group adds the messages
//! of each round at its end. It stops reading while all mailboxes together hold too many bytes. A publication that
//! leaves gets its own reader as the last item.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::read::StreamReader;
use crate::source::Delivered;

/// The bytes in all mailboxes of a group.
#[derive(Debug, Default)]
pub(super) struct Backpressure {
    bytes: AtomicUsize,
    /// A mailbox was emptied.
    pub drained: Notify,
}

impl Backpressure {
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }
}

/// The memory that a message takes in a mailbox. One with rhio's headers (`stamped`) is also kept in its raw form.
pub(super) fn size(delivered: &Delivered) -> usize {
    let record = delivered.record.as_ref().ok().and_then(Option::as_ref).map_or(0, |record| record.as_bytes().len());
    let stamped = delivered.stamped.as_ref().map_or(0, |m| m.subject.len() + m.headers.len() + m.payload.len());
    size_of::<(Delivered, Instant)>() + record + stamped
}

pub(super) enum Mail {
    Message(Delivered),
    /// The publication continues with this reader of its own.
    Reader(Box<StreamReader>),
    /// The group's consumer has failed for this reason.
    Interrupted(String),
    Empty {
        pending: u64,
    },
}

#[derive(Default)]
struct Content {
    messages: VecDeque<(Delivered, Instant)>,
    /// Messages that the group has yet to read.
    pending: u64,
    /// Follows the messages.
    last: Option<Mail>,
    is_closed: bool,
}

pub(super) struct Mailbox {
    content: Mutex<Content>,
    changed: Notify,
    backpressure: Arc<Backpressure>,
}

impl Mailbox {
    pub fn new(backpressure: Arc<Backpressure>) -> Self {
        Self { content: Mutex::default(), changed: Notify::new(), backpressure }
    }

    pub fn take(&self) -> Mail {
        let mut content = self.content.lock();
        let Some((delivered, _)) = content.messages.pop_front() else {
            return content.last.take().unwrap_or(Mail::Empty { pending: content.pending });
        };
        self.backpressure.bytes.fetch_sub(size(&delivered), Relaxed);
        if content.messages.is_empty() {
            content.messages.shrink_to(1);
            self.backpressure.drained.notify_one();
        }
        let pending = content.pending.saturating_add(content.messages.len() as u64);
        Mail::Message(Delivered { pending, ..delivered })
    }

    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Adds messages, after which `pending` more remain.
    pub fn push(&self, messages: &mut Vec<Delivered>, pending: u64, now: Instant) {
        let messages = std::mem::take(messages);
        let mut content = self.content.lock();
        if !content.is_closed {
            self.backpressure.bytes.fetch_add(messages.iter().map(size).sum(), Relaxed);
            content.messages.extend(messages.into_iter().map(|delivered| (delivered, now)));
            content.pending = pending;
            self.changed.notify_one();
        }
    }

    /// Reports a message that is held until the round ends, so that the publication does not count as caught up.
    pub fn announce(&self) {
        self.content.lock().pending = 1;
        self.changed.notify_one();
    }

    /// When the oldest message was added.
    pub fn oldest(&self) -> Option<Instant> {
        self.content.lock().messages.front().map(|(_, added)| *added)
    }

    /// Drops the messages, which count as pending again. Returns the sequence of the first.
    pub fn clear(&self) -> Option<u64> {
        let mut content = self.content.lock();
        let messages = std::mem::take(&mut content.messages);
        content.pending = content.pending.saturating_add(messages.len() as u64);
        self.backpressure.bytes.fetch_sub(messages.iter().map(|(delivered, _)| size(delivered)).sum(), Relaxed);
        messages.front().map(|(delivered, _)| delivered.position.seq.0)
    }

    pub fn hand_over(&self, reader: Box<StreamReader>) {
        self.end(Mail::Reader(reader));
    }

    pub fn interrupt(&self, reason: &str) {
        self.clear();
        self.end(Mail::Interrupted(reason.to_owned()));
    }

    fn end(&self, last: Mail) {
        self.content.lock().last = Some(last);
        self.changed.notify_one();
    }

    /// The publication has stopped reading.
    pub fn close(&self) {
        self.content.lock().is_closed = true;
        self.clear();
    }

    pub fn is_closed(&self) -> bool {
        self.content.lock().is_closed
    }
}
