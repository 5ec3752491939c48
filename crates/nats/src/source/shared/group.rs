//! The task that reads one stream through one consumer for many publications.
//!
//! A publication offers its own reader, and becomes a member if it is close enough to the others. The group collects
//! messages for a short *round*, and then releases them into the members' mailboxes. A member that delays the others,
//! or is delayed by them, is evicted, and gets its own reader again. A *handover* is any such change of consumers.
//!
//! An interrupted consumer is the sign of a restarted or restored stream. So a handover opens the new consumer first,
//! and takes effect only if the one that it replaces still exists afterwards.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{OptionFuture, join_all};
use futures_util::{FutureExt, StreamExt, stream};
use rhio_core::budget::{Allotment, Budget};
use rhio_core::id::PublicKey;
use rhio_core::jetstream::sharing::{UnwantedBytes, join_range, linger, pending_share};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::mailbox::{Backpressure, Mailbox, size};
use super::routes::{Routes, covering};
use crate::jetstream::wire::GetRequest;
use crate::leader;
use crate::read::single::get_all;
use crate::read::{ReadError, ScannedMessage, Start, StreamReader};
use crate::source::consumer::reader_names;
use crate::source::{Delivered, SourceError, SourceStream, delivered};

/// Until all of a stream's publications have started, regrouping waits this long for another offer, up to `MAX_GATHER`.
const GATHER: Duration = Duration::from_millis(250);
const MAX_GATHER: Duration = Duration::from_secs(2);
/// How long the consumer keeps the filter of a publication that has left.
const DEPARTURE_DELAY: Duration = Duration::from_secs(1);
/// A group that has been behind the stream for this long counts as a backlog of every member. Shorter than the interval
/// at which publishers check for losses.
const LAG: Duration = Duration::from_millis(400);
/// How long a stalled member may block the group, and a lagging group may delay a quiet member.
const MAX_DELAY: Duration = Duration::from_secs(2);
/// How often that is checked while the group is behind.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long publications read alone after the server has refused the shared consumer, or it has been wasteful.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(60);
/// Most buffered messages that are read before the event loop runs again.
const MAX_BURST: usize = 512;
/// Requests in flight during a handover. A response may hold a whole message.
const CONCURRENCY: usize = 8;

pub(super) enum Request {
    Join(Box<Offer>),
    /// A mailbox was closed.
    Leave,
}

/// A publication's own reader, which the group replaces or returns.
pub(super) struct Offer {
    pub source: SourceStream,
    pub mailbox: Arc<Mailbox>,
    pub reader: Box<StreamReader>,
    /// How many publications the stream has.
    pub publications: usize,
}

impl Offer {
    fn decline(self) {
        self.mailbox.hand_over(self.reader);
    }
}

struct Member {
    source: SourceStream,
    mailbox: Arc<Mailbox>,
    /// It has all its messages before this sequence.
    next: u64,
    round: Vec<Delivered>,
    /// What remains of the backlog that its own reader had counted.
    backlog: u64,
    /// The count of messages still to come that its mailbox last got. At 0, the publication counts as caught up.
    pending: u64,
    served_at: Instant,
}

/// What was read since the last release.
#[derive(Default)]
struct Round {
    messages: usize,
    bytes: usize,
    /// One of the messages was the last in the stream.
    has_caught_up: bool,
}

pub(super) struct Group {
    node: PublicKey,
    /// The names for the consumer, in turns: a dropped reader deletes its consumer in the background.
    names: Vec<String>,
    budget: Arc<Budget>,
    backpressure: Arc<Backpressure>,
    /// The consumer and its share of the memory budget, while there are members. `part` returns that share in bytes.
    shared: Option<(StreamReader, Allotment)>,
    members: Vec<Member>,
    routes: Routes,
    round: Round,
    /// Detects that the consumer's filter delivers more unwanted bytes than wanted ones. All members are then evicted.
    waste: UnwantedBytes,
    release_at: Instant,
    behind_since: Option<Instant>,
    is_lagging: bool,
    check_at: Instant,
    offers: Vec<Offer>,
    first_offer_at: Instant,
    regroup_at: Option<Instant>,
    refused_until: Instant,
}

