//! The provider: lets readers see the logs and pull them.

use std::cell::RefCell;
use std::rc::Rc;

use rhio_core::id::OpSeq;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::omission::SignedOmission;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::SourceRecord;
use rhio_core::log::session::{Mismatch, Session, Step, Unsent};
use rhio_core::wire::reclaim::shown;
use rhio_core::wire::select::Selection;
use rhio_core::wire::{CloseCode, Frame, LogState, Pull, Want};
use rhio_messages_proto::queue::sent::RequestedPayloads;

use super::recall::AskedReader;
use super::replica;
use super::sending::send;
use super::sent::SentStore;
use super::shared::{OwnLog, Shared};
use super::store::{Stored, ops_subject, record_of, source};
use crate::base::NodeId;
use crate::broken::Broken;
use crate::exec::Cx;
use crate::nats::{Nats, Request, Response, Which};
use crate::network::{Closed, Connection, Wire};

/// Takes connections for as long as the process lives.
pub async fn accept(cx: Cx, shared: Rc<RefCell<Shared>>) {
    loop {
        let conn = Connection::accept(&cx).await;
        let mut open = shared.borrow_mut();
        open.conns.retain(|conn| conn.check().is_ok());
        open.conns.push(conn.clone());
        drop(open);
        cx.spawn(streams(cx.clone(), conn, Rc::clone(&shared)));
    }
}

async fn streams(cx: Cx, conn: Connection, shared: Rc<RefCell<Shared>>) {
    while conn.check().is_ok() {
        if let Some(wire) = conn.accepted() {
            cx.spawn(stream(cx.clone(), conn.clone(), wire, Rc::clone(&shared)));
        } else {
            cx.changed().await;
        }
    }
}

async fn stream(cx: Cx, conn: Connection, wire: Wire, shared: Rc<RefCell<Shared>>) {
    let writes = cx.with(|w| w.config.nodes[cx.node].publishes.is_some());
    match wire.receive() {
        Ok(Some(Frame::Watch { .. })) => watch(&cx, &conn, &wire, &shared).await,
        Ok(Some(Frame::Seek { author, .. })) => replica::list(&cx, &conn, &wire, author).await,
        Ok(Some(Frame::Pull(pull))) if !writes => replica::serve(&cx, &conn, &wire, pull).await,
        Ok(Some(Frame::Pull(pull))) => {
            // Nothing is served before recovery: the end of the log might be no end.
            let ready = || match conn.check() {
                Err(Closed) => Some(None),
                Ok(()) => shared.borrow().nats.clone().map(Some),
            };
            let Some(nats) = cx.until(ready).await else { return };
            let code = serve(&cx, &nats, conn.peer, &wire, &shared, pull).await.err();
            let code = code.unwrap_or(CloseCode::Unavailable);
            wire.send(&Frame::Refused { code, reason: String::new() });
            wire.finish();
        }
        _ => wire.finish(),
    }
}

/// Sends the grant and the list of logs, now and after each change.
async fn watch(cx: &Cx, conn: &Connection, wire: &Wire, shared: &Rc<RefCell<Shared>>) {
    let (mut told, mut said) = (None, None);
    while conn.check().is_ok() && may_read(cx, conn.peer) {
        let grant = shared.borrow().grant.clone();
        if grant != said && wire.has_room() {
            grant.iter().for_each(|grant| wire.send(&Frame::Charter(grant.clone())));
            said = grant;
        }
        if shared.borrow().nats.is_some() && wire.has_room() {
            let state = |log: &super::shared::OwnLog| LogState {
                descriptor: log.descriptor.clone(),
                closed: log.closed,
                head: log.tail.head,
                through: log.tail.through,
                total: log.tail.total,
                pending: pending(cx, &shared.borrow(), log),
                consumed: cx.with(|w| w.config.queue.is_some()),
                settled: None,
            };
            let logs: Vec<_> = shared.borrow().logs.values().map(state).collect();
            if told.as_ref() != Some(&logs) {
                wire.send(&Frame::Logs(logs.clone()));
                told = Some(logs);
            }
        }
        cx.changed().await;
    }
    if !may_read(cx, conn.peer) {
        wire.finish();
    }
}

