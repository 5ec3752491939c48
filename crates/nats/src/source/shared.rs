//! One consumer for the publications of a stream, instead of one each. Each publication's [`Follower`] delivers its
//! messages in order.
//!
//! The consumer has one filter that covers them all. With a list of filters, NATS searches every subject of a block for each
//! message that it delivers from a backlog.
//!
//! Every publication starts with a reader of its own, and offers to give it up and join the stream's [`Group`], the
//! task that drives the shared consumer. The publication gets a reader back if its position is too far from the
//! others', or if it and the group would delay each other. It then tries to join again after a backoff.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::backoff::{Backoff, Delays};
use rhio_core::budget::Budget;
use rhio_core::id::PublicKey;
use rhio_core::jetstream::sharing::MIN_PUBLICATIONS;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep};

use super::{Delivered, Follower, Reader, SourceError, SourceStream, delivered};
use crate::read::StreamReader;

mod group;
mod mailbox;
mod routes;

use group::{Group, Offer, Request};
use mailbox::{Backpressure, Mail, Mailbox};

/// Bytes that the groups of all streams collect before they pass them on (one round). As many again may wait in
/// mailboxes, the queues from a group to each of its publications.
const ROUND_BYTES: usize = 4 << 20;
/// How long a publication reads alone before it offers its reader again.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));

/// The shared consumers of a node, by stream name.
#[derive(Debug)]
pub struct SharedReaders {
    groups: Mutex<HashMap<String, GroupHandle>>,
    memory: Arc<Budget>,
}

/// The group's task ends with the last handle.
#[derive(Clone, Debug)]
struct GroupHandle {
    /// A member has at most one offer and its departure in here.
    requests: mpsc::UnboundedSender<Request>,
    backpressure: Arc<Backpressure>,
}

impl Default for SharedReaders {
    fn default() -> Self {
        Self { groups: Mutex::default(), memory: Budget::new(ROUND_BYTES) }
    }
}

impl SharedReaders {
    fn group(&self, node: PublicKey, stream: &str) -> GroupHandle {
        let mut groups = self.groups.lock();
        let spawn = || {
            let (requests, received) = mpsc::unbounded_channel();
            let backpressure = Arc::default();
            tokio::spawn(Group::new(node, Arc::clone(&self.memory), Arc::clone(&backpressure)).run(received));
            GroupHandle { requests, backpressure }
        };
        groups.entry(stream.to_owned()).or_insert_with(spawn).clone()
    }
}

impl Follower {
    /// Switches to the shared consumer if the stream has enough `publications`. Two kinds keep their own consumer: one
    /// on a work-queue or interest stream, because that consumer tracks its acknowledgements, and one that covers the
    /// whole stream, because it detects lost messages by the gaps in its own deliveries.
    pub fn share(self, readers: &SharedReaders, source: &SourceStream, publications: usize) -> Self {
        // Joining or leaving opens the new consumer before the old one is deleted, so consumers must be unlimited.
        let has_spare = source.stream.cached_info().config.max_consumers <= 0;
        let is_shared = publications >= MIN_PUBLICATIONS && has_spare && !self.counts_losses();
        let reader = match self.reader {
            Reader::Ordered(own) if is_shared => {
                let group = readers.group(self.node, &source.name);
                Reader::Shared(Box::new(Membership::new(group, source.clone(), publications, own)))
            }
            reader => reader,
        };
        Self { reader, ..self }
    }
}

/// A publication's handle on a shared consumer.
pub(super) struct Membership {
    source: SourceStream,
    publications: usize,
    group: GroupHandle,
    mailbox: Arc<Mailbox>,
    /// `None` while the group reads for it.
    own: Option<Box<StreamReader>>,
    retry: Pin<Box<Sleep>>,
    backoff: Delays,
    /// The backlog, as last reported.
    pub pending: u64,
}

impl Membership {
    fn new(group: GroupHandle, source: SourceStream, publications: usize, own: Box<StreamReader>) -> Self {
        let mailbox = Arc::new(Mailbox::new(Arc::clone(&group.backpressure)));
        let pending = own.pending();
        let retry = Box::pin(sleep(BACKOFF.min));
        let mut member =
            Self { source, publications, group, mailbox, own: Some(own), retry, backoff: BACKOFF.start(), pending };
        member.offer();
        member
    }

    /// The next message; `None` when only the pending count has changed. Cancel-safe.
    pub async fn next_update(&mut self) -> Result<Option<Delivered>, SourceError> {
        loop {
            if let Some(own) = &mut self.own {
                tokio::select! {
                    biased;
                    () = &mut self.retry => self.offer(),
                    read = own.next_contiguous() => {
                        let message = read?.ok_or_else(|| SourceError::Interrupted(own.interruption().to_owned()))?;
                        self.pending = own.pending();
                        return Ok(Some(delivered(&message, self.pending, None)));
                    }
                }
            }
            match self.mailbox.take() {
                Mail::Message(delivered) => {
                    self.pending = delivered.pending;
                    return Ok(Some(delivered));
                }
                Mail::Reader(own) => {
                    self.retry.as_mut().reset(Instant::now() + self.backoff.next_delay());
                    self.pending = own.pending();
                    self.own = Some(own);
                    return Ok(None);
                }
                Mail::Interrupted(reason) => return Err(SourceError::Interrupted(reason)),
                Mail::Empty { pending } if pending == self.pending => Box::pin(self.mailbox.changed()).await,
                Mail::Empty { pending } => {
                    self.pending = pending;
                    return Ok(None);
                }
            }
        }
    }

    fn offer(&mut self) {
        let Some(reader) = self.own.take() else { return };
        // Nothing is read until the group has decided. A backlog of at least 1 keeps it from counting as caught up.
        self.mailbox.push(&mut Vec::new(), reader.pending().max(1), Instant::now());
        let source = self.source.clone();
        let mailbox = Arc::clone(&self.mailbox);
        let offer = Box::new(Offer { source, mailbox, reader, publications: self.publications });
        if self.group.requests.send(Request::Join(offer)).is_err() {
            self.mailbox.interrupt("the shared consumer has stopped");
        }
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.mailbox.close();
        // A group that has stopped needs no notice.
        let _ = self.group.requests.send(Request::Leave);
    }
}
