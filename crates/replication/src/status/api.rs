//! Builds the API's description of an entry, a publication or a subscription, from the counters in its [`Report`].
//!
//! Fields that depend on whether it is a stream or a bucket are left empty, for the caller to fill in. The JSON keeps
//! some older names: `sealed` is signed, `troubles` are error counts, and `refused` counts rejected data from peers.

use std::collections::BTreeMap;
use std::time::SystemTime;

use rhio_api::model::{self, Blocker, EntryErrors, EntryState, Kind, LogPosition, Obstacle};
use rhio_api::times::rfc3339;

use super::diagnostic::Diagnostic;
use super::entry::EntryStatus;
use super::report::{LogEnd, Rejection, Report, State};

/// `name` is the subject filter or the bucket.
pub fn publication(status: &EntryStatus, kind: Kind, name: String) -> model::Publication {
    let report = &status.report();
    let losses = losses(report);
    model::Publication {
        id: status.id().to_owned(),
        label: status.label(),
        pattern: status.pattern(),
        kind,
        name,
        stream: None,
        mirror: false,
        bucket: None,
        prefix: None,
        include: Vec::new(),
        exclude: Vec::new(),
        moves: None,
        state: state(report),
        blocker: blocker(report),
        position: None,
        lag: model::Lag::default(),
        sealed: report.done,
        sealed_operations: report.operations,
        sent: report.sent,
        unreplicable: losses.not_replicable,
        gone: losses.gone(),
        losses,
        readers: Vec::new(),
        delivery: None,
        forwardable_until: None,
        notices: Vec::new(),
        replayed_entries: report.replayed,
        last_progress: report.last_progress.map(rfc3339),
        errors: errors(report),
    }
}

/// `name` is the author's subject filter or bucket. The caller may have marked `report` as waiting for the author.
pub fn subscription(status: &EntryStatus, report: &Report, kind: Kind, name: String) -> model::Subscription {
    let losses = losses(report);
    model::Subscription {
        id: status.id().to_owned(),
        label: status.label(),
        pattern: status.pattern(),
        kind,
        name,
        stream: None,
        mirror: false,
        source_config: None,
        bucket: None,
        local_subject: None,
        prefix: None,
        local_prefix: None,
        fetch: None,
        pins: Vec::new(),
        author: String::new(),
        author_name: None,
        provider: None,
        provider_name: None,
        via_replica: false,
        consumers: Vec::new(),
        standby_ready: None,
        readers: Vec::new(),
        forwardable_until: None,
        state: state(report),
        paused: report.state == State::Paused,
        blocker: blocker(report),
        position: report.end.map(position),
        lag: model::Lag {
            messages: report.lag.messages.filter(|_| kind == Kind::Subject),
            objects: report.lag.messages.filter(|_| kind == Kind::Bucket),
            bytes: report.lag.bytes,
            seconds: report.lag_age.map(|age| age.as_secs_f64()),
        },
        percent_complete: None,
        seconds_remaining: None,
        verified: report.verified,
        applied: report.done,
        gone: losses.gone(),
        unreplicable: losses.not_replicable,
        losses,
        refused: report.rejections.iter().sum(),
        refused_by_reason: rejections(report),
        restarts: report.restarts,
        held_deletes: false,
        notices: Vec::new(),
        replayed_entries: report.replayed,
        write_strategy: None,
        handover: None,
        held_back: None,
        last_progress: report.last_progress.map(rfc3339),
        errors: errors(report),
    }
}

pub fn position(end: LogEnd) -> LogPosition {
    LogPosition {
        log: end.log.to_string(),
        operation: end.head.map(|head| head.seq.0),
        messages: end.total.messages,
        bytes: end.total.bytes,
        source_sequence: end.source,
    }
}

/// A failed object, named by its key, or a warning, named after the setting that it concerns.
pub fn obstacle(name: impl Into<String>, diagnostic: &Diagnostic, since: SystemTime) -> Obstacle {
    Obstacle {
        name: name.into(),
        problem: diagnostic.to_string(),
        code: diagnostic.code().to_owned(),
        remedy: diagnostic.remedy().to_owned(),
        since: rfc3339(since),
    }
}

/// The notice of a bucket entry whose index is kept in memory.
pub fn index_notice(status: &EntryStatus) -> Option<Obstacle> {
    status.report().index_notice.map(|notice| obstacle("blobs_dir", &notice.diagnostic, notice.at))
}

fn state(report: &Report) -> EntryState {
    match report.state {
        State::Starting => EntryState::Starting,
        State::Active => EntryState::Active,
        State::Waiting(_) => EntryState::Waiting,
        State::Paused => EntryState::Paused,
    }
}

fn blocker(report: &Report) -> Blocker {
    let State::Waiting(diagnostic) = &report.state else { return Blocker::default() };
    Blocker {
        waits_for: Some(diagnostic.to_string()),
        code: Some(diagnostic.code().to_owned()),
        remedy: Some(diagnostic.remedy().to_owned()),
    }
}

fn errors(report: &Report) -> EntryErrors {
    let last = report.last_error.as_ref();
    EntryErrors {
        last_error: last.map(|last| last.diagnostic.to_string()),
        last_error_code: last.map(|last| last.diagnostic.code().to_owned()),
        last_error_remedy: last.map(|last| last.diagnostic.remedy().to_owned()),
        last_error_at: last.map(|last| rfc3339(last.at)),
        troubles: report.errors.iter().map(|(error_code, count)| (error_code.code().to_owned(), *count)).collect(),
        ..EntryErrors::default()
    }
}

/// `possibly_lost` items may not have matched the filter, so a count is exact only if there are none.
fn losses(report: &Report) -> model::Losses {
    let Report { lost, possibly_lost: possible, .. } = *report;
    let exact = |count: u64, possible: u64| (possible == 0).then_some(count);
    model::Losses {
        gone_before_signing: exact(lost.unsigned, possible.unsigned),
        gone_before_fetching: exact(lost.unfetched, possible.unfetched),
        not_replicable: exact(lost.unreplicable, possible.unreplicable),
        at_least: lost.items(),
        at_most: lost.plus(possible).items(),
    }
}

fn rejections(report: &Report) -> BTreeMap<String, u64> {
    let counts = Rejection::ALL.iter().zip(report.rejections).filter(|(_, count)| *count > 0);
    counts.map(|((_, reason), count)| ((*reason).to_owned(), count)).collect()
}
