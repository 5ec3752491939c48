//! Builds the API's status of each pattern.

use rhio_api::model::{Pattern, Subscription};
use rhio_core::patterns::{Purpose, Report};
use rhio_messages::{Context, consumer_state};

use crate::reconcile::Reconciled;

pub(super) fn list(cx: &Context, reconciled: &Reconciled) -> Vec<Pattern> {
    let mut patterns = reconciled.patterns.clone();
    for (pattern, report) in patterns.iter_mut().zip(&reconciled.expansion.reports) {
        pattern.warnings.extend(unmatched_consumers(cx, report));
    }
    patterns
}

/// A site with a gap cannot take over, even if each of its consumers is ready.
pub(super) fn mark_unready(subscriptions: &mut [Subscription], reconciled: &Reconciled) {
    for report in reconciled.expansion.reports.iter().filter(|it| it.gaps_for(Purpose::Move).next().is_some()) {
        for entry in subscriptions.iter_mut().filter(|entry| entry.pattern.as_ref() == Some(&report.name)) {
            entry.standby_ready = entry.standby_ready.map(|_| false);
        }
    }
}

/// Reports the names in `consumers` that match nothing in any of the pattern's streams.
fn unmatched_consumers(cx: &Context, report: &Report) -> Option<String> {
    if report.consumers.is_empty() {
        return None;
    }
    let mut entries = cx.registry.subscriptions();
    entries.retain(|it| it.status.pattern().as_ref() == Some(&report.name) && it.consumers() == report.consumers);
    let mut names = report.consumers.0.clone();
    names.retain(|name| entries.iter().all(|entry| cx.consumers.is_unmatched(entry.status.id(), name)));
    (!entries.is_empty() && !names.is_empty()).then(|| consumer_state::unmatched(&names))
}
