//! Reads a catalog, the signed log of a bucket's changes, from the state stream (rhio's own JetStream stream). Each
//! stream message is a commit of one or more operations. Publishers and subscribers replay what their index lacks.

use std::ops::ControlFlow;

use rhio_core::id::PublicKey;
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::operation::{Head, Operation};
pub use rhio_nats::state::LogSubject;
use rhio_nats::state::{StateError, StateReader, StateStore};
use rhio_objects_proto::publisher::resume::Commits;
use serde::{Deserialize, Serialize};

/// Called with the operations of each commit that is read.
pub type Observer<'a> = Box<dyn Fn(&[Operation]) + Send + Sync + 'a>;

pub struct CatalogReader<'a> {
    reader: StateReader,
    state: &'a StateStore,
    observer: Observer<'a>,
}

impl<'a> CatalogReader<'a> {
    /// Starts at the first commit.
    pub async fn begin(
        state: &'a StateStore,
        subject: &LogSubject,
        observer: Observer<'a>,
    ) -> Result<Self, StateError> {
        Ok(Self { reader: state.read(subject, 1).await?, state, observer })
    }

    /// Starts after the state stream's sequence `seq`, for which [`head_at`] has found a commit.
    pub async fn after(
        state: &'a StateStore,
        subject: &LogSubject,
        seq: u64,
        observer: Observer<'a>,
    ) -> Result<Self, StateError> {
        Ok(Self { reader: state.read(subject, seq + 1).await?, state, observer })
    }
}

/// The last operation of the log's commit at the state stream's sequence `seq`, if there is one.
pub async fn head_at(state: &StateStore, subject: &LogSubject, seq: u64) -> Result<Option<Head>, StateError> {
    let Some(stored) = state.first(subject, seq).await?.filter(|stored| stored.seq == seq) else { return Ok(None) };
    Ok(stored.operations(state)?.last().map(Operation::head))
}

/// A place in the stored epochs of a catalog. The default is their start.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct EntryCursor {
    epoch: u64,
    /// The state stream's sequence of the previous commit.
    after: u64,
    /// How many entries of the commit precede it.
    skip: usize,
}

/// A subscription's copy of a catalog, with the entries that later ones have superseded. It reaches back to the last
/// compaction.
pub struct StoredHistory<'a> {
    pub state: &'a StateStore,
    pub author: PublicKey,
    pub bucket: &'a str,
    /// The subscription's id.
    pub subscription: String,
}

impl StoredHistory<'_> {
    /// Visits the entries in order. Returns the place of the one at which `visit` breaks.
    pub async fn read(
        &self,
        from: EntryCursor,
        mut visit: impl FnMut(&CatalogEntry) -> ControlFlow<()>,
    ) -> Result<Option<EntryCursor>, StateError> {
        let state = self.state;
        let mut logs = state.bucket_logs(self.author, self.bucket).await?;
        logs.retain(|log| log.epoch >= from.epoch);
        for log in logs {
            let start = EntryCursor { epoch: log.epoch, ..EntryCursor::default() };
            let mut cursor = if log.epoch == from.epoch { from } else { start };
            let subject = state.copy_subject(self.author, log.id(), &self.subscription);
            let mut reader = CatalogReader::after(state, &subject, cursor.after, Box::new(|_| ())).await?;
            while let Some((seq, operations)) = reader.next().await? {
                for entry in operations.iter().flat_map(Operation::entries).skip(cursor.skip) {
                    if visit(entry).is_break() {
                        return Ok(Some(cursor));
                    }
                    cursor.skip += 1;
                }
                cursor = EntryCursor { after: seq, ..start };
            }
        }
        Ok(None)
    }
}

impl Commits for CatalogReader<'_> {
    type Error = StateError;

    /// The next commit's sequence in the state stream, and its operations; `None` at the end.
    async fn next(&mut self) -> Result<Option<(u64, Vec<Operation>)>, StateError> {
        // Buffered commits are ready at once, and a long replay must remain cancellable.
        tokio::task::yield_now().await;
        let Some(stored) = self.reader.next().await? else { return Ok(None) };
        let operations = stored.operations(self.state)?;
        (self.observer)(&operations);
        Ok(Some((stored.seq, operations)))
    }
}
