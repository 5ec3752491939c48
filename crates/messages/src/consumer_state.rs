//! The in-memory state of site failover for consumers, and the status and health that derive from it.
//!
//! A subscription with `consumers` keeps a paused local copy of each selected durable consumer of its source stream,
//! and moves it along with the source's ack floor. Each periodic update, a *round*, applies a snapshot of the source's
//! consumers. `rhio promote` resumes the copies, and `rhio demote` pauses a site's active consumers.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rhio_api::model::{ActiveSite, ConsumerRole, FollowedConsumer};
use rhio_core::id::LogId;
use rhio_messages_proto::consumers::cursor::ConsumerCursor;
use rhio_messages_proto::consumers::ownership::Ownership;
use rhio_messages_proto::identity::index::DestinationIndex;
use rhio_nats::state::{SharedRecord, StateError, StateStore};
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::description::{DescribedStream, Description};

/// A consumer whose position is older than this degrades health.
pub const MAX_AGE_SECONDS: u64 = 30;

/// Shared by the rounds, the commands, the `stream-locate` service and the status.
#[derive(Default)]
pub struct ConsumerState {
    /// By subscription id.
    followers: Mutex<HashMap<String, Arc<Follower>>>,
    /// By destination stream.
    records: Mutex<HashMap<String, Arc<StreamRecord>>>,
    /// Least recently used first.
    pub indexes: tokio::sync::Mutex<Vec<SourceIndex>>,
}

/// The state of one subscription that follows consumers.
#[derive(Default)]
pub struct Follower {
    /// Locked from a fetch to the end of its round, so that snapshots apply in order.
    pub cache: tokio::sync::Mutex<RoundCache>,
    pub view: Mutex<FollowerStatus>,
}

/// What one round leaves for the next.
#[derive(Default)]
pub struct RoundCache {
    pub snapshot: Option<Snapshot>,
    /// Whether the state stream has this snapshot's description.
    pub is_stored: bool,
    /// Each consumer's forward scan of the local stream, by name.
    pub cursors: HashMap<String, ConsumerCursor>,
    pub backward_scans: HashMap<String, BackwardScan>,
    /// The time of the last snapshot whose messages have all been replicated.
    pub replicated: Option<u64>,
    /// A later snapshot, whose messages are still being replicated.
    pub awaited: Option<Snapshot>,
    /// For each delivery subject of a push consumer: when it was checked, and the local stream that captures it.
    pub targets: HashMap<String, (u64, Option<String>)>,
    /// When each paused consumer with a stand-in threshold has to be renewed, so that NATS does not delete it.
    pub renewals: HashMap<String, Instant>,
}

impl RoundCache {
    pub fn streams(&self) -> &[DescribedStream] {
        self.snapshot.as_ref().map_or(&[], |snapshot| &snapshot.description.streams)
    }
}

/// A backward scan from a consumer's position, for messages that the source holds unacknowledged.
#[derive(Clone, Default)]
pub struct BackwardScan {
    /// The id of the source stream, which changes when it is re-created. The scan then starts again.
    pub incarnation: String,
    /// The source consumer's last known ack floor. The scan starts again if that decreases.
    pub floor: u64,
    /// The lowest local sequence that has been checked.
    pub checked: u64,
    /// The scan has seen an acknowledged message, or the first message that the source retains.
    pub has_reached_floor: bool,
    /// The scan continues past the ack floor to the stream's start. That is set when a promotion would skip messages.
    pub is_exhaustive: bool,
    pub is_done: bool,
}

/// The source's consumers at one time.
#[derive(Clone, Serialize, Deserialize)]
pub struct Snapshot {
    pub description: Description,
    /// When it was requested, in milliseconds since the Unix epoch.
    pub time: u64,
}

/// The stored owners and roles of a local stream's consumers. Its lock serialises all changes to those consumers.
pub struct StreamRecord {
    pub stored: SharedRecord<Ownership>,
    /// Restores the record if the state stream loses it.
    pub known: Mutex<Option<Ownership>>,
}

