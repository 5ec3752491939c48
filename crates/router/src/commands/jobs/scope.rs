//! Determines the subscriptions that a job runs on, and whether its results cover the selected patterns. No IO.

use std::collections::{BTreeMap, BTreeSet};

use rhio_api::CommandError;
use rhio_api::model::{self, Comparison, ConsumerRole, Job, MatchState, MovedConsumer, Pattern, Verification};
use rhio_api::times::rfc3339;
use rhio_core::id::PublicKey;
use rhio_core::patterns::{Outcome, PUBLISH_STREAMS, Purpose, Reason, Report};
use rhio_core::settings::patterns::matches;
use rhio_messages::consumer_state;
use rhio_mirrors::moves::Selected;
use rhio_replication::runtime::progress::Progress;
use rhio_replication::status::Diagnostic;
use rhio_replication::status::text::counted;

use super::report::is_already_active;
use super::{JobKind, JobPart, Refreshed, mirrored};
use crate::commands::selection::{Selection, Target};
use crate::contexts::Contexts;
use crate::reconcile::{Reconciled, Reconciler};

pub struct Scope {
    pub targets: Vec<Target>,
    /// The streams that move whole. Their parts follow those of the targets.
    pub mirrored: Vec<Selected>,
    /// The selected buckets with `mirror`, and in a move of a site the other subscriptions to its node. They have no
    /// consumers to move.
    pub companions: Vec<Target>,
    /// Why the targets do not cover the selected patterns. Each fails a job that needs the source.
    pub gaps: Vec<String>,
    /// What the selected patterns leave out without failing the job.
    pub notes: Vec<String>,
    /// The data was compared with the source.
    pub is_compared: bool,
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
        if scope.targets.is_empty() && scope.mirrored.is_empty() && scope.companions.is_empty() {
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
        let mirrored = mirrored::select(&contexts.mirrors, &reconciled.expansion, name, kind);
        let named = match all.clone().named(name) {
            _ if selects_all(name, kind) => all.targets.clone(),
            Err(_) if !mirrored.is_empty() => Vec::new(),
            named => named?.targets,
        };
        if kind.consumer().is_some() && !named.is_empty() && named.iter().all(|it| matches!(it, Target::Mirror(_))) {
            return Err(CommandError::conflict("a mirror moves with all of its consumers; leave out --consumer"));
        }
        let named: BTreeSet<&str> = named.iter().map(|target| target.status().id()).collect();
        let standbys: Vec<_> = reports.iter().filter(|it| it.is_standby() && selects(name, kind, it)).collect();
        let is_selected = |target: &Target| {
            named.contains(target.status().id()) || standbys.iter().any(|report| stands_in(target, report))
        };
        let (targets, mut companions): (Vec<_>, Vec<_>) =
            all.targets.into_iter().partition(|target| is_selected(target) && applies_to(kind, target));
        let mirrors = mirrored.iter().filter_map(|stream| stream.mirror.as_ref());
        let moving: BTreeSet<&str> = mirrors.clone().map(|mirror| mirror.status.id()).collect();
        let is_moving_bucket =
            |it: &Target| !kind.is_scan() && kind.consumer().is_none() && is_selected(it) && is_bucket_mirror(it);
        let moved = targets.iter().chain(companions.iter().filter(|it| is_moving_bucket(it)));
        let authors: BTreeSet<PublicKey> = moved.map(Target::author).chain(mirrors.map(|it| it.author)).collect();
        let is_site_move = moves_site(name, kind, reports);
        let is_of_site = |it: &Target| {
            let status = it.status();
            authors.contains(&it.author()) && !status.is_collection() && !moving.contains(status.id())
        };
        companions.retain(|it| is_moving_bucket(it) || covers_site(name, kind, reports) && is_of_site(it));

        let mut scope = Self {
            targets,
            mirrored,
            companions,
            gaps: Vec::new(),
            notes: Vec::new(),
            is_compared: false,
            has_whole_pattern: false,
            is_of_one_consumer: kind.consumer().is_some(),
        };
        let purpose = if kind.is_scan() { Purpose::Verify } else { Purpose::Move };
        for (pattern, report) in reconciled.patterns.iter().zip(reports) {
            if selects(name, kind, report) {
                scope.has_whole_pattern = true;
                scope.gaps.extend(gaps(pattern, report, purpose, reconciled, refreshed));
                scope.notes.extend(notes(pattern, report, purpose));
                // The active site has no mirror.
                let has_streams = report.is_mirror && !scope.mirrored.is_empty();
                if scope.gaps.is_empty() && !has_streams && pattern.in_state(MatchState::Matched).next().is_none() {
                    let is_mirror_scan = report.is_mirror && kind.is_scan();
                    let hint = if is_mirror_scan { "; if this site is active, verify at the standby" } else { "" };
                    scope.gaps.push(format!("pattern '{}' matches nothing{hint}", pattern.name));
                }
            } else if is_site_move && report.listings.iter().any(|(author, _)| authors.contains(author)) {
                scope.gaps.extend(gaps(pattern, report, purpose, reconciled, refreshed));
            }
        }
        // Two patterns can have the same name, and then the same gap.
        let mut seen = BTreeSet::new();
        scope.gaps.retain(|gap| seen.insert(gap.clone()));
        match kind {
            JobKind::Demote { .. } => scope.notes.extend(left_active(reconciled, &standbys, &scope.targets)),
            JobKind::Promote { force: true, .. } => scope.notes.extend(scope.companions.iter().filter_map(bucket_risk)),
            _ => {}
        }
        Ok(scope)
    }

