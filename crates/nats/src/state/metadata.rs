//! The records in a node's state stream that have a format of their own instead of JSON. Callers decode what is
//! returned as bytes.

use std::collections::BTreeMap;

use bytes::Bytes;
use rhio_core::id::{BlobHash, LogId, PublicKey, SourceSeq};
use rhio_core::log::fork::Fork;
use rhio_core::log::losses::LossCheckpoint;
use rhio_core::log::record::Position;
use rhio_core::peers::grant::SignedGrant;
use rhio_core::peers::record::SignedPeerRecord;
use rhio_core::settings::overlap::SubscriptionScope;

use super::records::RecordHandle;
use super::stream::StateMessage;
use super::subject::{StatePattern, StateSubject};
use super::{StateError, StateStore};

/// The most records of patterns' sources that are listed.
const MAX_MATCHED: usize = 100_000;

impl StateStore {
    /// Stores the filter of a subscription that writes to the incarnation `created` of a destination stream, unless it has one.
    pub async fn put_filter(
        &self,
        stream: &str,
        created: u64,
        subscription: &str,
        scope: &SubscriptionScope,
    ) -> Result<(), StateError> {
        if self.filter_time(stream, created, subscription).await?.is_some() {
            return Ok(());
        }
        self.stream.put(self.filter_subject(stream, created, subscription), Bytes::from(scope.to_string())).await
    }

    /// When a subscription's [filter](Self::put_filter) was stored, in nanoseconds since the Unix epoch.
    pub async fn filter_time(&self, stream: &str, created: u64, subscription: &str) -> Result<Option<u64>, StateError> {
        let message = self.stream.last_message(&self.filter_subject(stream, created, subscription)).await?;
        Ok(message.map(|message| message.time))
    }

    fn filter_subject(&self, stream: &str, created: u64, subscription: &str) -> String {
        StateSubject::Filter { stream: stream.to_owned(), created, subscription: subscription.to_owned() }.of(self.node)
    }

    /// When any node first stored a filter for this incarnation of a destination stream.
    pub async fn first_filter_time(&self, stream: &str, created: u64) -> Result<Option<u64>, StateError> {
        let pattern = StatePattern::Filters { stream: stream.to_owned(), created };
        Ok(self.stream.next_message(&pattern.of("*"), 1).await?.map(|message| message.time))
    }

    /// The filters of all subscriptions that have ever written to this incarnation of a destination stream, oldest first.
    pub async fn filters(&self, stream: &str, created: u64) -> Result<Vec<SubscriptionScope>, StateError> {
        let pattern = StatePattern::Filters { stream: stream.to_owned(), created };
        Ok(self.read_filters(&pattern.of(self.node)).await?.into_iter().map(|(_, scope)| scope).collect())
    }

    /// Like [`Self::filters`], under every node key. Each comes with its node.
    pub async fn filters_of_all_nodes(
        &self,
        stream: &str,
        created: u64,
    ) -> Result<Vec<(PublicKey, SubscriptionScope)>, StateError> {
        let pattern = StatePattern::Filters { stream: stream.to_owned(), created };
        self.read_filters(&pattern.of("*")).await
    }

    async fn read_filters(&self, subjects: &str) -> Result<Vec<(PublicKey, SubscriptionScope)>, StateError> {
        let mut messages = self.stream.messages(subjects, 1).await?;
        let mut filters = Vec::new();
        while let Some(message) = messages.next().await? {
            let subject = std::str::from_utf8(&message.subject).ok();
            let node = subject.and_then(|subject| subject.split('.').nth(1)?.parse::<PublicKey>().ok());
            filters.extend(node.zip(std::str::from_utf8(&message.payload).ok().and_then(SubscriptionScope::parse)));
        }
        Ok(filters)
    }

    /// The [storage id](Self::storage_id) under which this node last started or continued one of its logs, and the
    /// source position at which it did. The id changes when a restart of NATS may have lost the log's last writes.
    pub async fn log_storage(&self, log: LogId) -> Result<Option<(String, Position)>, StateError> {
        let message = self.stream.last_message(&StateSubject::Server(log).of(self.node)).await?;
        Ok(message.map(|message| {
            let text = String::from_utf8_lossy(&message.payload);
            let mut fields = text.split(' ');
            let storage_id = fields.next().unwrap_or_default().to_owned();
            (storage_id, Position { seq: SourceSeq(next_number(&mut fields)), time: next_number(&mut fields) })
        }))
    }

    pub async fn put_log_storage(&self, log: LogId, storage_id: &str, after: Position) -> Result<(), StateError> {
        let text = format!("{storage_id} {} {}", after.seq, after.time);
        self.stream.replace(StateSubject::Server(log).of(self.node), text.into()).await
    }

    /// How far the source stream of an own log has been checked for lost messages.
    pub async fn loss_checkpoint(&self, log: LogId) -> Result<Option<LossCheckpoint>, StateError> {
        let message = self.stream.last_message(&StateSubject::LossCheckpoint(log).of(self.node)).await?;
        Ok(message.map(|message| {
            let text = String::from_utf8_lossy(&message.payload);
            let mut fields = text.split(' ');
            let mut next = || next_number(&mut fields);
            // The first unchecked sequence, the stream's gaps at that time, and the possible losses not yet in the log.
            LossCheckpoint { next: SourceSeq(next()), holes: next(), unsaid: next() }
        }))
    }

    pub async fn put_loss_checkpoint(&self, log: LogId, checkpoint: LossCheckpoint) -> Result<(), StateError> {
        let text = format!("{} {} {}", checkpoint.next, checkpoint.holes, checkpoint.unsaid);
        self.stream.replace(StateSubject::LossCheckpoint(log).of(self.node), text.into()).await
    }

