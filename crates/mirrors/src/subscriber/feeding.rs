//! The half of a session that receives the author's updates, and pushes their messages.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rhio_core::id::LogId;
use rhio_core::mirrors::StreamState;
use rhio_core::mirrors::capacity::Usage;
use rhio_core::mirrors::span::{Bounds, Message, Span};
use rhio_nats::mirror::stream;
use rhio_replication::status::{Count, Lag, LogEnd, Rejection};
use tokio::time::{Instant, sleep_until};

use super::author::{Update, Updates};
use super::feeder::Feeder;
use super::removals::{self, Room};
use super::session::Session;
use crate::error::Error;
use crate::mirror::{Mirror, Topic};
use crate::origin::Attachment;
use crate::settings;
use crate::wire::Report;

/// The server allows a new consumer every 2 s, and takes no message while it waits for one.
const MIN_SKIP_INTERVAL: Duration = Duration::from_secs(3);
/// How many confirmations there are in a check interval while messages are in flight.
const CONFIRMATIONS_PER_CHECK: u32 = 8;

pub struct Feeding<'a> {
    session: &'a Session<'a>,
    feeder: Feeder<'a>,
    updates: Updates,
    /// The last span's bounds.
    received: Bounds,
    /// The last pushed sequence and the bounds of each span that is not stored yet.
    spans: VecDeque<(u64, Bounds)>,
    /// The source timestamp of the last pushed message.
    newest: Option<u64>,
    room: Option<Room>,
    next_skip: Instant,
}

impl<'a> Feeding<'a> {
    pub fn new(session: &'a Session<'a>, feeder: Feeder<'a>, mut updates: Updates) -> Self {
        updates.resume();
        Self {
            session,
            updates,
            received: Bounds { through: feeder.sent(), ..Bounds::default() },
            feeder,
            spans: VecDeque::new(),
            newest: None,
            room: None,
            next_skip: Instant::now(),
        }
    }

    /// Runs until a failure, or until `interrupted` returns between two spans.
    pub async fn run(&mut self, attachment: &Attachment, interrupted: impl Future<Output = Error>) -> Result<!, Error> {
        let mut interrupted = std::pin::pin!(interrupted);
        let mut line = attachment.line().subscribe();
        let mut next_confirmation = None;
        self.publish_progress();
        loop {
            if next_confirmation.is_none() && !self.spans.is_empty() {
                next_confirmation = Some(Instant::now() + self.session.cx.check_interval() / CONFIRMATIONS_PER_CHECK);
            }
            let ends_in_gap = self.spans.is_empty() && self.feeder.sent() < self.received.through;
            tokio::select! {
                biased;
                error = &mut interrupted => return Err(error),
                _ = line.changed() => {
                    self.feeder.await_consumer().await?;
                    self.feeder.check_position()?;
                }
                () = sleep_until(next_confirmation.unwrap_or_else(Instant::now)), if next_confirmation.is_some() => {
                    next_confirmation = None;
                    self.feeder.confirm().await?;
                }
                update = self.updates.next() => match update? {
                    Update::Report(report) => self.take_report(*report).await?,
                    Update::Span(span) => self.take_span(span).await?,
                },
                () = sleep_until(self.next_skip), if ends_in_gap => {
                    self.feeder.skip_towards(self.received.through).await?;
                    if self.feeder.sent() == self.received.through {
                        self.next_skip = Instant::now() + MIN_SKIP_INTERVAL;
                    }
                    self.session.mirror.recheck.notify_one();
                }
            }
            self.publish_progress();
        }
    }

    /// Waits until what was pushed is stored.
    pub async fn drain(&mut self) -> Result<(), Error> {
        self.feeder.drain().await.inspect(|()| self.publish_progress())
    }

    async fn take_report(&mut self, report: Report) -> Result<(), Error> {
        let session = self.session;
        let has_new_settings = report.config != session.report().config;
        session.report.send_replace(Arc::new(report));
        session.mirror.set_last_report(session.report());
        // The next messages may rely on a raised limit.
        if has_new_settings {
            session.attempted(Topic::Settings, Box::pin(session.follow_settings(None)).await)?;
            self.feeder.confirm().await?;
        }
        Ok(())
    }

