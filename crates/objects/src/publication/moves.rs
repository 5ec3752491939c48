//! A publication's `move` rule, and what its mover has done.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use rhio_replication::receipts::audit::StampSerials;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use rhio_replication::status::{Count, EntryStatus};
use tokio::sync::watch;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// As it is configured.
    pub name: String,
    /// `None` until a node of that name has joined.
    pub key: Option<PublicKey>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    pub nodes: Vec<Node>,
    pub copies: usize,
    pub min_age: Duration,
}

impl Rule {
    pub fn keys(&self) -> Vec<PublicKey> {
        self.nodes.iter().filter_map(|node| node.key).collect()
    }

    pub fn min_age_ms(&self) -> u64 {
        u64::try_from(self.min_age.as_millis()).unwrap_or(u64::MAX)
    }
}

/// Something that keeps originals, or limits what a move achieves. The status names it for as long as it lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    FullDisk,
    LostCopies,
    LeftOut,
    UncheckedFile,
    OpenFile,
    NoLeases,
    Versioning,
}

impl Condition {
    /// Whether it degrades the node's health. The others are notices.
    pub fn is_problem(self) -> bool {
        matches!(self, Self::FullDisk | Self::LostCopies | Self::LeftOut | Self::UncheckedFile)
    }

    fn code(self) -> ErrorCode {
        match self {
            Self::FullDisk | Self::LostCopies | Self::LeftOut | Self::UncheckedFile | Self::OpenFile => {
                ErrorCode::MoveBlocked
            }
            Self::NoLeases => ErrorCode::MoveByAge,
            Self::Versioning => ErrorCode::MoveVersioned,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The originals that this process has deleted.
    pub freed: Count,
    /// The names of the nodes that are not connected, or lack a published object.
    pub waiting_for: Vec<String>,
    /// Whether a delete spares a newer version. `None` before the first one.
    pub has_conditional_deletes: Option<bool>,
    pub error: Option<Diagnostic>,
    /// Each with the time at which it began.
    pub conditions: BTreeMap<Condition, (Diagnostic, SystemTime)>,
}

#[derive(Debug, Default)]
pub struct Moves {
    /// Without `move`, it has no nodes.
    pub rule: watch::Sender<Rule>,
    pub report: Mutex<Report>,
}

impl Moves {
    /// Begins, updates or ends a condition. A problem is logged when it begins.
    pub fn set_condition(&self, status: &EntryStatus, condition: Condition, message: Option<String>) {
        let mut report = self.report.lock();
        let began = report.conditions.remove(&condition).map(|(_, since)| since);
        let Some(message) = message else { return };
        let diagnostic = Diagnostic::new(condition.code(), message);
        report.conditions.insert(condition, (diagnostic.clone(), began.unwrap_or_else(SystemTime::now)));
        drop(report);
        if began.is_none() && condition.is_problem() {
            status.report_error(&diagnostic);
        }
    }

    pub fn set_rule(&self, rule: Rule) {
        self.rule.send_if_modified(|current| std::mem::replace(current, rule) != *current);
    }
}

/// The serials of the named nodes' [move stamps](rhio_objects_proto::move_stamp), as of this bucket's last move.
pub async fn load_stamps(state: &StateStore, bucket: &str) -> Result<BTreeMap<PublicKey, StampSerials>, StateError> {
    match state.record(&stamps_subject(bucket)).await {
        Err(StateError::Corrupt { .. }) => Ok(BTreeMap::new()),
        stored => Ok(stored?.1.unwrap_or_default()),
    }
}

pub async fn save_stamps(
    state: &StateStore,
    bucket: &str,
    serials: &BTreeMap<PublicKey, StampSerials>,
) -> Result<(), StateError> {
    state.put_record(&stamps_subject(bucket), serials).await
}

fn stamps_subject(bucket: &str) -> StateSubject {
    StateSubject::Generation(blake3::hash(format!("move stamps {bucket}").as_bytes()).to_hex().to_string())
}