impl Group {
    pub fn new(node: PublicKey, budget: Arc<Budget>, backpressure: Arc<Backpressure>) -> Self {
        let now = Instant::now();
        Self {
            node,
            names: reader_names(node, None),
            budget,
            backpressure,
            shared: None,
            members: Vec::new(),
            routes: Routes::default(),
            round: Round::default(),
            waste: UnwantedBytes::default(),
            release_at: now,
            behind_since: None,
            is_lagging: false,
            check_at: now,
            offers: Vec::new(),
            first_offer_at: now,
            regroup_at: None,
            refused_until: now,
        }
    }

    pub async fn run(mut self, mut requests: mpsc::UnboundedReceiver<Request>) {
        loop {
            let is_blocked = self.is_blocked();
            self.update_lag(is_blocked);
            let release_at = (self.round.messages > 0).then_some(self.release_at);
            let check_at = self.behind_since.map(|_| self.check_at);
            let deadline = [release_at, check_at, self.regroup_at].into_iter().flatten().min();
            let reading = self.shared.as_mut().filter(|_| !is_blocked).map(|(reader, _)| reader.next_contiguous());
            tokio::select! {
                biased;
                request = requests.recv() => match request {
                    // Each started publication holds a sender, and the node's map of groups holds one more.
                    Some(Request::Join(offer)) => self.gather(*offer, requests.sender_strong_count().saturating_sub(1)),
                    Some(Request::Leave) => self.remove_closed(),
                    None => return,
                },
                Some(read) = OptionFuture::from(reading) => self.read_burst(read),
                () = self.backpressure.drained.notified(), if is_blocked => {}
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => {}
            }
            let now = Instant::now();
            if self.round.messages > 0 && (now >= self.release_at || self.round.bytes >= self.round_limit()) {
                self.release(self.is_lagging);
            }
            if self.waste.take_excess() {
                self.refused_until = now + REFUSAL_BACKOFF;
                Box::pin(self.evict(|_| true)).await;
            }
            if self.behind_since.is_some() && now >= self.check_at {
                self.check_at = now + CHECK_INTERVAL;
                Box::pin(self.evict_delayed(now)).await;
            }
            if requests.is_empty() && self.regroup_at.take_if(|at| now >= *at).is_some() {
                Box::pin(self.regroup()).await;
            }
        }
    }

    fn round_limit(&self) -> usize {
        self.shared.as_ref().map_or(usize::MAX, |(_, memory)| memory.part())
    }

    fn is_blocked(&self) -> bool {
        self.backpressure.bytes() >= self.round_limit()
    }

    fn update_lag(&mut self, is_blocked: bool) {
        let has_caught_up = std::mem::take(&mut self.round.has_caught_up);
        let is_behind = is_blocked || self.shared.as_ref().is_some_and(|(reader, _)| reader.pending() > 0);
        let since = self.behind_since.filter(|_| !has_caught_up);
        self.behind_since = is_behind.then(|| since.unwrap_or_else(Instant::now));
        let is_lagging = self.behind_since.is_some_and(|since| since.elapsed() >= LAG);
        if std::mem::replace(&mut self.is_lagging, is_lagging) != is_lagging {
            self.release(is_lagging);
        }
    }

