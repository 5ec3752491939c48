//! A mirror's settings, and the state that its worker shares with the status and with commands.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rhio_api::model::FollowedConsumer;
use rhio_core::id::PublicKey;
use rhio_core::mirrors::removals::{Guard, Removal};
use rhio_core::settings::router::ConsumerPatterns;
use rhio_core::settings::streams::SubscribeMirror;
use rhio_core::shell;
use rhio_nats::mirror::stream::Config;
use rhio_replication::control::Control;
use rhio_replication::runtime::supervisor::Supervised;
use rhio_replication::status::{Diagnostic, EntryStatus, ErrorCode};
use tokio::sync::{Notify, OwnedMutexGuard, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::error_span;
use tracing::field::Empty;

use crate::freshness::Freshness;
use crate::settings::Overrides;
use crate::wire::Report;

/// How long a finding must last before it is reported. Both sites' limits act at slightly different times.
const GRACE: Duration = Duration::from_secs(3);

/// How often a command that waits for a [`Hold`] interrupts the worker.
const HOLD_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the worker from running while a command changes the stream.
pub(crate) type Hold = OwnedMutexGuard<()>;

/// What a resync has done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resynced {
    Unchanged,
    /// The mirror is filled again. The stream that has the earlier messages, if there were any.
    Replaced {
        kept: Option<String>,
    },
    Refused(Diagnostic),
}

/// What can be wrong with a mirror that is being fed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    Incomplete,
    Held,
    Removals,
    Settings,
    Consumers,
}

#[derive(Debug)]
struct Finding {
    topic: Topic,
    diagnostic: Diagnostic,
    due: Instant,
    is_logged: bool,
}

#[derive(Debug, Default)]
struct Shared {
    has_copy: bool,
    kept: Vec<(String, SystemTime)>,
    findings: Vec<Finding>,
    followed: Vec<FollowedConsumer>,
    source_config: Option<Config>,
    last_report: Option<Arc<Report>>,
    is_idle: bool,
}

#[derive(Debug)]
pub struct Mirror {
    pub stream: String,
    pub author: PublicKey,
    pub(crate) overrides: Overrides,
    pub consumers: ConsumerPatterns,
    pub status: EntryStatus,
    pub control: Control,
    pub stop: CancellationToken,
    /// The last resync that ended, by its id.
    pub resynced: watch::Sender<Option<(u64, Resynced)>>,
    pub(crate) guard: Mutex<Guard>,
    /// The state stream may have a record of a hold.
    pub(crate) has_stored_hold: AtomicBool,
    /// Starts a comparison with the source.
    pub(crate) recheck: Notify,
    pub(crate) freshness: Arc<Freshness>,
    /// Held by each attempt of the worker, or by a command.
    pub(crate) turn: Arc<tokio::sync::Mutex<()>>,
    /// Ends the attempt.
    pub(crate) interrupt: Notify,
    shared: Mutex<Shared>,
}

/// The id of the subscription that feeds a mirror.
pub(crate) fn subscription_id(stream: &str, author: &PublicKey) -> String {
    format!("subscription:mirror:{stream}:{}", author.short())
}

impl Mirror {
    pub fn new(entry: &SubscribeMirror, stop: CancellationToken) -> Self {
        let SubscribeMirror { stream, author, .. } = entry;
        let id = subscription_id(stream, author);
        let span =
            error_span!(parent: None, "subscription", subscription = %id, %stream, peer = %author, peer_name = Empty);
        let status = EntryStatus::new(id, format!("mirror of stream '{stream}' from {}", author.short()), span);
        let mirror = Self {
            stream: stream.clone(),
            author: *author,
            overrides: entry.overrides.clone(),
            consumers: entry.consumers.clone(),
            control: Control::new(status.clone()),
            status,
            stop,
            resynced: watch::Sender::default(),
            guard: Mutex::default(),
            has_stored_hold: AtomicBool::default(),
            recheck: Notify::new(),
            freshness: Arc::default(),
            turn: Arc::default(),
            interrupt: Notify::new(),
            shared: Mutex::default(),
        };
        mirror.update(entry);
        mirror
    }

    /// Whether it can keep running for this entry.
    pub fn matches_config(&self, entry: &SubscribeMirror) -> bool {
        self.stream == entry.stream
            && self.author == entry.author
            && self.overrides == entry.overrides
            && self.consumers == entry.consumers
    }

    /// Applies what changes without a restart of the worker.
    pub fn update(&self, entry: &SubscribeMirror) {
        self.status.set_label(Some(entry.name.clone()));
        self.status.set_pattern(Some(entry.pattern.clone()));
        self.control.set_paused_by_config(entry.paused);
        let shared = &mut *self.shared.lock();
        shared.has_copy = entry.has_copy;
        let since = |name: &String| shared.kept.iter().find(|(known, _)| known == name).map(|(_, since)| *since);
        shared.kept =
            entry.kept.iter().map(|name| (name.clone(), since(name).unwrap_or_else(SystemTime::now))).collect();
    }

