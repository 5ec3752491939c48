//! Determines the subscriptions that a job runs on, and whether its results cover the selected patterns. No IO.

use std::collections::{BTreeMap, BTreeSet};

use rhio_api::CommandError;
use rhio_api::model::{self, Comparison, ConsumerRole, Job, MatchState, MovedConsumer, Pattern, Verification};
use rhio_core::id::PublicKey;
use rhio_core::patterns::{Outcome, PUBLISH_STREAMS, Purpose, Reason, Report};
use rhio_core::settings::patterns::matches;
use rhio_messages::consumer_state;
use rhio_replication::runtime::progress::Progress;
use rhio_replication::status::Diagnostic;

use super::report::is_already_active;
use super::{JobKind, JobPart};
use crate::commands::selection::{Selection, Target};
use crate::contexts::Contexts;
use crate::reconcile::{Reconciled, Reconciler};

/// The outcome of requesting a current listing from each author.
pub type Refreshed = BTreeMap<PublicKey, Result<(), Diagnostic>>;

pub const MIRRORS_STAY: &str = "this command does not move a mirror; promote it by hand (docs/guides/mirrors.md)";

pub struct Scope {
    pub targets: Vec<Target>,
    /// In a planned move of a site, the other subscriptions to the targets' authors. They have no consumers to move.
    pub companions: Vec<Target>,
    /// Why the targets do not cover the selected patterns. Each fails a job that needs the source.
    pub gaps: Vec<String>,
    /// What the selected patterns leave out without failing the job.
    pub notes: Vec<String>,
    pub has_whole_pattern: bool,
    pub is_of_one_consumer: bool,
}

impl Scope {
    /// The subscriptions that `name` selects and to which the job applies. For `promote` and `demote`, `*` selects all.
    pub fn of(
        contexts: &Contexts,
        reconciler: &Reconciler,
        name: &str,
        kind: &JobKind,
        refreshed: &Refreshed,
    ) -> Result<Self, CommandError> {
        let mut scope =
            reconciler.with_reconciled(|reconciled| Self::select(contexts, reconciled, name, kind, refreshed))?;
        if scope.targets.is_empty() {
            let gaps = scope.gaps.join("; ");
            return Err(if gaps.is_empty() { inapplicable(kind) } else { CommandError::conflict(gaps) });
        }
        let Some(consumer) = kind.consumer() else { return Ok(scope) };
        scope.targets.retain(|target| matches!(target, Target::Stream(entry) if entry.consumers().matches(consumer)));
        if scope.targets.is_empty() {
            let reason = format!("no selected subscription has 'consumers' that match '{consumer}'");
            return Err(CommandError::conflict(reason));
        }
        Ok(scope)
    }

    fn select(
        contexts: &Contexts,
        reconciled: &Reconciled,
        name: &str,
        kind: &JobKind,
        refreshed: &Refreshed,
    ) -> Result<Self, CommandError> {
        let mut all = Selection::all(contexts, reconciled);
        if !kind.needs_source() {
            all.add_retired(reconciled);
        }
        let reports = &reconciled.expansion.reports;
        let named = if selects_all(name, kind) { all.clone() } else { all.clone().named(name)? };
        let mirror = named.targets.iter().find(|target| matches!(target, Target::Mirror(_)));
        if let Some(mirror) = mirror.filter(|_| !kind.is_scan()) {
            return Err(CommandError::conflict(format!("{}: {MIRRORS_STAY}", mirror.name())));
        }
        let named: BTreeSet<&str> = named.targets.iter().map(|target| target.status().id()).collect();
        let standbys: Vec<_> = reports.iter().filter(|it| it.is_standby() && selects(name, kind, it)).collect();
        let is_selected = |target: &Target| {
            named.contains(target.status().id()) || standbys.iter().any(|report| stands_in(target, report))
        };
        let (targets, mut companions): (Vec<_>, Vec<_>) =
            all.targets.into_iter().partition(|target| is_selected(target) && applies_to(kind, target));
        let authors: BTreeSet<PublicKey> = targets.iter().map(Target::author).collect();
        let is_site_move = moves_site(name, kind, reports);
        companions.retain(|it| is_site_move && authors.contains(&it.author()) && !it.status().is_collection());

        let mut scope = Self {
            targets,
            companions,
            gaps: Vec::new(),
            notes: Vec::new(),
            has_whole_pattern: false,
            is_of_one_consumer: kind.consumer().is_some(),
        };
        let purpose = if kind.is_scan() { Purpose::Verify } else { Purpose::Move };
        for (pattern, report) in reconciled.patterns.iter().zip(reports) {
            if selects(name, kind, report) {
                scope.has_whole_pattern = true;
                scope.gaps.extend(gaps(pattern, report, purpose, reconciled, refreshed));
                scope.notes.extend(notes(pattern, report, purpose));
                if scope.gaps.is_empty() && pattern.in_state(MatchState::Matched).next().is_none() {
                    scope.gaps.push(format!("pattern '{}' matches nothing", pattern.name));
                }
            } else if is_site_move && report.listings.iter().any(|(author, _)| authors.contains(author)) {
                scope.gaps.extend(gaps(pattern, report, purpose, reconciled, refreshed));
            }
        }
        if matches!(kind, JobKind::Demote { .. }) && !standbys.is_empty() {
            scope.notes.extend(left_active(reconciled, &standbys, &scope.targets));
        }
        Ok(scope)
    }

