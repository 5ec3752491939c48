//! Writes records to the local stream: the IO around [`rhio_core::messages::subscriber::write_strategy`].

use std::collections::VecDeque;

use rhio_core::id::{LocalSeq, LogId};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::messages::subscriber::applier::{Applier, Outgoing, PendingLosses, Write};
use rhio_core::messages::subscriber::burst::{self, BurstLimit, StreamEnd, Target, WriteOutcome};
use rhio_core::messages::subscriber::resume::LocalStream;
use rhio_core::messages::subscriber::write_strategy::{
    Contention, OversizePolicy, Oversized, SessionEnd, Throttle, WriteStrategy,
};
use rhio_core::wire::LogState;

use super::copies::{End, Of};
use super::store::headers_of;
use crate::base::MS;
use crate::config::Broken;
use crate::exec::Cx;
use crate::nats::{Lost, Nats, Request, Response, Ticket, Which};

/// How long an oversized message blocks the rest.
const OVERSIZE_GRACE_MS: u64 = 1_000;
/// The delay before a burst is sent again.
const RETRY_DELAY: u64 = 25 * MS;

/// The run of the server and the `Created` time of the stream. Acknowledgements hold while both stay the same.
type Keeper = (u64, u64);

fn keeper(of: &Of<'_>) -> Keeper {
    (of.nats.server, of.created)
}

/// What outlives a session.
pub struct RetryState {
    throttle: Throttle,
    oversize: OversizePolicy,
    has_other_writers: bool,
    /// The last message that the stream acknowledged, with its log, the run of the server and the losses before it.
    acknowledged: Option<(LogId, Keeper, Position, PendingLosses)>,
}

impl RetryState {
    pub fn new(cx: &Cx) -> Self {
        let has_other_writers = cx.with(|w| w.config.destination.is_known_shared);
        Self {
            throttle: Throttle::default(),
            oversize: OversizePolicy::default(),
            has_other_writers,
            acknowledged: None,
        }
    }

    /// The message up to which a session may skip a log, and the losses up to there.
    pub fn acknowledged(&self, of: &Of<'_>, log: LogId) -> Option<(Position, PendingLosses)> {
        let (kept, server, through, losses) = self.acknowledged.clone()?;
        let is_same_server = server == keeper(of) || of.broken == Some(Broken::TrustLostAcks);
        (kept == log && is_same_server).then_some((through, losses))
    }
}

/// An operation whose records are in flight.
struct InFlight {
    /// The acknowledgements that are still to come.
    tickets: VecDeque<Ticket>,
    /// How many records the only acknowledgement accounts for, under [`WriteStrategy::AckLast`].
    batch: Option<u64>,
    last: Option<LocalSeq>,
    through: Position,
}

/// Writes one log.
pub struct Writer {
    descriptor: LogDescriptor,
    is_from_queue: bool,
    in_flight: VecDeque<InFlight>,
    /// Records that are sent and not acknowledged.
    waiting: u64,
    /// The last sequence that the stream gave, as far as is known.
    last_local: LocalSeq,
    /// This writer has sent a record, so `last_local` follows its own writes.
    has_sent: bool,
    /// The end of the last operation that is stored completely.
    acknowledged: Option<Position>,
}

fn publish(nats: &Nats, descriptor: &LogDescriptor, operation: &Operation, record: &Outgoing) -> Ticket {
    nats.send(Request::Append {
        which: Which::Data,
        subject: String::from_utf8_lossy(&record.parts.subject).into_owned(),
        headers: headers_of(descriptor, operation, record),
        payload: record.parts.payload.clone(),
        expected: None,
    })
}

/// The sequence in an acknowledgement. Sequences only grow, unless the stream is another one.
fn stored(of: &Of<'_>, response: &Response, before: LocalSeq) -> Result<LocalSeq, End> {
    match *response {
        Response::Stored(seq) if seq <= before.0 && of.broken != Some(Broken::SkipCreated) => Err(End::Recreated),
        Response::Stored(seq) => Ok(LocalSeq(seq)),
        _ => Err(End::Overrun),
    }
}