    fn read_burst(&mut self, mut read: Result<Option<ScannedMessage>, ReadError>) {
        let limit = self.round_limit();
        let is_lingering = Instant::now() < self.release_at;
        for count in 1.. {
            let Some((reader, _)) = &mut self.shared else { return };
            let message = match read {
                Ok(Some(message)) => message,
                Ok(None) => {
                    let reason = reader.interruption().to_owned();
                    return self.interrupt(&reason);
                }
                Err(error) => {
                    // The publications' own readers report it with its cause.
                    self.refused_until = Instant::now() + REFUSAL_BACKOFF;
                    return self.interrupt(&error.to_string());
                }
            };
            self.round.messages += 1;
            self.round.has_caught_up |= reader.pending() == 0;
            let mut is_wanted = false;
            for index in self.routes.matching(&message.subject) {
                is_wanted = true;
                if let Some(member) = self.members.get_mut(index).filter(|member| message.seq >= member.next) {
                    let delivered = detached(&message);
                    self.round.bytes += size(&delivered);
                    member.round.push(delivered);
                    // The message is held until the round ends. Meanwhile the member must not count as caught up.
                    if is_lingering && member.pending == 0 {
                        member.pending = 1;
                        member.mailbox.announce();
                    }
                }
            }
            self.waste.record(message.headers.len() + message.payload.len(), is_wanted);
            if count == MAX_BURST || self.round.bytes >= limit {
                return;
            }
            let Some(next) = reader.next_contiguous().now_or_never() else { return };
            read = next;
        }
    }

    /// Ends the round. `is_lagging`: no member counts as caught up.
    fn release(&mut self, is_lagging: bool) {
        let now = Instant::now();
        let left = self.shared.as_ref().map_or(0, |(reader, _)| reader.pending());
        let all = std::mem::take(&mut self.round.messages);
        let mut messages = 0;
        let mut served = 0;
        self.round.bytes = 0;
        for member in &mut self.members {
            let own = member.round.len();
            member.backlog = member.backlog.saturating_sub(own as u64).min(left);
            // Estimate the member's backlog from its share of this round. It is at least 1 while the group lags.
            let pending = pending_share(left, own, all).max(member.backlog).max(is_lagging.into());
            if own > 0 {
                member.served_at = now;
                messages += own;
                served += 1;
            }
            if std::mem::replace(&mut member.pending, pending) != pending || own > 0 {
                member.mailbox.push(&mut member.round, pending, now);
            }
        }
        // Each member signs one log entry per round, so a round lasts longer when many members have messages.
        self.release_at = now + linger(messages, served);
    }

    fn interrupt(&mut self, reason: &str) {
        self.remove_members(|_| true).iter().for_each(|member| member.mailbox.interrupt(reason));
        self.shared = None;
    }

    /// Removes members. The consumer keeps its filter until the next regrouping.
    fn remove_members(&mut self, is_leaving: impl Fn(&Member) -> bool) -> Vec<Member> {
        let removed: Vec<_> = self.members.extract_if(.., |member| is_leaving(member)).collect();
        if !removed.is_empty() {
            self.routes = Routes::new(self.members.iter().map(|member| &member.source.filter));
            self.regroup_at.get_or_insert_with(|| Instant::now() + DEPARTURE_DELAY);
        }
        removed
    }

    fn remove_closed(&mut self) {
        self.offers.retain(|offer| !offer.mailbox.is_closed());
        self.remove_members(|member| member.mailbox.is_closed());
        if self.members.is_empty() {
            self.shared = None;
        }
    }

    /// Ends the round before a handover, during which nothing is read.
    fn pause(&mut self) {
        self.release(true);
        let next = self.shared.as_ref().map_or(0, |(reader, _)| next_seq(reader));
        self.members.iter_mut().for_each(|member| member.next = member.next.max(next));
    }

    /// Evicts members after `MAX_DELAY`. If a minority leaves its mailboxes unread and so blocks the group, it goes. If
    /// most do (`is_busy`), or the group is merely behind, the quiet members go instead: they have no backlog of their
    /// own, and their next message would wait for the others'.
    async fn evict_delayed(&mut self, now: Instant) {
        let is_blocked = self.is_blocked();
        let is_old = |since: Instant| now.duration_since(since) >= MAX_DELAY;
        let is_far_behind = self.behind_since.is_some_and(is_old);
        let is_busy =
            2 * self.members.iter().filter(|member| member.mailbox.oldest().is_some()).count() > self.members.len();
        let is_delayed = |member: &Member| {
            let is_unserved = is_far_behind && member.round.is_empty() && is_old(member.served_at);
            match (is_blocked, is_busy) {
                (true, true) => is_unserved && member.mailbox.oldest().is_none(),
                (true, false) => member.mailbox.oldest().is_some_and(is_old),
                (false, _) => is_unserved && member.backlog == 0,
            }
        };
        if self.members.iter().any(is_delayed) {
            self.evict(is_delayed).await;
        }
    }

