//! One bucket publication or subscription at a standby: when its index is due, and its update.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use p2panda_core::SigningKey;
use rhio_blobs::bucket::Bucket;
use rhio_core::backoff::Backoff;
use rhio_core::id::PublicKey;
use rhio_core::settings::router::{DesiredEntries, PublishBucket, SubscribeBucket};
use rhio_nats::state::StateStore;
use rhio_objects::index::{EntryIndex, IndexDir};
use rhio_objects::publication::BucketPublication;
use rhio_objects::publisher::catalog_writer;
use rhio_objects::store::buckets::Buckets;
use rhio_objects::subscriber::error::SubscribeError;
use rhio_objects::subscriber::standby;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::subscription::no_bucket::NoBucket;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::versions::{Descriptors, Version};

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(10 * 60));

pub enum Source {
    Publication { entry: Box<PublishBucket>, author: PublicKey },
    Subscription { entry: Box<SubscribeBucket>, subscription: Box<BucketSubscription> },
}

impl Source {
    /// The entries that a leader would run. `desired` has its names resolved.
    pub fn all(desired: &DesiredEntries, buckets: &Buckets, me: PublicKey) -> Vec<Self> {
        let publication = |entry: &PublishBucket| Self::Publication { entry: Box::new(entry.clone()), author: me };
        let subscription = |entry: &SubscribeBucket| {
            let bucket: Arc<dyn Bucket> = match entry.destination() {
                Some((bucket, scope)) => buckets.find_in(&bucket, &scope).ok()?,
                None => Arc::new(NoBucket),
            };
            let author = entry.author.resolve(&desired.nodes)?;
            let subscription = Box::new(BucketSubscription::new(entry, bucket, author, me, CancellationToken::new()));
            Some(Self::Subscription { entry: Box::new(entry.clone()), subscription })
        };
        let publications = desired.publish.s3_buckets.iter().map(publication);
        publications.chain(desired.subscribe.s3_buckets.iter().filter_map(subscription)).collect()
    }

    /// The entry's id at the leader, which names its index.
    pub fn id(&self) -> String {
        match self {
            Self::Publication { entry, .. } => BucketPublication::id(&entry.bucket),
            Self::Subscription { subscription, .. } => subscription.status.id().to_owned(),
        }
    }

    pub fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Publication { entry: ours, .. }, Self::Publication { entry, .. }) => {
                ours.bucket == entry.bucket && ours.filter == entry.filter
            }
            (Self::Subscription { subscription: ours, .. }, Self::Subscription { entry, subscription }) => {
                ours.author == subscription.author && ours.matches_config(entry)
            }
            _ => false,
        }
    }

    async fn version(&self, state: &StateStore, descriptors: &mut Descriptors) -> Result<Version, SubscribeError> {
        match self {
            Self::Publication { entry, author } => {
                Ok(Version::of_publication(state, descriptors.catalogs(state, *author, &entry.bucket).await?).await?)
            }
            Self::Subscription { subscription, .. } => {
                let logs = descriptors.catalogs(state, subscription.author, &subscription.remote).await?;
                Version::of_subscription(state, subscription, logs).await
            }
        }
    }

    /// Returns whether a takeover could use the index.
    async fn follow(&self, state: &StateStore, key: &SigningKey, index: &EntryIndex) -> Result<bool, Diagnostic> {
        match self {
            Self::Publication { entry, .. } => {
                let outcome = catalog_writer::follow(state, key, &entry.bucket, &entry.filter, index).await;
                outcome.map_err(|error| Diagnostic::from(&error))
            }
            Self::Subscription { subscription, .. } => {
                standby::follow(state, index, subscription).await.map_err(|error| Diagnostic::from(&error))
            }
        }
    }
}

pub struct Entry {
    pub source: Source,
    index: EntryIndex,
    /// What the state stream had before the last update that succeeded. `None` while the index is built.
    followed: Option<Version>,
    /// That update has left an index that a takeover could use.
    is_usable: bool,
    /// That update has opened or saved a file.
    had_file: bool,
    failure: Option<Failure>,
}

struct Failure {
    error: Diagnostic,
    /// Failures in a row.
    count: u32,
    retry_at: Instant,
}

impl Entry {
    pub fn new(source: Source, indexes: &IndexDir) -> Self {
        let index = indexes.entry(&source.id());
        Self { index, source, followed: None, is_usable: false, had_file: false, failure: None }
    }

    pub fn error(&self) -> Option<&Diagnostic> {
        self.failure.as_ref().map(|failure| &failure.error)
    }

    pub fn is_current(&self) -> bool {
        self.followed.is_some() && self.is_usable
    }

    fn is_removed(&self) -> bool {
        self.had_file && !self.index.is_saved()
    }

    /// The stored version, if the index is due for an update. It does not open the index.
    pub async fn check(
        &mut self,
        state: &StateStore,
        descriptors: &mut Descriptors,
    ) -> Result<Option<Version>, Diagnostic> {
        if self.failure.as_ref().is_some_and(|failure| Instant::now() < failure.retry_at) {
            return Ok(None);
        }
        let stored = self.source.version(state, descriptors).await.map_err(|error| Diagnostic::from(&error))?;
        let is_removed = self.is_removed();
        self.followed.take_if(|followed| is_removed || !followed.is_continued_by(&stored));
        Ok((self.followed.as_ref() != Some(&stored)).then_some(stored))
    }

    /// Brings the index up to at least `version`. Cancel-safe.
    pub async fn follow(&mut self, state: &StateStore, key: &SigningKey, version: Version) -> Result<(), Diagnostic> {
        let is_usable =
            version.is_empty() || while_on_disk(&self.index, self.source.follow(state, key, &self.index)).await?;
        self.had_file = self.index.take_was_saved();
        self.is_usable = is_usable && !self.is_removed();
        self.followed = Some(version);
        self.failure = None;
        Ok(())
    }

    /// Starts the backoff. Returns the number of failures in a row.
    pub fn fail(&mut self, error: Diagnostic) -> u32 {
        let earlier = self.failure.as_ref().map_or(0, |failure| failure.count);
        let count = earlier.saturating_add(1);
        self.followed = None;
        self.failure = Some(Failure { error, count, retry_at: Instant::now() + BACKOFF.delay(earlier) });
        count
    }
}

/// Abandons an update as soon as the index falls back to memory, where it would not last until a takeover.
async fn while_on_disk(
    index: &EntryIndex,
    update: impl Future<Output = Result<bool, Diagnostic>>,
) -> Result<bool, Diagnostic> {
    let mut update = pin!(update);
    poll_fn(|cx| {
        let polled = index.is_on_disk().then(|| update.as_mut().poll(cx)).filter(|_| index.is_on_disk());
        let no_disk = || Diagnostic::new(ErrorCode::IndexDisk, "the index cannot be stored in 'blobs_dir'");
        polled.unwrap_or_else(|| Poll::Ready(Err(no_disk())))
    })
    .await
}
