//! The author's side: signs what its stream holds, and lets others read.

use std::cell::RefCell;
use std::rc::Rc;

use rhio_core::id::SourceSeq;
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::SourceRecord;
use rhio_core::log::tail::{SignedBatch, Tail};
use rhio_core::signed::Signatures;
use rhio_core::subject::Filter;
use rhio_messages_proto::publisher::ingest::admission::MessageClass;
use rhio_messages_proto::publisher::ingest::recovery::check_bounds;
use rhio_messages_proto::publisher::ingest::{Ingest, SourceAtStart};
use rhio_messages_proto::publisher::signer::{Signer, Writable};
use rhio_messages_proto::queue::AckLedger;

use super::queue::QueueReader;
use super::recover::recover;
use super::shared::{End, Memory, OwnLog, Shared};
use super::store::{bounds, logs_of, ops_subject, position, record_of, source};
use super::{grant, serve};
use crate::base::{MS, SECOND};
use crate::broken::Broken;
use crate::exec::Cx;
use crate::model::history::id_of;
use crate::model::stream::Message;
use crate::nats::{Lost, Nats, Request, Response, Ticket, Which};

/// How long a process waits that has seen another one at work.
const STAND_BACK: u64 = 2 * SECOND;
const PRUNE_EVERY: u64 = 2 * SECOND;

pub async fn run(cx: Cx, filter: Filter) {
    let shared = Rc::new(RefCell::new(Shared::default()));
    cx.spawn(serve::accept(cx.clone(), Rc::clone(&shared)));
    if cx.with(|w| w.config.replicas.is_some()) {
        cx.spawn(grant::keep(cx.clone(), filter.clone(), Rc::clone(&shared)));
    }
    let mut memory = Memory::default();
    loop {
        let nats = Nats::connect(&cx).await;
        let end = match recover(&cx, &nats, &filter, &shared, &mut memory).await {
            Ok(start) => {
                open(&nats, &shared, &start);
                cx.touch();
                sign(&cx, &nats, &shared, &mut memory, start).await
            }
            Err(end) => end,
        };
        nats.close();
        shared.borrow_mut().stop();
        memory.refused = shared.borrow_mut().refused.take();
        cx.note(|| format!("author stops: {end:?}, {:?}", memory.refused));
        cx.touch();
        if end == End::StandBack {
            // Readers must be free to find the process that is at work.
            shared.borrow_mut().conns.drain(..).for_each(|conn| conn.close());
            cx.sleep(STAND_BACK + cx.between(0, SECOND)).await;
        } else {
            cx.sleep(cx.between(5 * MS, 200 * MS)).await;
        }
    }
}

/// Shows the logs to readers, now that their ends are certain.
fn open(nats: &Nats, shared: &Rc<RefCell<Shared>>, start: &Writable) {
    let mut shared = shared.borrow_mut();
    for state in &start.closed {
        let tail = Tail { head: state.head, through: state.through, total: state.total };
        let log = OwnLog { descriptor: state.descriptor.clone(), tail, closed: true };
        shared.logs.insert(state.descriptor.id(), log);
    }
    let current = OwnLog { descriptor: start.descriptor.clone(), tail: start.tail, closed: false };
    shared.logs.insert(start.descriptor.id(), current);
    shared.after = start.after;
    shared.nats = Some(nats.clone());
}

async fn sign(cx: &Cx, nats: &Nats, shared: &Rc<RefCell<Shared>>, memory: &mut Memory, start: Writable) -> End {
    let mut ingest = begin(cx, &start, memory);
    let Err(end) = try_sign(cx, nats, shared, memory, start, &mut ingest).await;
    memory.losses = ingest.finish();
    end
}

/// Reads a stream that is no queue.
struct OrderedReader {
    next: u64,
    has_more: bool,
    /// The read in flight, and the end of the log when it was sent.
    fetching: Option<(Ticket, Tail)>,
}

impl OrderedReader {
    /// The next messages, if a read has completed.
    fn step(&mut self, cx: &Cx, nats: &Nats, signer: &Signer, created: u64) -> Result<Option<Vec<Message>>, End> {
        self.has_more |= nats.news();
        if self.fetching.is_none() && self.has_more && signer.has_capacity() {
            let max = cx.between(1, cx.with(|w| w.config.fetch) as u64) as usize;
            let read = Request::Read { which: Which::Data, from: self.next, max, subject: None };
            (self.fetching, self.has_more) = (Some((nats.send(read), signer.durable())), false);
        }
        let Some((ticket, tail)) = self.fetching else { return Ok(None) };
        let Some(answer) = nats.poll(ticket) else { return Ok(None) };
        self.fetching = None;
        let Response::Messages(mut messages, info) = answer? else { return Err(End::Doubt) };
        let is_trusted = cx.with(|w| w.config.broken == Some(Broken::SkipTailRecord));
        check_bounds(&bounds(info), created, if is_trusted { Tail::default() } else { tail })?;
        if let Some(last) = messages.last() {
            (self.next, self.has_more) = (last.seq + 1, true);
        }
        messages.retain(|message| source(signer.descriptor()).filter.matches(message.subject.as_bytes()));
        Ok(Some(messages))
    }
}

/// Passes a message to the publisher's decisions.
fn take(cx: &Cx, ingest: &mut Ingest<u64>, message: &Message, ack: Option<u64>) -> Result<(), End> {
    let is_rejected = cx.with(|w| w.config.queue.as_ref().is_some_and(|queue| queue.rejects(id_of(message))));
    let content = match record_of(message, cx.with(|w| w.config.broken == Some(Broken::Echo))) {
        _ if is_rejected => MessageClass::CopiedHeaders,
        Some(SourceRecord { record, .. }) => MessageClass::Record { record, is_signed: false },
        None => MessageClass::Foreign,
    };
    ingest.arrived(position(message))?;
    ingest.admit(position(message), content, ack, Signatures::default(), cx.now() / MS);
    Ok(())
}

