//! Turns the reports of patterns into the API's types and into conditions. No IO.

use std::collections::BTreeMap;

use rhio_api::model::{MatchState, Pattern, PatternMatch};
use rhio_core::patterns::{Gap, GapCause, Input, Match, Outcome, Purpose, Report};
use rhio_core::settings::router::PeerRef;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use rhio_replication::status::summarize;

use super::names;

/// The most gaps in a pattern's status, and the most other warnings.
const MAX_WARNINGS: usize = 10;

/// Why inputs are missing. One without an entry is still expected.
pub type Failures = BTreeMap<Input, Diagnostic>;

pub fn describe(report: &Report, failures: &Failures) -> Pattern {
    let failure = summarize(failures_of(report, failures).iter()).into_iter().next();
    let waiting = report.missing.first().map(|input| match input {
        Input::Streams => "listing the local streams",
        Input::Buckets => "listing the local buckets",
        Input::Records => "storing new matches",
        Input::Subjects => "adding subjects to a copy",
        Input::Listing(_) | Input::Node(_) | Input::Access(_) => "waiting for the author's list of publications",
    });
    Pattern {
        name: report.name.clone(),
        section: report.section.to_owned(),
        selects: report.selects.clone(),
        node: report.node.clone(),
        is_current: report.missing.is_empty(),
        error: failure.as_ref().map(Diagnostic::to_string).or(waiting.map(str::to_owned)),
        code: failure.map(|failure| failure.code().to_owned()),
        matches: report.matches.iter().map(describe_match).collect(),
        warnings: warnings(report),
    }
}

fn warnings(report: &Report) -> Vec<String> {
    // The status lists the refusals apart.
    let mut gaps = report.gaps_for(Purpose::Move).filter(|gap| !matches!(gap.cause, GapCause::Refused(_)));
    let mut all: Vec<String> = gaps.by_ref().take(MAX_WARNINGS).map(Gap::to_string).collect();
    let more = gaps.count();
    all.extend((more > 0).then(|| format!("and {more} more; `rhio promote --all --dry-run` lists them")));
    all.extend(report.warnings.iter().take(MAX_WARNINGS).cloned());
    all
}

fn describe_match(Match { source, node, outcome, .. }: &Match) -> PatternMatch {
    let (state, reason) = match outcome {
        Outcome::Matched => (MatchState::Matched, None),
        Outcome::Skipped(reason) => (MatchState::Skipped, Some(reason.to_string())),
        Outcome::Refused(reason) => (MatchState::Refused, Some(reason.to_string())),
        Outcome::Gone => (MatchState::Gone, Some("the author no longer publishes it to this node".to_owned())),
    };
    PatternMatch { source: source.clone(), node: node.clone(), state, reason }
}

/// At most one for each error code.
pub fn conditions(report: &Report, failures: &Failures) -> Vec<(String, Diagnostic)> {
    let mut all = failures_of(report, failures);
    for Match { source, node, outcome, .. } in &report.matches {
        if let Outcome::Refused(reason) = outcome {
            let from = node.as_ref().map(|node| format!(" from {node}")).unwrap_or_default();
            all.push(Diagnostic::new(ErrorCode::PatternRefused, format!("refused '{source}'{from}: {reason}")));
        }
    }
    all.extend(
        report.gaps_for(Purpose::Health).map(|gap| Diagnostic::new(ErrorCode::StandbyIncomplete, gap.to_string())),
    );
    let what = format!("pattern '{}' in {}", report.name, report.section);
    summarize(all.iter()).into_iter().map(|condition| (what.clone(), condition)).collect()
}

fn failures_of(report: &Report, failures: &Failures) -> Vec<Diagnostic> {
    let explain = |input: &Input| match input {
        Input::Node(name) => Some(names::not_joined(&PeerRef::Name(name.clone()))),
        Input::Access(name) => {
            let section = report.section.replace("subscribe", "publish");
            let message = format!("no entry in {section} of peer {name} lets this node read '{}'", report.selects);
            Some(Diagnostic::new(ErrorCode::NotPublished, message))
        }
        Input::Listing(_) => failures.get(input).map(|failure| {
            failure.clone().with_message(format!("cannot expand without a list from the author itself: {failure}"))
        }),
        _ => failures.get(input).cloned(),
    };
    report.missing.iter().filter_map(explain).collect()
}
