//! A stream subscription's settings, and the state that its worker shares with the status, commands and the forwarder.
//!
//! The author lists its messages in signed logs. The subscription keeps a replica of each, whose end is its checkpoint.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::jetstream::capabilities::WriteOptions;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::tail::Tail;
use rhio_core::peers::access::AllowedPeers;
use rhio_core::settings::overlap::SubscriptionScope;
use rhio_core::settings::router::{ConsumerPatterns, CreateStream, OnMissingMessage, Start, SubscribeSubject};
use rhio_core::settings::streams::StreamSetting;
use rhio_core::subject::Filter;
use rhio_core::subject::map::SubjectMap;
use rhio_core::wire::Watermark;
use rhio_replication::control::Control;
use rhio_replication::logs::replica::LogReplicas;
use rhio_replication::runtime::supervisor::Supervised;
use rhio_replication::selection::Selection;
use rhio_replication::server::access_list::AccessList;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use rhio_replication::status::{Count, EntryStatus, Lag, LogEnd};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::error_span;
use tracing::field::Empty;

use super::history::History;
use super::journal::Journal;
use super::prune_guard::PruneGuard;
use super::stream_subjects::StreamSubjects;

/// What a resync did with the missing messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct ResyncReport {
    /// Whether any log was compared with the destination.
    pub has_compared: bool,
    /// Messages that were presumed delivered, and whose log cannot be resynced. Their notice is cleared.
    pub dismissed: u64,
    pub restored: u64,
    /// Skipped, because they would follow a newer message of their subject.
    pub outdated: u64,
    /// Skipped, because they exceed the destination's limits.
    pub over_limit: u64,
}

/// The finding that the destination discards messages which a work-queue or interest source has already deleted.
#[derive(Clone, Debug)]
pub struct Discards {
    pub diagnostic: Diagnostic,
    pub since: SystemTime,
    pub degrades_health: bool,
}

#[derive(Debug)]
pub struct Subscription {
    /// The author's subjects.
    pub filter: Filter,
    /// The only stream of the author that it reads; `None` for all that publish its subjects.
    pub source_stream: Option<String>,
    /// Its subjects in the destination stream.
    pub local_filter: Filter,
    /// Maps between the two.
    pub subjects: SubjectMap,
    /// The part of `filter` that it writes itself. Overlapping subscriptions write the rest.
    pub scope: SubscriptionScope,
    pub stream: String,
    /// Those of `stream`.
    pub stream_subjects: StreamSubjects,
    pub author: PublicKey,
    pub start: Start,
    pub writes: WriteOptions,
    pub status: EntryStatus,
    pub control: Control,
    /// The last resync that ended: its id, and its outcome.
    pub resynced: watch::Sender<Option<(u64, Result<ResyncReport, Diagnostic>)>>,
    pub stop: CancellationToken,
    pub replicas: LogReplicas,
    /// The subscribers that it forwards to.
    pub access_list: AccessList,
    /// What its sessions report for receipts, the signed statements of what the destination stores.
    pub journal: Arc<Journal>,
    /// Holds back a mass delete of KV keys until an operator confirms it.
    pub prune_guard: Mutex<PruneGuard>,
    /// Its unfinished comparisons with the destination, and the messages that it has skipped without a checkpoint.
    pub history: History,
    shared: Mutex<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    missing: OnMissingMessage,
    create: Option<CreateStream>,
    consumers: ConsumerPatterns,
    provider: Option<PublicKey>,
    lags: HashMap<LogId, Lag>,
    discards: Option<Discards>,
    unmatched: Option<(Diagnostic, SystemTime)>,
    /// A session has found `allow_batched` on the destination.
    was_batched: bool,
    /// Why batching is not in use, and since when.
    unbatched: Option<(&'static str, SystemTime)>,
}

impl Subscription {
    pub fn new(entry: &SubscribeSubject, scope: SubscriptionScope, author: PublicKey, stop: CancellationToken) -> Self {
        let filter = entry.subject.clone();
        let stream = entry.stream.clone();
        let id = id(&filter, &stream, author);
        let span = error_span!(parent: None, "subscription", subscription = %id, %stream, subject = %filter, peer = %author, peer_name = Empty);
        let name = format!("subscription to '{filter}' from {} into stream '{stream}'", author.short());
        let status = EntryStatus::new(id, name, span);
        let subscription = Self {
            local_filter: entry.local_subject(),
            filter,
            source_stream: entry.source_stream.clone(),
            stream_subjects: StreamSubjects::default(),
            subjects: entry.subjects.clone(),
            scope,
            stream,
            author,
            start: entry.start,
            writes: entry.writes,
            control: Control::new(status.clone()),
            status,
            resynced: watch::Sender::default(),
            stop,
            replicas: LogReplicas::default(),
            access_list: AccessList::new(AllowedPeers::Listed(BTreeSet::new())),
            journal: Arc::default(),
            prune_guard: Mutex::default(),
            history: History::default(),
            shared: Mutex::default(),
        };
        subscription.update(entry);
        subscription
    }

