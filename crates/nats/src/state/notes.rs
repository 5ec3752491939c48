//! Notes in the state stream, of which only the last version counts: filters of subscriptions, what has landed, uploads in
//! parts, charters, forks, where other nodes were, and what messages have named.

use bytes::Bytes;
use futures_util::StreamExt;
use rhio_core::id::{BlobHash, LogId, PublicKey, SourceSeq};
use rhio_core::log::fork::Fork;
use rhio_core::messages::publisher::signer::LossCheckpoint;
use rhio_core::messages::subscriber::overlap::Scope;
use rhio_core::peers::grant::SignedGrant;
use rhio_core::peers::record::SignedPeerRecord;

use super::subject::{StatePattern, StateSubject};
use super::{StateError, StateStore};

/// Old versions of a note are dropped after so many new ones.
const PURGE_EVERY: u64 = 64;

/// A note that is written often: only its last version counts.
#[derive(Clone, Debug)]
pub struct Note {
    pub(super) subject: String,
    /// Sequence number of its last version, 0 for none.
    pub(super) seq: u64,
    written: u64,
}

impl StateStore {
    /// Notes the filter of a subscription that writes to this life of a local stream.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn put_filter(
        &self,
        (stream, created): (&str, u64),
        subscription: &str,
        scope: &Scope,
    ) -> Result<(), StateError> {
        let (stream, subscription) = (stream.to_owned(), subscription.to_owned());
        let subject = StateSubject::Filter { stream, created, subscription }.of(self.node);
        match self.last_message(&subject).await? {
            Some(_) => Ok(()),
            None => self.put(subject, Bytes::from(scope.to_string())).await,
        }
    }

    /// The filters of all subscriptions that write to this life of a local stream, or ever did, in the order in which they
    /// began.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn filters(&self, (stream, created): (&str, u64)) -> Result<Vec<Scope>, StateError> {
        let noted = StatePattern::Filters { stream: stream.to_owned(), created }.of(self.node);
        let mut messages = self.messages(&noted, 1).await?;
        let mut filters = Vec::new();
        while let Some(message) = messages.next(self).await? {
            filters.extend(std::str::from_utf8(&message.payload).ok().and_then(Scope::parse));
        }
        Ok(filters)
    }

    /// How far the stream of an own log was looked at.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn seen(&self, log: LogId) -> Result<Option<LossCheckpoint>, StateError> {
        let found = self.last_message(&StateSubject::Seen(log).of(self.node)).await?;
        Ok(found.map(|(_, payload)| {
            let text = String::from_utf8_lossy(&payload).into_owned();
            let mut numbers = text.split(' ').map(|number| number.parse::<u64>().unwrap_or_default());
            let mut next = || numbers.next().unwrap_or_default();
            LossCheckpoint { next: SourceSeq(next()), holes: next(), unsaid: next() }
        }))
    }

    /// Notes that.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn put_seen(&self, log: LogId, seen: LossCheckpoint) -> Result<(), StateError> {
        let note = format!("{} {} {}", seen.next, seen.holes, seen.unsaid);
        self.replace(&StateSubject::Seen(log), &Bytes::from(note)).await
    }

    /// How far a subscription has landed a catalog's objects.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn landed(&self, log: LogId, subscription: &str) -> Result<(Note, Option<Bytes>), StateError> {
        self.note(&StateSubject::Landed { log, subscription: subscription.to_owned() }).await
    }

    /// Drops what other subscriptions have noted of a local bucket that this one writes to now: `logs` are those that it
    /// follows. Should one of the others come back, nobody knows what is there.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn drop_other_landings(&self, subscription: &str, logs: &[LogId]) -> Result<(), StateError> {
        let filter = StatePattern::Landings(subscription.to_owned()).of(self.node);
        let mut subjects = self.subject_counts(&filter).await?;
        while let Some(found) = subjects.next().await {
            let (subject, _) = found.map_err(|e| self.failed(e))?;
            let is_own = matches!(
                StateSubject::parse(self.node, &subject),
                Some(StateSubject::Landed { log, .. }) if logs.contains(&log)
            );
            if !is_own {
                self.stream.purge().filter(subject).await.map_err(|e| self.failed(e))?;
            }
        }
        Ok(())
    }

    /// What is known of an upload in parts. `name` is one token of a subject.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn upload(&self, name: &str) -> Result<(Note, Option<Bytes>), StateError> {
        self.note(&StateSubject::Upload(name.to_owned())).await
    }

    /// Everything that is known of uploads in parts.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn uploads(&self) -> Result<Vec<Bytes>, StateError> {
        self.last_of_each(&StatePattern::Uploads.of(self.node)).await
    }

    /// What is noted of each blob that a message has named.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn named_blobs(&self) -> Result<Vec<Bytes>, StateError> {
        self.last_of_each(&StatePattern::Blobs.of(self.node)).await
    }

    /// Notes a blob that a message has named.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn put_named_blob(&self, hash: BlobHash, note: Bytes) -> Result<(), StateError> {
        self.put(StateSubject::Blob(hash).of(self.node), note).await
    }

    /// Forgets a blob that a message has named.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn drop_named_blob(&self, hash: BlobHash) -> Result<(), StateError> {
        let subject = StateSubject::Blob(hash).of(self.node);
        self.stream.purge().filter(subject).await.map(drop).map_err(|e| self.failed(e))
    }

    /// Every charter that is kept, of whatever author.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn charters(&self) -> Result<Vec<Bytes>, StateError> {
        self.last_of_each(&StatePattern::Charters.of(self.node)).await
    }

    /// Keeps a charter in place of the one before it.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn put_charter(&self, charter: &SignedGrant) -> Result<(), StateError> {
        self.replace(
            &StateSubject::Charter { author: charter.by(), offer: charter.statement().offer.name() },
            charter.raw(),
        )
        .await
    }

    /// Everything that is kept of where other nodes were.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn whereabouts(&self) -> Result<Vec<Bytes>, StateError> {
        self.last_of_each(&StatePattern::Addresses.of(self.node)).await
    }

    /// Keeps where a node is, in place of where it was.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn put_whereabouts(&self, signed: &SignedPeerRecord) -> Result<(), StateError> {
        self.replace(&StateSubject::Address(signed.by()), signed.raw()).await
    }

    /// Forgets where a node was.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn drop_whereabouts(&self, of: PublicKey) -> Result<(), StateError> {
        let subject = StateSubject::Address(of).of(self.node);
        self.stream.purge().filter(subject).await.map(drop).map_err(|e| self.failed(e))
    }

    pub(super) async fn replace(&self, subject: &StateSubject, payload: &Bytes) -> Result<(), StateError> {
        let subject = subject.of(self.node);
        self.put(subject.clone(), payload.clone()).await?;
        if let Some(((seq, _), _)) = self.last_message(&subject).await? {
            self.purge(&subject, seq).await?;
        }
        Ok(())
    }

    /// Every proof of a fork that is kept, each with when it was stored, in milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn forks(&self) -> Result<Vec<(u64, Bytes)>, StateError> {
        let kept = StatePattern::Forks.of(self.node);
        let mut messages = self.messages(&kept, 1).await?;
        let mut forks = Vec::new();
        while let Some(message) = messages.next(self).await? {
            // What came may share memory with what came along with it, and this may be kept for long.
            forks.push((message.time / 1_000_000, Bytes::copy_from_slice(&message.payload)));
        }
        Ok(forks)
    }

    /// Keeps the proof of a fork.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn put_fork(&self, fork: &Fork) -> Result<(), StateError> {
        let (author, log) = (fork.first().author(), fork.first().log());
        self.put(StateSubject::Fork { author, log }.of(self.node), fork.encode()).await
    }

    pub(super) async fn last_of_each(&self, filter: &str) -> Result<Vec<Bytes>, StateError> {
        let mut messages = self.messages(filter, 1).await?;
        let mut last = std::collections::BTreeMap::new();
        while let Some(message) = messages.next(self).await? {
            // What came may share memory with what came along with it, and this may be kept for long.
            last.insert(message.subject.clone(), Bytes::copy_from_slice(&message.payload));
        }
        Ok(last.into_values().collect())
    }

    pub(super) async fn note(&self, subject: &StateSubject) -> Result<(Note, Option<Bytes>), StateError> {
        let subject = subject.of(self.node);
        let found = self.last_message(&subject).await?;
        let seq = found.as_ref().map_or(0, |((seq, _), _)| *seq);
        Ok((Note { subject, seq, written: 0 }, found.map(|(_, payload)| payload)))
    }

    /// Writes a note's next version.
    ///
    /// # Errors
    /// [`StateError::Refused`] on a write conflict; any other error leaves open whether it was stored.
    pub async fn write_note(&self, note: &mut Note, payload: Bytes) -> Result<(), StateError> {
        self.await_leader().await?;
        note.seq = self.compare_and_set(&note.subject, note.seq, async_nats::HeaderMap::new(), payload, || {}).await?;
        note.written += 1;
        if note.written % PURGE_EVERY == 1 {
            self.purge(&note.subject, note.seq).await?;
        }
        Ok(())
    }

    /// Drops a note.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn drop_note(&self, note: &mut Note) -> Result<(), StateError> {
        self.stream.purge().filter(note.subject.clone()).await.map_err(|e| self.failed(e))?;
        (note.seq, note.written) = (0, 0);
        Ok(())
    }
}