    /// Whether it is a move of buckets with `mirror`, and of no stream.
    pub fn has_only_buckets(&self) -> bool {
        self.targets.is_empty() && self.mirrored.is_empty() && !self.companions.is_empty()
    }

    /// What a move that has succeeded says about the buckets with `mirror`.
    pub fn bucket_notes(&self, kind: &JobKind) -> Option<String> {
        let count = self.companions.iter().filter(|target| is_bucket_mirror(target)).count() as u64;
        let buckets = counted(count, "bucket");
        match kind {
            _ if count == 0 => None,
            JobKind::Demote { .. } => {
                Some("S3 cannot refuse writers; stop whatever writes to the buckets here".to_owned())
            }
            JobKind::Promote { force: false, .. } if self.is_compared => {
                Some(format!("compared {buckets} with the source: equal"))
            }
            _ => None,
        }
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
        let of_stream = |stream: &Selected| JobPart {
            id: format!("stream:{}", stream.stream),
            title: stream.title.clone(),
            progress: Progress::default(),
        };
        // The comparison of all buckets is one part.
        let buckets = self.companions.first().filter(|_| self.has_only_buckets());
        self.targets.iter().chain(buckets).map(part).chain(self.mirrored.iter().map(of_stream)).collect()
    }

    /// Adds the gaps that have opened while the job ran, given the scope at its end.
    pub fn add_later_gaps(&mut self, later: Result<Self, CommandError>) {
        let mut later = match later {
            Ok(later) => later,
            Err(error) => return self.gaps.push(format!("the selection has changed meanwhile: {}", error.reason)),
        };
        let ids: BTreeSet<&str> = self.targets.iter().map(|target| target.status().id()).collect();
        let added = later.targets.iter().find(|target| !ids.contains(target.status().id()));
        let streams: BTreeSet<&str> = self.mirrored.iter().map(|it| it.stream.as_str()).collect();
        let mirrored = later.mirrored.iter().find(|it| !streams.contains(it.stream.as_str()));
        let added = added.map(Target::title).or_else(|| mirrored.map(|it| format!("stream '{}'", it.stream)));
        later.gaps.retain(|gap| !self.gaps.contains(gap));
        self.gaps.extend(later.gaps);
        self.gaps.extend(added.map(|title| format!("{title} appeared meanwhile; repeat the command")));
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
        if kind.is_scan() || expanded.is_empty() || !self.mirrored.is_empty() || !job.errors.is_empty() {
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
        JobKind::Restore(_) => CommandError::invalid("only a subscription to a bucket can be restored"),
        _ => CommandError::conflict(
            "no selected subscription has 'mirror' or 'consumers'; set subscribe.nats_subjects[].consumers or \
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
        (JobKind::Restore(_), target) => matches!(target, Target::Bucket(_)),
        (_, Target::Mirror(_) | Target::Bucket(_)) => false,
        (JobKind::Prune, Target::Stream(entry)) => entry.stream.starts_with("KV_"),
        (_, Target::Stream(entry)) => !entry.consumers().is_empty(),
    }
}

fn is_bucket_mirror(target: &Target) -> bool {
    matches!(target, Target::Bucket(entry) if entry.mirror.is_some())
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
    let copies: Vec<_> = standbys.iter().filter(|report| !report.is_mirror).collect();
    let reached: BTreeSet<String> = targets.iter().map(Target::destination).collect();
    let published = reconciled.expansion.reports.iter().filter(|report| report.section == PUBLISH_STREAMS);
    let mut names: BTreeSet<&str> = published.flat_map(|report| &report.matches).map(|it| it.source.as_str()).collect();
    names.retain(|name| !reached.contains(*name) && copies.iter().any(|report| matches(&report.selects, name)));
    let first = names.first()?;
    let more = if names.len() > 1 { format!(" (and {} more)", names.len() - 1) } else { String::new() };
    Some(format!("the other site replicates no copy of stream '{first}'{more} back, so its consumers stay active"))
}

/// Whether it is a planned move of all consumers, which needs all that their authors publish to this node.
pub fn moves_site(name: &str, kind: &JobKind, reports: &[Report]) -> bool {
    kind.needs_source() && covers_site(name, kind, reports)
}

fn covers_site(name: &str, kind: &JobKind, reports: &[Report]) -> bool {
    matches!(kind, JobKind::Promote { consumer: None, .. })
        && (selects_all(name, kind)
            || reports.iter().any(|report| report.selects == "*" && selects(name, kind, report)))
}

/// Whether a job covers a pattern as a whole.
pub fn selects(name: &str, kind: &JobKind, report: &Report) -> bool {
    report.node.is_some()
        && (report.name == name || selects_all(name, kind))
        && (kind.is_scan() || if report.is_mirror { kind.consumer().is_none() } else { !report.consumers.is_empty() })
}

/// What a bucket may lack after a forced move.
fn bucket_risk(target: &Target) -> Option<String> {
    let Target::Bucket(entry) = target else { return None };
    let report = entry.status.report();
    let risk = match (report.lag.messages, report.last_progress.min(report.caught_up_at)) {
        (Some(changes), _) => format!("lacks {} that the source has announced", counted(changes, "change")),
        (None, Some(at)) => format!("may lack the source's changes since {}", rfc3339(at)),
        (None, None) => "may lack changes of the source; since when is unknown".to_owned(),
    };
    entry.has_bucket().then(|| format!("bucket '{}' {risk}", entry.destination()))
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
