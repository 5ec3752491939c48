//! A node's status as text for a terminal.

pub mod collections;
mod consumers;
pub mod numbers;
mod patterns;
mod sections;
mod subscribers;
pub mod table;
pub mod text;

use rhio_api::model::{Check, CheckState, Health, NodeStatus, Problem, RateLimit, Verdict};
use rhio_router::ErrorCode;

use numbers::{bytes, counted, duration};
use text::{Tone, paint, plain, wrapped};

#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub width: usize,
    pub colour: bool,
    /// The node's previous status. Counters that have grown since then are shown as rates.
    pub before: Option<&'a NodeStatus>,
    /// Long tables are not folded.
    pub all: bool,
    /// Internals are shown too.
    pub verbose: bool,
}

/// Renders the whole status, problems first, with a final newline. It has no control sequences except the view's
/// colours.
pub fn render(status: &NodeStatus, view: &View<'_>) -> String {
    // Counters of another process are not comparable.
    let before = view.before.filter(|before| before.started == status.started);
    let view = &View { before, ..*view };
    let mut lines = verdict(status, view);
    lines.push(String::new());
    lines.extend(facts(status, view));
    for section in [
        patterns::patterns(status, view),
        sections::subscriptions(status, view),
        consumers::consumers(status, view),
        sections::publications(status, view),
        subscribers::subscribers(status, view),
        collections::collections(status, view),
        sections::transfers(status, view),
        sections::peers(status, view, false),
        sections::invites(status, view),
    ] {
        if !section.is_empty() {
            lines.push(String::new());
            lines.extend(section);
        }
    }
    lines.push(String::new());
    lines.join("\n")
}

/// The peers, with their full keys and connection errors, and the open invites.
pub fn peers(status: &NodeStatus, view: &View<'_>) -> String {
    if status.peers.is_empty() && status.invites.is_empty() {
        return "no peers; add one with `rhio invite` and `rhio join`, or list it under 'nodes'".to_owned();
    }
    let tables = [sections::peers(status, view, true), sections::invites(status, view)];
    tables.iter().filter(|lines| !lines.is_empty()).map(|lines| lines.join("\n")).collect::<Vec<_>>().join("\n\n")
}

fn verdict(status: &NodeStatus, view: &View<'_>) -> Vec<String> {
    let health = &status.health;
    let is_idle = status.publications.is_empty()
        && status.subscriptions.is_empty()
        && status.collections.is_empty()
        && !status.is_truncated;
    let problems = (!health.problems.is_empty()).then(|| counted(health.problems.len() as u64, "problem"));
    let findings: Vec<_> =
        problems.into_iter().chain(subscribers::summary(status)).chain(kept_streams(status)).collect();
    let (word, tone) = match (health.status, health.ready) {
        (Verdict::Running, true) if findings.is_empty() => ("Running", Tone::Good),
        (Verdict::Running, _) => ("Running", Tone::Warning),
        (Verdict::Degraded, _) => ("Degraded", Tone::Warning),
        (Verdict::Error, _) => ("Error", Tone::Bad),
    };
    let ready = if health.ready { "ready" } else { "not ready" };
    let how = match findings.len() {
        0 if health.status == Verdict::Running && is_idle => "no problems, and nothing to replicate".to_owned(),
        0 if health.status == Verdict::Running => "no problems".to_owned(),
        0 => "no details available".to_owned(),
        _ => findings.join(", "),
    };
    let mut lines = vec![format!("{}, {ready}: {how}", paint(view.colour, tone, word))];
    if let Some(site) = &status.site {
        lines.extend(wrapped(&plain(&format!("Site: {}", site.summary())), view.width, "", "  "));
    }
    lines.extend(health.problems.iter().flat_map(|problem| problem_lines(problem, view)));
    lines
}

/// One may have the only copy of a message, so the first line counts them.
fn kept_streams(status: &NodeStatus) -> Option<String> {
    let notices = status.subscriptions.iter().flat_map(|entry| &entry.notices);
    let kept = notices.filter(|notice| notice.code == ErrorCode::MirrorKept.code()).count();
    (kept > 0).then(|| format!("{} to review", counted(kept as u64, "RHIO_KEPT_ stream")))
}

