//! The in-memory status of an entry, that is, a publication or a subscription. Its workers record state, counters and
//! errors here, and state changes and errors are logged with rate limits.
//!
//! An entry is waiting while an error blocks it. A condition is an error that degrades health while it keeps running.
//! Lost messages left the source before the author signed them (`unsigned`) or before the subscriber fetched them
//! (`unfetched`).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rhio_core::log::losses::Lost;
use rhio_core::throttle::Throttle;
use rhio_nats::lease::Lease;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{Span, debug, info, warn};

use super::conditions::{LOG_INTERVAL, RecentLosses};
use super::diagnostic::{Diagnostic, ErrorCode};
use super::losses::{Absence, Losses, Unlogged, reasons};
use super::report::{Count, Lag, LastError, LogEnd, Rejection, Report, State};

/// At most this many errors about single items are logged per [`LOG_INTERVAL`].
const MAX_LOGGED_ERRORS: u64 = 10;
/// At most this many changes to waiting are logged per [`LOG_INTERVAL`]. A flapping entry is reported once.
const MAX_CHANGES: u64 = 5;
/// How long an altered message, one that the source stream now stores differently from how it was signed, degrades
/// health after a subscriber last requested it. Subscribers retry every few seconds.
const ALTERED_WINDOW: Duration = Duration::from_secs(15);

/// How long a pattern may take to follow a stream or bucket that has disappeared or gained subjects.
pub const PATTERN_GRACE: Duration = Duration::from_secs(20);

/// Whether an entry can get this error because its pattern has yet to follow a change.
fn may_precede_expansion(diagnostic: &Diagnostic) -> bool {
    matches!(
        diagnostic.error_code(),
        ErrorCode::StreamMissing
            | ErrorCode::StreamChanged
            | ErrorCode::NotCaptured
            | ErrorCode::BucketMissing
            | ErrorCode::BucketEmpty
            | ErrorCode::NotPublished
            | ErrorCode::NothingPublished
            | ErrorCode::PeerUnavailable
            | ErrorCode::SourceUnavailable
    )
}

fn not_started() -> Diagnostic {
    Diagnostic::new(ErrorCode::NotStarted, "still starting, with no progress for a minute")
}

/// The status of one entry. Cheap to clone.
#[derive(Clone, Debug)]
pub struct EntryStatus {
    id: Arc<str>,
    name: Arc<str>,
    span: Span,
    inner: Arc<Mutex<Inner>>,
    /// Whether the last peer that responded to a subscription refused it. `None` until that is known.
    denied: watch::Sender<Option<bool>>,
}

#[derive(Debug)]
struct Inner {
    report: Report,
    /// The name that the configuration gives it.
    label: Option<String>,
    pattern: Option<String>,
    /// The start of the [`PATTERN_GRACE`], during which it is reported as starting. Cleared when it is active.
    grace_from: Option<Instant>,
    /// The error for which it waits has not been counted or logged.
    is_deferred: bool,
    /// While it is paused, its failures are neither logged nor shown as its state.
    is_paused: bool,
    /// Without it every write is refused, which `leadership_lost` reports once for all entries.
    lease: Lease,
    /// An outage of a dependency that the worker itself has not run into.
    outage: Option<Diagnostic>,
    /// When the author announced the oldest missing item, if that is known.
    missing_since: Option<SystemTime>,
    /// The source timestamp of the last applied record.
    newest: Option<SystemTime>,
    /// When the current failure was last logged.
    logged_at: Option<Instant>,
    losses: Losses,
    /// Whether it belongs to a collection: a replicated document store, which recovers lost messages from other
    /// members.
    is_collection: bool,
    /// Why obsolete messages stay in the destination stream.
    cleanup_failure: Option<Diagnostic>,
    /// The last report of another client's write to an exclusive destination.
    foreign_write: Option<Diagnostic>,
    foreign_writes: RecentLosses,
    created_at: Instant,
    /// When its start last advanced, by replaying catalog entries or in the queue of starting entries.
    start_progress_at: Option<Instant>,
    /// Throttles errors about single items.
    error_log: Throttle<Instant>,
    /// Throttles changes to waiting.
    change_log: Throttle<Instant>,
}