impl StreamRecord {
    /// The last record that this process has stored, or else the latest stored one, even from before a key rotation.
    pub async fn latest(&self, state: &StateStore) -> Result<Ownership, StateError> {
        let known = self.known.lock().clone();
        match known {
            Some(known) => Ok(known),
            None => Ok(state.inherited_record(self.stored.subject()).await?.unwrap_or_default()),
        }
    }
}

/// Finds a published stream's messages by their position at the site that first stored them, for `stream-locate`.
pub struct SourceIndex {
    /// The stream's current signed log and the NATS server's id. When either changes, sequences may have been reused.
    pub key: (LogId, String),
    pub index: DestinationIndex,
    pub indexed_through: u64,
}

/// The result of the last round. Times are in milliseconds since the Unix epoch.
#[derive(Default)]
pub struct FollowerStatus {
    pub rows: Vec<ConsumerStatus>,
    /// The subscription's patterns that match no consumer at either site.
    pub unmatched: Vec<String>,
    /// Having no consumer is normal, because a pattern has selected the stream.
    pub may_be_empty: bool,
    /// The time of the last snapshot whose messages have all been replicated.
    pub replicated: Option<u64>,
    /// A missing feature or setting.
    pub problem: Option<Diagnostic>,
    /// Since when rounds have failed, and the last error.
    pub failure: Option<(u64, String)>,
}

pub struct ConsumerStatus {
    pub consumer: FollowedConsumer,
    /// The time of the last snapshot that was fully applied.
    pub applied: Option<u64>,
    /// When it got its role.
    pub since: u64,
    /// Since when it has been paused at both sites.
    pub inactive_since: Option<u64>,
    /// The sites have conflicting positions: neither follows the other, although at most one is active.
    pub is_diverged: bool,
    /// How many of the source's pending messages the last round found missing here. The two sites' counts are not read
    /// at the same instant, so the status shows this only once a second round agrees.
    pub shortfall: Option<u64>,
}

/// Seconds since a time in milliseconds since the Unix epoch.
pub fn age(time: u64) -> u64 {
    now_millis().saturating_sub(time) / 1000
}

impl ConsumerState {
    pub fn follower(&self, subscription_id: &str) -> Arc<Follower> {
        Arc::clone(self.followers.lock().entry(subscription_id.to_owned()).or_default())
    }

    pub fn record(&self, stream: &str) -> Arc<StreamRecord> {
        let mut records = self.records.lock();
        Arc::clone(records.entry(stream.to_owned()).or_insert_with(|| {
            let stored = SharedRecord::new(super::records::consumers(stream));
            Arc::new(StreamRecord { stored, known: Mutex::default() })
        }))
    }

    /// Drops the state of a subscription that no longer follows consumers.
    pub fn forget(&self, subscription_id: &str) {
        self.followers.lock().remove(subscription_id);
        self.records.lock().retain(|_, record| Arc::strong_count(record) > 1);
    }

    /// Drops the record of a stream whose publication has stopped, unless it is in use.
    pub fn forget_stream(&self, stream: &str) {
        self.records.lock().retain(|name, record| name != stream || Arc::strong_count(record) > 1);
    }

    pub fn status(&self, subscription_id: &str) -> Vec<FollowedConsumer> {
        let Some(follower) = self.followers.lock().get(subscription_id).cloned() else { return Vec::new() };
        let view = follower.view.lock();
        view.rows.iter().map(|row| view.current(row)).collect()
    }

    /// Whether this site could take over every consumer; `None` if they are active here, so that only the other knows.
    pub fn is_ready(&self, subscription_id: &str) -> Option<bool> {
        let follower = self.followers.lock().get(subscription_id).cloned()?;
        let view = follower.view.lock();
        if (!view.may_be_empty && (view.rows.is_empty() || !view.unmatched.is_empty()))
            || (view.problem.is_some() && !view.is_promoted())
        {
            return Some(false);
        }
        view.rows.iter().filter_map(|row| view.current(row).ready).min()
    }

    /// Reports patterns that match no consumer. That does not degrade health.
    pub fn notice(&self, subscription_id: &str) -> Option<Diagnostic> {
        let follower = self.followers.lock().get(subscription_id).cloned()?;
        let view = follower.view.lock();
        let is_shown = !view.may_be_empty && !view.unmatched.is_empty() && view.problem.is_none();
        is_shown.then(|| Diagnostic::new(ErrorCode::ConsumersUnmatched, unmatched(&view.unmatched)))
    }

