//! The status of single entries.

use super::daemon::{Progress, Report};
use crate::api::{Activity, EntryStatus};
use crate::plan::entries::Entry;

/// An entry's status in the original rhio's terms.
pub(super) fn status(entry: &Entry, report: Option<&Report>) -> EntryStatus {
    let progress = report.and_then(|report| report.entries.get(&entry.id));
    let status = match progress.map(|progress| progress.state.as_str()) {
        Some("starting") => Activity::New,
        Some("active") => Activity::Active,
        Some("waiting" | "paused") => Activity::Inactive,
        _ => Activity::Unknown,
    };
    let last_error = progress.and_then(Progress::problem).map(|problem| problem.message);
    EntryStatus { names: entry.id.names(), status, last_error, last_check_time: None }
}

/// The sum of the lags that are known.
pub(super) fn lag<'a>(entries: impl Iterator<Item = &'a Entry>, report: Option<&Report>) -> Option<i64> {
    entries.filter_map(|entry| report?.entries.get(&entry.id)?.lag()).reduce(i64::saturating_add)
}
