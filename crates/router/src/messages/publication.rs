//! A publication of messages: what it is about, and what its tasks share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use rhio_core::id::LogId;
use rhio_core::messages::signed::Signatures;
use rhio_core::peers::access::Readers;
use rhio_core::peers::grant::SignedGrant;
use rhio_core::settings::router::ConsumerPatterns;
use rhio_core::sources::fan_out::DEFAULT_MAX_DIRECT;
use rhio_core::subject::Filter;
use rhio_core::wire::LogState;
use rhio_nats::source::SourceStream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::error_span;

use crate::replication::notices::foreign::ForeignAuthors;
use crate::replication::readership::Readership;
use crate::replication::redirect::Redirector;
use crate::runtime::supervisor::Supervised;
use crate::status::EntryStatus;
use crate::status::diagnostic::Diagnostic;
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
    charter: Mutex<Option<Arc<SignedGrant>>>,
    signatures: Mutex<Signatures>,
    consumers: Mutex<ConsumerPatterns>,
    /// Who may read it, and who does now.
    pub readership: Readership,
    /// Most readers that this node serves itself, when others can serve the rest.
    max_direct: AtomicU32,
    pub redirects: Redirector,
    pub foreign_authors: ForeignAuthors,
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
            consumers: Mutex::default(),
            readership: Readership::new(readers),
            max_direct: AtomicU32::new(DEFAULT_MAX_DIRECT),
            redirects: Redirector::default(),
            foreign_authors: ForeignAuthors::default(),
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

    /// Whether more than one node may read it.
    pub fn is_shared(&self) -> bool {
        !matches!(self.readership.rule(), Readers::Listed(keys) if keys.len() <= 1)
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
        *self.signatures.lock() = signatures;
    }

    /// What is asked of apps' signatures.
    pub fn signatures(&self) -> Signatures {
        *self.signatures.lock()
    }

    /// The durable consumers that subscribers may follow.
    pub fn consumers(&self) -> ConsumerPatterns {
        self.consumers.lock().clone()
    }

    pub fn set_consumers(&self, consumers: ConsumerPatterns) {
        *self.consumers.lock() = consumers;
    }

    /// Why its `consumers` do not suit this source; `None` if they do, or it has none.
    pub fn consumers_conflict(&self, source: &SourceStream) -> Option<Diagnostic> {
        if !source.is_queue() || self.consumers.lock().is_empty() {
            return None;
        }
        Diagnostic::consumers_on_queue(&source.info())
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
    pub fn charter(&self) -> Option<Arc<SignedGrant>> {
        self.charter.lock().clone()
    }

    /// Says it anew.
    pub fn set_charter(&self, charter: Arc<SignedGrant>) {
        *self.charter.lock() = Some(charter);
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
