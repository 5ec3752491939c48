//! Finds this node's catalog of a bucket in the state stream when a publication starts, or begins a new epoch.
//!
//! The catalog is the signed log of the bucket's changes, and an epoch is one generation of it. An epoch is written
//! under one key filter, whose id is its scope. It is not continued under another, nor if it lists keys that are now
//! excluded, as earlier releases did with the original rhio's metadata files.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use rhio_core::id::LogId;
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::objects::keys::KeyFilter;
use rhio_core::objects::publisher::resume::{Catalogs, Resumed, WantedCatalog, resume};
use rhio_nats::state::StateError;

use super::scope_marks::{ScopeMarks, Tombstones};
use crate::objects::catalog_reader::CatalogReader;
use crate::objects::context::Context;
use crate::objects::publisher::filter;

pub(super) struct Recovered {
    /// The epoch to append to. Its `remembered` objects, those of older epochs, are only what the filter admits.
    pub resumed: Resumed,
    /// The entries that begin and end a filtered epoch's initial listing. `None` without a filter.
    pub marks: Option<ScopeMarks>,
    /// Epochs before this one may name keys that are not published.
    pub oldest_epoch: u64,
}

/// Continues the newest catalog, or starts an epoch. `server` is the NATS server run at the start of recovery.
pub(super) async fn recover(
    cx: &Context,
    server: &str,
    filter: &KeyFilter,
    wanted: WantedCatalog<'_>,
) -> Result<Recovered, StateError> {
    let scope = filter::scope(filter, cx.key.as_bytes());
    let history = Mutex::new(History { filter: filter.clone(), scope, ..History::default() });
    let catalogs = OwnCatalogs { cx, bucket: wanted.bucket, server, history: &history };
    let mut resumed = resume(&catalogs, wanted).await?;
    if history.lock().other_scope.contains(&resumed.descriptor.epoch) {
        drop(resumed);
        // `doubted` forces a new epoch.
        resumed = resume(&catalogs, WantedCatalog { doubted: true, ..wanted }).await?;
    }
    let History { scope, other_scope, tombstones, .. } = history.into_inner();
    let Resumed { descriptor, end, inventory, remembered, older, .. } = &mut resumed;
    let outside: Vec<_> =
        remembered.keys().filter(|key| !filter::catalog_may_contain(filter, key.as_str())).cloned().collect();
    outside.into_iter().for_each(|key| remembered.apply(&CatalogEntry::Delete(key)));
    // If older epochs had objects, an empty listing is distrusted, because it would delete them all.
    inventory.expect(remembered.len());
    let Some(scope) = scope else { return Ok(Recovered { resumed, marks: None, oldest_epoch: 0 }) };

    let same_scope = older.iter().rev().take_while(|log| !other_scope.contains(&log.epoch));
    let oldest_epoch = same_scope.last().unwrap_or(descriptor).epoch;
    let marks = Some(ScopeMarks::new(scope, tombstones, end.head.is_none()));
    Ok(Recovered { resumed, marks, oldest_epoch })
}

/// Stores a new log's descriptor, and records the run of the NATS server that has it.
pub(super) async fn begin(cx: &Context, server: &str, log: &LogDescriptor) -> Result<(), StateError> {
    cx.state.put_descriptor(log).await?;
    failpoint::hit("catalog-described");
    cx.state.put_log_storage(log.id(), server, Position::default()).await
}

/// What the stored catalogs mean for the current filter.
#[derive(Default)]
struct History {
    filter: KeyFilter,
    scope: Option<String>,
    /// The epochs that were not written under this filter.
    other_scope: BTreeSet<u64>,
    /// Deleted keys. A new filtered epoch repeats their deletes, for subscribers that missed them.
    tombstones: Tombstones,
}

impl History {
    fn observe(&mut self, epoch: u64, operation: &Operation) {
        for (index, entry) in (operation.before().items..).zip(operation.entries()) {
            let mark = ScopeMark::of(entry);
            let key = entry.key().filter(|_| mark.is_none());
            let is_outside = key.is_some_and(|key| !filter::catalog_may_contain(&self.filter, key.as_str()));
            // An epoch's first entry is a begin mark with its scope, or no mark if it was written without a filter.
            if is_outside || (index == 0 && mark != self.scope.as_deref().map(ScopeMark::Begin)) {
                self.other_scope.insert(epoch);
            }
            if let CatalogEntry::Delete(key) = entry
                && !is_outside
                && self.scope.is_some()
            {
                self.tombstones.insert(key.clone());
            }
        }
    }
}

struct OwnCatalogs<'a> {
    cx: &'a Context,
    bucket: &'a str,
    server: &'a str,
    history: &'a Mutex<History>,
}

impl<'a> Catalogs for OwnCatalogs<'a> {
    type Error = StateError;
    type Commits = CatalogReader<'a>;

    /// This node's stored catalogs of the bucket, oldest epoch first.
    async fn known(&self) -> Result<Vec<LogDescriptor>, StateError> {
        self.cx.state.bucket_logs(self.cx.me, self.bucket).await
    }

    /// Whether the current run of the NATS server is known to have all of the log, so that no restart has lost its end.
    async fn is_certain(&self, log: LogId) -> Result<bool, StateError> {
        Ok(self.cx.state.log_storage(log).await?.is_some_and(|(noted, _)| noted == self.server))
    }

    async fn read(&self, log: &LogDescriptor) -> Result<Self::Commits, StateError> {
        let state = &self.cx.state;
        let history = self.history;
        let epoch = log.epoch;
        let observe =
            move |operations: &[Operation]| operations.iter().for_each(|one| history.lock().observe(epoch, one));
        CatalogReader::begin(state, log.id(), &state.own_subject(log.id()), Box::new(observe)).await
    }

    async fn begin(&self, log: &LogDescriptor) -> Result<(), StateError> {
        begin(self.cx, self.server, log).await
    }
}
