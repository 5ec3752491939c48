//! Finds this node's catalog of a bucket in the state stream when a publication starts, or begins a new epoch. Only the
//! entries that the index lacks are read. A standby keeps its index current in the same way.
//!
//! The catalog is the signed log of the bucket's changes, and an epoch is one generation of it. An epoch is written
//! under one key filter, whose id is its scope. It is not continued under another, nor if it lists keys that are now
//! excluded, as earlier releases did with the original rhio's metadata files.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use p2panda_core::SigningKey;
use parking_lot::Mutex;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::record::Position;
use rhio_core::object::keys::KeyFilter;
use rhio_nats::state::{StateError, StateStore};
use rhio_objects_proto::index::{Index, IndexedLogs, StoreError};
use rhio_objects_proto::publisher::inventory::Inventory;
use rhio_objects_proto::publisher::resume;
use rhio_objects_proto::publisher::resume::{Catalogs, Commits, Resumed, WantedCatalog, resume};

use super::error::PublishError;
use super::history::History;
use super::scope_marks::ScopeMarks;
use crate::catalog_reader::{self, CatalogReader, Observer};
use crate::context::Context;
use crate::index::EntryIndex;
use crate::publisher::filter;

/// The keys of older epochs that are compared with the filter before other tasks get a turn.
const FILTER_BATCH: usize = 4_096;

pub(super) struct Recovered {
    /// The epoch to append to. Its `remembered` objects, those of older epochs, are only what the filter admits.
    pub resumed: Resumed,
    /// The entries that begin and end a filtered epoch's initial listing. `None` without a filter.
    pub marks: Option<ScopeMarks>,
    /// Epochs before this one may name keys that are not published.
    pub oldest_epoch: u64,
    /// The epochs that were not written under this filter.
    pub other_scope: BTreeSet<u64>,
    /// The saved index was not used.
    pub is_rebuilt: bool,
    /// The entries that were read from the state stream.
    pub replayed: u64,
}

/// Continues the newest catalog, or starts an epoch. `server` is the NATS server run at the start of recovery.
pub(super) async fn recover(
    cx: &Context,
    index: &EntryIndex,
    server: &str,
    filter: &KeyFilter,
    wanted: WantedCatalog<'_>,
) -> Result<Recovered, PublishError> {
    let progress = Progress::new(index, filter, &cx.key);
    let catalogs = OwnCatalogs { state: &cx.state, me: cx.me, bucket: wanted.bucket, server, progress: &progress };
    let mut resumed = resume(&catalogs, wanted).await?;
    if progress.history.lock().other_scope.contains(&resumed.descriptor.epoch) {
        // That saves a second replay.
        resumed.inventory.save(&progress.history.lock().note());
        drop(resumed);
        // `doubted` forces a new epoch.
        resumed = resume(&catalogs, WantedCatalog { doubted: true, ..wanted }).await?;
    }
    let History { scope, other_scope, tombstones, .. } = progress.history.into_inner();
    let Resumed { descriptor, end, inventory, remembered, older, .. } = &mut resumed;
    if end.complete {
        // Older epochs remain beside a complete one if the process ended before it had deleted them.
        *remembered = Inventory::default();
    } else if older.iter().any(|log| other_scope.contains(&log.epoch)) {
        remove_unpublished(remembered, filter).await?;
    }
    // If older epochs had objects, an empty listing is distrusted, because it would delete them all.
    inventory.expect(remembered.len());
    let same_scope = older.iter().rev().take_while(|log| !other_scope.contains(&log.epoch));
    let oldest_epoch = if scope.is_some() { same_scope.last().unwrap_or(descriptor).epoch } else { 0 };
    let marks = scope.map(|scope| ScopeMarks::new(scope, tombstones, end.head.is_none()));
    let is_rebuilt = progress.is_rebuilt.into_inner();
    Ok(Recovered { resumed, marks, oldest_epoch, other_scope, is_rebuilt, replayed: progress.replayed.into_inner() })
}

async fn remove_unpublished(remembered: &mut Inventory, filter: &KeyFilter) -> Result<(), StoreError> {
    let mut after = None;
    loop {
        let keys: Vec<_> = remembered.keys_after(after.as_ref()).take(FILTER_BATCH).collect();
        after = keys.last().cloned();
        if after.is_none() {
            return remembered.failure().map_or(Ok(()), Err);
        }
        let outside = keys.into_iter().filter(|key| !filter::catalog_may_contain(filter, key.as_str()));
        outside.for_each(|key| remembered.apply(&CatalogEntry::Delete(key)));
        tokio::task::yield_now().await;
    }
}