    /// One part for each target. Those that share a name also get their author and destination in the title.
    pub fn parts(&self, contexts: &Contexts) -> Vec<JobPart> {
        let mut counts = BTreeMap::<String, usize>::new();
        for target in &self.targets {
            *counts.entry(target.name()).or_default() += 1;
        }
        let part = |target: &Target| {
            let mut title = target.name();
            if counts.get(&title) > Some(&1) {
                let name = contexts.replication.links.name(&target.author());
                let key = target.author().to_string();
                title = format!("{title} from {} into {}", model::title(name.as_deref(), &key), target.destination());
            }
            JobPart { id: target.status().id().to_owned(), title, progress: Progress::default() }
        };
        self.targets.iter().map(part).collect()
    }

    /// Adds the gaps that have opened while the job ran, given the scope at its end.
    pub fn add_later_gaps(&mut self, later: Result<Self, CommandError>) {
        let mut later = match later {
            Ok(later) => later,
            Err(error) => return self.gaps.push(format!("the selection has changed meanwhile: {}", error.reason)),
        };
        let ids: BTreeSet<&str> = self.targets.iter().map(|target| target.status().id()).collect();
        let added = later.targets.iter().find(|target| !ids.contains(target.status().id()));
        later.gaps.retain(|gap| !self.gaps.contains(gap));
        self.gaps.extend(later.gaps);
        self.gaps.extend(added.map(|target| format!("{} appeared meanwhile; repeat the command", target.title())));
    }

    /// The error of a verification that has found all of a pattern's sources empty.
    pub fn nothing_compared(&self, job: &Job) -> Option<String> {
        let is_empty = |one: &Verification| one.result == Comparison::Equal && one.compared == 0;
        (self.has_whole_pattern && !job.verifications.is_empty() && job.verifications.iter().all(is_empty))
            .then(|| "nothing was compared: the author has no data of its own that the pattern matches".to_owned())
    }

    /// The error of a move that has found no consumer. A pattern's entry may have none, so they are judged together.
    pub fn nothing_moved(&self, kind: &JobKind, job: &Job) -> Option<String> {
        let expanded = self.targets.iter().filter_map(|target| match target {
            Target::Stream(entry) => entry.status.pattern().map(|_| entry),
            Target::Mirror(_) | Target::Bucket(_) => None,
        });
        let expanded: Vec<_> = expanded.collect();
        if kind.is_scan() || expanded.is_empty() || !job.errors.is_empty() {
            return None;
        }
        let consumers: Vec<&MovedConsumer> = job.moves.iter().flat_map(|moved| &moved.consumers).collect();
        let wanted: BTreeSet<String> = match kind.consumer() {
            Some(name) => [name.to_owned()].into(),
            None => expanded.iter().flat_map(|entry| entry.consumers().0).collect(),
        };
        let unmatched = wanted.into_iter().filter(|pattern| !consumers.iter().any(|it| matches(pattern, &it.name)));
        let unmatched: Vec<_> = unmatched.collect();
        let JobKind::Promote { dry_run, force, .. } = *kind else {
            let is_empty = consumers.is_empty() && job.moves.iter().all(|moved| moved.notes.is_empty());
            return is_empty
                .then(|| format!("nothing to demote: no durable consumer here matches '{}'", unmatched.join("', '")));
        };
        let is_moved = |it: &&MovedConsumer| it.role == ConsumerRole::Promoted && !is_already_active(kind, it);
        if job.moves.iter().any(|moved| !moved.ready) {
            None
        } else if consumers.is_empty() {
            Some(format!("nothing to promote: {}", consumer_state::unmatched(&unmatched)))
        } else if !force && !consumers.iter().any(is_moved) {
            Some(
                "nothing to promote: every selected consumer is active here; run the command at the standby".to_owned(),
            )
        } else {
            (dry_run && !force && self.has_whole_pattern && !unmatched.is_empty())
                .then(|| consumer_state::unmatched(&unmatched))
        }
    }
}