impl Writer {
    pub fn new(log: &LogState, last_local: LocalSeq) -> Self {
        let (descriptor, is_from_queue, in_flight) = (log.descriptor.clone(), log.consumed, VecDeque::new());
        Self { descriptor, is_from_queue, in_flight, waiting: 0, last_local, has_sent: false, acknowledged: None }
    }

    /// Writes an accepted batch. Only bursts are stored when this returns.
    pub async fn write(
        &mut self,
        of: &Of<'_>,
        retry: &mut RetryState,
        applier: &mut Applier,
        mut write: Write,
    ) -> Result<(), End> {
        let (destination, now) = (of.cx.with(|w| w.config.destination), of.cx.now() / MS);
        if let Some(limit) = destination.max_payload.filter(|_| of.cx.with(|w| w.faulty)) {
            let is_from_queue = self.is_from_queue && of.broken != Some(Broken::SkipOversizedInQueue);
            for record in write.records.iter().filter(|record| record.parts.payload.len() > limit) {
                let (position, is_passed) = (record.position, applier.is_passed(record.position));
                let message = Oversized { position, limit, is_from_queue, is_passed, is_limit_current: true };
                if !retry.oversize.skips(message, OVERSIZE_GRACE_MS, now) {
                    self.drain(of, applier).await?;
                    return Err(End::Oversized);
                }
            }
            write.records.retain(|record| record.parts.payload.len() <= limit);
        }
        applier.place(&mut write);
        for local in &write.delete {
            of.nats.call(Request::Delete(Which::Data, local.0)).await?;
        }
        let Write { operation, records, .. } = &write;
        let contention =
            Contention { has_other_writers: retry.has_other_writers, is_throttled: retry.throttle.is_active(now) };
        let strategy = destination.capabilities.strategy(contention);
        let mut flight = InFlight { tickets: VecDeque::new(), batch: None, last: None, through: operation.through() };
        let mut records = records.as_slice();
        // Recovery without a checkpoint starts at the first record that it finds, so no other may overtake that one.
        if !self.has_sent
            && of.broken != Some(Broken::PipelineFirstWrite)
            && let Some((first, rest)) = records.split_first()
        {
            let ticket = publish(of.nats, &self.descriptor, operation, first);
            self.last_local = stored(of, &of.cx.until(|| of.nats.poll(ticket)).await?, self.last_local)?;
            (flight.last, self.has_sent, records) = (Some(self.last_local), true, rest);
        }
        if strategy == WriteStrategy::Bursts {
            self.drain(of, applier).await?;
            let (max, before) = (retry.throttle.capacity(0, now).clamp(1, burst::MAX_RECORDS as u64), self.last_local);
            self.waiting = max;
            let mut target = Bursts { of, log: &self.descriptor, operation, max, before, tickets: VecDeque::new() };
            (self.last_local, self.waiting) = (burst::write(&mut target, records, before).await?, 0);
            flight.last = (!write.records.is_empty()).then_some(self.last_local);
        } else {
            flight.tickets =
                records.iter().map(|record| publish(of.nats, &self.descriptor, operation, record)).collect();
            self.waiting += records.len() as u64;
            if strategy == WriteStrategy::AckLast && records.len() > 1 && self.has_sent {
                flight.tickets.drain(..records.len() - 1);
                flight.batch = Some(records.len() as u64);
            }
        }
        self.has_sent |= !records.is_empty();
        self.in_flight.push_back(flight);
        Ok(())
    }

    /// Takes the acknowledgements that have come, and reports the operations that are stored.
    pub fn read_acks(&mut self, of: &Of<'_>, applier: &mut Applier) -> Result<(), End> {
        while let Some(flight) = self.in_flight.front_mut() {
            while let Some(ticket) = flight.tickets.front().filter(|_| of.broken != Some(Broken::CommitBeforeWritten)) {
                let Some(response) = of.nats.poll(*ticket).transpose()? else { return Ok(()) };
                let local = stored(of, &response, self.last_local)?;
                match flight.batch.map(|count| self.last_local.0 + count) {
                    Some(expected) if local.0 < expected => return Err(End::Dropped),
                    Some(expected) if local.0 > expected => return Err(End::Shared),
                    _ => self.waiting -= flight.batch.unwrap_or(1),
                }
                (self.last_local, flight.last) = (local, Some(local));
                flight.tickets.pop_front();
            }
            applier.written(flight.last);
            self.acknowledged = Some(flight.through);
            self.in_flight.pop_front();
        }
        Ok(())
    }

