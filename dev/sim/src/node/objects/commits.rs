//! Reads and writes a catalog in the state stream, this node's own or a copy of another's.

use std::vec::IntoIter;

use rhio_core::log::append::PendingCommit;
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_objects_proto::publisher::resume::Commits;

use crate::broken::Broken;
use crate::nats::{Lost, Nats, Request, Which};
use crate::node::store::{Stored, descriptor_subject};

/// Reads one catalog.
pub struct CommitReader(IntoIter<Stored>);

impl CommitReader {
    pub async fn begin(nats: &Nats, subject: String) -> Result<Self, Lost> {
        Self::after(nats, subject, 0).await
    }

    /// Reads the commits after a state sequence.
    pub async fn after(nats: &Nats, subject: String, seq: u64) -> Result<Self, Lost> {
        let request = Request::Read { which: Which::State, from: seq + 1, max: usize::MAX, subject: Some(subject) };
        let messages = nats.messages(request).await?;
        Ok(Self(messages.iter().map(Stored::read).collect::<Vec<_>>().into_iter()))
    }
}

impl Commits for CommitReader {
    type Error = Lost;

    async fn next(&mut self) -> Result<Option<(u64, Vec<Operation>)>, Lost> {
        Ok(self.0.next().map(|stored| (stored.seq, stored.operations)))
    }
}

/// A commit, and where it belongs.
pub struct CatalogCommit {
    pub nats: Nats,
    pub log: LogDescriptor,
    pub subject: String,
    pub commit: Commit,
    pub broken: Option<Broken>,
}

/// Why a commit does not count.
pub enum Unappended {
    Lost,
    Refused,
}

impl From<Lost> for Unappended {
    fn from(_: Lost) -> Self {
        Self::Lost
    }
}

impl PendingCommit for CatalogCommit {
    type Error = Unappended;

    async fn append(&self, expected: u64) -> Result<u64, Unappended> {
        let expected = (self.broken != Some(Broken::NoCompareAndSet)).then_some(expected);
        self.nats.put(&self.subject, self.commit.encode(), expected).await?.ok_or(Unappended::Refused)
    }

    async fn is_described(&self) -> Result<bool, Unappended> {
        Ok(!self.nats.state(Some(descriptor_subject(self.log.author, self.log.id()))).await?.is_empty())
    }

    async fn describe(&self) -> Result<(), Unappended> {
        // Refused when it is there: as good.
        self.nats.put(&descriptor_subject(self.log.author, self.log.id()), self.log.encode(), Some(0)).await?;
        Ok(())
    }

    async fn withdraw(&self, seq: u64) -> Result<(), Unappended> {
        Ok(self.nats.purge(&self.subject, seq + 1).await?)
    }
}
