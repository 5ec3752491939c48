//! A publication of messages: what it is about, and what its tasks share.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use rhio_core::charter::SignedCharter;
use rhio_core::fan_out::DEFAULT_MAX_DIRECT;
use rhio_core::id::{LogId, SourceSeq};
use rhio_core::policy::Readers;
use rhio_core::record::Position;
use rhio_core::seal::SeenCheckpoint;
use rhio_core::signed::Signatures;
use rhio_core::subject::Filter;
use rhio_core::wire::LogState;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::error_span;

use crate::replication::readership::Readership;
use crate::replication::redirect::Redirector;
use crate::runtime::supervisor::Supervised;
use crate::status::EntryStatus;
use lineage::Lineage;
use live_log::LiveLog;

pub mod lineage;
pub mod live_log;

/// The logs of one publication.
#[derive(Clone, Debug, Default)]
pub struct Logs {
    /// Logs that nothing is added to any more, oldest first.
    pub closed: Vec<LogState>,
    /// The one that is being written; `None` while it can't be.
    pub live: Option<Arc<LiveLog>>,
    /// How the stream was identified when these logs were found.
    pub lineage: Arc<Lineage>,
}

/// One publication.
#[derive(Debug)]
pub struct Publication {
    /// The subjects.
    pub filter: Filter,
    /// The stream that they are read from.
    pub stream: String,
    logs: watch::Sender<Logs>,
    charter: Mutex<Option<Arc<SignedCharter>>>,
    signatures: Mutex<Signatures>,
    /// The last message that was taken. Those behind the end of the log are taken again after a break.
    taken: Mutex<Position>,
    /// What was lost before this message is counted.
    missed: Mutex<SourceSeq>,
    /// How far the stream was looked at while this log was written.
    seen: Mutex<Option<(LogId, SeenCheckpoint)>>,
    /// Who may read it, and who does now.
    pub readership: Readership,
    /// Most readers that this node serves itself, when others can serve the rest.
    max_direct: AtomicU32,
    pub redirects: Redirector,
    /// What an operator sees of it.
    pub status: EntryStatus,
    /// Ends its task.
    pub stop: CancellationToken,
}

impl Publication {
    /// A publication without a log yet.
    pub fn new(filter: Filter, stream: String, readers: Readers, stop: CancellationToken) -> Self {
        let id = format!("publication:subject:{filter}:{stream}");
        let span = error_span!(parent: None, "publication", publication = %id, %stream, subject = %filter);
        let status = EntryStatus::new(id, format!("publication of '{filter}' from stream '{stream}'"), span);
        Self {
            filter,
            stream,
            logs: watch::Sender::default(),
            charter: Mutex::default(),
            signatures: Mutex::default(),
            taken: Mutex::default(),
            missed: Mutex::default(),
            seen: Mutex::default(),
            readership: Readership::new(readers),
            max_direct: AtomicU32::new(DEFAULT_MAX_DIRECT),
            redirects: Redirector::default(),
            status,
            stop,
        }
    }

    /// Changes who may read it.
    pub fn set_readers(&self, readers: Readers) {
        self.readership.allow(readers);
        // Sessions look again.
        self.logs.send_modify(|_| ());
    }

    /// Changes how many readers this node serves itself.
    pub fn set_max_direct(&self, max: u32) {
        self.max_direct.store(max, Ordering::Relaxed);
    }

    /// How many readers this node serves itself.
    pub fn max_direct(&self) -> u32 {
        self.max_direct.load(Ordering::Relaxed)
    }

    /// What is asked of apps' signatures from now on.
    pub fn demand(&self, signatures: Signatures) {
        *self.signatures.lock().unwrap_or_else(PoisonError::into_inner) = signatures;
    }

    /// What is asked of apps' signatures.
    pub fn signatures(&self) -> Signatures {
        *self.signatures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that a message is taken. Returns whether it is for the first time, so that what it tells of losses counts.
    pub fn takes(&self, position: Position) -> bool {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        // After a power cut the stream gives smaller numbers again.
        let is_new = (position.time, position.seq) > (taken.time, taken.seq);
        if is_new {
            if position.seq <= taken.seq {
                *self.missed.lock().unwrap_or_else(PoisonError::into_inner) = SourceSeq::default();
            }
            *taken = position;
        }
        is_new
    }

    /// Notes that the stream lost so many messages before this one. Returns how many of them were not noted yet.
    pub fn misses(&self, before: SourceSeq, gone: u64) -> u64 {
        let mut missed = self.missed.lock().unwrap_or_else(PoisonError::into_inner);
        let new = before.0.saturating_sub(missed.0).min(gone);
        *missed = before.max(*missed);
        new
    }

    /// The same of messages that may be lost, nobody knows which: the stream was looked at from one number to before another.
    pub fn may_miss(&self, (from, before): (SourceSeq, SourceSeq), count: u64) -> u64 {
        let mut missed = self.missed.lock().unwrap_or_else(PoisonError::into_inner);
        // Another log that begins earlier than the last one ended finds again what that one told of.
        let new = if *missed <= from { count } else { before.0.saturating_sub(missed.0).min(count) };
        *missed = before.max(*missed);
        new
    }

    /// How far the stream was looked at while this log was written; `None` when this process has not written it.
    pub fn seen(&self, log: LogId) -> Option<SeenCheckpoint> {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.filter(|(of, _)| *of == log).map(|(_, seen)| seen)
    }

    /// Keeps that.
    pub fn note_seen(&self, log: LogId, seen: SeenCheckpoint) {
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner) = Some((log, seen));
    }

    /// Its logs, now and whenever they change.
    pub fn logs(&self) -> watch::Receiver<Logs> {
        self.logs.subscribe()
    }

    /// Replaces its logs.
    pub fn set_logs(&self, logs: Logs) {
        self.logs.send_replace(logs);
    }

    /// What others are told that they may do with it; `None` until that was said.
    pub fn charter(&self) -> Option<Arc<SignedCharter>> {
        self.charter.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Says it anew.
    pub fn set_charter(&self, charter: Arc<SignedCharter>) {
        *self.charter.lock().unwrap_or_else(PoisonError::into_inner) = Some(charter);
        // Whoever watches hears it at once.
        self.logs.send_modify(|_| ());
    }

    /// The log is not being written for now.
    pub fn suspend(&self) {
        self.logs.send_modify(|logs| logs.live = None);
    }

    /// Whether one of its logs has this name.
    pub fn has(&self, log: LogId) -> bool {
        let logs = self.logs.borrow();
        logs.live.as_ref().is_some_and(|live| live.log == log) || logs.closed.iter().any(|c| c.descriptor.id() == log)
    }
}

impl Supervised for Publication {
    fn status(&self) -> &EntryStatus {
        &self.status
    }

    fn stop(&self) -> &CancellationToken {
        &self.stop
    }
}
