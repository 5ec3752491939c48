//! Selects the local streams that a move of mirrors works on: the mirrors, and the streams that are published for
//! mirrors. No IO.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::patterns::{Expansion, Outcome, PUBLISH_STREAMS, Reason, Report};
use rhio_core::settings::patterns::matches;
use rhio_mirrors::Context;
use rhio_mirrors::moves::{Options, Selected};
use rhio_mirrors::roles::Phase;

use super::{JobKind, Refreshed};

/// A mirror moves with all of its consumers, so a command for one consumer selects none.
pub fn select(cx: &Context, expansion: &Expansion, name: &str, kind: &JobKind) -> Vec<Selected> {
    if kind.is_scan() || kind.consumer().is_some() {
        return Vec::new();
    }
    let mut mirrors: BTreeMap<_, _> = cx.registry.mirrors().into_iter().map(|it| (it.stream.clone(), it)).collect();
    let mut streams: BTreeSet<String> = mirrors.keys().chain(&expansion.demoted).cloned().collect();
    let is_published = |stream: &String| expansion.published_mirrors.contains_key(stream);
    let records = cx.roles.all();
    let unsettled = records.iter().filter(|record| matches!(record.phase, Phase::Promoting(_) | Phase::Drill { .. }));
    let promoted = records.iter().filter(|record| is_published(&record.stream));
    streams.extend(unsettled.chain(promoted).map(|record| record.stream.clone()));
    match kind {
        JobKind::Demote { .. } => streams.extend(expansion.published_mirrors.keys().cloned()),
        JobKind::Promote { force: true, .. } => streams.extend(orphans(expansion)),
        _ => {}
    }
    let select = |stream: String| {
        let mirror = mirrors.remove(&stream);
        let is_named = name == "*"
            || name == stream
            || mirror.as_ref().is_some_and(|mirror| mirror.status.has_name(name))
            || patterns(expansion).any(|report| names(report, name, &stream));
        let title = mirror.as_ref().and_then(|mirror| mirror.status.label()).unwrap_or_else(|| stream.clone());
        is_named.then_some(Selected { stream, title, mirror })
    };
    streams.into_iter().filter_map(select).collect()
}

fn patterns(expansion: &Expansion) -> impl Iterator<Item = &Report> {
    expansion.reports.iter().filter(|report| report.is_mirror)
}

/// Whether a name means a stream through this pattern, as `all` and `all:orders` do.
fn names(report: &Report, name: &str, stream: &str) -> bool {
    let suffix = name.strip_prefix(&report.name);
    matches(&report.selects, stream) && suffix.is_some_and(|it| it.is_empty() || it.strip_prefix(':') == Some(stream))
}

/// The mirrors whose source is gone.
fn orphans(expansion: &Expansion) -> impl Iterator<Item = String> {
    let all = patterns(expansion).flat_map(|report| &report.matches);
    all.filter(|found| found.outcome == Outcome::Gone).map(|found| found.source.clone())
}

/// Why a demotion of these streams could leave one active that its patterns select.
pub fn unreached(expansion: &Expansion, selected: &[Selected]) -> Vec<String> {
    let mut errors = Vec::new();
    for report in patterns(expansion).filter(|report| report.section == PUBLISH_STREAMS && !selected.is_empty()) {
        let offline = report.matches.iter().filter(|found| found.outcome == Outcome::Refused(Reason::Offline));
        errors.extend(offline.map(|found| format!("stream '{}' is offline", found.source)));
        errors.extend((!report.missing.is_empty()).then(|| "the local streams cannot be listed".to_owned()));
    }
    errors
}

pub fn options(expansion: &Expansion, kind: &JobKind, refreshed: &Refreshed) -> Options {
    let authors = patterns(expansion).flat_map(|report| &report.listings).map(|(author, _)| *author);
    let is_silent = |author: &PublicKey| !refreshed.get(author).is_some_and(Result::is_ok);
    let silent = authors.filter(is_silent).collect();
    match *kind {
        JobKind::Promote { dry_run, force, timeout, .. } => Options { dry_run, force, timeout, silent },
        _ => Options { dry_run: false, force: false, timeout: Duration::ZERO, silent },
    }
}
