//! How a catalog is found or begun: [`rhio_objects_proto::publisher::resume`] decides, this looks and writes for it.

use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Head;
use rhio_core::log::start::next_epoch;
use rhio_objects_proto::index::{Index, IndexedLogs, StoreError};
use rhio_objects_proto::publisher::reconnect::{LastCommit, StoredEnd, compare};
use rhio_objects_proto::publisher::resume::{Catalogs, Resumed, WantedCatalog, resume};

use super::BUCKET;
use super::commits::CommitReader;
use super::index::IndexAccess;
use super::publishing::Publishing;
use crate::base::MS;
use crate::broken::Broken;
use crate::exec::Cx;
use crate::nats::{Lost, Nats};
use crate::node::store::{Stored, catalogs_of, descriptor_subject, ops_subject, server_subject};

/// Finds the catalog to go on with.
pub async fn recover(cx: &Cx, nats: &Nats, volume: bool, doubted: bool) -> Result<Resumed, Lost> {
    let (author, broken) = cx.with(|w| (w.public_key(cx.node), w.config.broken));
    let index = IndexAccess::leader(cx, nats, author, volume);
    let own = Own { nats, author, trusting: broken == Some(Broken::ContinueInDoubt), index };
    let found = resume(&own, WantedCatalog { author, bucket: BUCKET, doubted, now: cx.now() / MS }).await?;
    own.index.loaded();
    cx.note(|| format!("author writes catalog {:?}, begun {}", found.descriptor.id(), found.begun));
    Ok(found)
}

/// Compares the stored catalog with the one in memory, and finds its older epochs.
pub async fn stored_end(nats: &Nats, publishing: &mut Publishing) -> Result<StoredEnd, Lost> {
    let author = publishing.descriptor.author;
    let stored = nats.state(Some(ops_subject(author, publishing.writer.log()))).await?.last().map(Stored::read);
    let last =
        stored.and_then(|stored| Some(LastCommit { state_seq: stored.seq, head: stored.operations.last()?.head() }));
    let mut known = catalogs_of(&nats.state(None).await?, author);
    let end = compare(&publishing.descriptor, &publishing.writer, last, &known);
    known.pop();
    publishing.older = known;
    Ok(end)
}

/// Stores the descriptor of the epoch that compacts `current`.
pub async fn begin_next_epoch(cx: &Cx, nats: &Nats, current: &LogDescriptor) -> Result<LogDescriptor, Lost> {
    let author = current.author;
    let descriptor = LogDescriptor::bucket(author, next_epoch(cx.now() / MS, Some(current.epoch)), BUCKET);
    begin(nats, &descriptor).await?;
    cx.note(|| format!("author compacts into catalog {:?}", descriptor.id()));
    Ok(descriptor)
}

async fn begin(nats: &Nats, log: &LogDescriptor) -> Result<(), Lost> {
    // Refused when it is there: as good.
    nats.put(&descriptor_subject(log.author, log.id()), log.encode(), Some(0)).await?;
    record_server(nats, log.id()).await
}

/// Records that this run of the server has the whole log.
pub async fn record_server(nats: &Nats, log: LogId) -> Result<(), Lost> {
    nats.put(&server_subject(log), nats.server.to_string().into(), None).await.map(drop)
}

/// This node's catalogs in its state stream.
pub struct Own<'a> {
    pub nats: &'a Nats,
    pub author: PublicKey,
    /// The author takes every end for certain.
    pub trusting: bool,
    pub index: IndexAccess<'a>,
}

impl IndexedLogs<CommitReader, Lost> for Own<'_> {
    fn open_index(&self) -> Option<Index> {
        self.index.open()
    }

    fn create_index(&self) -> Index {
        self.index.create()
    }

    fn scratch_index(&self) -> Index {
        self.index.scratch()
    }

    fn index_error(&self, error: StoreError) -> Lost {
        self.index.error(&error)
    }

    async fn head_at(&self, log: LogId, seq: u64) -> Result<Option<Head>, Lost> {
        self.index.head_at(log, seq).await
    }

    async fn read_after(&self, log: &LogDescriptor, seq: u64) -> Result<CommitReader, Lost> {
        self.index.read_after(log, seq).await
    }

    async fn count_commits(&self, log: LogId) -> Result<u64, Lost> {
        self.index.count_commits(log).await
    }
}

impl Catalogs for Own<'_> {
    type Error = Lost;
    type Commits = CommitReader;

    async fn known(&self) -> Result<Vec<LogDescriptor>, Lost> {
        Ok(catalogs_of(&self.nats.state(None).await?, self.author))
    }

    async fn is_certain(&self, log: LogId) -> Result<bool, Lost> {
        let notes = self.nats.state(Some(server_subject(log))).await?;
        Ok(self.trusting || notes.last().is_some_and(|note| note.payload == self.nats.server.to_string()))
    }

    async fn read(&self, log: &LogDescriptor) -> Result<CommitReader, Lost> {
        CommitReader::begin(self.nats, ops_subject(self.author, log.id())).await
    }

    async fn begin(&self, log: &LogDescriptor) -> Result<(), Lost> {
        begin(self.nats, log).await
    }
}