impl Inner {
    fn is_in_grace(&self, diagnostic: &Diagnostic) -> bool {
        self.grace_from.is_some_and(|from| from.elapsed() < PATTERN_GRACE) && may_precede_expansion(diagnostic)
    }

    /// Whether an error is not reported yet. The first such error starts the grace period.
    fn defers(&mut self, diagnostic: &Diagnostic) -> bool {
        if self.pattern.is_some() && may_precede_expansion(diagnostic) {
            self.grace_from.get_or_insert_with(Instant::now);
        }
        self.is_in_grace(diagnostic)
    }

    /// Counts a change to waiting. Returns whether the entry is flapping.
    fn is_flapping(&mut self) -> bool {
        !self.change_log.allow(Instant::now())
    }

    fn report(&self) -> Report {
        let age = || {
            let since = self.missing_since.or(self.report.caught_up_at.max(self.newest))?;
            Some(SystemTime::now().duration_since(since).unwrap_or_default())
        };
        let lag_age = match self.report.lag.messages {
            None => None,
            Some(0) => Some(Duration::ZERO),
            Some(_) => age(),
        };
        let state = match (&self.report.state, &self.outage) {
            _ if self.is_paused => State::Paused,
            (State::Active, Some(outage)) => State::Waiting(outage.clone()),
            (State::Waiting(why), _) if self.is_in_grace(why) => State::Starting,
            (state, _) => state.clone(),
        };
        Report { lag_age, state, ..self.report.clone() }
    }

    /// Whether it has made progress recently. The first listing of a large bucket lasts until its objects are hashed.
    fn has_recent_progress(&self) -> bool {
        self.report.last_progress.is_some_and(|at| at.elapsed().is_ok_and(|ago| ago < LOG_INTERVAL))
            || self.start_progress_at.is_some_and(|at| at.elapsed() < LOG_INTERVAL)
    }

    fn conditions(&self, now: Instant) -> Vec<Diagnostic> {
        let mut conditions = self.losses.conditions(now);
        conditions.retain(|condition| !self.is_collection || condition.error_code() != ErrorCode::MessagesLost);
        conditions.extend(self.cleanup_failure.clone());
        conditions.extend(self.foreign_writes.count(now).and_then(|_| self.foreign_write.clone()));
        let is_altered = |last: &&LastError| {
            last.diagnostic.error_code() == ErrorCode::StreamAltered
                && last.at.elapsed().is_ok_and(|ago| ago < ALTERED_WINDOW)
        };
        conditions.extend(self.report.last_error.as_ref().filter(is_altered).map(|last| last.diagnostic.clone()));
        if !self.is_paused
            && self.report.state == State::Starting
            && now.saturating_duration_since(self.created_at) >= LOG_INTERVAL
            && !self.has_recent_progress()
        {
            conditions.push(not_started());
        }
        conditions
    }

    fn add_rejection(&mut self, why: Rejection) {
        if let Some(count) = self.report.rejections.get_mut(why as usize) {
            *count += 1;
        }
    }

    fn count_error(&mut self, diagnostic: &Diagnostic) {
        *self.report.errors.entry(diagnostic.error_code()).or_default() += 1;
        self.set_last_error(diagnostic);
    }

    fn set_last_error(&mut self, diagnostic: &Diagnostic) {
        self.report.last_error = Some(LastError { diagnostic: diagnostic.clone(), at: SystemTime::now() });
    }

    /// Records an error about one item. Returns whether to log it.
    fn record_error(&mut self, diagnostic: &Diagnostic) -> bool {
        if self.defers(diagnostic) {
            return false;
        }
        let new = self.report.last_error.as_ref().is_none_or(|last| last.diagnostic != *diagnostic);
        self.count_error(diagnostic);
        let now = Instant::now();
        if diagnostic.error_code() == ErrorCode::StreamNotExclusive {
            self.foreign_write = Some(diagnostic.clone());
            self.foreign_writes.add(1, now);
        }
        // A repeated error is logged only as the first of a window.
        self.lease.is_held() && (new || self.error_log.is_expired(now)) && self.error_log.allow(now)
    }
}

