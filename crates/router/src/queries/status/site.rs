//! Derives the role of a site of mirrors, and the readiness of a standby. No IO.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rhio_api::model::{EntryState, Kind, Site, SiteRole, Subscription};
use rhio_core::patterns::{Expansion, Purpose, Report};
use rhio_core::settings::router::Fetch;
use rhio_mirrors::roles::{Phase, Record};
use rhio_mirrors::{Context, Mirror, moves};
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::status::{Diagnostic, ErrorCode, State};

use crate::reconcile::Reconciled;

/// How long the list of streams may take to show a fence.
const LISTING_DELAY: Duration = Duration::from_secs(5);
const NO_MIRROR: &str = "it has no mirror";

/// `None` without an entry that has `mirror`. `caught_up_at` takes the id of a bucket's subscription.
pub(super) fn describe(
    cx: &Context,
    reconciled: &Reconciled,
    subscriptions: &[Subscription],
    caught_up_at: &dyn Fn(&str) -> Option<SystemTime>,
) -> Option<Site> {
    let expansion = &reconciled.expansion;
    if !expansion.reports.iter().any(|report| report.is_mirror) {
        return describe_buckets(reconciled, subscriptions);
    }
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
    let authors: Vec<String> = feeding.iter().map(|mirror| mirror.author.to_string()).collect();
    let buckets = moving_buckets(subscriptions, &authors);
    let reason = unfinished.or_else(|| unready(cx, reconciled, &feeding, &authors, subscriptions));
    let reason = reason.or_else(|| unknown_lag(&buckets));
    let of_streams = feeding.iter().map(|mirror| Some(mirror.at_risk()?.as_secs_f64()));
    let since_complete = |id: &str| Some(caught_up_at(id)?.elapsed().unwrap_or_default().as_secs_f64());
    let of_buckets = buckets.iter().map(|it| it.lag.seconds.or_else(|| since_complete(&it.id)));
    let seconds_at_risk = if feeding.is_empty() { None } else { longest(of_streams.chain(of_buckets)) };
    Some(Site { role: SiteRole::Standby, ready: Some(reason.is_none()), seconds_at_risk, reason })
}

/// S3 cannot refuse writers, so a site with only buckets is always active. It is also the other site's standby.
fn describe_buckets(reconciled: &Reconciled, subscriptions: &[Subscription]) -> Option<Site> {
    let subscribe = &reconciled.expansion.entries.subscribe;
    subscribe.s3_buckets.iter().chain(&subscribe.bucket_patterns).find(|entry| entry.mirror)?;
    let mirrored = subscriptions.iter().filter(|it| it.kind == Kind::Bucket && it.mirror);
    let authors: Vec<String> = mirrored.map(|it| it.author.clone()).collect();
    let buckets = moving_buckets(subscriptions, &authors);
    let reason = pattern_gap(reconciled, &authors)
        .or_else(|| failing_companion(subscriptions, &authors).map(not_ready))
        .or_else(|| unknown_lag(&buckets))
        .or_else(|| buckets.is_empty().then(|| NO_MIRROR.to_owned()));
    // No stream shows when the source was last heard, and a session outlasts a lost source until its timeout.
    let seconds_at_risk = longest(buckets.iter().map(|it| it.lag.seconds));
    Some(Site { role: SiteRole::Active, ready: Some(reason.is_none()), seconds_at_risk, reason })
}

/// The buckets with `mirror`, and the others of `authors` that store every object.
fn moving_buckets<'a>(all: &'a [Subscription], authors: &[String]) -> Vec<&'a Subscription> {
    let is_whole_copy =
        |it: &Subscription| authors.contains(&it.author) && it.fetch.as_deref() == Some(Fetch::All.name());
    all.iter().filter(|it| it.kind == Kind::Bucket && (it.mirror || is_whole_copy(it))).collect()
}

fn unknown_lag(buckets: &[&Subscription]) -> Option<String> {
    let unknown = buckets.iter().find(|it| it.lag.seconds.is_none())?;
    Some(format!("{}: its lag is unknown", not_ready(unknown)))
}

/// Unknown if one of them is.
fn longest(seconds: impl Iterator<Item = Option<f64>>) -> Option<f64> {
    seconds.collect::<Option<Vec<_>>>()?.into_iter().reduce(f64::max)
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
fn unready(
    cx: &Context,
    reconciled: &Reconciled,
    mirrors: &[&Arc<Mirror>],
    authors: &[String],
    all: &[Subscription],
) -> Option<String> {
    let of_mirror = |mirror: &&Arc<Mirror>| {
        Some(format!("stream '{}': {}", mirror.stream, moves::unready(mirror, cx.client.inbox_prefix())?))
    };
    pattern_gap(reconciled, authors)
        .or_else(|| mirrors.iter().find_map(of_mirror))
        .or_else(|| failing_companion(all, authors).map(not_ready))
        .or_else(|| mirrors.is_empty().then(|| NO_MIRROR.to_owned()))
}

/// The first gap of a subscribing pattern that has `mirror`, or selects from one of `authors`.
fn pattern_gap(reconciled: &Reconciled, authors: &[String]) -> Option<String> {
    let moves = |report: &Report| {
        report.is_mirror || report.listings.iter().any(|(author, _)| authors.contains(&author.to_string()))
    };
    let patterns = reconciled.patterns.iter().zip(&reconciled.expansion.reports);
    patterns.filter(|(_, report)| report.node.is_some() && moves(report)).find_map(|(pattern, report)| {
        let outdated = (!pattern.is_current).then(|| pattern.error.clone().unwrap_or("it is not current".to_owned()));
        let reason = outdated.or_else(|| report.gaps_for(Purpose::Move).next().map(ToString::to_string))?;
        Some(format!("pattern '{}': {reason}", pattern.name))
    })
}

/// A failing subscription to one of `authors`, other than a stream's mirror.
fn failing_companion<'a>(all: &'a [Subscription], authors: &[String]) -> Option<&'a Subscription> {
    all.iter().find(|it| (it.kind == Kind::Bucket || !it.mirror) && authors.contains(&it.author) && is_failing(it))
}

fn not_ready(subscription: &Subscription) -> String {
    format!("subscription '{}' is not ready", subscription.label.as_ref().unwrap_or(&subscription.name))
}