    /// Whether it can keep running for this configuration entry of the same author.
    pub fn matches_config(&self, entry: &SubscribeSubject, scope: &SubscriptionScope) -> bool {
        (&self.scope, &self.stream, &self.subjects, self.start) == (scope, &entry.stream, &entry.subjects, entry.start)
            && self.writes == entry.writes
            && self.source_stream == entry.source_stream
    }

    /// Applies the settings that change without a restart of the worker.
    pub fn update(&self, entry: &SubscribeSubject) {
        self.status.set_label(entry.name.clone());
        self.status.set_pattern(entry.pattern.clone());
        self.control.set_paused_by_config(entry.paused);
        let mut shared = self.shared.lock();
        shared.missing = entry.missing;
        shared.create.clone_from(&entry.create);
        shared.consumers.clone_from(&entry.consumers);
    }

    pub fn selection(&self) -> Selection {
        Selection::messages(&self.filter, self.source_stream.as_deref())
    }

    /// Whether it reads its subjects from this stream of the author.
    pub fn reads(&self, stream: &str) -> bool {
        self.source_stream.as_ref().is_none_or(|only| only == stream)
    }

    pub fn display_name(&self) -> String {
        self.status.label().unwrap_or_else(|| self.status.id().to_owned())
    }

    /// How a missing destination stream is created, if at all.
    pub fn create(&self) -> Option<CreateStream> {
        self.shared.lock().create.clone()
    }

    /// The source's durable consumers of which it keeps standby copies.
    pub fn consumers(&self) -> ConsumerPatterns {
        self.shared.lock().consumers.clone()
    }

    /// Whether messages that no reachable peer has count as lost.
    pub fn skips_missing(&self) -> bool {
        self.shared.lock().missing == OnMissingMessage::Skip
    }

    /// The peer that it replicates from: the author, or a node that forwards its logs.
    pub fn provider(&self) -> Option<PublicKey> {
        self.shared.lock().provider
    }

    pub fn set_provider(&self, provider: Option<PublicKey>) {
        self.shared.lock().provider = provider;
    }

    pub fn discards(&self) -> Option<Discards> {
        self.shared.lock().discards.clone()
    }

    /// Sets or clears the finding. A new one is logged if it degrades health.
    pub fn set_discards(&self, finding: Option<Diagnostic>, degrades_health: bool) {
        let before = self.discards();
        let is_new = |found: &&Diagnostic| before.as_ref().is_none_or(|before| before.diagnostic != **found);
        if let Some(diagnostic) = finding.as_ref().filter(is_new).filter(|_| degrades_health) {
            self.status.report_error(diagnostic);
        }
        let since = before.map_or_else(SystemTime::now, |before| before.since);
        self.shared.lock().discards = finding.map(|diagnostic| Discards { diagnostic, since, degrades_health });
    }

    /// The notice that its subject has matched no message, and its time.
    pub fn unmatched(&self) -> Option<(Diagnostic, SystemTime)> {
        self.shared.lock().unmatched.clone()
    }

    pub fn set_unmatched(&self, notice: Option<(Diagnostic, SystemTime)>) {
        self.shared.lock().unmatched = notice;
    }

    /// Records whether the destination has `allow_batched`, and why a session does not use it.
    pub fn set_batching(&self, is_configured: bool, unbatched_reason: Option<&'static str>) {
        let shared = &mut *self.shared.lock();
        shared.was_batched |= is_configured;
        let since = shared.unbatched.map(|(_, since)| since);
        shared.unbatched = unbatched_reason.map(|reason| (reason, since.unwrap_or_else(SystemTime::now)));
    }