impl EntryStatus {
    /// A new entry. `name` describes it in health problems, and `span` holds the fields of its log events.
    /// Create the span with `error_span!`, so that it is enabled at every log level.
    pub fn new(id: String, name: String, span: Span) -> Self {
        let inner = Inner {
            report: Report::default(),
            label: None,
            pattern: None,
            grace_from: None,
            is_deferred: false,
            is_paused: false,
            lease: Lease::default(),
            outage: None,
            missing_since: None,
            newest: None,
            logged_at: None,
            losses: Losses::default(),
            is_collection: false,
            cleanup_failure: None,
            foreign_write: None,
            foreign_writes: RecentLosses::default(),
            created_at: Instant::now(),
            start_progress_at: None,
            error_log: Throttle::with_burst(MAX_LOGGED_ERRORS, LOG_INTERVAL),
            change_log: Throttle::with_burst(MAX_CHANGES, LOG_INTERVAL),
        };
        Self { id: id.into(), name: name.into(), span, inner: Arc::new(Mutex::new(inner)), denied: Default::default() }
    }

    pub fn report(&self) -> Report {
        self.inner.lock().report()
    }

    /// The errors that degrade health, apart from the state [`State::Waiting`].
    pub fn conditions(&self) -> Vec<Diagnostic> {
        self.inner.lock().conditions(Instant::now())
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    /// Names the entry's records in the state stream: one subject token.
    pub fn state_key(&self) -> String {
        Self::state_key_of(&self.id)
    }

    pub fn state_key_of(id: &str) -> String {
        blake3::hash(id.as_bytes()).to_hex()[..32].to_owned()
    }

    /// The name that the configuration gives it.
    pub fn label(&self) -> Option<String> {
        self.inner.lock().label.clone()
    }

    /// Whether a command that names `name` means this entry: by its id, or by its label.
    pub fn has_name(&self, name: &str) -> bool {
        self.id() == name || self.label().as_deref() == Some(name)
    }

    pub fn set_label(&self, label: Option<String>) {
        self.inner.lock().label = label;
    }

    /// The name of the pattern that it was expanded from.
    pub fn pattern(&self) -> Option<String> {
        self.inner.lock().pattern.clone()
    }

    pub fn has_pattern(&self) -> bool {
        self.inner.lock().pattern.is_some()
    }

    /// Whether an error is not reported yet, because the entry's pattern may be about to follow its cause.
    pub fn is_in_grace(&self, diagnostic: &Diagnostic) -> bool {
        self.inner.lock().is_in_grace(diagnostic)
    }

    pub fn set_pattern(&self, pattern: Option<String>) {
        self.inner.lock().pattern = pattern;
    }

    /// Once this lease has expired, the entry's errors are no longer logged.
    pub fn set_lease(&self, lease: &Lease) {
        self.inner.lock().lease = lease.clone();
    }

    pub fn set_collection(&self, is_collection: bool) {
        self.inner.lock().is_collection = is_collection;
    }

    pub fn is_collection(&self) -> bool {
        self.inner.lock().is_collection
    }

    pub fn set_paused(&self, is_paused: bool) {
        let was_paused = std::mem::replace(&mut self.inner.lock().is_paused, is_paused);
        match (was_paused, is_paused) {
            (false, true) => {
                info!(parent: self.span(), code = "subscription_paused", "subscription is paused, by `rhio pause` or by its 'paused' key");
            }
            (true, false) => info!(parent: self.span(), code = "subscription_resumed", "subscription is resumed"),
            _ => {}
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn span(&self) -> &Span {
        &self.span
    }

    pub fn set_active(&self) {
        let mut inner = self.inner.lock();
        let before = std::mem::replace(&mut inner.report.state, State::Active);
        inner.grace_from = None;
        let is_flapping = inner.change_log.suppressed() > 0;
        drop(inner);
        match before {
            State::Active | State::Paused => {}
            State::Waiting(_) if is_flapping => debug!(parent: self.span(), "replication is active"),
            State::Waiting(_) | State::Starting => {
                info!(parent: self.span(), code = "replication_active", "replication is active")
            }
        }
    }

    pub fn is_waiting(&self) -> bool {
        matches!(self.inner.lock().report.state, State::Waiting(_))
    }

    /// Sets or clears an outage, during which an active entry is reported as waiting.
    pub fn set_outage(&self, outage: Option<Diagnostic>) {
        let mut inner = self.inner.lock();
        if let Some(diagnostic) = outage.as_ref().filter(|_| inner.outage.is_none()) {
            inner.count_error(diagnostic);
        }
        inner.outage = outage;
    }

    pub fn has_outage(&self) -> bool {
        self.inner.lock().outage.is_some()
    }

    /// Whether the subscription was refused, and not admitted since. An outage of the author does not change it.
    pub fn is_denied(&self) -> bool {
        *self.denied.borrow() == Some(true)
    }

    pub fn set_denied(&self, is_denied: bool) {
        self.denied.send_if_modified(|denied| denied.replace(is_denied) != Some(is_denied));
    }

    /// Restores the refusal that a bucket subscription stored before a restart, unless a peer has responded since.
    pub fn restore_denied(&self, is_denied: bool) {
        self.denied.send_modify(|denied| _ = denied.get_or_insert(is_denied));
    }

    pub fn watch_denied(&self) -> watch::Receiver<Option<bool>> {
        self.denied.subscribe()
    }

    /// Whether it waits because rhio's own JetStream stream of logs and checkpoints is full.
    pub fn is_state_full(&self) -> bool {
        let full = |diagnostic: &Diagnostic| {
            matches!(diagnostic.error_code(), ErrorCode::StateFull | ErrorCode::NatsStorageFull)
        };
        matches!(&self.inner.lock().report.state, State::Waiting(diagnostic) if full(diagnostic))
    }

    /// Sets the state to waiting. A new error is logged at once, and a persistent one every minute.
    pub fn set_waiting(&self, diagnostic: Diagnostic) {
        if matches!(diagnostic.error_code(), ErrorCode::NotPublished | ErrorCode::PeerRefusesConnection) {
            self.set_denied(true);
        }
        let diagnostic = diagnostic.of_collection(self.is_collection());
        let log = {
            let mut inner = self.inner.lock();
            let is_deferred = inner.defers(&diagnostic);
            let was_deferred = std::mem::replace(&mut inner.is_deferred, is_deferred);
            if is_deferred {
                debug!(parent: self.span(), code = diagnostic.code(), "waiting: {diagnostic}");
                inner.report.state = State::Waiting(diagnostic);
                inner.report.lag = Lag::default();
                return;
            }
            let before = match &inner.report.state {
                State::Waiting(before) => (!was_deferred).then_some(before),
                State::Starting | State::Active | State::Paused => None,
            };
            let new = before.is_none_or(|before| !before.is_similar(&diagnostic));
            if before.is_some_and(|before| before.error_code() == diagnostic.error_code()) {
                inner.set_last_error(&diagnostic);
            } else {
                inner.count_error(&diagnostic);
            }
            inner.report.state = State::Waiting(diagnostic.clone());
            inner.report.lag = Lag::default();
            let due = new && !inner.is_flapping() || inner.logged_at.is_none_or(|at| at.elapsed() > LOG_INTERVAL);
            if due {
                inner.logged_at = Some(Instant::now());
            }
            due && !inner.is_paused && inner.lease.is_held()
        };
        if log {
            self.log_waiting(&diagnostic);
        }
    }

    fn log_waiting(&self, diagnostic: &Diagnostic) {
        warn!(parent: self.span(), code = diagnostic.code(), remedy = diagnostic.remedy(), "waiting: {diagnostic}");
    }

    /// Logs again that it is waiting or still starting, once a minute. Call it from a task that the failure cannot block.
    pub fn log_reminder(&self) {
        if let Some(diagnostic) = self.due_reminder(Instant::now()) {
            self.log_waiting(&diagnostic);
        }
        self.log_losses();
    }

    /// Logs pending losses, subject to the rate limit.
    fn log_losses(&self) {
        let (mut lost, Unlogged { skipped, possibly_lost, deletes }) =
            self.inner.lock().losses.take_unlogged(Instant::now());
        let gone = lost.unsigned.saturating_add(lost.unfetched);
        if gone > 0 && self.inner.lock().is_collection {
            (lost.unsigned, lost.unfetched) = (0, 0);
            info!(
                parent: self.span(),
                code = "messages_left_to_repair",
                messages = gone,
                "deltas left their author's stream before they were replicated; unless they were erased, they are fetched \
                 from another member that has them"
            );
        }
        for (messages, why) in reasons(lost) {
            warn!(
                parent: self.span(),
                code = ErrorCode::MessagesLost.code(),
                messages,
                reason = why,
                "messages were lost; fix the cause (usually the source stream's limits) and republish them if needed"
            );
        }
        if skipped > 0 {
            info!(
                parent: self.span(),
                code = "messages_skipped",
                messages = skipped,
                "skipped messages that left the source stream before replication began, or that its retention policy \
                 replaced or consumed; no action needed"
            );
        }
        if deletes > 0 {
            info!(
                parent: self.span(),
                code = "kv_deletes_possibly_missed",
                at_most = deletes,
                "source KV bucket was overwritten or compacted while this node was offline; keys deleted at the \
                 source may remain here"
            );
        }
        for (at_most, why) in reasons(possibly_lost) {
            info!(
                parent: self.span(),
                code = "messages_possibly_lost",
                at_most,
                reason = why,
                "messages may have been lost; it is unknown how many of them matched the subject filter; check the \
                 source stream's limits"
            );
        }
    }

    fn due_reminder(&self, now: Instant) -> Option<Diagnostic> {
        let mut inner = self.inner.lock();
        let diagnostic = match &inner.report.state {
            _ if inner.is_paused || !inner.lease.is_held() => return None,
            State::Active | State::Paused => return None,
            State::Waiting(diagnostic) if inner.is_in_grace(diagnostic) => return None,
            State::Waiting(diagnostic) => diagnostic.clone(),
            State::Starting if inner.has_recent_progress() => return None,
            State::Starting => not_started(),
        };
        let logged = inner.logged_at.unwrap_or(inner.created_at);
        (now.saturating_duration_since(logged) >= LOG_INTERVAL).then(|| {
            inner.logged_at = Some(now);
            diagnostic
        })
    }

    /// Reports an error about one item, such as an object, while the rest continues. Logging is rate-limited.
    pub fn report_error(&self, diagnostic: &Diagnostic) {
        let diagnostic = &diagnostic.clone().of_collection(self.is_collection());
        if self.inner.lock().record_error(diagnostic) {
            warn!(parent: self.span(), code = diagnostic.code(), remedy = diagnostic.remedy(), "{diagnostic}");
        } else {
            debug!(parent: self.span(), code = diagnostic.code(), "{diagnostic}");
        }
    }

    /// Counts signed or applied items.
    pub fn count_done(&self, done: Count) {
        let mut inner = self.inner.lock();
        inner.report.done += done;
        inner.report.last_progress = Some(SystemTime::now());
    }

    /// Sets the catalog entries that the current load has replayed, or `None` at its end.
    pub fn set_replayed(&self, replayed: Option<u64>) {
        let mut inner = self.inner.lock();
        inner.report.replayed = replayed;
        if replayed.is_some() {
            inner.start_progress_at = Some(Instant::now());
        }
    }

    pub fn record_start_progress(&self) {
        self.inner.lock().start_progress_at = Some(Instant::now());
    }

    /// Sets or clears why its index is kept in memory. That does not degrade health.
    pub fn set_index_notice(&self, notice: Option<LastError>) {
        self.inner.lock().report.index_notice = notice;
    }

    pub fn count_announced(&self, objects: u64) {
        self.inner.lock().report.announced += objects;
    }

    /// Counts an attempt to fetch and write an object.
    pub fn count_write(&self, is_written: bool) {
        let report = &mut self.inner.lock().report;
        if is_written { report.writes += 1 } else { report.failed_writes += 1 }
    }

    /// Counts a signed batch of items.
    pub fn count_operation(&self) {
        self.inner.lock().report.operations += 1;
    }

    pub fn count_verified(&self, count: Count) {
        self.inner.lock().report.verified += count;
    }

    pub fn count_sent(&self, count: Count) {
        self.inner.lock().report.sent += count;
    }

    /// Counts messages that do not arrive. Those that `absence` does not explain are lost: they are logged as a
    /// warning, and degrade health for a while.
    pub fn count_absent(&self, lost: Lost, absence: Absence) {
        if lost.items() == 0 {
            return;
        }
        let mut inner = self.inner.lock();
        // A collection erases messages by design, and detects a real loss of them itself.
        let counted = if inner.is_collection { Lost { unsigned: 0, unfetched: 0, ..lost } } else { lost };
        inner.report.lost = inner.report.lost.plus(counted);
        inner.losses.add(lost, absence, Instant::now());
        inner.report.last_progress = Some(SystemTime::now());
        drop(inner);
        self.log_losses();
    }

    /// Counts an object that the author deleted before it was replicated.
    pub fn count_missed_object(&self) {
        let report = &mut self.inner.lock().report;
        report.lost = report.lost.plus(Lost { unfetched: 1, ..Lost::default() });
    }

    /// Counts an upper bound of further lost records.
    pub fn count_possibly_lost(&self, possibly_lost: Lost) {
        if possibly_lost.items() == 0 || self.is_collection() {
            return;
        }
        let mut inner = self.inner.lock();
        inner.report.possibly_lost = inner.report.possibly_lost.plus(possibly_lost);
        inner.losses.add_possibly_lost(possibly_lost);
        drop(inner);
        self.log_losses();
    }

    /// Counts absent KV messages, any of which may have been a delete marker.
    pub fn count_possibly_missed_deletes(&self, count: u64) {
        if count > 0 {
            self.inner.lock().losses.add_deletes(count);
            self.log_losses();
        }
    }

    /// Sets or clears why obsolete messages can't be purged from the destination. It degrades health while it is set.
    pub fn set_cleanup_failure(&self, failure: Option<Diagnostic>) {
        if let Some(diagnostic) = &failure {
            self.report_error(diagnostic);
        }
        self.inner.lock().cleanup_failure = failure;
    }

    /// Counts a record that cannot be replicated. Applications can produce many, so the log names a few and gives a
    /// count each minute.
    pub fn count_unreplicable(&self, why: &str) {
        self.report_error(&Diagnostic::new(ErrorCode::Unreplicable, why));
        self.count_absent(Lost { unreplicable: 1, ..Lost::default() }, Absence::Loss);
    }

    /// Sets the checkpoint, and the source timestamp of its last record.
    pub fn set_end(&self, end: LogEnd, newest: Option<SystemTime>) {
        let mut inner = self.inner.lock();
        inner.report.end = Some(end);
        inner.newest = newest.or(inner.newest);
    }

    pub fn set_missing_since(&self, missing: Option<SystemTime>) {
        self.inner.lock().missing_since = missing;
    }

    pub fn set_lag(&self, lag: Lag) {
        let mut inner = self.inner.lock();
        inner.report.lag = lag;
        if lag.messages == Some(0) {
            inner.report.caught_up_at = Some(SystemTime::now());
        }
    }

    pub fn count_rejection(&self, why: Rejection, diagnostic: &Diagnostic) {
        let mut inner = self.inner.lock();
        inner.add_rejection(why);
        inner.count_error(diagnostic);
    }

    /// Counts one item rejected from a peer. Returns whether to log it, under the rate limit of
    /// [`report_error`](Self::report_error).
    pub fn count_item_rejection(&self, why: Rejection, diagnostic: &Diagnostic) -> bool {
        let mut inner = self.inner.lock();
        inner.add_rejection(why);
        inner.record_error(diagnostic)
    }

    pub fn count_restart(&self) {
        self.inner.lock().report.restarts += 1;
    }
}

#[cfg(test)]
mod tests;
