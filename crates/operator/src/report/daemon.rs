//! The part of the daemon's `/api/v1/status` that the operator reads. States stay text, because the daemon may be of a
//! newer release.

use std::collections::HashMap;

use rhio_config::patterns::{BUCKET_VARIABLE, NODE_VARIABLE, matches};
use serde::Deserialize;

use crate::api::{Kind, MatchCounts};
use crate::plan::Problem;
use crate::plan::config::camel_case;
use crate::plan::entries::{Entry, EntryId, PatternId};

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
    patterns: Vec<Pattern>,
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

    /// The daemon's entries for a configured one: that itself, or its pattern's expansion.
    pub(super) fn running(&self, entry: &Entry) -> Vec<(&EntryId, &Progress)> {
        let Some(pattern) = &entry.pattern else { return Vec::from_iter(self.entries.get_key_value(&entry.id)) };
        let mut all: Vec<_> = self.entries.iter().filter(|(id, it)| is_expansion(entry, pattern, id, it)).collect();
        // The status must not change with the order of the map.
        all.sort_by_key(|(id, _)| (&id.local, &id.name, &id.author));
        all
    }

    /// What an entry's pattern has selected. Unnamed entries can have the same id, and then a refusal shows in all.
    pub(super) fn pattern(&self, entry: &Entry) -> Option<&Pattern> {
        let id = entry.pattern.as_ref()?;
        self.patterns.iter().filter(|it| it.id == *id).min_by_key(|it| it.problem().is_none())
    }
}

/// The name of an unnamed pattern is not unique, so the other fields are compared too.
fn is_expansion(entry: &Entry, pattern: &PatternId, id: &EntryId, progress: &Progress) -> bool {
    let template = &entry.id;
    // Overlapping patterns share a stream's publication, which is named after the first.
    let has_name = progress.pattern.as_ref().is_some_and(|name| *name == pattern.name || id.kind == Kind::Stream);
    if !has_name || id.kind != template.kind {
        return false;
    }
    let node = progress.author_name.as_deref().unwrap_or_default();
    let expand = |text: &str| text.replace(NODE_VARIABLE, node).replace(BUCKET_VARIABLE, &id.name);
    let source = expand(&template.name);
    (id.name == source || id.kind.has_buckets() && matches(&source, &id.name))
        && (id.author == template.author || matches(&template.author, node))
        && (id.scope == template.scope || id.scope == expand(&template.scope))
        && entry.may_use(&id.local)
}

#[derive(Debug, Deserialize)]
pub(super) struct Pattern {
    #[serde(flatten)]
    pub id: PatternId,
    pub is_current: bool,
    #[serde(default)]
    pub awaits_move: bool,
    error: Option<String>,
    code: Option<String>,
    matches: Vec<Match>,
}

#[derive(Debug, Deserialize)]
struct Match {
    source: String,
    node: Option<String>,
    state: String,
    reason: Option<String>,
}

impl Pattern {
    /// Its first refusal, or why it cannot list its matches.
    pub fn problem(&self) -> Option<Problem> {
        let Some(Match { source, node, reason, .. }) = self.matches.iter().find(|it| it.state == "refused") else {
            return Some(problem(self.code.as_ref()?, self.error.as_ref()?, None));
        };
        let node = node.as_ref().map(|node| format!(" of {node}")).unwrap_or_default();
        let reason = reason.as_deref().unwrap_or_default();
        Some(Problem::new("PatternRefused", format!("\"{source}\"{node} is refused: {reason}")))
    }

    pub fn counts(&self) -> MatchCounts {
        let count = |state: &str| self.matches.iter().map(|it| i64::from(it.state == state)).sum();
        MatchCounts {
            matched: count("matched"),
            skipped: count("skipped"),
            refused: count("refused"),
            gone: count("gone"),
        }
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Progress {
    pub state: String,
    pub label: Option<String>,
    pattern: Option<String>,
    author_name: Option<String>,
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
    #[serde(default)]
    patterns: Vec<Pattern>,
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
            patterns: response.patterns,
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
