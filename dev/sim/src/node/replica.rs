//! The replica's side: lists and serves this node's copies of an author's logs, as far as the author's forwarding grant
//! allows. One node may send false frames.

use std::collections::BTreeMap;

use rhio_core::codec::Decoder;
use rhio_core::id::{OpSeq, PublicKey};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::omission::SignedOmission;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::{CanonicalRecord, SourceRecord};
use rhio_core::log::session::Step;
use rhio_core::log::tail::Tail;
use rhio_core::peers::grant::SignedGrant;
use rhio_core::wire::select::{Selected, Selection};
use rhio_core::wire::{Frame, LogState, Pull, Want};

use super::sending::{Operations, Over, head, leave, open, operations, receive_acks, send};
use super::store::{Stored, copy_subject, grant_subject, position_of, source};
use crate::base::{MS, NodeId};
use crate::broken::Broken;
use crate::exec::Cx;
use crate::model::stream::Message;
use crate::nats::{Lost, Nats, Request, Which};
use crate::network::{Connection, Wire};

/// How often the copies are polled.
const POLL_INTERVAL: u64 = 200 * MS;

/// The author's newest forwarding grant that this node has stored.
pub async fn grant(nats: &Nats, author: PublicKey) -> Result<Option<SignedGrant>, Lost> {
    let kept = nats.state(Some(grant_subject(author))).await?;
    Ok(kept.iter().map(Message::grant).max_by_key(|grant| grant.statement().version).cloned())
}

fn admits(cx: &Cx, grant: &SignedGrant, reader: NodeId) -> bool {
    let (reader, broken) = cx.with(|w| (w.public_key(reader), w.config.broken));
    let (said, now) = (grant.statement(), cx.now() / MS);
    let in_time = now < said.until || broken == Some(Broken::ForwardForever);
    in_time && (said.admission.admits(&reader) || broken == Some(Broken::ForwardToAnyone))
}

fn is_liar(cx: &Cx) -> bool {
    cx.with(|w| w.config.replicas.as_ref().is_some_and(|replicas| replicas.liar == Some(cx.node)))
}

/// Whether a liar lies now.
fn lies(cx: &Cx) -> bool {
    is_liar(cx) && cx.with(|w| w.rng.chance(300))
}

pub async fn list(cx: &Cx, conn: &Connection, wire: &Wire, author: PublicKey) {
    let nats = Nats::connect(cx).await;
    let _ = try_list(cx, &nats, conn, wire, author).await;
    leave(&nats, wire);
}

async fn try_list(cx: &Cx, nats: &Nats, conn: &Connection, wire: &Wire, author: PublicKey) -> Result<(), Over> {
    let (mut told, mut said) = (None, 0);
    loop {
        conn.check()?;
        let grant = grant(nats, author).await?.filter(|grant| admits(cx, grant, conn.peer)).ok_or(Over)?;
        if wire.has_room() {
            if said != grant.statement().version {
                said = grant.statement().version;
                wire.send(&Frame::Charter(grant.raw().clone()));
            }
            let mut logs = Vec::new();
            for terms in &grant.statement().logs {
                let descriptor = grant.statement().descriptor(author, terms);
                let stored = stored(nats, &descriptor).await?;
                let Some(last) = stored.last().map(Stored::read) else { continue };
                let Tail { head, through, total } = Tail::after(last.last());
                logs.push(LogState {
                    descriptor,
                    closed: lies(cx),
                    head,
                    through,
                    total,
                    pending: None,
                    consumed: false,
                    settled: None,
                });
            }
            if logs.is_empty() {
                return Err(Over);
            }
            if told.as_ref() != Some(&logs) {
                wire.send(&Frame::Logs(logs.clone()));
                told = Some(logs);
            }
        }
        cx.sleep(POLL_INTERVAL).await;
    }
}

/// This node's copy of a log.
async fn stored(nats: &Nats, descriptor: &LogDescriptor) -> Result<Vec<Message>, Lost> {
    let created = nats.info(Which::Data).await?.created;
    nats.state(Some(copy_subject(descriptor.author, descriptor.id(), created))).await
}

