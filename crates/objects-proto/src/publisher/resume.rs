//! Chooses the catalog that an author appends to after a restart.
//!
//! The newest catalog continues if its end is known for certain. Otherwise a new epoch starts with a full snapshot.
//! Older epochs are replayed in either case, so that unchanged objects need not be hashed again.

pub use indexed::{follow, resume};
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::chain::Chain;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::start::next_epoch;
use rhio_core::log::total::Total;

use super::inventory::Inventory;
use crate::index::{InMemory, IndexSource};

mod indexed;

/// The commits of one log, read in order.
pub trait Commits {
    /// A failure to read a commit.
    type Error;

    /// The next commit's sequence number in the state stream, and its operations; `None` at the end.
    fn next(&mut self) -> impl Future<Output = Result<Option<(u64, Vec<Operation>)>, Self::Error>>;
}

/// An author's catalogs of one bucket, in its state stream.
pub trait Catalogs {
    /// A failure to access the state stream.
    type Error;
    /// A reader of one catalog.
    type Commits: Commits<Error = Self::Error>;

    /// Lists the stored catalogs, oldest epoch first.
    fn known(&self) -> impl Future<Output = Result<Vec<LogDescriptor>, Self::Error>>;

    /// Whether the current incarnation of the NATS server has acknowledged every commit of this log.
    fn is_certain(&self, log: LogId) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Opens a log for reading.
    fn read(&self, log: &LogDescriptor) -> impl Future<Output = Result<Self::Commits, Self::Error>>;

    /// Stores a new log's descriptor, and records that the current server incarnation has the whole log.
    fn begin(&self, log: &LogDescriptor) -> impl Future<Output = Result<(), Self::Error>>;
}

/// The end position of a catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CatalogEnd {
    /// The last operation.
    pub head: Option<Head>,
    /// The cumulative entry count and content size.
    pub total: Total,
    /// Sequence number of its last commit in the state stream; 0 for none.
    pub state_seq: u64,
    /// Whether the snapshot [is complete](Inventory::is_complete).
    pub complete: bool,
}

/// The parameters of [`resume_in_memory`].
#[derive(Clone, Copy, Debug)]
pub struct WantedCatalog<'a> {
    /// The author.
    pub author: PublicKey,
    /// The bucket.
    pub bucket: &'a str,
    /// A subscriber has reported operations of the newest catalog that this node lacks.
    pub doubted: bool,
    /// The current time, in milliseconds since the Unix epoch.
    pub now: u64,
}

/// The catalog to append to, with its replayed state.
#[derive(Debug)]
pub struct Resumed {
    /// Identifies the catalog.
    pub descriptor: LogDescriptor,
    /// The position to append at.
    pub end: CatalogEnd,
    /// The objects of this epoch.
    pub inventory: Inventory,
    /// The objects of older epochs.
    pub remembered: Inventory,
    /// Older epochs, to be dropped once this one is complete.
    pub older: Vec<LogDescriptor>,
    /// Whether a new epoch was started.
    pub begun: bool,
}

/// Resumes the newest catalog. Starts a new epoch instead if there is no catalog, or if the newest has an uncertain
/// end, is mostly obsolete or lacks operations.
///
/// # Errors
/// If the state stream cannot be accessed.
pub async fn resume_in_memory<C: Catalogs>(catalogs: &C, wanted: WantedCatalog<'_>) -> Result<Resumed, C::Error> {
    resume_from(catalogs, &InMemory, None, wanted).await
}

