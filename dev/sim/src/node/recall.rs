//! Recall: an author fetches from a subscriber the operations that its own state stream may have lost.

use std::cell::RefCell;
use std::rc::Rc;

use rhio_core::id::PublicKey;
use rhio_core::wire::reclaim::{RemoteReplica, ReplicaResponse};
use rhio_core::wire::{Batch, Frame, Pull, Want};

use super::shared::Shared;
use super::store::{Stored, ops_subject};
use crate::base::{MS, NodeId, SECOND};
use crate::exec::Cx;
use crate::nats::{Lost, Nats};
use crate::network::{Connection, Wire};

/// How long an author waits for one reader.
const RECALL_TIMEOUT: u64 = 2 * SECOND;
/// How long a reader holds still at most once it was asked; an author that takes longer to ask all of them counts none.
pub const HELD: u64 = 10 * SECOND;

/// A subscriber that is asked for its copy. If the connection breaks, the request is repeated until the timeout.
pub struct AskedReader<'a> {
    cx: &'a Cx,
    shared: &'a Rc<RefCell<Shared>>,
    pub reader: NodeId,
    end: u64,
    pull: Option<Pull>,
    wire: Option<Wire>,
}

impl<'a> AskedReader<'a> {
    pub fn new(cx: &'a Cx, shared: &'a Rc<RefCell<Shared>>, reader: NodeId) -> Self {
        Self { cx, shared, reader, end: 0, pull: None, wire: None }
    }

    /// Everybody was asked: the reader may go on.
    pub fn let_go(&self) {
        if let Some(wire) = &self.wire {
            wire.finish();
        }
    }

    /// Opens a stream to the reader and asks.
    async fn open(&mut self) -> bool {
        let Some(pull) = &self.pull else { return false };
        while self.cx.now() < self.end {
            let ready = |conn: &&Connection| conn.peer == self.reader && conn.check().is_ok();
            let conn = self.shared.borrow().conns.iter().rfind(ready).cloned();
            if let Some(conn) = conn {
                let wire = conn.open();
                wire.send(&Frame::Pull(pull.clone()));
                self.wire = Some(wire);
                return true;
            }
            self.cx.sleep(50 * MS).await;
        }
        false
    }
}

impl RemoteReplica for AskedReader<'_> {
    async fn ask(&mut self, pull: Pull) -> bool {
        (self.pull, self.end) = (Some(pull), self.cx.now() + RECALL_TIMEOUT);
        self.open().await
    }

    async fn next(&mut self) -> Option<ReplicaResponse> {
        while let Some(wire) = &self.wire {
            match wire.next(self.end).await {
                Ok(Frame::Batch(batch)) => return Some(ReplicaResponse::Operation(batch.operation)),
                Ok(Frame::End) => return Some(ReplicaResponse::End),
                _ => {
                    // What comes again is known by its number.
                    self.wire = None;
                    self.cx.sleep(50 * MS).await;
                    self.open().await;
                }
            }
        }
        None
    }
}

/// Responds to a recall. Nothing of this author may be in flight, and nothing is stored until the author has asked all
/// subscribers or [`HELD`] has passed. Commits that were rolled back count too: their operations were signed and seen.
pub async fn answer(cx: &Cx, nats: &Nats, author: PublicKey, wire: &Wire) -> Result<(), Lost> {
    let Ok(Some(Frame::Pull(Pull { log, next, want: Want::Settle, .. }))) = wire.receive() else { return Ok(()) };
    let until = cx.now() + HELD;
    // One for each life of the local stream; each may have got further than the others.
    let copies = format!("{}.", ops_subject(author, log));
    let mut messages = nats.state(None).await?;
    messages.retain(|message| message.subject.starts_with(&copies));
    let stored: Vec<_> = messages.iter().map(Stored::read).collect();
    let mut operations: Vec<_> = stored.iter().flat_map(|stored| &stored.operations).collect();
    operations.sort_by_key(|op| op.seq());
    operations.dedup_by_key(|op| op.seq());
    operations.retain(|op| op.seq() >= next);
    cx.note(|| format!("gives back {} operations of {log:?}", operations.len()));
    for operation in operations {
        wire.send(&Frame::Batch(Batch::bare(operation.raw().clone())));
    }
    wire.send(&Frame::End);
    let _ = wire.next(until).await;
    cx.note(|| "goes on, for its author has asked everybody".to_owned());
    Ok(())
}
