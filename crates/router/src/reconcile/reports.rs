//! Turns the reports of patterns into the API's types and into conditions. No IO.

use std::collections::BTreeMap;

use rhio_api::model::{MatchState, Pattern, PatternMatch};
use rhio_core::id::PublicKey;
use rhio_core::patterns::{Facts, Gap, GapCause, Input, Match, Outcome, Purpose, Reason, Report, SourceKind};
use rhio_core::settings::router::{Node, PeerRef};
use rhio_objects_proto::succession::SiteRole;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use rhio_replication::status::summarize;
use rhio_replication::status::text::near_match;

use super::names;

/// The most gaps in a pattern's status, and the most other warnings.
const MAX_WARNINGS: usize = 10;

/// Why inputs are missing. One without an entry is still expected.
pub type Failures = BTreeMap<Input, Diagnostic>;

/// What the node knows beside a report.
#[derive(Clone, Copy)]
pub struct Known<'a> {
    pub failures: &'a Failures,
    pub facts: &'a Facts,
    pub nodes: &'a [Node],
    pub role: SiteRole,
}

impl Known<'_> {
    /// A hint if the entry's sources have a stream or bucket whose name is nearly this one.
    fn near_source(&self, report: &Report, name: &str) -> String {
        let listings =
            report.listings.iter().filter_map(|(author, kind)| Some((self.facts.listings.get(author)?, *kind)));
        let listed = listings.flat_map(|(listing, kind)| {
            let sources = if kind == SourceKind::Stream { &listing.streams } else { &listing.buckets };
            sources.iter().map(|source| &source.name).chain(&listing.mirrors.streams)
        });
        let local = self.facts.streams.iter().flat_map(BTreeMap::keys).filter(|_| report.node.is_none());
        near_match(name, listed.chain(local))
    }
}

pub fn describe(report: &Report, known: Known<'_>) -> Pattern {
    let failure = summarize(failures_of(report, known).iter()).into_iter().next();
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
        awaits_move: awaits_move(report, known.role),
        error: failure.as_ref().map(Diagnostic::to_string).or(waiting.map(str::to_owned)),
        code: failure.map(|failure| failure.code().to_owned()),
        matches: report.matches.iter().map(describe_match).collect(),
        warnings: warnings(report),
    }
}

/// A standby publishes its mirrors once they are promoted. Only then does the other site have streams to mirror.
pub fn awaits_move(report: &Report, role: SiteRole) -> bool {
    let outcomes = || report.matches.iter().map(|found| &found.outcome);
    let is_idle = match report.node {
        None => outcomes().any(|outcome| matches!(outcome, Outcome::Skipped(Reason::Standby))),
        Some(_) => report.is_mirror && matches!(role, SiteRole::Active | SiteRole::Demoted),
    };
    is_idle && !outcomes().any(|outcome| matches!(outcome, Outcome::Matched))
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
pub fn conditions(report: &Report, known: Known<'_>) -> Vec<(String, Diagnostic)> {
    let mut all = failures_of(report, known);
    for Match { source, node, outcome, .. } in &report.matches {
        if let Outcome::Refused(reason) = outcome {
            let from = node.as_ref().map(|node| format!(" from {node}")).unwrap_or_default();
            let is_absent = matches!(reason, Reason::Missing | Reason::NotPublished);
            let hint = if is_absent { known.near_source(report, source) } else { String::new() };
            all.push(Diagnostic::new(ErrorCode::PatternRefused, format!("refused '{source}'{from}: {reason}{hint}")));
        }
    }
    all.extend(
        report.gaps_for(Purpose::Health).map(|gap| Diagnostic::new(ErrorCode::StandbyIncomplete, gap.to_string())),
    );
    summarize(all.iter()).into_iter().map(|condition| (title(report), condition)).collect()
}

/// The authors whose lists the pattern has failed to get, under the name of its [`conditions`].
pub fn unlisted_authors(report: &Report, failures: &Failures) -> (String, Vec<PublicKey>) {
    let failed = report.missing.iter().filter(|input| failures.contains_key(input));
    let authors = failed.filter_map(|input| if let Input::Listing(author) = input { Some(*author) } else { None });
    (title(report), authors.collect())
}

fn title(report: &Report) -> String {
    format!("pattern '{}' in {}", report.name, report.section)
}

fn failures_of(report: &Report, known: Known<'_>) -> Vec<Diagnostic> {
    let Known { failures, nodes, .. } = known;
    let explain = |input: &Input| match input {
        Input::Node(name) => Some(names::not_joined(&PeerRef::Name(name.clone()), nodes)),
        Input::Access(name) => {
            let section = report.section.replace("subscribe", "publish");
            let hint = known.near_source(report, &report.selects);
            let message =
                format!("no entry in {section} of peer {name} lets this node read '{}'{hint}", report.selects);
            Some(Diagnostic::new(ErrorCode::NotPublished, message))
        }
        Input::Listing(_) => failures.get(input).map(|failure| {
            failure.clone().with_message(format!("cannot expand without a list from the author itself: {failure}"))
        }),
        _ => failures.get(input).cloned(),
    };
    report.missing.iter().filter_map(explain).collect()
}