/// Like [`resume_in_memory`], without replaying the catalog that is `saved`.
async fn resume_from<C: Catalogs>(
    catalogs: &C,
    indexes: &impl IndexSource<C::Error>,
    mut saved: Option<Replay>,
    wanted: WantedCatalog<'_>,
) -> Result<Resumed, C::Error> {
    let mut older = catalogs.known().await?;
    let last_epoch = older.last().map(|last| last.epoch);
    let mut certain = None;
    if let Some(last) = older.last().filter(|_| !wanted.doubted)
        && catalogs.is_certain(last.id()).await?
    {
        certain = older.pop();
    }
    let mut remembered = None;
    for descriptor in &older {
        let first = saved.take_if(|saved| remembered.is_none() && saved.chain.log() == descriptor.id());
        remembered = Some(match first {
            Some(first) => first.inventory,
            None => remember(catalogs, indexes, descriptor, remembered).await?,
        });
    }
    if let Some(descriptor) = certain {
        let Replay { mut inventory, end, is_intact, .. } = match saved {
            Some(saved) if saved.chain.log() == descriptor.id() => saved,
            _ => Replay::rebuild(catalogs, indexes, &descriptor).await?,
        };
        // If the state stream was deleted or purged during the read, the catalog appears truncated or unused, and its
        // sequence numbers would be signed twice. That also removes the record behind `is_certain`, so check it again.
        if is_intact
            && !(end.complete && inventory.worth_new_epoch(&end.total))
            && catalogs.is_certain(descriptor.id()).await?
        {
            let remembered = remembered.unwrap_or_default();
            inventory.expect(remembered.len());
            return Ok(Resumed { descriptor, end, inventory, remembered, older, begun: false });
        }
        remembered = Some(match remembered {
            None => inventory,
            earlier => remember(catalogs, indexes, &descriptor, earlier).await?,
        });
        older.push(descriptor);
    }
    let remembered = remembered.unwrap_or_default();
    let epoch = next_epoch(wanted.now, last_epoch);
    let descriptor = LogDescriptor::bucket(wanted.author, epoch, wanted.bucket);
    catalogs.begin(&descriptor).await?;
    let mut inventory = Inventory::in_index(indexes.create());
    inventory.expect(remembered.len());
    Ok(Resumed { descriptor, end: CatalogEnd::default(), inventory, remembered, older, begun: true })
}

/// Adds an older epoch to the objects of those before it.
async fn remember<C: Catalogs>(
    catalogs: &C,
    indexes: &impl IndexSource<C::Error>,
    log: &LogDescriptor,
    earlier: Option<Inventory>,
) -> Result<Inventory, C::Error> {
    let inventory = earlier.unwrap_or_else(|| Inventory::in_index(indexes.scratch()));
    let mut replay = Replay { is_only_log: false, ..Replay::new(log, inventory) };
    replay.read(catalogs.read(log).await?).await?;
    indexes.check(replay.inventory.index_failure())?;
    Ok(replay.inventory)
}

/// A catalog that is being read into an inventory.
struct Replay {
    inventory: Inventory,
    chain: Chain,
    end: CatalogEnd,
    /// Each operation has continued the chain.
    is_intact: bool,
    /// The inventory holds no other epoch, so entry numbers are meaningful.
    is_only_log: bool,
}

impl Replay {
    fn new(log: &LogDescriptor, inventory: Inventory) -> Self {
        let chain = Chain::new(log.author, log.id(), log.kind());
        Self { inventory, chain, end: CatalogEnd::default(), is_intact: true, is_only_log: true }
    }

    /// Reads a whole catalog into a new index.
    async fn rebuild<C: Catalogs>(
        catalogs: &C,
        indexes: &impl IndexSource<C::Error>,
        log: &LogDescriptor,
    ) -> Result<Self, C::Error> {
        let mut replay = Self::new(log, Inventory::in_index(indexes.create()));
        replay.read(catalogs.read(log).await?).await?;
        indexes.check(replay.inventory.index_failure())?;
        Ok(replay)
    }

    /// Applies commits until they end or the index fails.
    async fn read<C: Commits>(&mut self, mut commits: C) -> Result<(), C::Error> {
        while self.inventory.index_failure().is_none()
            && let Some((seq, operations)) = commits.next().await?
        {
            for operation in operations {
                self.is_intact &= self.chain.accept(&operation).is_ok();
                operation.entries().iter().for_each(|entry| self.inventory.apply(entry));
                if self.is_only_log {
                    self.inventory.number(&operation, seq);
                }
                self.end.complete = self.inventory.is_complete();
                (self.end.total, self.end.head) = (operation.after(), Some(operation.head()));
            }
            self.end.state_seq = seq;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
