//! Reads the deltas that count from the stream: signed, admitted, correctly filed, and not marked as duplicates.

use std::ops::RangeInclusive;
use std::sync::Arc;

use rhio_crdt::{Definition, Delta, SignedDelta};
use tokio::sync::SemaphorePermit;
use tokio::task::spawn_blocking;

use super::options::Filter;
use crate::collection::Collection;
use crate::error::Error;
use crate::status::Unindexed;
use crate::store::{Record, Scan, Store, StoreError};
use crate::worker::admission::admit;

/// Messages that are verified at once.
const BATCH: RangeInclusive<usize> = 16..=256;
const BATCH_BYTES: usize = 1 << 20;

pub(super) struct History<'a> {
    selector: Selector,
    unindexed: Arc<Unindexed>,
    /// `None` at the end.
    scan: Option<Scan>,
    next: u64,
    last: u64,
    _permit: Option<SemaphorePermit<'a>>,
}

impl<'a> History<'a> {
    /// Reads a range of the stream. It must end at [`Collection::applied`] or before: later duplicates have no marker yet.
    pub async fn open(
        collection: &'a Collection,
        entity: Option<&str>,
        filter: Filter,
        range: RangeInclusive<u64>,
    ) -> Result<Self, Error> {
        let store = collection.store();
        let (next, last) = range.into_inner();
        let _permit = store.scan_permit().await;
        let scan = if next.max(1) <= last { Some(store.scan(entity, next).await?) } else { None };
        let is_all_admitted = collection.is_ready() && collection.status().rejected == 0;
        let selector = Selector { store: store.clone(), definition: collection.definition(), filter, is_all_admitted };
        Ok(Self { selector, unindexed: collection.status().unindexed, scan, next, last, _permit })
    }

    /// The matching deltas among the next `count` or so messages, with their sequences; `None` at the end.
    pub async fn next(&mut self, count: usize) -> Result<Option<Vec<(u64, Delta)>>, Error> {
        let records = self.read(count.clamp(*BATCH.start(), *BATCH.end())).await?;
        if records.is_empty() {
            return Ok(None);
        }
        let selector = self.selector.clone();
        let verifying = spawn_blocking(move || records.iter().filter_map(|record| selector.select(record)).collect());
        let mut deltas: Vec<(u64, Delta)> = verifying.await.map_err(|_| Error::unavailable("rhio is shutting down"))?;
        deltas.retain(|(seq, _)| !self.unindexed.duplicates.contains(seq));
        let seqs: Vec<_> = deltas.iter().map(|(seq, _)| *seq).collect();
        let marked = deltas.into_iter().zip(self.selector.store.duplicates(&seqs).await?);
        Ok(Some(marked.filter_map(|(delta, is_duplicate)| (!is_duplicate).then_some(delta)).collect()))
    }

    /// The first sequence that was not read; `None` at the end.
    pub fn remaining(&self) -> Option<u64> {
        self.scan.as_ref().map(|_| self.next)
    }

    async fn read(&mut self, count: usize) -> Result<Vec<Record>, StoreError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        while let Some(scan) = self.scan.as_mut().filter(|_| records.len() < count && bytes < BATCH_BYTES) {
            let record = scan.next().await?.filter(|record| record.seq <= self.last);
            if record.as_ref().is_none_or(|record| record.seq == self.last) {
                self.scan = None;
            }
            if let Some(record) = record {
                self.next = record.seq + 1;
                bytes += record.payload.len();
                records.push(record);
            }
        }
        Ok(records)
    }
}

/// Decides which messages match and count, apart from duplicates.
#[derive(Clone)]
struct Selector {
    store: Store,
    definition: Arc<Definition>,
    filter: Filter,
    /// The worker has admitted every message in full, so verifying again is needless.
    is_all_admitted: bool,
}

impl Selector {
    fn select(&self, record: &Record) -> Option<(u64, Delta)> {
        let delta = SignedDelta::peek(&record.payload).ok().filter(|delta| self.filter.matches(delta))?;
        let delta = if self.is_all_admitted { delta } else { admit(&self.store, &self.definition, record).ok()? };
        Some((record.seq, delta))
    }
}
