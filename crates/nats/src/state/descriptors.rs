//! Stores and lists log descriptors in the state stream, and deletes logs that are no longer needed.
//!
//! Each subscription stores a copy of a log, in commits of which the last is its checkpoint.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use rhio_core::codec::Decoder;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::{Kind, LogDescriptor};
use tracing::warn;

use super::logs::LogSubject;
use super::records::RecordHandle;
use super::subject::{StatePattern, StateSubject};
use super::{StateError, StateStore};

impl StateStore {
    /// Stores a descriptor, unless it is stored already.
    pub async fn put_descriptor(&self, descriptor: &LogDescriptor) -> Result<(), StateError> {
        let subject = self.descriptor_subject(descriptor);
        let encoded = descriptor.encode();
        if self.stream.last_message(&subject).await?.is_some_and(|stored| stored.payload == encoded) {
            return Ok(());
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
        let logs = self.descriptor_reads.get(author, || self.read_descriptors(author)).await?;
        Ok(logs.iter().filter(|log| is_wanted(log)).cloned().collect())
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

    /// Reads the state stream from sequence 1.
    async fn read_descriptors(&self, author: PublicKey) -> Result<Vec<LogDescriptor>, StateError> {
        let mut seen = BTreeSet::new();
        let mut messages = self.stream.messages(&StatePattern::Descriptors(author).of(self.node), 1).await?;
        let mut logs = Vec::new();
        while let Some(message) = messages.next().await? {
            let decoded = LogDescriptor::read(&mut Decoder::new(message.payload.clone()));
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

    /// The logs of an author's bucket, oldest epoch first.
    pub async fn bucket_logs(&self, author: PublicKey, bucket: &str) -> Result<Vec<LogDescriptor>, StateError> {
        self.select_descriptors(author, |log| log.bucket_name() == Some(bucket)).await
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
        let log = descriptor.id();
        let mut subjects = vec![subject.0.clone()];
        subjects.extend(progress.map(|record| record.subject.clone()));
        if author == self.node && descriptor.kind() == Kind::Messages {
            subjects.push(StateSubject::Retired(log).of(self.node));
        }
        if self.copies(author, log).await?.iter().all(|copy| copy == subject) {
            let descriptor_subject = StateSubject::Descriptor { author, log };
            let shared = [StateSubject::Server(log), StateSubject::LossCheckpoint(log), descriptor_subject];
            subjects.extend(shared.map(|subject| subject.of(self.node)));
        }
        for subject in subjects {
            self.stream.purge(&subject).await?;
        }
        Ok(())
    }
}