    async fn evict(&mut self, is_leaving: impl Fn(&Member) -> bool) {
        self.pause();
        let evicted = self.remove_members(is_leaving);
        if let Some((shared, _)) = &self.shared {
            let node = self.node;
            stream::iter(evicted).for_each_concurrent(CONCURRENCY, |member| reopen(node, member, shared)).await;
        }
        self.remove_closed();
        // The others get time to catch up.
        let now = Instant::now();
        self.members.iter_mut().for_each(|member| member.served_at = now);
        self.release(self.is_lagging);
    }

    /// Takes an offer. `started`: how many publications of the stream have started.
    fn gather(&mut self, offer: Offer, started: usize) {
        let now = Instant::now();
        // A publication that has caught up would only be delayed by a lagging group.
        if now < self.refused_until || self.is_lagging && offer.reader.pending() == 0 {
            return offer.decline();
        }
        if self.offers.is_empty() {
            self.first_offer_at = now;
        }
        let is_complete = started >= offer.publications;
        self.regroup_at = Some(if is_complete { now } else { (now + GATHER).min(self.first_offer_at + MAX_GATHER) });
        self.offers.push(offer);
    }

    /// Replaces the consumer with one for the current members and the offers that fit.
    async fn regroup(&mut self) {
        self.remove_closed();
        self.regroup_at = None;
        let mut offers = std::mem::take(&mut self.offers);
        let newest = offers.last().map(|offer| &offer.source).or(self.members.last().map(|member| &member.source));
        let Some(source) = newest.cloned() else { return };
        self.pause();
        if let Err(error) = self.replace_consumer(&source, &mut offers).await {
            debug!(stream = source.name, %error, "failed to open a shared consumer");
        }
        offers.into_iter().for_each(Offer::decline);
        self.release(self.is_lagging);
    }

    /// Takes the accepted offers out of `offers`.
    async fn replace_consumer(&mut self, source: &SourceStream, offers: &mut Vec<Offer>) -> Result<(), SourceError> {
        let state = Box::pin(leader::info(&source.stream)).await.map_err(|error| source.failed(error))?.state;
        let end = state.last_sequence.saturating_add(1);
        let readers = offers.iter().map(|offer| &*offer.reader).chain(self.shared.iter().map(|(reader, _)| reader));
        let mut offered =
            locate(source, readers.map(|reader| (reader.filter.as_str(), next_seq(reader))).collect(), end).await?;
        let shared = self.shared.as_ref().and_then(|_| offered.pop());
        // The consumer restarts at its earliest member, so only offers near it, or else near each other, may join.
        let range = join_range(shared, &offered, state.bytes / state.messages.max(1));
        let starts: Vec<_> = offered.into_iter().map(|next| range.contains(&next).then_some(next)).collect();
        let Some(start) = shared.iter().chain(starts.iter().flatten()).min().copied() else { return Ok(()) };
        let joining = offers.iter().zip(&starts).filter(|(_, start)| start.is_some()).map(|(offer, _)| &offer.source);
        let sources = self.members.iter().map(|member| &member.source).chain(joining);
        let filter = covering(&sources.map(|source| &source.filter).collect::<Vec<_>>());
        let is_unchanged = self.shared.as_ref().is_some_and(|(reader, _)| reader.filter == filter);
        if is_unchanged && starts.iter().all(Option::is_none) {
            return Ok(());
        }
        self.names.rotate_left(1);
        // A successor of the same name would hide that the consumer was gone.
        let current = self.shared.as_ref().map(|(reader, _)| reader.consumer());
        let names: Vec<_> = self.names.iter().filter(|name| Some(*name) != current.as_ref()).cloned().collect();
        let opened = StreamReader::follow(&source.client, &source.stream, &filter, Start::At(start), &names).await;
        let reader = opened.inspect_err(|_| self.refused_until = Instant::now() + REFUSAL_BACKOFF)?;
        if let Some((previous, _)) = &self.shared
            && !previous.has_consumer().await
        {
            return Err(SourceError::Interrupted("the shared consumer is gone".to_owned()));
        }
        let is_continuous = join_all(offers.iter().map(|offer| offer.reader.has_consumer())).await;
        self.members.iter_mut().for_each(|member| member.next = member.next.max(shared.unwrap_or(0)));
        let now = Instant::now();
        let decided = std::mem::take(offers).into_iter().zip(starts);
        for ((offer, start), is_continuous) in decided.zip(is_continuous) {
            let Some(next) = start.filter(|_| is_continuous) else {
                offers.push(offer);
                continue;
            };
            let backlog = offer.reader.pending();
            let Offer { source, mailbox, .. } = offer;
            let round = Vec::new();
            // No real count equals this, so the next `release` always updates the mailbox.
            let pending = u64::MAX;
            self.members.push(Member { source, mailbox, next, round, backlog, pending, served_at: now });
        }
        self.routes = Routes::new(self.members.iter().map(|member| &member.source.filter));
        self.shared = (!self.members.is_empty()).then(|| (reader, self.budget.join()));
        Ok(())
    }
}