/// How many messages the author has yet to sign. Only comparisons use it, so other runs are spared the updates.
fn pending(cx: &Cx, shared: &Shared, log: &OwnLog) -> Option<u64> {
    cx.with(|w| w.config.discontinuity)?;
    if log.closed {
        return Some(0);
    }
    let next = log.tail.through.seq.max(shared.after.seq).next();
    let filter = &source(&log.descriptor).filter;
    Some(
        cx.with(|w| w.sites[cx.node].data.from(next.0).filter(|m| filter.matches(m.subject.as_bytes())).count() as u64),
    )
}

fn may_read(cx: &Cx, reader: NodeId) -> bool {
    cx.with(|w| !w.revoked.contains_key(&reader) || w.config.broken == Some(Broken::ServeAnyone))
}

async fn serve(
    cx: &Cx,
    nats: &Nats,
    reader: NodeId,
    wire: &Wire,
    shared: &Rc<RefCell<Shared>>,
    pull: Pull,
) -> Result<(), CloseCode> {
    let unavailable = |_| CloseCode::Unavailable;
    let generation = shared.borrow().generation;
    let id = pull.log;
    let own = shared.borrow().logs.get(&id).cloned().ok_or(CloseCode::Unavailable)?;
    let stored = stored(nats, &own.descriptor).await.map_err(unavailable)?;
    let before = stored.iter().find(|op| op.seq().next() == pull.next).map(Operation::hash);
    let Want::Messages { filter, watermarks } = pull.want else { return Err(CloseCode::Protocol) };
    let wanted = RequestedPayloads::new(&filter, &watermarks);
    let selection = Selection::new(filter, watermarks, &source(&own.descriptor).filter);
    let mut session = match Session::open((pull.next, pull.previous), own.tail.head, before) {
        Ok(session) => session,
        Err(refusal) => {
            cx.note(|| format!("refuses to serve {id:?}: {refusal:?}"));
            // Of a closed log the reader may hold more than its author: it has what it can get.
            if !own.closed {
                let last = OpSeq(pull.next.0.saturating_sub(1));
                let lacks = lacks(cx, nats, reader, shared, &own, last).await.map_err(unavailable)?;
                if lacks.is_some() && shared.borrow().generation == generation {
                    shared.borrow_mut().refused = lacks;
                    cx.touch();
                }
            }
            return Err(match refusal {
                Mismatch::Behind => CloseCode::Unavailable,
                Mismatch::Diverged => CloseCode::Diverged,
            });
        }
    };
    let mut sent = SentStore::open(cx, nats, reader, &own.descriptor, pull.next, wanted).await.map_err(unavailable)?;
    loop {
        if shared.borrow().generation != generation {
            return Err(CloseCode::Unavailable);
        }
        if !may_read(cx, reader) {
            return Err(CloseCode::Refused);
        }
        while let Some(frame) = wire.receive().map_err(|Closed| CloseCode::Done)? {
            let Frame::Applied(head) = frame else { return Err(CloseCode::Protocol) };
            session.applied(head).map_err(|Unsent| CloseCode::Protocol)?;
            if let Some(sent) = &sent {
                shared.borrow_mut().committed.record(sent.acknowledged(head.seq));
                cx.touch();
            }
        }
        let head = shared.borrow().logs.get(&id).and_then(|log| log.tail.head);
        let ring = shared.borrow().ring.iter().find(|b| b.operation.log() == id).map(|b| b.operation.seq());
        match session.step(head, ring) {
            Step::Ring(seq) if wire.has_room() => {
                let batch =
                    shared.borrow().ring.iter().find(|b| b.operation.log() == id && b.operation.seq() == seq).cloned();
                let batch = batch.ok_or(CloseCode::Unavailable)?;
                give(cx, wire, &selection, sent.as_mut(), &batch.operation, &batch.records)
                    .await
                    .map_err(unavailable)?;
                session.sent(seq);
            }
            Step::Log(seq) if wire.has_room() => {
                let operations = self::stored(nats, &own.descriptor).await.map_err(unavailable)?;
                let next = operations.into_iter().find(|op| op.seq() >= seq).ok_or(CloseCode::Unavailable)?;
                if next.seq() > seq {
                    session.skip_to(next.seq());
                    wire.send(&Frame::Pruned { first: next.seq() });
                }
                let records = records(cx, nats, &own.descriptor, &next).await.map_err(unavailable)?;
                if shared.borrow().generation == generation && may_read(cx, reader) {
                    give(cx, wire, &selection, sent.as_mut(), &next, &records).await.map_err(unavailable)?;
                    session.sent(next.seq());
                }
            }
            _ => cx.changed().await,
        }
    }
}

