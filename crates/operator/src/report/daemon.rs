//! The part of the daemon's `/api/v1/status` that the operator reads, and the status of single entries that follows
//! from it. States stay text, because the daemon may be of a newer release.

use std::collections::HashMap;

use serde::Deserialize;

use crate::api::{Activity, EntryStatus, Kind};
use crate::plan::Problem;
use crate::plan::config::camel_case;
use crate::plan::entries::{Entry, EntryId};

/// A node's status.
#[derive(Debug, Deserialize)]
#[serde(from = "Response")]
pub struct Report {
    /// The `config_revision` of the listed entries.
    pub revision: Option<String>,
    /// The key that it runs with.
    pub public_key: String,
    /// The name of the leader's pod.
    pub leader: Option<String>,
    /// Whether NATS, the state stream or the UDP port is unavailable.
    pub is_failing: bool,
    /// Current problems, most severe first.
    pub problems: Vec<Problem>,
    pub(super) entries: HashMap<EntryId, Progress>,
}

impl Report {
    /// Why the node as a whole does not replicate: it lacks NATS, its state stream or a leader.
    pub fn outage(&self) -> Option<&Problem> {
        self.problems.iter().find(|problem| self.is_failing || problem.reason == "NoLeader")
    }

    /// Whether a leader runs with everything that it needs.
    pub fn is_available(&self) -> bool {
        !self.is_failing && self.outage().is_none()
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Progress {
    pub state: String,
    waits_for: Option<String>,
    code: Option<String>,
    remedy: Option<String>,
    lag: Lag,
    #[serde(default)]
    pub obstacle_count: u64,
    /// The peer that serves a subscription.
    provider: Option<String>,
    provider_name: Option<String>,
}

impl Progress {
    /// The error that blocks it.
    pub fn problem(&self) -> Option<Problem> {
        Some(problem(self.code.as_deref().unwrap_or("waiting"), self.waits_for.as_ref()?, self.remedy.as_deref()))
    }

    /// The replica that serves it in place of its author.
    pub fn replica(&self, author: &str) -> Option<&str> {
        let key = self.provider.as_deref().filter(|key| *key != author)?;
        Some(self.provider_name.as_deref().unwrap_or(key))
    }

    pub fn lag(&self) -> Option<i64> {
        self.lag.messages.or(self.lag.objects)
    }
}

#[derive(Debug, Deserialize)]
struct Lag {
    messages: Option<i64>,
    objects: Option<i64>,
}

#[derive(Deserialize)]
struct Response {
    config_revision: Option<String>,
    public_key: String,
    ha: Option<Ha>,
    health: Health,
    publications: Vec<Item>,
    subscriptions: Vec<Item>,
}

#[derive(Deserialize)]
struct Ha {
    leader: Option<String>,
}

#[derive(Deserialize)]
struct Health {
    status: String,
    problems: Vec<HealthProblem>,
}

#[derive(Deserialize)]
struct HealthProblem {
    what: String,
    problem: String,
    code: String,
    remedy: String,
}

#[derive(Deserialize)]
struct Item {
    name: String,
    stream: Option<String>,
    bucket: Option<String>,
    author: Option<String>,
    prefix: Option<String>,
    local_prefix: Option<String>,
    #[serde(flatten)]
    progress: Progress,
}

impl From<Response> for Report {
    fn from(response: Response) -> Self {
        let entry = |item: Item| {
            let (kind, scope) = match (&item.author, &item.stream) {
                (None, Some(_)) => (Kind::Stream, String::new()),
                (None, None) => (Kind::Store, String::new()),
                (Some(_), Some(_)) => (Kind::StreamSubscription, String::new()),
                (Some(_), None) => {
                    (Kind::StoreSubscription, item.local_prefix.into_iter().chain(item.prefix).collect())
                }
            };
            let local = item.stream.or(item.bucket).unwrap_or_default();
            (EntryId { kind, name: item.name, local, author: item.author.unwrap_or_default(), scope }, item.progress)
        };
        let health = |it: &HealthProblem| problem(&it.code, &format!("{}: {}", it.what, it.problem), Some(&it.remedy));
        // A stream or bucket that has not been checked yet is no problem, and its own resource waits for it.
        let is_failing = response.health.status == "Error";
        let known = response.health.problems.iter().filter(|it| is_failing || it.code != "not-known-yet");
        Self {
            revision: response.config_revision,
            public_key: response.public_key,
            leader: response.ha.and_then(|ha| ha.leader),
            is_failing,
            problems: known.map(health).collect(),
            entries: response.publications.into_iter().chain(response.subscriptions).map(entry).collect(),
        }
    }
}

/// The error code `stream-missing` becomes the reason `StreamMissing`.
fn problem(code: &str, text: &str, remedy: Option<&str>) -> Problem {
    // A text with a semicolon has its own advice.
    let remedy = remedy.filter(|_| !text.contains("; "));
    let message = remedy.map_or_else(|| text.to_owned(), |remedy| format!("{text}; {remedy}"));
    Problem::new(camel_case(&format!("-{code}")), message)
}

/// An entry's status in the original rhio's terms.
pub(super) fn entry_status(entry: &Entry, report: Option<&Report>) -> EntryStatus {
    let progress = report.and_then(|report| report.entries.get(&entry.id));
    let status = match progress.map(|progress| progress.state.as_str()) {
        Some("starting") => Activity::New,
        Some("active") => Activity::Active,
        Some("waiting" | "paused") => Activity::Inactive,
        _ => Activity::Unknown,
    };
    let last_error = progress.and_then(Progress::problem).map(|problem| problem.message);
    EntryStatus { names: entry.id.names(), status, last_error, last_check_time: None }
}

/// The sum of the lags that are known.
pub(super) fn total_lag<'a>(entries: impl Iterator<Item = &'a Entry>, report: Option<&Report>) -> Option<i64> {
    entries.filter_map(|entry| report?.entries.get(&entry.id)?.lag()).reduce(i64::saturating_add)
}