    async fn drain(&mut self, of: &Of<'_>, applier: &mut Applier) -> Result<(), End> {
        let drained = || self.read_acks(of, applier).map(|()| self.in_flight.is_empty().then_some(())).transpose();
        of.cx.until(drained).await
    }

    /// Waits until the outcome of every write is known.
    pub async fn finish(self, of: &Of<'_>) -> Result<(), End> {
        for ticket in self.in_flight.into_iter().flat_map(|flight| flight.tickets) {
            of.cx.until(|| of.nats.poll(ticket)).await?;
        }
        Ok(())
    }

    /// Records for the next session why this one ended.
    pub fn failed(&self, of: &Of<'_>, retry: &mut RetryState, end: &End, applier: &Applier) {
        match end {
            End::Overrun | End::Dropped => retry.throttle.overrun(self.waiting, of.cx.now() / MS),
            End::Shared => retry.has_other_writers = true,
            _ => {}
        }
        let end = match end {
            End::Overrun | End::Oversized => SessionEnd::Rejected,
            End::Nats | End::Recreated | End::Dropped | End::Shared => SessionEnd::DestinationLost,
            _ => SessionEnd::Interrupted { has_uncommitted: !applier.is_idle() },
        };
        let is_trusted = of.cx.with(|w| w.config.destination.capabilities.trusts_acks_after(end));
        if let Some(through) = self.acknowledged.filter(|_| is_trusted || of.broken == Some(Broken::TrustLostAcks))
            && retry.acknowledged(of, self.descriptor.id()).is_none_or(|(kept, _)| kept.seq < through.seq)
        {
            retry.acknowledged = Some((self.descriptor.id(), keeper(of), through, applier.pending_losses(through)));
        }
    }
}

/// The local stream as the target of one operation's bursts.
struct Bursts<'a> {
    of: &'a Of<'a>,
    log: &'a LogDescriptor,
    operation: &'a Operation,
    max: u64,
    before: LocalSeq,
    tickets: VecDeque<(usize, Ticket)>,
}

impl Target for Bursts<'_> {
    type Error = End;

    async fn room(&mut self) -> Result<BurstLimit, End> {
        Ok(BurstLimit { records: self.max as usize, ..BurstLimit::default() })
    }

    async fn send(&mut self, burst: &[Outgoing]) -> Result<(), End> {
        let tickets = burst.iter().map(|record| publish(self.of.nats, self.log, self.operation, record));
        self.tickets = tickets.enumerate().collect();
        Ok(())
    }

    async fn answer(&mut self) -> Result<Option<(usize, WriteOutcome)>, End> {
        let Of { cx, nats, .. } = *self.of;
        let Some((index, ticket)) = self.tickets.pop_front() else { return Ok(None) };
        match cx.until(|| nats.poll(ticket)).await {
            Ok(response) => Ok(Some((index, WriteOutcome::Stored(stored(self.of, &response, self.before)?)))),
            Err(Lost) => Ok(None),
        }
    }

    async fn end(&mut self) -> Result<Option<StreamEnd>, End> {
        let info = self.of.nats.info(Which::Data).await?;
        if info.created != self.of.created {
            return Err(End::Recreated);
        }
        let last = LocalSeq(info.last);
        Ok(Some(StreamEnd { given: last, stored: last }))
    }

    async fn held(
        &mut self,
        records: &[Outgoing],
        after: LocalSeq,
        _: LocalSeq,
    ) -> Result<Vec<(Position, LocalSeq)>, End> {
        Ok(self.of.find(self.log, after, &[]).await?.0.among(records))
    }

    async fn rest(&mut self) -> Result<(), End> {
        self.of.cx.sleep(RETRY_DELAY).await;
        Ok(())
    }
}