    /// The notice that the order of writes relies on the stream's `allow_batched`, which is not in use, and its time.
    /// With the setting `strict_order` or `exclusive`, the order does not rely on it.
    pub fn unbatched(&self) -> Option<(Diagnostic, SystemTime)> {
        let shared = self.shared.lock();
        let created = shared.create.as_ref().and_then(|create| create.overrides.get("allow_batched"));
        let is_expected = shared.was_batched || created == Some(&StreamSetting::Flag(true));
        let (reason, since) =
            shared.unbatched.filter(|_| is_expected && !self.writes.strict_order && !self.writes.exclusive)?;
        let message = format!("the server does not enforce the order of writes to stream '{}': {reason}", self.stream);
        Some((Diagnostic::new(ErrorCode::StreamNotBatched, message), since))
    }

    /// Sets or removes the lag of one log. The subscription's lag is the sum, and unknown while any part is.
    pub fn set_lag(&self, log: LogId, lag: Option<Lag>) {
        let lags = &mut self.shared.lock().lags;
        match lag {
            Some(lag) => lags.insert(log, lag),
            None => lags.remove(&log),
        };
        if lag.is_some() || lags.is_empty() {
            self.status.set_lag(Lag::sum(lags.values().copied()));
        }
    }

    /// Reports in the status how far a log is committed.
    pub fn report_end(&self, log: LogId, tail: Tail) {
        let Tail { head, through, total } = tail;
        let total = Count { messages: total.items, bytes: total.bytes };
        let end = LogEnd { log, head, total, source: head.map(|_| through.seq.0) };
        self.status.set_end(end, head.map(|_| UNIX_EPOCH + Duration::from_nanos(through.time)));
    }

    /// The subscribed part of one of the author's filters, in local subjects.
    pub fn to_local(&self, filter: &Filter) -> Option<Filter> {
        self.subjects.filter_to_local(&filter.intersection(&self.filter)?)
    }

    pub fn local_filter_of(&self, log: &LogDescriptor) -> Filter {
        log.filter().and_then(|filter| self.to_local(filter)).unwrap_or_else(|| self.local_filter.clone())
    }

    /// Translates watermarks, the source positions up to which subjects are not written, to local subjects. Adds those
    /// that exclude the subjects of overlapping subscriptions.
    pub fn local_watermarks(&self, watermarks: &[Watermark]) -> Vec<Watermark> {
        let to_local =
            |watermark: Watermark| Some(Watermark { filter: self.to_local(&watermark.filter)?, ..watermark });
        watermarks.iter().cloned().chain(self.scope.watermarks()).filter_map(to_local).collect()
    }

    /// Maps verified records to their local subjects.
    pub fn map_records(&self, records: &mut [Outgoing]) {
        for record in records.iter_mut().filter(|_| !self.subjects.is_identity()) {
            if let Some(local) = self.subjects.to_local(&record.parts.subject) {
                record.parts.subject = local.into_owned().into();
            }
        }
    }

    /// Whether it writes to any of these subjects of a local stream.
    pub fn writes_to(&self, stream: &str, subjects: &Filter) -> bool {
        self.stream == stream && self.local_filter.overlaps(subjects)
    }

    /// The id of its checkpoints. A re-created stream or another mapping has a new id, and so is filled from the start.
    pub fn checkpoint_id(&self, stream_id: u64) -> String {
        self.checkpoint_id_under(&self.scope, stream_id)
    }

    pub fn checkpoint_id_under(&self, scope: &SubscriptionScope, stream_id: u64) -> String {
        let mut text = format!("{} {stream_id} {scope}", self.stream);
        if !self.subjects.is_identity() {
            let (source, local) = self.subjects.prefixes();
            text = format!("{text} {source} {local}");
        }
        blake3::hash(text.as_bytes()).to_hex()[..16].to_owned()
    }
}

/// Identifies a subscription in status and commands.
pub fn id(filter: &Filter, stream: &str, author: PublicKey) -> String {
    format!("subscription:subject:{filter}:{stream}:{}", author.short())
}

impl Supervised for Subscription {
    fn status(&self) -> &EntryStatus {
        &self.status
    }

    fn stop(&self) -> &CancellationToken {
        &self.stop
    }
}