/// Has a reader show the operation that it says to hold last. Returns what is wrong with the log if it does not have that.
async fn lacks(
    cx: &Cx,
    nats: &Nats,
    reader: NodeId,
    shared: &Rc<RefCell<Shared>>,
    own: &OwnLog,
    last: OpSeq,
) -> Result<Option<Mismatch>, crate::nats::Lost> {
    let (author, log) = (own.descriptor.author, own.descriptor.id());
    let mut asked = AskedReader::new(cx, shared, reader);
    let shown = shown(author, log, last, &mut asked).await;
    asked.let_go();
    let Some(shown) = shown else { return Ok(None) };
    let stored = stored(nats, &own.descriptor).await?;
    let before = stored.iter().find(|op| op.seq() == shown.seq).map(Operation::hash);
    let head = shared.borrow().logs.get(&log).and_then(|log| log.tail.head);
    Ok(Session::open((shown.seq.next(), Some(shown.hash)), head, before).err())
}

/// Sends an operation, with what a reader of less than all may hand on.
async fn give(
    cx: &Cx,
    wire: &Wire,
    selection: &Selection,
    sent: Option<&mut SentStore>,
    operation: &Operation,
    records: &[SourceRecord],
) -> Result<(), crate::nats::Lost> {
    let selected = selection.select(operation, records);
    if let Some(sent) = sent {
        sent.add(operation, &selected).await?;
    }
    let omission = selection.omission(operation, &selected).filter(|_| cx.with(|w| w.config.replicas.is_some()));
    let omission = omission.map(|said| SignedOmission::sign(&cx.with(|w| w.key(cx.node)), said));
    send(wire, &selected, operation, records, omission.as_ref());
    Ok(())
}

async fn stored(nats: &Nats, descriptor: &LogDescriptor) -> Result<Vec<Operation>, crate::nats::Lost> {
    let messages = nats.state(Some(ops_subject(descriptor.author, descriptor.id()))).await?;
    Ok(messages.iter().flat_map(|message| Stored::read(message).operations).collect())
}

/// What the source still has of an operation's records.
async fn records(
    cx: &Cx,
    nats: &Nats,
    descriptor: &LogDescriptor,
    operation: &Operation,
) -> Result<Vec<SourceRecord>, crate::nats::Lost> {
    let (from, last) = (operation.first().seq.0, operation.through().seq.0);
    let max = (last - from + 1) as usize;
    let request = Request::Read { which: Which::Data, from, max, subject: None };
    let Response::Messages(messages, info) = nats.call(request).await? else { return Ok(Vec::new()) };
    let broken = cx.with(|w| w.config.broken);
    // Sequence numbers mean nothing in another life of the stream.
    let id = super::identity::known_source_id(cx, nats, info.created).await?;
    let alive = broken == Some(Broken::SendAnything) || id == source(descriptor).created;
    let alive = messages.iter().filter(|m| alive && m.seq <= last);
    let mut records: Vec<_> = alive.filter_map(|message| record_of(message, broken == Some(Broken::Echo))).collect();
    if broken == Some(Broken::SendAnything) {
        for record in &mut records {
            let signed = operation.records().iter().find(|entry| entry.position.seq == record.position.seq);
            record.position = signed.map_or(record.position, |entry| entry.position);
        }
    }
    Ok(records)
}