    async fn take_span(&mut self, span: Span) -> Result<(), Error> {
        let Span { bounds, messages } = span;
        if bounds.after != self.received.through {
            return Err(self
                .updates
                .reject(Rejection::Order, Error::violation("a span that does not continue the last")));
        }
        let usage = messages.iter().map(|it| Usage::of_message(&it.parts)).fold(Usage::default(), Usage::plus);
        self.session.mirror.status.count_verified(count(usage));
        let limits = settings::limits(&self.feeder.local);
        let max_size = self.feeder.local.limit("max_msg_size");
        for message in &messages {
            let parts = &message.parts;
            let seq = message.position.seq.0;
            if !self.has_room_for(seq) && !bounds.may_evict && !limits.hold(self.usage_with(message)) {
                Box::pin(self.make_room(seq)).await?;
            }
            // A message that the source has removed would take the room of a later one.
            if self.room.as_ref().is_some_and(|room| seq <= room.through && !room.present.contains(seq)) {
                continue;
            }
            // That can take minutes, during which the status must show progress.
            while self.feeder.has_long_gap_before(seq) {
                Box::pin(self.feeder.skip_towards(seq - 1)).await?;
                self.publish_progress();
                self.session.mirror.status.set_active();
            }
            if max_size.is_some_and(|max| (parts.headers.len() + parts.payload.len()) as u64 > max) {
                Box::pin(self.push_oversized(message)).await?;
            } else {
                self.feeder.push(message).await?;
            }
            self.newest = Some(message.position.time);
        }
        failpoint::hit("mirror-span-pushed");
        self.session.requests.lock().await.report_taken(bounds.through).await?;
        self.received = bounds;
        self.spans.push_back((self.feeder.sent(), bounds));
        self.updates.resume();
        Ok(())
    }

    /// What the mirror holds at most once this message is stored.
    fn usage_with(&self, message: &Message) -> Usage {
        Usage::of_stream(&self.feeder.local.state).plus(self.feeder.in_flight()).plus(Usage::of_message(&message.parts))
    }

    fn has_room_for(&self, seq: u64) -> bool {
        self.room.as_ref().is_some_and(|room| seq <= room.through)
    }

    /// Applies the source's removals, so that the messages from `seq` on evict none that the source still has.
    async fn make_room(&mut self, seq: u64) -> Result<(), Error> {
        self.feeder.drain().await?;
        self.room = Some(removals::make_room(self.session, seq).await?);
        self.feeder.confirm().await.map(drop)
    }

    /// Lifts `max_msg_size` for a message that the source stored before its limit was lowered. The next check restores it.
    async fn push_oversized(&mut self, message: &Message) -> Result<(), Error> {
        let Session { cx, mirror, updating, .. } = self.session;
        let _updating = updating.lock().await;
        self.feeder.drain().await?;
        let mut config = self.feeder.local.config.clone();
        if self.feeder.local.limit("max_msg_size").is_some() {
            config.remove("max_msg_size");
            stream::update(&cx.client, &mirror.stream, &config).await?;
        }
        self.feeder.push(message).await?;
        self.feeder.drain().await
    }

    fn publish_progress(&mut self) {
        let Session { mirror, coverage, .. } = self.session;
        let local = self.feeder.local.state;
        while let Some((_, bounds)) = self.spans.pop_front_if(|(last, _)| *last <= local.last) {
            coverage.send_modify(|coverage| {
                coverage.through = bounds.through;
                if bounds.pending == 0 {
                    coverage.caught_up = bounds.through;
                }
            });
        }
        let source = self.session.report().state;
        let unsent = source.messages_after(self.received.through);
        let pending = if self.received.pending > 0 { self.received.pending } else { unsent };
        let lag = pending.saturating_add(self.feeder.in_flight().messages);
        let stored = self.feeder.take_stored();
        if stored.messages > 0 {
            mirror.status.count_done(count(stored));
        }
        if stored.messages > 0 || lag == 0 {
            mirror.status.set_active();
        }
        report_position(mirror, &source, &local, lag, self.newest);
    }
}

fn count(usage: Usage) -> Count {
    Count { messages: usage.messages, bytes: usage.bytes }
}

/// Shows in the status where the mirror ends, and how many messages it lacks.
pub fn report_position(mirror: &Mirror, source: &StreamState, local: &StreamState, lag: u64, newest: Option<u64>) {
    let identity = format!("{} {} {}", mirror.author, mirror.stream, source.created);
    let log = LogId::from_bytes(*blake3::hash(identity.as_bytes()).as_bytes());
    let end = LogEnd { log, head: None, total: count(Usage::of_stream(local)), source: Some(local.last) };
    let newest = newest.map(|nanos| UNIX_EPOCH + Duration::from_nanos(nanos));
    mirror.status.set_end(end, newest);
    mirror.freshness.set_lag(lag, newest);
    mirror.status.set_lag(Lag::new(0, 0, Some(lag)));
}
