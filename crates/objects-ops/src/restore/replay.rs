//! Reads the [journal](super::journal) into a [`Replay`], up to a time. Only the author's unbroken chain counts.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use futures_util::{StreamExt, stream};
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::chain::Chain;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::history::Replay;
use rhio_replication::runtime::progress::Progress;

use super::journal::{Journal, Segment};
use rhio_objects::subscription::BucketSubscription;

const MAX_CONCURRENT: usize = 8;

pub struct Reader<'a> {
    subscription: &'a BucketSubscription,
    prefix: &'a str,
    /// In microseconds.
    at: u64,
    pub replay: Replay,
    epoch: Option<(u64, Chain)>,
    /// When the last operation that was applied was signed, in microseconds.
    pub signed_at: u64,
    has_passed_time: bool,
    /// With a time, it stops at the first whole listing after that.
    listed_after: Option<u64>,
    /// If set, it reads only these keys, and fills `published`.
    keys: Option<&'a BTreeSet<ObjectKey>>,
    /// When each content was first signed under a key, in microseconds.
    pub published: BTreeMap<(ObjectKey, BlobHash), u64>,
}

impl<'a> Reader<'a> {
    pub fn new(subscription: &'a BucketSubscription, prefix: &'a str, at: u64, replay: Replay) -> Self {
        Self {
            subscription,
            prefix,
            at,
            replay,
            epoch: None,
            signed_at: 0,
            has_passed_time: false,
            listed_after: None,
            keys: None,
            published: BTreeMap::new(),
        }
    }

    #[must_use]
    pub fn with_keys(self, keys: &'a BTreeSet<ObjectKey>) -> Self {
        Self { keys: Some(keys), ..self }
    }

    /// The first time after `at` that the journal can restore, if it cannot restore `at`.
    pub async fn earliest(
        subscription: &'a BucketSubscription,
        journal: &Journal<'_>,
        at: u64,
        progress: &Progress,
    ) -> Result<Option<u64>> {
        let mut reader = Self { listed_after: Some(at), ..Self::new(subscription, "", u64::MAX, Replay::new(None, 0)) };
        reader.read(journal, progress).await?;
        Ok(reader.has_passed_time.then_some(reader.signed_at))
    }

    /// The journal's last epoch, and the number of its operations, if it ends before the time.
    pub fn end(&self) -> Option<(u64, u64)> {
        let end = self.epoch.as_ref().map(|(epoch, chain)| (*epoch, chain.next().0));
        (!self.has_passed_time && self.signed_at < self.at).then(|| end.unwrap_or_default())
    }

    pub async fn read(&mut self, journal: &Journal<'_>, progress: &Progress) -> Result<()> {
        let mut listing = journal.list(None)?;
        // Segments may overlap, so a later one can still supply what a damaged one should have had.
        let mut expected = 0;
        while let Some(segments) = listing.next().await? {
            let mut reads = Vec::new();
            for segment in &segments {
                reads.push(Box::pin(async move { (segment, journal.read(segment).await) }));
            }
            let mut reads = stream::iter(reads).buffered(MAX_CONCURRENT);
            while let Some((segment, operations)) = reads.next().await {
                if self.epoch.as_ref().is_none_or(|(epoch, _)| *epoch != segment.epoch) {
                    self.end_epoch(std::mem::take(&mut expected));
                    self.begin_epoch(journal, segment);
                }
                let operations = operations?.unwrap_or_default();
                let is_later = operations.is_empty() && segment.epoch.saturating_mul(1000) > self.at;
                if is_later || !self.apply(segment, &operations) {
                    self.has_passed_time = true;
                    return Ok(());
                }
                expected = expected.max(segment.operations.end);
                progress.add(1);
            }
        }
        self.end_epoch(expected);
        Ok(())
    }

    fn begin_epoch(&mut self, journal: &Journal<'_>, segment: &Segment) {
        let descriptor = LogDescriptor::bucket(journal.author, segment.epoch, &journal.source);
        self.epoch = Some((segment.epoch, Chain::new(descriptor.author, descriptor.id(), descriptor.kind())));
        self.replay.begin_epoch();
    }

    /// `expected` is the end of its last segment.
    fn end_epoch(&mut self, expected: u64) {
        if self.epoch.as_ref().is_some_and(|(_, chain)| chain.next().0 < expected) {
            self.replay.skip_epoch();
        }
    }

    /// Applies the operations that continue the chain. Returns `false` once the time is reached.
    fn apply(&mut self, segment: &Segment, operations: &[Operation]) -> bool {
        let Self {
            subscription,
            prefix,
            at,
            replay,
            epoch: Some((_, chain)),
            signed_at,
            listed_after,
            keys,
            published,
            ..
        } = self
        else {
            return true;
        };
        let is_wanted = |key: &ObjectKey| match *keys {
            Some(keys) => keys.contains(key),
            None => key.as_str().starts_with(*prefix) && subscription.selects(key.as_str()),
        };
        // An epoch is numbered by its start, so one that lacks its first segments can still be too late.
        if chain.head().is_none() && segment.operations.start > 0 {
            return segment.epoch.saturating_mul(1000) <= *at;
        }
        for operation in operations {
            if operation.seq() != chain.next() || chain.accept(operation).is_err() {
                continue;
            }
            if operation.signed_at() > *at {
                return false;
            }
            for entry in operation.entries() {
                replay.apply(entry, is_wanted);
                if let CatalogEntry::Put(put) = entry
                    && keys.is_some_and(|keys| keys.contains(&put.key))
                {
                    published.entry((put.key.clone(), put.hash)).or_insert(operation.signed_at());
                }
            }
            *signed_at = operation.signed_at();
            if listed_after.is_some_and(|after| *signed_at > after) && operation.entries().iter().any(ends_listing) {
                return false;
            }
        }
        true
    }
}

fn ends_listing(entry: &CatalogEntry) -> bool {
    matches!(entry, CatalogEntry::Complete) || matches!(ScopeMark::of(entry), Some(ScopeMark::End(_)))
}
