//! Stores and lists log descriptors in the state stream, and deletes logs that are no longer needed.
//!
//! Each subscription stores a copy of a log, in commits of which the last is its checkpoint. Format 1 is that of the
//! first release.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use rhio_core::codec::Decoder;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::{Kind, LogDescriptor};
use rhio_core::log::record::Position;
use tracing::{info, warn};

use super::logs::{LogSubject, StoredCommit};
use super::records::RecordHandle;
use super::subject::{StatePattern, StateSubject};
use super::{StateError, StateStore, format1};

impl StateStore {
    /// Stores a descriptor, unless it is stored already. It also purges this node's [`format1`] logs that the new log
    /// replaces, because the new log lists every message that their source stream still holds.
    pub async fn put_descriptor(&self, descriptor: &LogDescriptor) -> Result<(), StateError> {
        let subject = self.descriptor_subject(descriptor);
        let encoded = descriptor.encode();
        if self.stream.last_message(&subject).await?.is_some_and(|stored| stored.payload == encoded) {
            return Ok(());
        }
        for old in self.format1.covered_by(descriptor).iter().filter(|old| old.author == self.node) {
            self.delete_log(old, &self.own_subject(old.id()), None).await?;
        }
        self.stream.put(subject, encoded).await
    }

    pub(super) fn descriptor_subject(&self, descriptor: &LogDescriptor) -> String {
        StateSubject::Descriptor { author: descriptor.author, log: descriptor.id() }.of(self.node)
    }

    /// The author's logs that this node can serve, oldest epoch first. Skips those in an unknown format, with one warning.
    pub async fn descriptors(&self, author: PublicKey) -> Result<Vec<LogDescriptor>, StateError> {
        self.select_descriptors(author, |_| true).await
    }

    /// Those of [`Self::descriptors`] for which `is_wanted` holds.
    pub async fn select_descriptors(
        &self,
        author: PublicKey,
        is_wanted: impl Fn(&LogDescriptor) -> bool,
    ) -> Result<Vec<LogDescriptor>, StateError> {
        self.descriptors_with_format1(author, |log| is_wanted(log) && !self.is_format1(log.id())).await
    }

    /// The logs of an author's stream, oldest epoch first.
    pub async fn stream_logs(&self, author: PublicKey, stream: &str) -> Result<Vec<LogDescriptor>, StateError> {
        self.select_descriptors(author, |log| log.source().is_some_and(|source| source.stream == stream)).await
    }

    /// The ids under which an author's descriptors are stored. Unlike reading them, this creates no consumer.
    pub async fn described_logs(&self, author: PublicKey) -> Result<BTreeSet<LogId>, StateError> {
        let subjects = self.stream.subjects(&StatePattern::Descriptors(author).of(self.node), usize::MAX).await?;
        let id = |subject: &String| match StateSubject::parse(self.node, subject)? {
            StateSubject::Descriptor { log, .. } => Some(log),
            _ => None,
        };
        Ok(subjects.iter().filter_map(id).collect())
    }

    /// Like [`Self::select_descriptors`], with the [`format1`] message logs.
    pub async fn descriptors_with_format1(
        &self,
        author: PublicKey,
        is_wanted: impl Fn(&LogDescriptor) -> bool,
    ) -> Result<Vec<LogDescriptor>, StateError> {
        let logs = self.descriptor_reads.get(author, || self.read_descriptors(author)).await?;
        Ok(logs.iter().filter(|log| is_wanted(log)).cloned().collect())
    }

