//! Stores what a subscription has found by comparing its author's logs with the destination stream. Its first write
//! hides the evidence, so the findings have to outlive the process. See `docs/design/stream-identity.md`.

use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_messages_proto::identity::source::precedes;
use rhio_messages_proto::subscriber::dedup::CopiesEnd;
use rhio_messages_proto::subscriber::dedup::io::Skipped;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::status::diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};

use super::presumed::{self, Remedy};
use super::records::StoredPosition;

/// As many as one subscription can be offered logs.
const MAX_PUBLICATIONS: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Publication {
    incarnation: String,
    filter: String,
    /// Until the checkpoint reaches this source timestamp, copies of later records may precede it in the destination.
    uncompared_until: Option<u64>,
    #[serde(rename = "twins_end")]
    copies_end: Option<CopiesEnd>,
    /// How many messages are presumed delivered, at most.
    presumed: u64,
    /// The last of them. It outlasts a resync, so that they are not counted again.
    presumed_through: StoredPosition,
}

impl Publication {
    fn has(&self, log: &LogDescriptor) -> bool {
        log.filter().is_some_and(|filter| filter.as_str() == self.filter) && self.incarnation == log.incarnation()
    }

    fn overlaps(&self, log: &LogDescriptor) -> bool {
        let filters = Filter::parse(&self.filter).ok().zip(log.filter());
        filters.is_some_and(|(own, other)| own.overlaps(other)) && self.incarnation == log.incarnation()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// Oldest first.
    publications: Vec<Publication>,
    remedy: Remedy,
    /// When messages were last presumed delivered, in nanoseconds since the Unix epoch.
    presumed_at: u64,
}

impl Record {
    fn change(&mut self, log: &LogDescriptor, change: impl FnOnce(&mut Publication)) {
        if let Some(known) = self.publications.iter_mut().find(|known| known.has(log)) {
            return change(known);
        }
        let filter = log.filter().map_or("", Filter::as_str).to_owned();
        let mut new = Publication { incarnation: log.incarnation(), filter, ..Publication::default() };
        if self.publications.len() >= MAX_PUBLICATIONS {
            // The notice keeps its total.
            new.presumed = self.publications.remove(0).presumed;
        }
        change(&mut new);
        self.publications.push(new);
    }
}

#[derive(Debug, Default)]
pub struct History {
    /// `None` until it is loaded. The lock serialises the updates of a subscription's sessions.
    subject: tokio::sync::Mutex<Option<StateSubject>>,
    record: Mutex<Record>,
}

impl History {
    /// Reads the record, also from a former key of this node.
    pub async fn load(&self, state: &StateStore, subject: StateSubject) -> Result<(), StateError> {
        let mut current = self.subject.lock().await;
        let stored = Box::pin(state.inherited_record(&subject)).await?;
        *self.record.lock() = stored.unwrap_or_default();
        *current = Some(subject);
        Ok(())
    }

    /// Copies the record of a filter that the subscription had before, unless it has a record.
    pub async fn inherit(&self, state: &StateStore, earlier: StateSubject) -> Result<(), StateError> {
        if !self.record.lock().publications.is_empty() {
            return Ok(());
        }
        let (_, Some(stored)) = Box::pin(state.record::<Record>(&earlier)).await? else { return Ok(()) };
        let copy = |record: &mut Record| {
            if record.publications.is_empty() {
                *record = stored;
            }
        };
        self.update(state, copy).await
    }

    /// A change takes effect only once it is stored.
    async fn update<T>(&self, state: &StateStore, change: impl FnOnce(&mut Record) -> T) -> Result<T, StateError> {
        let subject = self.subject.lock().await;
        let mut record = self.record.lock().clone();
        let outcome = change(&mut record);
        let is_changed = record != *self.record.lock();
        if let Some(subject) = subject.as_ref().filter(|_| is_changed) {
            Box::pin(state.put_record(subject, &record)).await?;
        }
        *self.record.lock() = record;
        Ok(outcome)
    }

    /// The source timestamp up to which a log has to be compared with the whole destination.
    pub fn uncompared_until(&self, log: &LogDescriptor) -> Option<u64> {
        self.record.lock().publications.iter().filter(|it| it.overlaps(log)).filter_map(|it| it.uncompared_until).max()
    }

    /// This must precede the session's first write.
    pub async fn set_uncompared_until(
        &self,
        state: &StateStore,
        log: &LogDescriptor,
        until: Option<u64>,
    ) -> Result<(), StateError> {
        self.update(state, |record| record.change(log, |it| it.uncompared_until = until)).await
    }

    pub fn copies_end(&self, log: &LogDescriptor) -> Option<CopiesEnd> {
        self.record.lock().publications.iter().filter(|it| it.overlaps(log)).find_map(|it| it.copies_end)
    }

    /// Replaces those of overlapping publications too. This must precede the session's first commit.
    pub async fn set_copies_end(
        &self,
        state: &StateStore,
        log: &LogDescriptor,
        end: Option<CopiesEnd>,
    ) -> Result<(), StateError> {
        let replace = |record: &mut Record| {
            record.publications.iter_mut().filter(|it| it.overlaps(log)).for_each(|it| it.copies_end = None);
            record.change(log, |it| it.copies_end = end);
        };
        self.update(state, replace).await
    }

    /// The position up to which a log's presumed messages are counted already.
    pub fn presumed_through(&self, log: &LogDescriptor) -> Position {
        let record = self.record.lock();
        record.publications.iter().find(|it| it.has(log)).map(|it| it.presumed_through.into()).unwrap_or_default()
    }

    /// Adds messages to the notice. This must precede the commit that skips them.
    pub async fn presume(
        &self,
        state: &StateStore,
        log: &LogDescriptor,
        skipped: Skipped,
        remedy: Remedy,
    ) -> Result<(), StateError> {
        let add = |record: &mut Record| {
            record.remedy = remedy;
            record.presumed_at = now_nanos();
            record.change(log, |publication| {
                publication.presumed = publication.presumed.saturating_add(skipped.at_most);
                publication.presumed_through = skipped.through.into();
            });
        };
        self.update(state, add).await
    }

    /// A resync has compared a log up to `through`.
    pub async fn on_resync(
        &self,
        state: &StateStore,
        log: &LogDescriptor,
        through: Position,
    ) -> Result<(), StateError> {
        self.clear(state, |it| it.has(log) && precedes(it.presumed_through.into(), through)).await.map(drop)
    }

    /// Removes the messages that no resync can fetch from the notice, and returns their number.
    pub async fn dismiss(&self, state: &StateStore, fetchable: &[&LogDescriptor]) -> Result<u64, StateError> {
        self.clear(state, |it| !fetchable.iter().any(|log| it.has(log))).await
    }

    async fn clear(&self, state: &StateStore, is_cleared: impl Fn(&Publication) -> bool) -> Result<u64, StateError> {
        let clear = move |record: &mut Record| {
            let cleared = record.publications.iter_mut().filter(|it| is_cleared(it));
            cleared.map(|it| std::mem::take(&mut it.presumed)).fold(0, u64::saturating_add)
        };
        self.update(state, clear).await
    }

    /// `name` is the subscription's name in commands.
    pub fn notice(&self, name: &str) -> Option<(Diagnostic, SystemTime)> {
        let record = self.record.lock();
        let count = record.publications.iter().map(|it| it.presumed).fold(0, u64::saturating_add);
        let since = SystemTime::UNIX_EPOCH + Duration::from_nanos(record.presumed_at);
        (count > 0).then(|| (presumed::notice(name, count, record.remedy), since))
    }
}