/// Brings a standby's index of a published bucket up to date, and saves it. Writes nothing to the state stream.
/// Returns whether a takeover could use it. Cancel-safe.
pub async fn follow(
    state: &StateStore,
    key: &SigningKey,
    bucket: &str,
    filter: &KeyFilter,
    index: &EntryIndex,
) -> Result<bool, PublishError> {
    let progress = Progress::new(index, filter, key);
    let me = PublicKey::from(key.verifying_key());
    // Following neither checks nor records the server's run.
    let catalogs = OwnCatalogs { state, me, bucket, server: "", progress: &progress };
    let _loading = index.begin_load()?;
    let followed = resume::follow(&catalogs, || progress.history.lock().note()).await;
    if let Err(PublishError::Index(error)) = &followed {
        index.report(error);
    }
    followed
}

/// Stores a new log's descriptor, and records the run of the NATS server that has it.
pub(super) async fn begin(state: &StateStore, server: &str, log: &LogDescriptor) -> Result<(), StateError> {
    state.put_descriptor(log).await?;
    failpoint::hit("catalog-described");
    state.put_log_storage(log.id(), server, Position::default()).await
}

/// What a load has found so far.
struct Progress<'a> {
    index: &'a EntryIndex,
    history: Mutex<History>,
    is_rebuilt: AtomicBool,
    replayed: AtomicU64,
}

impl<'a> Progress<'a> {
    fn new(index: &'a EntryIndex, filter: &KeyFilter, key: &SigningKey) -> Self {
        let history = Mutex::new(History::new(filter, key.as_bytes()));
        Self { index, history, is_rebuilt: AtomicBool::new(false), replayed: AtomicU64::new(0) }
    }

    fn observer(&self, epoch: u64) -> Observer<'_> {
        Box::new(move |operations: &[Operation]| {
            for operation in operations {
                let count = operation.entries().len() as u64;
                self.history.lock().observe(epoch, operation);
                self.replayed.fetch_add(count, Ordering::Relaxed);
                self.index.count_replayed(count);
            }
        })
    }
}

struct OwnCatalogs<'a> {
    state: &'a StateStore,
    me: PublicKey,
    bucket: &'a str,
    server: &'a str,
    progress: &'a Progress<'a>,
}

struct OwnCommits<'a>(CatalogReader<'a>);

impl Commits for OwnCommits<'_> {
    type Error = PublishError;

    async fn next(&mut self) -> Result<Option<(u64, Vec<Operation>)>, PublishError> {
        Ok(self.0.next().await?)
    }
}

impl<'a> Catalogs for OwnCatalogs<'a> {
    type Error = PublishError;
    type Commits = OwnCommits<'a>;

    /// This node's stored catalogs of the bucket, oldest epoch first.
    async fn known(&self) -> Result<Vec<LogDescriptor>, PublishError> {
        Ok(self.state.bucket_logs(self.me, self.bucket).await?)
    }

    /// Whether the current run of the NATS server is known to have all of the log, so that no restart has lost its end.
    async fn is_certain(&self, log: LogId) -> Result<bool, PublishError> {
        Ok(self.state.log_storage(log).await?.is_some_and(|(noted, _)| noted == self.server))
    }

    async fn read(&self, log: &LogDescriptor) -> Result<OwnCommits<'a>, PublishError> {
        let subject = self.state.own_subject(log.id());
        Ok(OwnCommits(CatalogReader::begin(self.state, &subject, self.progress.observer(log.epoch)).await?))
    }

    async fn begin(&self, log: &LogDescriptor) -> Result<(), PublishError> {
        Ok(begin(self.state, self.server, log).await?)
    }
}

impl<'a> IndexedLogs<OwnCommits<'a>, PublishError> for OwnCatalogs<'a> {
    fn open_index(&self) -> Option<Index> {
        self.progress.index.open()
    }

    fn create_index(&self) -> Index {
        self.progress.is_rebuilt.store(true, Ordering::Relaxed);
        self.progress.index.create()
    }

    fn scratch_index(&self) -> Index {
        self.progress.index.scratch()
    }

    fn index_error(&self, error: StoreError) -> PublishError {
        error.into()
    }

    fn accept_note(&self, note: &[u8]) -> bool {
        self.progress.history.lock().restore(note)
    }

    async fn head_at(&self, log: LogId, seq: u64) -> Result<Option<Head>, PublishError> {
        Ok(catalog_reader::head_at(self.state, &self.state.own_subject(log), seq).await?)
    }

    async fn read_after(&self, log: &LogDescriptor, seq: u64) -> Result<OwnCommits<'a>, PublishError> {
        let subject = self.state.own_subject(log.id());
        Ok(OwnCommits(CatalogReader::after(self.state, &subject, seq, self.progress.observer(log.epoch)).await?))
    }

    async fn count_commits(&self, log: LogId) -> Result<u64, PublishError> {
        Ok(self.state.count_commits(&self.state.own_subject(log)).await?)
    }
}