    /// Whether a round has found no consumer for one of the `consumers` patterns in a subscription's stream.
    pub fn is_unmatched(&self, subscription_id: &str, pattern: &str) -> bool {
        let Some(follower) = self.followers.lock().get(subscription_id).cloned() else { return false };
        let view = follower.view.lock();
        view.problem.is_none() && view.unmatched.iter().any(|it| it == pattern)
    }

    /// The most urgent problem that degrades health.
    pub fn condition(&self, subscription_id: &str) -> Option<Diagnostic> {
        let follower = self.followers.lock().get(subscription_id).cloned()?;
        let view = follower.view.lock();
        if view.is_promoted() {
            return view.conflict();
        }
        view.conflict().or_else(|| view.problem.clone()).or_else(|| view.behind()).or_else(|| view.unsupported())
    }
}

pub fn unmatched(patterns: &[String]) -> String {
    format!("no consumer at either site matches '{}'", patterns.join("', '"))
}

fn is_old(time: u64) -> bool {
    age(time) > MAX_AGE_SECONDS
}

impl FollowerStatus {
    /// Whether every consumer is promoted, so that none needs the source.
    fn is_promoted(&self) -> bool {
        !self.rows.is_empty() && self.rows.iter().all(|row| row.consumer.role == ConsumerRole::Promoted)
    }

    /// A consumer's status with its current age. Readiness expires, so that it cannot outlast rounds that have stopped.
    fn current(&self, row: &ConsumerStatus) -> FollowedConsumer {
        let mut consumer = FollowedConsumer { age_seconds: row.applied.map(age), ..row.consumer.clone() };
        let outdated = [(row.applied, "its position"), (self.replicated, "replication")]
            .into_iter()
            .find_map(|(time, what)| time.is_none_or(is_old).then_some(what));
        if let Some(what) = outdated.filter(|_| consumer.ready == Some(true)) {
            consumer.ready = Some(false);
            consumer.reason.get_or_insert_with(|| format!("{what} has not caught up with the source"));
        }
        consumer
    }

    fn find(&self, code: ErrorCode, problem: &str, applies: impl Fn(&ConsumerStatus) -> bool) -> Option<Diagnostic> {
        let FollowedConsumer { name, reason, .. } = &self.rows.iter().find(|row| applies(row))?.consumer;
        let reason = reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        Some(Diagnostic::new(code, format!("consumer '{name}' {problem}{reason}")))
    }

    fn conflict(&self) -> Option<Diagnostic> {
        let is_active_twice = |row: &ConsumerStatus| row.consumer.active == ActiveSite::Both;
        let is_supported = |row: &ConsumerStatus| row.consumer.role != ConsumerRole::Unsupported;
        self.find(ErrorCode::ConsumersBothActive, "cannot move", |row| is_active_twice(row) && is_supported(row))
            .or_else(|| self.find(ErrorCode::ConsumersDiverged, "cannot move", |row| row.is_diverged))
            .or_else(|| self.find(ErrorCode::ConsumerBacklogMissing, "cannot move", |it| it.consumer.missing > Some(0)))
            .or_else(|| {
                let is_stalled = |row: &ConsumerStatus| row.inactive_since.is_some_and(is_old);
                self.find(ErrorCode::ConsumersNotActive, "is paused at both sites", is_stalled)
            })
    }

    fn behind(&self) -> Option<Diagnostic> {
        if let Some((_, error)) = self.failure.as_ref().filter(|(since, _)| is_old(*since)) {
            return Some(Diagnostic::new(ErrorCode::ConsumersBehind, format!("failed to update consumers: {error}")));
        }
        self.find(ErrorCode::ConsumersBehind, &format!("is more than {MAX_AGE_SECONDS} s behind"), |row| {
            row.consumer.role == ConsumerRole::Following && is_old(row.applied.unwrap_or(row.since))
        })
    }

    fn unsupported(&self) -> Option<Diagnostic> {
        self.find(ErrorCode::ConsumerUnsupported, "cannot follow its source", |row| {
            row.consumer.role == ConsumerRole::Unsupported
        })
    }
}
