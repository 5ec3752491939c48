//! Purges the chunks and names that replicated overwrites, deletes and renames make obsolete in a NATS object store.
//!
//! New metadata is stored without its rollup. The old chunks are purged next, and the old metadata last. So the stream
//! itself records unfinished work, and a *sweep* completes it: at the start of a session, and with backoff after a
//! failure. A failure degrades health and never stops replication. Chunks without metadata are an *upload*. They are
//! purged once a probe shows that the author no longer has them.

use std::collections::{BTreeSet, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::backoff::Backoff;
use rhio_core::id::{LocalSeq, OpSeq, SourceSeq};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_nats::read::ScannedMessage;
use rhio_nats::sink::SinkError;
use rhio_replication::runtime::timeouts::RESPONSE_TIMEOUT;
use rhio_replication::status::EntryStatus;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::chunkless::ChunklessObjects;
use super::metadata::{Metadata, StoredMetadata, is_chunk, is_metadata, obsolete};
use super::purger::Purger;
use super::uploads::{MAX_UPLOADS, MessageRef, Prober, Uploads};
use crate::provenance::{is_from, source_header};

/// How often the background task checks for due probes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff::new(POLL_INTERVAL, Duration::from_secs(60));
/// How long probes may delay one batch of messages (an operation).
const PROBE_BUDGET: Duration = Duration::from_secs(2);
/// Maximum metadata messages that a sweep reads.
const MAX_METADATA: usize = 1 << 20;

/// The cleanup state, which the writer and the background task share.
pub struct CleanupState {
    purger: Purger,
    prober: Arc<Prober>,
    status: EntryStatus,
    /// The source stream's id in `X-Rhio-Source` headers.
    incarnation: String,
    /// The last sweep completed, and nothing failed since. Until then the writer purges nothing.
    pub is_swept: bool,
    uploads: Uploads,
    chunkless: ChunklessObjects,
}

/// The object stores in one destination stream.
pub struct ObjectCleaner {
    store: Arc<Mutex<CleanupState>>,
    _task: AbortOnDropHandle<()>,
}

impl ObjectCleaner {
    /// Starts the first sweep.
    pub fn start(purger: Purger, prober: Prober, status: EntryStatus, incarnation: String) -> Self {
        let prober = Arc::new(prober);
        let chunkless = ChunklessObjects::new(status.clone());
        let store = CleanupState {
            purger,
            prober,
            status,
            incarnation,
            is_swept: false,
            uploads: Uploads::default(),
            chunkless,
        };
        let store = Arc::new(Mutex::new(store));
        // Locked before the task runs, so that no write precedes the sweep that frees space for it.
        let first = Arc::clone(&store).try_lock_owned().ok();
        let task = tokio::spawn(maintain(Arc::clone(&store), first));
        Self { store, _task: AbortOnDropHandle::new(task) }
    }

    /// Held while an operation is written.
    pub fn lock(&self) -> impl Future<Output = OwnedMutexGuard<CleanupState>> + use<> {
        Arc::clone(&self.store).lock_owned()
    }
}

/// Sweeps until that succeeds, and probes uploads and objects without chunks when they are due.
async fn maintain(shared: Arc<Mutex<CleanupState>>, mut first: Option<OwnedMutexGuard<CleanupState>>) {
    let mut backoff = BACKOFF.start();
    loop {
        let mut store = match first.take() {
            Some(store) => store,
            None => Arc::clone(&shared).lock_owned().await,
        };
        if !store.is_swept {
            let outcome = store.sweep().await;
            store.is_swept = store.check(outcome).is_some();
            if !store.is_swept {
                drop(store);
                sleep(backoff.next_delay()).await;
                continue;
            }
            store.status.set_cleanup_failure(None);
            backoff.reset();
        }
        let prober = Arc::clone(&store.prober);
        if let Some((subject, metadata)) = store.chunkless.next_due(Instant::now()) {
            drop(store);
            let is_gone = prober.is_gone(&subject, metadata, RESPONSE_TIMEOUT).await;
            shared.lock().await.chunkless.resolve(&subject, metadata, is_gone);
            continue;
        }
        let due = store.uploads.next_due(Instant::now());
        drop(store);
        match due {
            Some((subject, last)) if prober.is_gone(&subject, last, RESPONSE_TIMEOUT).await => {
                shared.lock().await.discard(&subject, last).await;
            }
            Some(_) => {}
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

impl CleanupState {
    /// Reports a failure, and leaves the rest to the next sweep.
    pub fn check<T>(&mut self, outcome: Result<T, SinkError>) -> Option<T> {
        let failed = |error: &SinkError| {
            let message =
                format!("failed to purge the chunks of replaced and deleted objects (replication continues): {error}");
            self.status.set_cleanup_failure(Some(Diagnostic::new(error.into(), message)));
            self.is_swept = false;
        };
        outcome.inspect_err(failed).ok()
    }

    fn is_authors(&self, message: &ScannedMessage) -> bool {
        is_from(message, &self.prober.author.to_string())
    }

    fn push(&self, all: &mut Vec<StoredMetadata>, message: &ScannedMessage) -> ControlFlow<()> {
        if let Ok(subject) = std::str::from_utf8(&message.subject) {
            let metadata = Metadata::read(&message.subject, &message.payload);
            let subject = subject.to_owned();
            let is_authors = self.is_authors(message);
            all.push(StoredMetadata { subject, seq: message.seq, is_authors, metadata });
        }
        if all.len() < MAX_METADATA { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    /// Purges everything obsolete, and finds the author's chunks that no metadata names.
    async fn sweep(&mut self) -> Result<(), SinkError> {
        // Before the metadata, so that an upload that completes in between does not seem to lack it.
        let chunks = self.purger.subjects("$O.*.C.*", MAX_METADATA).await?;
        let mut stored = Vec::new();
        self.purger.scan("$O.*.M.>", |message| self.push(&mut stored, &message)).await?;
        self.uploads = Uploads::default();
        if stored.len() >= MAX_METADATA {
            // Unread metadata may name any chunk.
            let message = format!(
                "the object store has over {MAX_METADATA} objects; orphaned chunks from earlier runs are not purged"
            );
            self.status.report_error(&Diagnostic::new(ErrorCode::StreamFailed, message));
            return Ok(());
        }
        let obsolete = obsolete(&stored);
        for subject in &chunks {
            if obsolete.chunks.contains(subject.as_str()) {
                self.purger.purge(subject, None).await?;
            }
        }
        for (subject, through) in obsolete.metadata {
            self.purger.purge(subject, Some(LocalSeq(through))).await?;
        }
        let named: HashSet<&String> = stored.iter().filter_map(|one| one.metadata.chunks.as_ref()).collect();
        let unnamed: Vec<_> = chunks.iter().filter(|subject| !named.contains(subject)).take(MAX_UPLOADS).collect();
        for subject in unnamed {
            let Some(last) = self.purger.last(subject).await?.filter(|last| self.is_authors(last)) else { continue };
            if let Some((incarnation, position)) = source_header(&last)
                && incarnation == self.incarnation.as_bytes()
            {
                self.uploads.add(subject, MessageRef { position, operation: None }, Instant::now());
            }
        }
        Ok(())
    }

    /// Purges an upload that is gone at the author, unless it has continued since the probe.
    async fn discard(&mut self, subject: &str, last: MessageRef) {
        if self.is_swept && self.uploads.ends_with(subject, last) {
            self.uploads.remove(subject);
            let outcome = self.purger.purge(subject, None).await;
            self.check(outcome);
        }
    }

    /// Tracks the uploads of an operation that is about to be written; `gap` is the last source message that it lacks.
    /// Returns the indexes of metadata whose chunks were not just uploaded: it may rename or delete an object.
    pub fn track(&mut self, operation: OpSeq, records: &[Outgoing], gap: Option<SourceSeq>) -> BTreeSet<usize> {
        let mut reusing = BTreeSet::new();
        let now = Instant::now();
        for record in records {
            let Ok(subject) = std::str::from_utf8(&record.parts.subject) else { continue };
            if is_chunk(subject.as_bytes()) && self.purger.covers(subject) {
                self.uploads.add(subject, MessageRef { position: record.position, operation: Some(operation) }, now);
            } else if is_metadata(subject.as_bytes()) {
                let metadata = Metadata::read(subject.as_bytes(), &record.parts.payload);
                let is_uploaded = metadata.chunks.is_some_and(|chunks| self.uploads.remove(&chunks));
                if metadata.is_deleted || metadata.has_content && !is_uploaded {
                    reusing.insert(record.index);
                }
            }
        }
        if let Some(missing) = gap {
            self.uploads.record_gap(missing, now);
        }
        reusing
    }

    /// Probes the uploads whose metadata may be lost, because they may occupy the space that this operation needs.
    pub async fn free_space(&mut self, operation: OpSeq) {
        let deadline = Instant::now() + PROBE_BUDGET;
        while let Some(left) = deadline.checked_duration_since(Instant::now())
            && let Some((subject, last)) = self.uploads.next_suspect(operation, Instant::now())
        {
            if self.prober.is_gone(&subject, last, left).await {
                self.discard(&subject, last).await;
            }
        }
    }

    /// Purges what a metadata record has made obsolete, after it was stored or lost against a newer one. `is_reusing`
    /// means that its chunks were not just uploaded. `later` is the rest of its operation.
    pub async fn purge_obsolete(&mut self, operation: OpSeq, record: &Outgoing, is_reusing: bool, later: &[Outgoing]) {
        if self.is_swept
            && let Ok(subject) = std::str::from_utf8(&record.parts.subject)
        {
            let metadata = Metadata::read(subject.as_bytes(), &record.parts.payload);
            let outcome = self.try_purge_obsolete(subject, &metadata, is_reusing, later).await;
            if self.check(outcome) == Some(true) {
                let metadata = MessageRef { position: record.position, operation: Some(operation) };
                self.chunkless.add(subject, metadata, Instant::now());
            } else {
                self.chunkless.remove(subject);
            }
        }
    }

    /// Returns whether the object lacks its chunks.
    async fn try_purge_obsolete(
        &self,
        subject: &str,
        metadata: &Metadata,
        is_reusing: bool,
        later: &[Outgoing],
    ) -> Result<bool, SinkError> {
        let mut lacks_chunks = false;
        let mut stored = Vec::new();
        // Reads all the metadata stored under this name, from stream sequence 1 on.
        self.purger.walk(subject, 1, |message| self.push(&mut stored, &message)).await?;
        let Some(newest) = stored.last().cloned() else { return Ok(false) };
        let uses = stored.iter().filter(|one| one.metadata.chunks == metadata.chunks).count();
        let chunks = metadata.chunks.as_deref().filter(|chunks| self.purger.covers(chunks));
        // This record is its name's newest, and the only one there that refers to these older chunks. So it may be a
        // rename, which makes the metadata under the former name obsolete.
        if let Some(chunks) = chunks.filter(|_| is_reusing && uses == 1 && newest.metadata == *metadata) {
            match self.purger.last(chunks).await? {
                Some(last) => stored.extend(self.former_name(subject, chunks, last.seq).await?),
                None => lacks_chunks = metadata.has_content,
            }
            stored.sort_by_key(|one| one.seq);
        }
        let mut obsolete = obsolete(&stored);
        // No stored metadata has the record's new chunks: it lost against a newer object of the same name.
        obsolete.chunks.extend(chunks.filter(|_| uses == 0 && !is_reusing));
        if !obsolete.chunks.is_empty() {
            for record in later.iter().filter(|record| is_metadata(&record.parts.subject)) {
                if let Some(kept) = Metadata::read(&record.parts.subject, &record.parts.payload).keeps() {
                    obsolete.chunks.remove(kept.as_str());
                }
            }
        }
        for chunks in obsolete.chunks {
            self.purger.purge(chunks, None).await?;
            failpoint::hit("chunks-purged");
        }
        for (subject, through) in obsolete.metadata {
            self.purger.purge(subject, Some(LocalSeq(through))).await?;
        }
        Ok(lacks_chunks)
    }

    /// Metadata under another name for the same chunks. It is usually the first after them.
    async fn former_name(
        &self,
        subject: &str,
        chunks: &str,
        last_chunk: u64,
    ) -> Result<Option<StoredMetadata>, SinkError> {
        let mut stored = Vec::new();
        let mut found = None;
        let visit = |message: ScannedMessage| {
            let _ = self.push(&mut stored, &message);
            found = stored.pop().filter(|one| one.subject != subject && one.metadata.chunks.as_deref() == Some(chunks));
            if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        self.purger.walk("$O.*.M.>", last_chunk, visit).await?;
        Ok(found)
    }
}