/// What their author has left out of operations.
type Omissions = BTreeMap<OpSeq, SignedOmission>;

fn omissions_of(message: &Message) -> &[(OpSeq, SignedOmission)] {
    message.decoded.omissions.get_or_init(|| {
        let Stored { commit, operations, .. } = Stored::read(message);
        let read = |index| commit.omission(index).and_then(|raw| SignedOmission::read(raw.clone()).ok());
        operations.iter().enumerate().filter_map(|(index, operation)| Some((operation.seq(), read(index)?))).collect()
    })
}

/// The operations in it.
async fn copy(nats: &Nats, descriptor: &LogDescriptor) -> Result<(Operations, Omissions), Lost> {
    let stored = stored(nats, descriptor).await?;
    let omissions = stored.iter().flat_map(omissions_of).cloned().collect();
    Ok((operations(&stored), omissions))
}

pub async fn serve(cx: &Cx, conn: &Connection, wire: &Wire, pull: Pull) {
    let nats = Nats::connect(cx).await;
    let _ = try_serve(cx, &nats, conn, wire, pull).await;
    leave(&nats, wire);
}

async fn try_serve(cx: &Cx, nats: &Nats, conn: &Connection, wire: &Wire, pull: Pull) -> Result<(), Over> {
    let described = nats.state(None).await?;
    let ending = format!(".{}", pull.log);
    let about = described.iter().find(|m| m.subject.starts_with("log.") && m.subject.ends_with(&ending)).ok_or(Over)?;
    let descriptor = LogDescriptor::read(&mut Decoder::new(about.payload.clone())).expect("a descriptor of ours");
    let Want::Messages { filter, watermarks } = &pull.want else { return Err(Over) };
    let selection = Selection::new(filter.clone(), watermarks.clone(), &source(&descriptor).filter);
    let (mut operations, mut omissions) = copy(nats, &descriptor).await?;
    let mut session = open(&operations, &pull)?;
    let mut seen = 0;
    loop {
        receive_acks(wire, &mut session)?;
        match session.step(head(&operations), None) {
            Step::Log(seq) if wire.has_room() => {
                let next = operations.range(seq..).next().map(|(_, operation)| operation.clone()).ok_or(Over)?;
                let first = if lies(cx) { next.seq().next() } else { next.seq() };
                if first > seq {
                    session.skip_to(first);
                    wire.send(&Frame::Pruned { first });
                    continue;
                }
                let records = records(nats, &descriptor, &next).await?;
                let omission = omissions.get(&next.seq());
                let mut selected =
                    selection.select_at_replica(&next, &records, omission.map(SignedOmission::statement));
                if lies(cx) {
                    selected[0] = if cx.with(|w| w.rng.chance(500)) { Selected::Gone } else { Selected::LeftOut };
                }
                let grant = grant(nats, descriptor.author).await?.ok_or(Over)?;
                if !admits(cx, &grant, conn.peer) {
                    return Err(Over);
                }
                send(wire, &selected, &next, &records, omission);
                session.sent(next.seq());
            }
            _ => {
                cx.sleep(POLL_INTERVAL / 2).await;
                let last = nats.info(Which::State).await?.last;
                if last != seen {
                    seen = last;
                    (operations, omissions) = copy(nats, &descriptor).await?;
                }
            }
        }
    }
}

/// What this node's stream has of an operation's records, as they were at their source.
async fn records(nats: &Nats, descriptor: &LogDescriptor, operation: &Operation) -> Result<Vec<SourceRecord>, Lost> {
    let all = Request::Read { which: Which::Data, from: 0, max: usize::MAX, subject: None };
    let mut found = BTreeMap::new();
    for message in nats.messages(all).await? {
        if let Some(position) = position_of(descriptor, &message)
            && operation.records().iter().any(|entry| entry.position == position)
        {
            let record = CanonicalRecord::encode(message.subject.as_bytes(), b"", &message.payload).expect("a message");
            found.insert(position, SourceRecord { position, record });
        }
    }
    Ok(found.into_values().collect())
}
