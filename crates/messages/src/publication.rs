//! A stream publication's settings, and the state that its worker shares with subscribers' sessions, commands and the
//! status.
//!
//! The worker signs the messages into the live log. If that cannot continue, as after a restore, it is closed and a new
//! one starts. The forwarding grant tells replicas who may read the logs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use lineage::Lineage;
use live_log::LiveLog;
use parking_lot::Mutex;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::tail::Tail;
use rhio_core::peers::access::AllowedPeers;
use rhio_core::peers::grant::SignedGrant;
use rhio_core::settings::router::{ConsumerPatterns, SharedConsumers};
use rhio_core::signed::Signatures;
use rhio_core::sources::redirect::DEFAULT_MAX_DIRECT;
use rhio_core::subject::Filter;
use rhio_core::wire::LogState;
use rhio_nats::source::SourceStream;
use rhio_replication::forwarding::redirect::Redirector;
use rhio_replication::notices::store::ForeignAuthors;
use rhio_replication::runtime::supervisor::Supervised;
use rhio_replication::server::access_list::AccessList;
use rhio_replication::status::EntryStatus;
use rhio_replication::status::diagnostic::Diagnostic;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::error_span;

use super::stream_subjects::StreamSubjects;

pub(crate) mod lineage;
pub mod live_log;

#[derive(Clone, Debug, Default)]
pub struct Logs {
    /// The closed logs, oldest first.
    pub closed: Vec<LogState>,
    /// The log that is being written; `None` while the publisher is recovering or has failed.
    pub live: Option<Arc<LiveLog>>,
    /// The source stream's identity when these logs were recovered.
    pub lineage: Arc<Lineage>,
}

/// The state of a log that ends at `tail` and is not closed. Its backlog is unknown, and its source is not a queue.
pub fn open_log_state(log: &LogDescriptor, tail: Tail) -> LogState {
    let Tail { head, through, total } = tail;
    let descriptor = log.clone();
    LogState { descriptor, closed: false, head, through, total, pending: None, consumed: false, settled: None }
}

#[derive(Debug)]
pub struct Publication {
    pub filter: Filter,
    pub stream: String,
    pub stream_subjects: StreamSubjects,
    logs: watch::Sender<Logs>,
    grant: Mutex<Option<Arc<SignedGrant>>>,
    signatures: Mutex<Signatures>,
    consumers: Mutex<SharedConsumers>,
    /// The access rule, and the connected subscribers.
    pub access_list: AccessList,
    /// The maximum number of subscribers that this node serves itself, if replicas can serve the rest.
    max_direct: AtomicU32,
    /// The stream is another node's copy, and only a wildcard selects it.
    is_standby_copy: AtomicBool,
    /// None of the messages written at this site is published, because they wait for a promotion.
    withholds_writes: AtomicBool,
    /// Sends further subscribers to nodes that forward the logs.
    pub redirects: Redirector,
    /// The authors of the replicated messages in the source stream. Those messages are not published again.
    pub foreign_authors: ForeignAuthors,
    pub status: EntryStatus,
    pub stop: CancellationToken,
}

impl Publication {
    pub fn new(filter: Filter, stream: String, readers: AllowedPeers, stop: CancellationToken) -> Self {
        let id = format!("publication:subject:{filter}:{stream}");
        let span = error_span!(parent: None, "publication", publication = %id, %stream, subject = %filter);
        let status = EntryStatus::new(id, format!("publication of '{filter}' from stream '{stream}'"), span);
        Self {
            filter,
            stream,
            stream_subjects: StreamSubjects::default(),
            logs: watch::Sender::default(),
            grant: Mutex::default(),
            signatures: Mutex::default(),
            consumers: Mutex::default(),
            access_list: AccessList::new(readers),
            max_direct: AtomicU32::new(DEFAULT_MAX_DIRECT),
            is_standby_copy: AtomicBool::new(false),
            withholds_writes: AtomicBool::new(false),
            redirects: Redirector::default(),
            foreign_authors: ForeignAuthors::default(),
            status,
            stop,
        }
    }

    pub fn set_readers(&self, readers: AllowedPeers) {
        if self.access_list.allowed() == readers {
            return;
        }
        self.access_list.set_allowed(readers);
        // Wake the sessions, so that they check access again.
        self.logs.send_modify(|_| ());
    }

    /// Records the source stream's subjects. A change wakes the watches, which may have to offer it now.
    pub fn update_subjects(&self, subjects: &[String]) {
        if !self.stream_subjects.equals(subjects) {
            self.stream_subjects.set(subjects);
            self.logs.send_modify(|_| ());
        }
    }

    /// Whether more than one node may read it.
    pub fn is_shared(&self) -> bool {
        !matches!(self.access_list.allowed(), AllowedPeers::Listed(keys) if keys.len() <= 1)
    }

    pub fn set_max_direct(&self, max: u32) {
        self.max_direct.store(max, Ordering::Relaxed);
    }

    pub fn max_direct(&self) -> u32 {
        self.max_direct.load(Ordering::Relaxed)
    }

    pub fn set_standby_copy(&self, is_standby_copy: bool) {
        self.is_standby_copy.store(is_standby_copy, Ordering::Relaxed);
    }

    pub fn is_standby_copy(&self) -> bool {
        self.is_standby_copy.load(Ordering::Relaxed)
    }

    pub fn set_withholds_writes(&self, withholds_writes: bool) {
        self.withholds_writes.store(withholds_writes, Ordering::Relaxed);
    }

    pub fn withholds_writes(&self) -> bool {
        self.withholds_writes.load(Ordering::Relaxed)
    }

    pub fn set_signatures(&self, signatures: Signatures) {
        *self.signatures.lock() = signatures;
    }

    /// The policy for signatures that applications put on their messages.
    pub fn signatures(&self) -> Signatures {
        *self.signatures.lock()
    }

    /// The durable consumers of which some subscriber may keep standby copies. A response to a peer needs
    /// [`Self::consumers_for`] instead.
    pub fn consumers(&self) -> ConsumerPatterns {
        self.consumers.lock().patterns(|_| true)
    }

    /// The durable consumers that this reader may learn of.
    pub fn consumers_for(&self, peer: &PublicKey) -> ConsumerPatterns {
        self.consumers.lock().patterns(|readers| readers.admit(peer))
    }

    pub fn set_consumers(&self, consumers: SharedConsumers) {
        *self.consumers.lock() = consumers;
    }

    /// Why the `consumers` setting conflicts with this source; `None` if it does not, or is empty.
    pub fn consumers_conflict(&self, source: &SourceStream) -> Option<Diagnostic> {
        if !source.is_queue() || self.consumers.lock().is_empty() {
            return None;
        }
        Diagnostic::consumers_on_queue(&source.info())
    }

    pub fn logs(&self) -> watch::Receiver<Logs> {
        self.logs.subscribe()
    }

    pub fn set_logs(&self, logs: Logs) {
        self.logs.send_replace(logs);
    }

    /// The current forwarding grant; `None` until one is issued.
    pub fn grant(&self) -> Option<Arc<SignedGrant>> {
        self.grant.lock().clone()
    }

    pub fn set_grant(&self, grant: Arc<SignedGrant>) {
        *self.grant.lock() = Some(grant);
        // Wake the tasks that stream the log list to subscribers, so that they send the grant at once.
        self.logs.send_modify(|_| ());
    }

    /// Withdraws the live log until the publisher has recovered.
    pub fn suspend(&self) {
        self.logs.send_modify(|logs| logs.live = None);
    }

    /// Whether this is its live log or one of its closed logs.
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
