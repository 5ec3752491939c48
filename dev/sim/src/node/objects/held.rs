//! What a subscription to a bucket holds: [`rhio_objects_proto::subscriber::replica`] decides, this looks and writes for it.

use bytes::Bytes;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, OperationError};
use rhio_core::object::deletes::Deletes;
use rhio_objects_proto::index::{Index, IndexedLogs, StoreError};
use rhio_objects_proto::subscriber::replica::{CatalogCopies, CatalogReplica, StoredCopy};
use rhio_objects_proto::subscriber::transfer_plan::TransferPlan;

use super::commits::CommitReader;
use super::index::IndexAccess;
use crate::base::MS;
use crate::broken::Broken;
use crate::exec::Cx;
use crate::invariant::Invariant;
use crate::nats::{Lost, Nats};
use crate::node::store::{Stored, catalog_copy_subject, catalogs_of, descriptor_subject, settled_subject};

/// Why what is stored can't be read.
#[derive(Debug)]
pub enum Unread {
    Lost,
    /// A copy is no chain.
    Broken(OperationError),
}

impl From<Lost> for Unread {
    fn from(_: Lost) -> Self {
        Self::Lost
    }
}

/// What a delete at the author means here.
pub fn rule(cx: &Cx) -> Deletes {
    let (follow, broken) = cx.with(|w| (w.config.buckets.as_ref().is_some_and(|b| b.follow), w.config.broken));
    if follow || broken == Some(Broken::FollowAlways) { Deletes::Follow } else { Deletes::Keep }
}

/// This node's copies in its state stream.
pub struct Copied<'a> {
    pub nats: &'a Nats,
    pub author: PublicKey,
    /// It forgets what is here of older epochs.
    pub newest: bool,
    pub index: IndexAccess<'a>,
}

impl IndexedLogs<CommitReader, Unread> for Copied<'_> {
    fn open_index(&self) -> Option<Index> {
        self.index.open()
    }

    fn create_index(&self) -> Index {
        self.index.create()
    }

    fn scratch_index(&self) -> Index {
        self.index.scratch()
    }

    fn index_error(&self, error: StoreError) -> Unread {
        self.index.error(&error).into()
    }

    async fn head_at(&self, log: LogId, seq: u64) -> Result<Option<Head>, Unread> {
        Ok(self.index.head_at(log, seq).await?)
    }

    async fn read_after(&self, log: &LogDescriptor, seq: u64) -> Result<CommitReader, Unread> {
        Ok(self.index.read_after(log, seq).await?)
    }

    async fn count_commits(&self, log: LogId) -> Result<u64, Unread> {
        Ok(self.index.count_commits(log).await?)
    }
}

impl CatalogCopies for Copied<'_> {
    type Error = Unread;
    type Commits = CommitReader;
    /// Its sequence number; 0 for none.
    type Note = u64;

    async fn known(&self) -> Result<Vec<LogDescriptor>, Unread> {
        let mut known = catalogs_of(&self.nats.state(None).await?, self.author);
        if self.newest {
            known = known.pop().into_iter().collect();
        }
        Ok(known)
    }

    async fn read(&self, log: &LogDescriptor) -> Result<CommitReader, Unread> {
        Ok(CommitReader::begin(self.nats, catalog_copy_subject(self.author, log.id())).await?)
    }

    async fn settled(&self, log: LogId) -> Result<(u64, Option<Bytes>), Unread> {
        let note = self.nats.state(Some(settled_subject(log))).await?.pop();
        Ok(note.map_or((0, None), |note| (note.seq, Some(note.payload))))
    }

    async fn begin(&self, log: &LogDescriptor) -> Result<(), Unread> {
        let subject = descriptor_subject(self.author, log.id());
        // Refused when it is there: as good.
        self.nats.put(&subject, log.encode(), Some(0)).await?;
        Ok(())
    }

    /// No simulated fault purges part of a copy, so rhio has damaged it. A repair would hide that bug.
    async fn discard(&self, _log: LogId, _end: u64, why: OperationError) -> Result<(), Unread> {
        Err(Unread::Broken(why))
    }
}

/// Continues with the previous session's replica if that is still valid, and loads it otherwise.
pub async fn recover(
    cx: &Cx,
    copies: &Copied<'_>,
    kept: &mut Option<CatalogReplica<u64>>,
) -> Result<CatalogReplica<u64>, Unread> {
    if kept.is_some() {
        let mut stored = Vec::new();
        for descriptor in copies.known().await? {
            stored.push(inspect(copies, descriptor.id()).await?);
        }
        if let Some(resumed) = kept.take().and_then(|kept| kept.resume(stored, cx.now() / MS)) {
            cx.note(|| "the catalog's follower keeps its plan".to_owned());
            return Ok(resumed);
        }
    }
    load(cx, copies).await
}

async fn inspect(copies: &Copied<'_>, log: LogId) -> Result<StoredCopy<u64>, Unread> {
    let (handle, checkpoint) = copies.settled(log).await?;
    let messages = copies.nats.state(Some(catalog_copy_subject(copies.author, log))).await?;
    let last = messages.last().map(Stored::read);
    let state_seq = last.as_ref().map_or(0, |last| last.seq);
    let head = last.map(|last| last.last().head());
    Ok(StoredCopy { log, commits: messages.len() as u64, state_seq, head, checkpoint, handle })
}

/// Reads what is stored. An honest copy is a chain; one that is not is noted as a failure.
async fn load(cx: &Cx, copies: &Copied<'_>) -> Result<CatalogReplica<u64>, Unread> {
    let held = CatalogReplica::load(copies, || TransferPlan::new(rule(cx)), cx.now() / MS).await;
    if let Err(Unread::Broken(error)) = &held {
        let node = cx.node;
        cx.with(|w| w.history.fail(Invariant::NoFork, format!("node {node} has a copy that is no chain: {error}")));
    }
    held.inspect(|_| copies.index.loaded())
}
