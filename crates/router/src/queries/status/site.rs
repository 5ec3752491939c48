//! Derives the role of a site of mirrors, and the readiness of a standby. No IO.

use std::sync::Arc;
use std::time::Duration;

use rhio_api::model::{EntryState, Kind, Site, SiteRole, Subscription};
use rhio_core::patterns::{Expansion, Purpose};
use rhio_mirrors::roles::{Phase, Record};
use rhio_mirrors::{Context, Mirror, moves};
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::status::{Diagnostic, ErrorCode, State};

use crate::reconcile::Reconciled;

/// How long the list of streams may take to show a fence.
const LISTING_DELAY: Duration = Duration::from_secs(5);

/// `None` without an entry that has `mirror`.
pub(super) fn describe(cx: &Context, reconciled: &Reconciled, subscriptions: &[Subscription]) -> Option<Site> {
    let expansion = &reconciled.expansion;
    expansion.reports.iter().find(|report| report.is_mirror)?;
    let other = |role, reason: Option<&str>| {
        Some(Site { role, ready: None, seconds_at_risk: None, reason: reason.map(str::to_owned) })
    };
    let records = cx.roles.all();
    let all = cx.registry.mirrors();
    if records.iter().any(|record| matches!(record.phase, Phase::Drill { .. })) {
        return other(SiteRole::Drill, Some("`rhio demote --all` ends it"));
    }
    if all.iter().any(|mirror| waits_with(mirror, ErrorCode::SitesBothActive)) {
        return other(SiteRole::Conflict, None);
    }
    if let Some((stream, condition)) = reopened(cx, expansion).into_iter().next() {
        return other(SiteRole::Demoted, Some(&format!("{stream}: {condition}")));
    }
    let is_unfinished = records.iter().any(|record| matches!(record.phase, Phase::Promoting(_)));
    let feeding: Vec<_> = all.iter().filter(|mirror| is_standby(mirror, expansion, &records)).collect();
    let publishes_active = expansion.published_mirrors.keys().any(|stream| !expansion.demoted.contains(stream));
    if feeding.is_empty() && !is_unfinished {
        if !expansion.demoted.is_empty() {
            return other(SiteRole::Demoted, Some("it refuses producers until a site is promoted"));
        }
        let subscribes = expansion.reports.iter().any(|report| report.is_mirror && report.node.is_some());
        if publishes_active || !subscribes || records.iter().any(|record| record.phase == Phase::Promoted) {
            return other(SiteRole::Active, None);
        }
    }
    let unfinished = is_unfinished.then(|| "a promotion is unfinished".to_owned());
    let reason = unfinished.or_else(|| unready(cx, reconciled, &feeding, subscriptions));
    let risks: Option<Vec<_>> = feeding.iter().map(|mirror| mirror.at_risk()).collect();
    let of_streams = risks.and_then(|all| all.into_iter().max()).map(|risk| risk.as_secs_f64());
    let buckets = subscriptions.iter().filter(|it| it.kind == Kind::Bucket && it.mirror);
    let seconds_at_risk = of_streams.map(|risk| buckets.filter_map(|it| it.lag.seconds).fold(risk, f64::max));
    Some(Site { role: SiteRole::Standby, ready: Some(reason.is_none()), seconds_at_risk, reason })
}

/// The demoted streams whose fence an application has lifted. Their consumers are still paused.
pub(super) fn reopened(cx: &Context, expansion: &Expansion) -> Vec<(String, Diagnostic)> {
    let is_due = |phase: &Phase| matches!(phase, Phase::Demoted { since } if Duration::from_nanos(now_nanos().saturating_sub(*since)) > LISTING_DELAY);
    let is_open =
        |stream: &String| expansion.published_mirrors.contains_key(stream) && !expansion.demoted.contains(stream);
    let message = "it accepts producers again, but its consumers are paused; run `rhio demote` or `rhio promote`";
    let found = cx.roles.all().into_iter().filter(|record| is_due(&record.phase) && is_open(&record.stream));
    found.map(|it| (format!("stream '{}'", it.stream), Diagnostic::new(ErrorCode::MoveUnfinished, message))).collect()
}

fn waits_with(mirror: &Mirror, code: ErrorCode) -> bool {
    matches!(mirror.status.report().state, State::Waiting(cause) if cause.error_code() == code)
}

/// Whether the subscription's stream is a mirror, or is to become one.
fn is_standby(mirror: &Mirror, expansion: &Expansion, records: &[Arc<Record>]) -> bool {
    let record =
        records.binary_search_by(|record| record.stream.cmp(&mirror.stream)).ok().and_then(|at| records.get(at));
    !mirror.is_idle()
        && !expansion.demoted.contains(&mirror.stream)
        && record.is_none_or(|record| record.phase != Phase::Promoted)
}

fn is_failing(subscription: &Subscription) -> bool {
    let Subscription { state, standby_ready, held_deletes, errors, notices, .. } = subscription;
    let has_conflict = errors.obstacles.iter().any(|it| it.code == ErrorCode::ObjectKeyInUse.code());
    let has_unapplied_deletes = *held_deletes || notices.iter().any(|it| it.code == ErrorCode::DeletesPending.code());
    *state == EntryState::Waiting || *standby_ready == Some(false) || has_unapplied_deletes || has_conflict
}

/// The first thing that a planned move would refuse, among those that the status knows.
fn unready(cx: &Context, reconciled: &Reconciled, mirrors: &[&Arc<Mirror>], all: &[Subscription]) -> Option<String> {
    let patterns = reconciled.patterns.iter().zip(&reconciled.expansion.reports);
    for (pattern, report) in patterns.filter(|(_, report)| report.is_mirror && report.node.is_some()) {
        let outdated = (!pattern.is_current).then(|| pattern.error.clone().unwrap_or("it is not current".to_owned()));
        if let Some(reason) = outdated.or_else(|| report.gaps_for(Purpose::Move).next().map(ToString::to_string)) {
            return Some(format!("pattern '{}': {reason}", pattern.name));
        }
    }
    let of_mirror = mirrors.iter().find_map(|mirror| {
        Some(format!("stream '{}': {}", mirror.stream, moves::unready(mirror, cx.client.inbox_prefix())?))
    });
    let authors: Vec<String> = mirrors.iter().map(|mirror| mirror.author.to_string()).collect();
    let is_companion = |it: &&Subscription| (it.kind == Kind::Bucket || !it.mirror) && authors.contains(&it.author);
    let companion = all.iter().filter(is_companion).find(|it| is_failing(it));
    of_mirror
        .or_else(|| {
            companion.map(|it| format!("subscription '{}' is not ready", it.label.as_ref().unwrap_or(&it.name)))
        })
        .or_else(|| mirrors.is_empty().then(|| "it has no mirror".to_owned()))
}