/// The request that makes an operation durable.
fn append(subject: &str, operation: &Operation, expected: Option<u64>) -> Request {
    let payload = Commit::own(operation.raw().clone()).encode();
    Request::Append { subject: subject.to_owned(), payload, expected }
}

/// Gives an operation to readers before it is durable, which is wrong.
fn release_early(cx: &Cx, shared: &Rc<RefCell<Shared>>, delivered: &[SourceRecord], operation: &Operation) {
    let covered = |r: &&SourceRecord| operation.records().iter().any(|e| e.position == r.position);
    let records = delivered.iter().filter(covered).cloned().collect();
    shared.borrow_mut().release(SignedBatch { operation: operation.clone(), records });
    cx.touch();
}

fn begin(cx: &Cx, start: &Writable, memory: &Memory) -> Ingest<u64> {
    let (mut tail, mut after) = (start.tail, start.after);
    if cx.with(|w| w.config.broken == Some(Broken::SignAgain)) {
        (tail.through, after) = Default::default();
    }
    let signer = Signer::new(cx.with(|w| w.key(cx.node)), start.descriptor.clone(), tail, after);
    let capacity = cx.with(|w| w.config.queue.as_ref().map_or(usize::MAX, |queue| queue.max_ack_pending));
    let source = SourceAtStart {
        created: memory.created,
        first_ever: SourceSeq(1),
        is_empty: false,
        is_destination: cx.with(|w| !w.config.nodes[cx.node].subscriptions.is_empty()),
        after: after.seq,
        counts_gaps: false,
        checkpoint: memory.losses.checkpoint(signer.log()).unwrap_or_default(),
        process_started: 0,
    };
    Ingest::new(signer, AckLedger::new(capacity, SourceSeq(1), cx.now() / MS), &start.closed, source, memory.losses)
}

async fn try_sign(
    cx: &Cx,
    nats: &Nats,
    shared: &Rc<RefCell<Shared>>,
    memory: &mut Memory,
    start: Writable,
    ingest: &mut Ingest<u64>,
) -> Result<!, End> {
    let Writable { descriptor, tail, after, state_seq: mut expected, .. } = start;
    let (queue, prune, broken) = cx.with(|w| (w.config.queue.clone(), w.config.prune, w.config.broken));
    let subject = ops_subject(descriptor.author, descriptor.id());
    let next = if broken == Some(Broken::SignAgain) { 1 } else { after.max(tail.through).seq.0 + 1 };
    let mut ordered = OrderedReader { next, has_more: true, fetching: None };
    let mut queue = match queue {
        Some(queue) => Some(QueueReader::open(cx, nats, &queue, next, memory.created).await?),
        None => None,
    };
    let mut appending: Option<Ticket> = None;
    let mut delivered: Vec<SourceRecord> = Vec::new();
    let mut pruned = cx.now();
    loop {
        nats.check()?;
        if shared.borrow().refused.is_some() {
            return Err(End::Doubt);
        }
        if let Some(ticket) = appending
            && let Some(answer) = nats.poll(ticket)
        {
            appending = None;
            match answer? {
                Response::Stored(seq) => expected = seq,
                // Another process appended. Recovery finds out what is there.
                _ => return Err(End::Doubt),
            }
            if let Some(signed) = ingest.stored()
                && broken != Some(Broken::ReleaseEarly)
            {
                shared.borrow_mut().release(signed);
                cx.touch();
            }
        }
        if let Some(queue) = &mut queue {
            while let Some((message, ack)) = queue.next(ingest)? {
                take(cx, ingest, &message, ack)?;
            }
            queue.maintain(ingest, &shared.borrow().committed)?;
        } else if let Some(messages) = ordered.step(cx, nats, &ingest.signer, memory.created)? {
            if broken == Some(Broken::ReleaseEarly) {
                delivered.extend(messages.iter().filter_map(|message| record_of(message, false)));
            }
            messages.iter().try_for_each(|message| take(cx, ingest, message, None))?;
            continue;
        }
        if appending.is_none()
            && let Some(operation) = ingest.signer.sign_batch(cx.now() / 1000)
        {
            memory.operations.insert(operation.hash());
            let expected = (broken != Some(Broken::NoCompareAndSet)).then_some(expected);
            appending = Some(nats.send(append(&subject, operation, expected)));
            if broken == Some(Broken::ReleaseEarly) {
                release_early(cx, shared, &delivered, operation);
            }
        }
        if prune && cx.now() > pruned + PRUNE_EVERY {
            pruned = cx.now();
            if let Some(queue) = &queue {
                queue.store_drained(ingest).await?;
            }
            prune_logs(nats, &descriptor, memory.created).await?;
            if queue.is_some() {
                // Replies and timers that arrived meanwhile cause no second wake-up.
                continue;
            }
        }
        cx.changed().await;
    }
}

/// Deletes the oldest commits of own logs whose records the source no longer has. The last one of a log stays: it says
/// where the log ends.
async fn prune_logs(nats: &Nats, current: &LogDescriptor, created: u64) -> Result<(), Lost> {
    let info = nats.info(Which::Data).await?;
    if info.created != created {
        return Err(Lost);
    }
    for log in logs_of(&nats.state(None).await?, current.author) {
        let alive = source(&log.descriptor).created == source(current).created;
        let kept = log.commits.len().saturating_sub(1);
        for stored in &log.commits[..kept] {
            if alive && stored.last().through().seq.0 >= info.first {
                break;
            }
            nats.call(Request::Delete(Which::State, stored.seq)).await?;
        }
    }
    Ok(())
}
