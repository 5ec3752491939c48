//! Detects whether an entry's stored catalogs have changed, without reading them or creating a consumer.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_nats::state::{RecordHandle, StateError, StateStore};
use rhio_objects::subscriber::checkpoint::read_slots;
use rhio_objects::subscriber::error::SubscribeError;
use rhio_objects::subscription::BucketSubscription;

/// What the state stream has for one entry, oldest epoch first.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Version(Vec<StoredLog>);

#[derive(Debug, PartialEq, Eq)]
struct StoredLog {
    id: LogId,
    commits: u64,
    /// A subscription's checkpoint. It is also rewritten when the pins change.
    checkpoint: Option<RecordHandle>,
}

impl Version {
    pub async fn of_publication(state: &StateStore, logs: Vec<LogId>) -> Result<Self, StateError> {
        let mut stored = Vec::new();
        for id in logs {
            stored.push(StoredLog {
                id,
                commits: state.count_commits(&state.own_subject(id)).await?,
                checkpoint: None,
            });
        }
        Ok(Self(stored))
    }

    pub async fn of_subscription(
        state: &StateStore,
        subscription: &BucketSubscription,
        logs: Vec<LogId>,
    ) -> Result<Self, SubscribeError> {
        let mut name = subscription.slot_id(0);
        if subscription.has_bucket() {
            let (_, prefixes) = read_slots(state, subscription).await?;
            match prefixes.iter().position(|prefix| *prefix == subscription.keys.prefix) {
                Some(slot) => name = subscription.slot_id(slot),
                None => return Ok(Self::default()),
            }
        }
        let mut stored = Vec::new();
        for id in logs {
            let commits = state.count_commits(&state.copy_subject(subscription.author, id, &name)).await?;
            let (checkpoint, _) = state.catalog_progress(id, &name).await?;
            stored.push(StoredLog { id, commits, checkpoint: Some(checkpoint) });
        }
        Ok(Self(stored))
    }

    /// Whether there is nothing to index.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|log| log.commits == 0)
    }

    /// Whether an index of this version only needs the tail of a later one.
    pub fn is_continued_by(&self, later: &Self) -> bool {
        let epoch = |version: &Self| version.0.iter().rfind(|log| log.commits > 0).map(|log| log.id);
        epoch(self) == epoch(later)
    }
}

/// Caches each author's descriptors. Their ids are checked once in a round.
#[derive(Default)]
pub struct Descriptors(BTreeMap<PublicKey, Cached>);

#[derive(Default)]
struct Cached {
    ids: BTreeSet<LogId>,
    logs: Vec<LogDescriptor>,
    is_checked: bool,
}

impl Descriptors {
    /// Also forgets the authors that the last round did not check.
    pub fn start_round(&mut self) {
        self.0.retain(|_, cached| std::mem::take(&mut cached.is_checked));
    }

    /// The catalogs of an author's bucket, oldest epoch first.
    pub async fn catalogs(
        &mut self,
        state: &StateStore,
        author: PublicKey,
        bucket: &str,
    ) -> Result<Vec<LogId>, StateError> {
        let cached = self.0.entry(author).or_default();
        if !cached.is_checked {
            let ids = state.described_logs(author).await?;
            if ids != cached.ids {
                cached.logs = state.descriptors(author).await?;
                cached.ids = ids;
            }
            cached.is_checked = true;
        }
        Ok(cached.logs.iter().filter(|log| log.bucket_name() == Some(bucket)).map(LogDescriptor::id).collect())
    }
}