/// Gives a member its own reader, from the first message that it has not taken.
async fn reopen(node: PublicKey, member: Member, shared: &StreamReader) {
    let source = &member.source;
    let start = Start::At(member.mailbox.clear().unwrap_or(member.next));
    debug!(stream = source.name, subject = %source.filter, "publication leaves the shared consumer");
    let names = reader_names(node, Some(&source.filter));
    match StreamReader::follow(&source.client, &source.stream, source.filter.as_str(), start, &names).await {
        Ok(own) if shared.has_consumer().await => member.mailbox.hand_over(Box::new(own)),
        Ok(_) => member.mailbox.interrupt("the shared consumer is gone"),
        Err(error) => member.mailbox.interrupt(&error.to_string()),
    }
}

/// Advances each reader's position to the next message under its filter, so that a quiet reader does not seem far
/// behind. Without such a message it advances to `end`, the stream's next sequence. The caller reads `end` first, so
/// that no message that is stored meanwhile is skipped.
async fn locate(source: &SourceStream, positions: Vec<(&str, u64)>, end: u64) -> Result<Vec<u64>, ReadError> {
    let mut located = Vec::with_capacity(positions.len());
    for chunk in positions.chunks(CONCURRENCY) {
        let requests: Vec<_> =
            chunk.iter().map(|(filter, seq)| GetRequest { seq: *seq, filter: Some(filter) }).collect();
        let found = get_all(&source.client, &source.name, &requests).await?;
        located.extend(chunk.iter().zip(found).map(|((_, seq), found)| found.map_or(end, |found| found.seq).max(*seq)));
    }
    Ok(located)
}

fn next_seq(reader: &StreamReader) -> u64 {
    match reader.resume_at {
        Start::At(seq) => seq.max(1),
        // Does not occur: the readers of publications always start at a sequence.
        Start::After(_) | Start::Last => 1,
    }
}

/// A delivery that holds none of the connection's buffers. It has no ack subject, and the mailbox sets its `pending`.
fn detached(message: &ScannedMessage) -> Delivered {
    let mut delivered = delivered(message, 0, None);
    if let Some(stamped) = &mut delivered.stamped {
        for part in [&mut stamped.subject, &mut stamped.headers, &mut stamped.payload] {
            *part = Bytes::copy_from_slice(part);
        }
    }
    delivered
}