    /// A command line for this mirror, such as `rhio resync all:orders`.
    pub(crate) fn command(&self, command: &str) -> String {
        shell::command(command, &self.status.label().unwrap_or_default(), "").trim_end().to_owned()
    }

    pub(crate) fn has_copy(&self) -> bool {
        self.shared.lock().has_copy
    }

    /// A notice for each stream that keeps earlier messages, and since when it is known.
    pub fn kept_notices(&self) -> Vec<(Diagnostic, SystemTime)> {
        let notice = |(kept, since): &(String, SystemTime)| {
            let message = format!("stream '{kept}' keeps data of '{}' that the source may lack", self.stream);
            (Diagnostic::new(ErrorCode::MirrorKept, message), *since)
        };
        self.shared.lock().kept.iter().map(notice).collect()
    }

    /// The findings that degrade health.
    pub fn conditions(&self) -> Vec<Diagnostic> {
        let shared = self.shared.lock();
        shared.findings.iter().filter(|it| it.is_logged).map(|it| it.diagnostic.clone()).collect()
    }

    /// Sets or clears a finding. It is reported once it has been set for longer than its grace period.
    pub(crate) fn find(&self, topic: Topic, diagnostic: Option<Diagnostic>) {
        let findings = &mut self.shared.lock().findings;
        let before = findings.extract_if(.., |it| it.topic == topic).next();
        let Some(diagnostic) = diagnostic else { return };
        let grace = match topic {
            Topic::Incomplete => Duration::ZERO,
            Topic::Held => GRACE,
            // An election must not count.
            Topic::Removals | Topic::Settings | Topic::Consumers => 4 * GRACE,
        };
        let due = before.as_ref().map_or_else(|| Instant::now() + grace, |before| before.due);
        let is_logged = Instant::now() >= due;
        if is_logged && !before.is_some_and(|before| before.is_logged) {
            self.status.report_error(&diagnostic);
        }
        findings.push(Finding { topic, diagnostic, due, is_logged });
    }

    pub(crate) fn clear_findings(&self) {
        self.shared.lock().findings.clear();
    }

    /// Whether a finding waits for its grace period to end.
    pub(crate) fn has_new_finding(&self) -> bool {
        self.shared.lock().findings.iter().any(|it| !it.is_logged)
    }

    pub fn followed_consumers(&self) -> Vec<FollowedConsumer> {
        self.shared.lock().followed.clone()
    }

    pub(crate) fn set_followed_consumers(&self, followed: Vec<FollowedConsumer>) {
        self.shared.lock().followed = followed;
    }

    /// As the author has last reported it.
    pub fn source_config(&self) -> Option<Config> {
        self.shared.lock().source_config.clone()
    }

    pub(crate) fn set_source_config(&self, config: Option<Config>) {
        self.shared.lock().source_config = config;
    }

    /// The last report of the session that feeds it.
    pub(crate) fn last_report(&self) -> Option<Arc<Report>> {
        self.shared.lock().last_report.clone()
    }

    pub(crate) fn set_last_report(&self, report: Arc<Report>) {
        self.shared.lock().last_report = Some(report);
    }

    /// Whether it waits for the other site's next step in a move, and feeds nothing.
    pub fn is_idle(&self) -> bool {
        self.shared.lock().is_idle
    }

    pub(crate) fn set_idle(&self, is_idle: bool) {
        self.shared.lock().is_idle = is_idle;
    }

    /// The time whose writes at the source it may lack; `None` while that is unknown.
    pub fn at_risk(&self) -> Option<Duration> {
        self.freshness.at_risk()
    }

    pub(crate) async fn hold(&self) -> Hold {
        let mut acquiring = std::pin::pin!(Arc::clone(&self.turn).lock_owned());
        loop {
            self.interrupt.notify_one();
            if let Ok(hold) = timeout(HOLD_INTERVAL, &mut acquiring).await {
                return hold;
            }
        }
    }

    pub fn held(&self) -> Option<Removal> {
        self.guard.lock().held()
    }

    /// Releases the held removals, and returns them.
    pub fn confirm_removals(&self) -> Option<Removal> {
        let confirmed = self.guard.lock().confirm();
        self.recheck.notify_one();
        confirmed
    }
}

impl Supervised for Mirror {
    fn status(&self) -> &EntryStatus {
        &self.status
    }

    fn stop(&self) -> &CancellationToken {
        &self.stop
    }
}