    /// Reads the state stream from sequence 1.
    async fn read_descriptors(&self, author: PublicKey) -> Result<Vec<LogDescriptor>, StateError> {
        let mut seen = BTreeSet::new();
        let mut messages = self.stream.messages(&StatePattern::Descriptors(author).of(self.node), 1).await?;
        let mut logs = Vec::new();
        while let Some(message) = messages.next().await? {
            let decoded = match message.payload.first() {
                Some(&format1::VERSION) => self.format1.insert(Kind::Messages, message.payload.clone()),
                _ => LogDescriptor::read(&mut Decoder::new(message.payload.clone())),
            };
            match decoded.map_err(|error| self.stream.undecodable(message.seq, error)) {
                Ok(log) if seen.insert(log.id()) => logs.push(log),
                Ok(_) => {}
                Err(error @ StateError::Format { .. }) => {
                    if !self.has_warned_of_format.swap(true, Ordering::Relaxed) {
                        warn!(
                            code = "state_format_unsupported",
                            stream = self.name(),
                            %error,
                            "skipped a log stored in an unsupported format; replication restarts in a new log \
                             without duplicates"
                        );
                    }
                }
                Err(error) => return Err(error),
            }
        }
        logs.sort_by_key(|log| log.epoch);
        Ok(logs)
    }

    /// The logs of an author's bucket, oldest epoch first, including those in [`format1`].
    pub async fn bucket_logs(&self, author: PublicKey, bucket: &str) -> Result<Vec<LogDescriptor>, StateError> {
        let mut logs = self.format1.load_catalogs(&self.stream, self.node, author).await?;
        logs.sort_by_key(|log| log.epoch);
        logs.extend(self.descriptors(author).await?);
        logs.retain(|log| log.bucket_name() == Some(bucket));
        Ok(logs)
    }

    /// Whether a log is in [`format1`]. Its descriptor must have been read through this store.
    pub fn is_format1(&self, log: LogId) -> bool {
        self.format1.stored_id(log).is_some()
    }

    /// The id in a log's subjects, which differs from `log` only in [`format1`].
    pub fn stored_id(&self, log: LogId) -> LogId {
        self.format1.stored_id(log).unwrap_or(log)
    }

    /// Purges an own log or one copy of a log, and the record `progress`. With the last copy, it also purges the log's
    /// descriptor and other records.
    pub async fn delete_log(
        &self,
        descriptor: &LogDescriptor,
        subject: &LogSubject,
        progress: Option<&RecordHandle>,
    ) -> Result<(), StateError> {
        let author = descriptor.author;
        let log = self.stored_id(descriptor.id());
        let descriptor_subject = match descriptor.kind() {
            Kind::Bucket if self.is_format1(descriptor.id()) => StateSubject::Format1Catalog { author, log },
            _ => StateSubject::Descriptor { author, log },
        };
        let mut subjects = vec![subject.0.clone()];
        subjects.extend(progress.map(|record| record.subject.clone()));
        if author == self.node && descriptor.kind() == Kind::Messages {
            subjects.push(StateSubject::Retired(log).of(self.node));
        }
        if self.copies(author, log).await?.iter().all(|copy| copy == subject) {
            let shared = [StateSubject::Server(log), StateSubject::LossCheckpoint(log), descriptor_subject];
            subjects.extend(shared.map(|subject| subject.of(self.node)));
        }
        for subject in subjects {
            self.stream.purge(&subject).await?;
        }
        Ok(())
    }

    /// Purges a subscription's format 1 checkpoints once its copy of `log` has reached the same source position, in a
    /// commit for which `is_durable` holds. `through` reads the last source position of a format 1 commit.
    pub async fn drop_passed_format1(
        &self,
        log: &LogDescriptor,
        subscription: &str,
        through: impl Fn(&StoredCommit) -> Result<Position, StateError>,
        is_durable: impl Fn(&StoredCommit) -> bool,
    ) -> Result<(), StateError> {
        let copy = self.copy_subject(log.author, log.id(), subscription);
        for old in self.format1.covered_by(log) {
            let subject = self.copy_subject(old.author, old.id(), subscription);
            let Some(last) = self.last(&subject).await? else { continue };
            let checkpoint = through(&last)?;
            let passing = self.find_by(&copy, |last| last.through().seq >= checkpoint.seq).await?;
            if let Some(passing) = passing.filter(&is_durable)
                && passing.last_operation(self)?.through().time >= checkpoint.time
            {
                self.delete_log(&old, &subject, None).await?;
                info!(
                    code = "state_checkpoint_purged",
                    log = %self.stored_id(old.id()).short(),
                    "purged a superseded format 1 checkpoint"
                );
            }
        }
        Ok(())
    }
}