    /// A subscription's progress in a catalog: the entries that it has finished with.
    pub async fn catalog_progress(
        &self,
        log: LogId,
        subscription: &str,
    ) -> Result<(RecordHandle, Option<Bytes>), StateError> {
        self.raw_record(&StateSubject::CatalogProgress { log, subscription: subscription.to_owned() }).await
    }

    /// Purges the progress under a subscription's id in every catalog but `logs`. That progress was made for another source
    /// of the same destination bucket, and no longer describes the bucket's contents.
    pub async fn drop_other_catalog_progress(&self, subscription: &str, logs: &[LogId]) -> Result<(), StateError> {
        let filter = StatePattern::CatalogProgress(subscription.to_owned()).of(self.node);
        for subject in self.stream.subjects(&filter, usize::MAX).await? {
            let is_current = matches!(
                StateSubject::parse(self.node, &subject),
                Some(StateSubject::CatalogProgress { log, .. }) if logs.contains(&log)
            );
            if !is_current {
                self.stream.purge(&subject).await?;
            }
        }
        Ok(())
    }

    /// The state of a multipart upload. `name` is one subject token.
    pub async fn upload(&self, name: &str) -> Result<(RecordHandle, Option<Bytes>), StateError> {
        self.raw_record(&StateSubject::Upload(name.to_owned())).await
    }

    /// The records of the sources that patterns have accepted.
    pub async fn matched_sources(&self) -> Result<Vec<Bytes>, StateError> {
        self.last_of_each(&StatePattern::Matched).await
    }

    /// Their subjects, under every node key.
    pub async fn matched_source_subjects(&self) -> Result<Vec<(PublicKey, StateSubject)>, StateError> {
        self.matching_up_to(&StatePattern::Matched.of("*"), MAX_MATCHED).await
    }

    /// The records of the streams that are or were mirrors.
    pub async fn stream_roles(&self) -> Result<Vec<Bytes>, StateError> {
        self.last_of_each(&StatePattern::Roles).await
    }

    pub async fn uploads(&self) -> Result<Vec<Bytes>, StateError> {
        self.last_of_each(&StatePattern::Uploads).await
    }

    /// The records of the blobs that messages refer to, and that are not fetched yet.
    pub async fn named_blobs(&self) -> Result<Vec<Bytes>, StateError> {
        self.last_of_each(&StatePattern::Blobs).await
    }

    pub async fn put_named_blob(&self, hash: BlobHash, record: Bytes) -> Result<(), StateError> {
        self.stream.put(StateSubject::Blob(hash).of(self.node), record).await
    }

    pub async fn drop_named_blob(&self, hash: BlobHash) -> Result<(), StateError> {
        self.drop_subject(&StateSubject::Blob(hash)).await
    }

    /// The forwarding grants of all authors.
    pub async fn grants(&self) -> Result<Vec<Bytes>, StateError> {
        self.last_of_each(&StatePattern::Grants).await
    }

    /// Replaces the forwarding grant of a publication.
    pub async fn put_grant(&self, grant: &SignedGrant) -> Result<(), StateError> {
        let subject = StateSubject::Grant { author: grant.by(), offer: grant.statement().offer.name() };
        self.stream.replace(subject.of(self.node), grant.raw().clone()).await
    }

    /// The signed addresses of all known peers.
    pub async fn peer_records(&self) -> Result<Vec<Bytes>, StateError> {
        self.last_of_each(&StatePattern::Addresses).await
    }

    pub async fn put_peer_record(&self, record: &SignedPeerRecord) -> Result<(), StateError> {
        self.stream.replace(StateSubject::Address(record.by()).of(self.node), record.raw().clone()).await
    }

    pub async fn drop_peer_record(&self, peer: PublicKey) -> Result<(), StateError> {
        self.drop_subject(&StateSubject::Address(peer)).await
    }

    /// The receipts that this node keeps as an author, or forwards as a replica.
    pub async fn receipts(&self) -> Result<Vec<Bytes>, StateError> {
        self.last_of_each(&StatePattern::Receipts).await
    }

    pub async fn put_receipt(&self, name: &str, receipt: &Bytes) -> Result<(), StateError> {
        self.stream.replace(StateSubject::Receipt(name.to_owned()).of(self.node), receipt.clone()).await
    }

    /// Every fork proof, with the time at which it was stored, in milliseconds since the Unix epoch.
    pub async fn forks(&self) -> Result<Vec<(u64, Bytes)>, StateError> {
        let mut messages = self.stream.messages(&StatePattern::Forks.of(self.node), 1).await?;
        let mut forks = Vec::new();
        while let Some(message) = messages.next().await? {
            forks.push((message.time / 1_000_000, StateMessage::copy_of(&message).payload));
        }
        Ok(forks)
    }

    pub async fn put_fork(&self, fork: &Fork) -> Result<(), StateError> {
        let subject = StateSubject::Fork { author: fork.first().author(), log: fork.first().log() };
        self.stream.put(subject.of(self.node), fork.encode()).await
    }

    /// Reads from stream sequence 1, and returns the last payload of each matching subject, in the subjects' order.
    async fn last_of_each(&self, pattern: &StatePattern) -> Result<Vec<Bytes>, StateError> {
        let mut messages = self.stream.messages(&pattern.of(self.node), 1).await?;
        let mut last = BTreeMap::new();
        while let Some(message) = messages.next().await? {
            last.insert(message.subject.clone(), StateMessage::copy_of(&message).payload);
        }
        Ok(last.into_values().collect())
    }
}

/// Parses the next field of a space-separated record; 0 if it is missing or invalid.
fn next_number<'a>(fields: &mut impl Iterator<Item = &'a str>) -> u64 {
    fields.next().and_then(|field| field.parse().ok()).unwrap_or_default()
}