pub fn inapplicable(kind: &JobKind) -> CommandError {
    match kind {
        JobKind::Prune => CommandError::invalid("only a KV bucket can be pruned"),
        _ => CommandError::conflict(
            "no selected subscription has 'consumers'; set subscribe.nats_subjects[].consumers or \
             subscribe.streams[].consumers (docs/operations/site-failover.md)",
        ),
    }
}

fn selects_all(name: &str, kind: &JobKind) -> bool {
    name == "*" && !kind.is_scan()
}

fn applies_to(kind: &JobKind, target: &Target) -> bool {
    match (kind, target) {
        (JobKind::Verify { .. }, _) => true,
        (_, Target::Mirror(_) | Target::Bucket(_)) => false,
        (JobKind::Prune, Target::Stream(entry)) => entry.stream.starts_with("KV_"),
        (_, Target::Stream(entry)) => !entry.consumers().is_empty(),
    }
}

/// Whether an entry with an exact name replicates a stream that a pattern selects.
fn stands_in(target: &Target, report: &Report) -> bool {
    let Target::Stream(entry) = target else { return false };
    !entry.consumers().is_empty()
        && report.matches.iter().any(|found| {
            found.outcome == Outcome::Skipped(Reason::OtherEntry)
                && found.author == Some(entry.author)
                && entry.source_stream.as_ref() == Some(&found.source)
        })
}

/// Names the local streams that these patterns match but have no entry for, so that a demotion cannot reach them.
fn left_active(reconciled: &Reconciled, standbys: &[&Report], targets: &[Target]) -> Option<String> {
    let reached: BTreeSet<String> = targets.iter().map(Target::destination).collect();
    let published = reconciled.expansion.reports.iter().filter(|report| report.section == PUBLISH_STREAMS);
    let mut names: BTreeSet<&str> = published.flat_map(|report| &report.matches).map(|it| it.source.as_str()).collect();
    names.retain(|name| !reached.contains(*name) && standbys.iter().any(|report| matches(&report.selects, name)));
    let first = names.first()?;
    let more = if names.len() > 1 { format!(" (and {} more)", names.len() - 1) } else { String::new() };
    Some(format!("the other site replicates no copy of stream '{first}'{more} back, so its consumers stay active"))
}

/// Whether it is a planned move of all consumers, which needs all that their authors publish to this node.
pub fn moves_site(name: &str, kind: &JobKind, reports: &[Report]) -> bool {
    matches!(kind, JobKind::Promote { force: false, consumer: None, .. })
        && (selects_all(name, kind)
            || reports.iter().any(|report| report.selects == "*" && selects(name, kind, report)))
}

/// Whether a job covers a pattern as a whole.
pub fn selects(name: &str, kind: &JobKind, report: &Report) -> bool {
    report.node.is_some()
        && (report.name == name || selects_all(name, kind))
        && (kind.is_scan() || !report.consumers.is_empty())
}

fn notes(pattern: &Pattern, report: &Report, purpose: Purpose) -> Vec<String> {
    let gaps: BTreeSet<&String> = report.gaps_for(purpose).map(|gap| &gap.source).collect();
    let summaries = [MatchState::Skipped, MatchState::Gone].map(|state| summarize(pattern, state, &gaps));
    let warnings = report.warnings.iter().map(|warning| format!("pattern '{}': {warning}", pattern.name));
    summaries.into_iter().flatten().chain(warnings).collect()
}

/// The gaps of a pattern, which include that its list is not current.
fn gaps(
    pattern: &Pattern,
    report: &Report,
    purpose: Purpose,
    reconciled: &Reconciled,
    refreshed: &Refreshed,
) -> Vec<String> {
    let name = &pattern.name;
    let mut gaps: Vec<String> = report.gaps_for(purpose).map(|gap| format!("pattern '{name}': {gap}")).collect();
    let failure = report.listings.iter().find_map(|it| refreshed.get(&it.0)?.as_ref().err());
    if let Some(reason) = failure.map(Diagnostic::to_string).or_else(|| pattern.error.clone()) {
        gaps.push(format!("pattern '{name}' is not current, so its list may be incomplete: {reason}"));
    }
    let blocked = reconciled.placeholders.iter().find(|entry| entry.status.pattern().as_ref() == Some(name));
    gaps.extend(blocked.map(|entry| format!("pattern '{name}': the {} is not running", entry.status.name())));
    gaps
}

/// The first match in a state that is no gap, and the number of further ones.
fn summarize(pattern: &Pattern, state: MatchState, gaps: &BTreeSet<&String>) -> Option<String> {
    let mut found = pattern.in_state(state).filter(|found| !gaps.contains(&found.source));
    let first = format!("pattern '{}': {} {}", pattern.name, state.as_str(), found.next()?.summary());
    Some(match found.count() {
        0 => first,
        more => format!("{first} (and {more} more)"),
    })
}
