//! Tracks the chunks in a destination object store that no metadata names yet, so that abandoned ones can be purged.
//!
//! They belong to an upload in progress, or to one whose metadata never comes: it was aborted, or the object was
//! overwritten before its metadata was read. Only the author can distinguish them, so a *probe* requests the last chunk
//! from it again.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::backoff::Backoff;
use rhio_core::id::{LogId, OpSeq, PublicKey, SourceSeq};
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_core::subject::map::SubjectMap;
use rhio_core::wire::{Frame, Pull, Slot, Want, Watermark};
use rhio_nats::state::{LogSubject, StateStore};
use rhio_net::links::Links;
use rhio_net::stream;
use tokio::time::Instant;

/// Delay before the first probe of an upload that has stopped without a gap in the log.
const IDLE: Duration = Duration::from_secs(30);
/// The backoff between probes of one upload.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(3600));
/// The maximum number of tracked uploads. The next session finds the others when it scans the store.
pub const MAX_UPLOADS: usize = 10_000;

/// A message in the author's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageRef {
    pub position: Position,
    /// The operation that lists it; `None` for a message from an earlier session.
    pub operation: Option<OpSeq>,
}

#[derive(Debug)]
struct Upload {
    /// Its last chunk.
    last: MessageRef,
    /// The log has a gap after it, where its metadata may have been.
    is_suspect: bool,
    probes: u32,
    due: Instant,
}

/// Uploads by chunk subject.
#[derive(Debug, Default)]
pub struct Uploads(HashMap<String, Upload>);

impl Uploads {
    pub fn add(&mut self, subject: &str, last: MessageRef, now: Instant) {
        if self.0.len() < MAX_UPLOADS || self.0.contains_key(subject) {
            let is_suspect = last.operation.is_none();
            let due = now + if is_suspect { BACKOFF.min } else { IDLE };
            self.0.insert(subject.to_owned(), Upload { last, is_suspect, probes: 0, due });
        }
    }

    /// Returns whether it was tracked.
    pub fn remove(&mut self, subject: &str) -> bool {
        self.0.remove(subject).is_some()
    }

    /// Whether the upload has had neither another chunk nor its metadata since.
    pub fn ends_with(&self, subject: &str, last: MessageRef) -> bool {
        self.0.get(subject).is_some_and(|upload| upload.last == last)
    }

    /// Marks the uploads before a missing source message as suspect.
    pub fn record_gap(&mut self, missing: SourceSeq, now: Instant) {
        for upload in self.0.values_mut().filter(|upload| !upload.is_suspect && upload.last.position.seq < missing) {
            (upload.is_suspect, upload.due) = (true, now + BACKOFF.min);
        }
    }

    pub fn next_due(&mut self, now: Instant) -> Option<(String, MessageRef)> {
        self.next(now, |upload| upload.due <= now)
    }

    /// A suspect from before this operation that was never probed.
    pub fn next_suspect(&mut self, before: OpSeq, now: Instant) -> Option<(String, MessageRef)> {
        self.next(now, |upload| upload.is_suspect && upload.probes == 0 && upload.last.operation < Some(before))
    }

    fn next(&mut self, now: Instant, is_wanted: impl Fn(&Upload) -> bool) -> Option<(String, MessageRef)> {
        let (subject, upload) = self.0.iter_mut().find(|(_, upload)| is_wanted(upload))?;
        upload.due = now + BACKOFF.delay(upload.probes);
        upload.probes = upload.probes.saturating_add(1);
        Some((subject.clone(), upload.last))
    }
}

/// Checks whether the author's stream still has a message. A forwarding node's response would prove nothing.
pub struct Prober {
    pub links: Links,
    pub state: Arc<StateStore>,
    pub author: PublicKey,
    pub log: LogId,
    /// The state stream subject of this node's checkpoints of the log.
    pub commits: LogSubject,
    pub subjects: SubjectMap,
}

impl Prober {
    /// Whether the author reports, within the timeout, that the message is gone.
    pub async fn is_gone(&self, subject: &str, message: MessageRef, timeout: Duration) -> bool {
        tokio::time::timeout(timeout, self.probe(subject, message)).await == Ok(Some(true))
    }

    async fn probe(&self, subject: &str, message: MessageRef) -> Option<bool> {
        let MessageRef { position, operation } = message;
        let connection = self.links.get(&self.author)?;
        let next = match operation {
            Some(operation) => operation,
            None => self.operation_of(position).await?,
        };
        let filter = Filter::parse(std::str::from_utf8(&self.subjects.to_source(subject.as_bytes())?).ok()?).ok()?;
        // `watermarks` keeps the earlier chunks from being sent too. `previous: None` skips the check for a diverged log.
        let through = position.just_before();
        let want = Want::Messages { watermarks: vec![Watermark { filter: filter.clone(), through }], filter };
        let (mut writer, mut reader) = stream::open(&connection).await.ok()?;
        writer.send(&Frame::Pull(Pull { log: self.log, next, previous: None, want })).await.ok()?;
        match reader.next().await.ok()?? {
            Frame::Pruned { first } => Some(first > next),
            Frame::Batch(batch) => {
                let operation = Operation::verify(batch.operation).ok()?;
                let index = operation.records().iter().position(|entry| entry.position == position)?;
                Some(!matches!(batch.slots.get(index)?, Slot::Present(..)))
            }
            _ => None,
        }
    }

    /// The committed operation that covers a position.
    async fn operation_of(&self, position: Position) -> Option<OpSeq> {
        let reaches = |operation: &Operation| operation.through().seq >= position.seq;
        let commit = self.state.find_by(&self.commits, reaches).await.ok()??;
        let operation = commit.operations(&self.state).ok()?.into_iter().find(reaches)?;
        operation.records().iter().any(|entry| entry.position == position).then(|| operation.seq())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_is_probed_after_a_gap_or_a_pause_and_then_with_backoff() {
        let (mut uploads, start) = (Uploads::default(), Instant::now());
        let last = MessageRef { position: Position { seq: SourceSeq(5), time: 1 }, operation: Some(OpSeq(1)) };
        uploads.add("c", last, start);
        uploads.record_gap(SourceSeq(4), start);
        assert_eq!(uploads.next_suspect(OpSeq(2), start), None, "the gap is before its last chunk");
        let probed = |second: &u64| uploads.next_due(start + Duration::from_secs(*second)).is_some();
        assert_eq!((0..40).filter(probed).collect::<Vec<_>>(), [30, 31, 33, 37]);

        uploads.add("c", last, start);
        uploads.record_gap(SourceSeq(6), start);
        assert_eq!(uploads.next_suspect(OpSeq(1), start), None, "its operation is not written yet");
        assert_eq!(uploads.next_suspect(OpSeq(2), start), Some(("c".to_owned(), last)));
        assert_eq!(uploads.next_suspect(OpSeq(2), start), None);
    }
}
