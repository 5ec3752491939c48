//! The subscriber's side of readiness: judges each item of an author's inventory that a pattern selects.
//!
//! An item is proven, excluded by the operator, or a *gap*. A pattern does not select what is excluded, and every
//! outcome that [`judge`] does not prove is a gap. A command then compares the messages and consumers of the rest.

use std::collections::BTreeMap;

use super::expansion::Expansion;
use super::facts::{Context, StreamKind};
use super::listing::SourceKind;
use super::report::{Gap, GapCause, Match, Outcome, Reason, Report};
use super::streams;
use crate::id::PublicKey;
use crate::readiness::settings::{Comparison, CopyAt, Coverage};
use crate::settings::router::SubscribeSubject;
use crate::settings::streams::SubscribeMirror;

/// What a pattern's gaps are needed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Verify,
    Move,
    /// Includes the status of a standby's readiness.
    Health,
}

impl Report {
    /// Whether it keeps a standby of streams, and not only their messages.
    pub fn is_standby(&self) -> bool {
        self.section == streams::SECTION && (self.is_mirror || !self.consumers.is_empty())
    }

    pub fn gaps_for(&self, purpose: Purpose) -> impl Iterator<Item = &Gap> {
        self.gaps.iter().filter(move |gap| match (purpose, &gap.cause) {
            (Purpose::Move, _) => true,
            // Nothing that the author has is missing.
            (_, GapCause::Gone) => false,
            (Purpose::Verify, GapCause::Refused(_)) => true,
            (Purpose::Verify, _) => self.is_standby() || !gap.is_own_original,
            // A refusal has a condition of its own.
            (Purpose::Health, GapCause::Refused(_)) => false,
            // The settings of a pattern that is not current may be about to change.
            (Purpose::Health, _) => self.is_standby() && !gap.is_own_original && self.missing.is_empty(),
        })
    }
}

pub fn find(cx: &Context, expansion: &mut Expansion) {
    let entries = &expansion.entries.subscribe.nats_subjects;
    for report in expansion.reports.iter_mut().filter(|report| report.node.is_some()) {
        let mut gaps = Vec::new();
        for found in &report.matches {
            let Some(author) = found.author else { continue };
            let Err(cause) = judge(cx, entries, &expansion.mirrors, report, found, author) else { continue };
            let is_own_original = origin(cx, report, author, &found.source) == Some(cx.me);
            gaps.push(Gap { source: found.source.clone(), node: found.node.clone(), cause, is_own_original });
        }
        report.gaps = gaps;
    }
}

fn judge(
    cx: &Context,
    entries: &[SubscribeSubject],
    mirrors: &BTreeMap<String, SubscribeMirror>,
    report: &Report,
    found: &Match,
    author: PublicKey,
) -> Result<(), GapCause> {
    match &found.outcome {
        // A mirror's subscription follows the settings, and reports what differs.
        Outcome::Matched if report.is_mirror => Ok(()),
        Outcome::Skipped(Reason::OtherEntry) if report.is_mirror && mirrors.contains_key(&found.source) => Ok(()),
        Outcome::Matched | Outcome::Skipped(Reason::OtherEntry) if report.is_standby() => {
            let covers = |entry: &&SubscribeSubject| {
                entry.source_stream.as_ref() == Some(&found.source)
                    && entry.author.resolve(cx.nodes) == Some(author)
                    && report.consumers.0.iter().all(|name| entry.consumers.matches(name))
            };
            compare_settings(cx, entries.iter().find(covers).ok_or(GapCause::OtherEntry)?, author)
        }
        Outcome::Matched | Outcome::Skipped(Reason::OtherEntry | Reason::Rebuildable) => Ok(()),
        // The consumers of such a copy would stay paused, and its messages would be there again.
        Outcome::Gone if report.is_standby() => Err(GapCause::Gone),
        Outcome::Gone => Ok(()),
        Outcome::Skipped(reason) => Err(GapCause::Skipped(reason.clone())),
        Outcome::Refused(reason) => Err(GapCause::Refused(reason.clone())),
    }
}

fn compare_settings(cx: &Context, entry: &SubscribeSubject, author: PublicKey) -> Result<(), GapCause> {
    let name = &entry.stream;
    let source = cx.facts.listings.get(&author).and_then(|all| all.streams.iter().find(|it| it.name == *name));
    let settings = cx.inventory(author).and_then(|inventory| inventory.settings.get(name));
    let local = cx.facts.stream(name).filter(|local| local.kind != StreamKind::Offline);
    // The pattern reports a missing listing, and the subscription a missing copy.
    let (Some(source), Some(settings), Some(local)) = (source, settings, local) else { return Ok(()) };
    let mut own = local.settings.clone();
    // An entry with an exact name can declare the differences of a stream that the operator has created.
    let configured = cx.configured.subscribe.streams.iter().filter(|it| it.author.resolve(cx.nodes) == Some(author));
    let overrides = configured.filter(|it| it.selector.selects(name)).map(|it| &it.create);
    overrides.chain(&entry.create).for_each(|create| own.mark_overridden(create));
    let copy_at = match (&entry.create, source.copy_of) {
        (None, Some(_)) => CopyAt::Source,
        (Some(_), Some(_)) => CopyAt::Unknown,
        (_, None) => CopyAt::Here,
    };
    let comparison = Comparison { source: settings, local: &own, copy_at, coverage: Coverage::WholeStream };
    let mut differences = comparison.differences();
    differences.compare_subjects(&source.subjects, &local.subjects);
    if !differences.is_empty() {
        return Err(GapCause::Settings(differences));
    }
    let Some(republished) = &local.republished else { return Ok(()) };
    let mut streams = cx.facts.streams.iter().flatten();
    match streams.find(|(_, stream)| stream.subjects.iter().any(|subject| subject.overlaps(republished))) {
        Some((downstream, _)) => Err(GapCause::Republished(downstream.clone())),
        None => Ok(()),
    }
}

/// The node that has the original, if the author's stream or bucket is a copy.
fn origin(cx: &Context, report: &Report, author: PublicKey, name: &str) -> Option<PublicKey> {
    let kind = if report.section == streams::SECTION { SourceKind::Stream } else { SourceKind::Bucket };
    let listing = cx.facts.listings.get(&author)?;
    let listed = listing.sources(kind).iter().find(|source| source.name == name).and_then(|source| source.copy_of);
    listed.or_else(|| listing.omitted.iter().find(|it| it.kind == kind && it.name == name)?.copy_of)
}