fn problem_lines(problem: &Problem, view: &View<'_>) -> Vec<String> {
    let what = plain(&format!("{}: {}", problem.what, problem.problem));
    let tone = if problem.blocks_readiness { Tone::Bad } else { Tone::Warning };
    let what = wrapped(&what, view.width, "  ", "    ");
    let mut lines: Vec<_> = what.iter().map(|line| paint(view.colour, tone, line)).collect();
    if !problem.remedy.is_empty() {
        lines.extend(wrapped(&plain(&problem.remedy), view.width, "    → ", "      "));
    }
    lines
}

/// The node's identity, checks and totals.
fn facts(status: &NodeStatus, view: &View<'_>) -> Vec<String> {
    let listens = if status.listens.is_empty() { "nothing".to_owned() } else { status.listens.join(", ") };
    let operations = status.operations.count.filter(|_| view.verbose);
    let objects = (status.blobs.count > 0).then_some(&status.blobs);
    let objects = objects.map(|all| format!("{} ({}) stored here", counted(all.count, "object"), bytes(all.bytes)));
    let facts = [
        ("name", status.name.clone().unwrap_or_default()),
        ("node", status.public_key.clone()),
        ("role", status.role_summary().unwrap_or_default()),
        ("network", format!("{}, listening on {listens} (UDP)", status.network_id)),
        ("sending", status.rate_limit.map(rate_limit).unwrap_or_default()),
        ("rhio", format!("{}, up {}", status.version, duration(status.uptime_seconds))),
        ("checks", checks_summary(&status.health)),
        ("buckets", objects.unwrap_or_default()),
        ("state", operations.map(|number| counted(number, "signed operation")).unwrap_or_default()),
        ("votes", status.validation.as_ref().map(collections::validation).unwrap_or_default()),
        ("commands", denied(&status.denied_subjects)),
    ];
    let under_replicated = status.under_replicated.iter().map(|one| {
        ("stream", format!("{} has {} of {} replicas: {}", one.stream, one.replicas, one.wanted, one.remedy))
    });
    let mut lines = Vec::new();
    for (name, fact) in facts.into_iter().chain(under_replicated).filter(|(_, fact)| !fact.is_empty()) {
        let name = format!("{name:<9}");
        // Painted only now: colours have no width.
        let mut wrapped = wrapped(&plain(&fact), view.width, &name, "         ").into_iter();
        let first = wrapped.next().unwrap_or_default();
        let fact = first.strip_prefix(name.as_str()).unwrap_or_default();
        lines.push(format!("{}{fact}", paint(view.colour, Tone::Dim, &name)));
        lines.extend(wrapped);
    }
    lines
}

/// The limit in the unit of line speeds, and the key that sets it.
fn rate_limit(limit: RateLimit) -> String {
    let rate = match limit.bytes_per_second.map(|rate| rate as f64 * 8.0) {
        None => "unlimited".to_owned(),
        Some(bits) if bits < 1e6 => format!("at most {} kbit/s", (bits / 10.0).round() / 100.0),
        Some(bits) => format!("at most {} Mbit/s", (bits / 1e4).round() / 100.0),
    };
    match limit.schedule_index {
        Some(index) => format!("{rate} (rate_schedule[{index}])"),
        None => format!("{rate} (max_rate)"),
    }
}

fn denied(subjects: &[String]) -> String {
    if subjects.is_empty() {
        return String::new();
    }
    format!("unavailable over NATS: the NATS user may not subscribe to {}", subjects.join(", "))
}

/// A summary of the health checks. The problems have the details of those that fail.
fn checks_summary(health: &Health) -> String {
    let word = |check: &Check| match check.state {
        CheckState::Ok => "ok",
        CheckState::Failing => "FAILING",
        CheckState::Unknown => "not checked yet",
    };
    let many = |name: &str, checks: &[Check]| {
        let number = |state| checks.iter().filter(|check| check.state == state).count() as u64;
        let parts = [("ok", CheckState::Ok), ("FAILING", CheckState::Failing), ("unknown", CheckState::Unknown)];
        let parts = parts.map(|(word, state)| (number(state), word));
        let parts = parts.iter().filter(|(number, _)| *number > 0);
        let parts: Vec<_> = parts.map(|(number, word)| format!("{} {word}", counted(*number, name))).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    };
    let single = [("NATS", &health.nats), ("state stream", &health.state), ("UDP port", &health.network)];
    let single = single.map(|(name, check)| Some(format!("{name} {}", word(check))));
    let all = single.into_iter().chain([many("stream", &health.streams), many("bucket", &health.buckets)]);
    all.flatten().collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests;
