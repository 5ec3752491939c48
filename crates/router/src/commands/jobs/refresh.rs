//! Brings the patterns that a job selects up to date with their authors, so that it cannot overlook a new source.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{OptionFuture, join_all};
use rhio_core::id::PublicKey;
use rhio_core::patterns::{Expansion, Input, Report, SourceKind};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::{Instant, timeout_at};

use super::scope::{moves_site, selects};
use super::{JobKind, MAX_WAIT, Refreshed};
use crate::patterns::listings::Listings;
use crate::reconcile::Reconciler;

/// How long a forced promotion waits for the authors' listings, and then for a new entry to start.
pub const FORCED_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a demotion waits for them. A new stream has an entry here only once the other site lists its copy.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns once the new matches have their entries, and within the time of one request.
pub async fn run(listings: &Listings, reconciler: &Reconciler, name: &str, kind: &JobKind) -> Refreshed {
    let mut wanted = BTreeMap::<PublicKey, BTreeSet<SourceKind>>::new();
    let before = Arc::clone(&reconciler.expansion.borrow());
    let is_site_move = moves_site(name, kind, &before.reports);
    // A mirror's role depends on both sites, whatever name selects it.
    let moves_mirrors = |report: &Report| report.is_mirror && !kind.is_scan();
    let is_needed = |report: &&Report| is_site_move || selects(name, kind, report) || moves_mirrors(report);
    for report in before.reports.iter().filter(is_needed) {
        for &(author, source_kind) in &report.listings {
            wanted.entry(author).or_default().insert(source_kind);
        }
    }
    let has_mirrors = before.reports.iter().any(moves_mirrors);
    if wanted.is_empty() && !has_mirrors || matches!(kind, JobKind::Restore(_)) {
        return Refreshed::new();
    }
    let deadline = Instant::now()
        + match kind {
            JobKind::Promote { force: true, .. } => FORCED_TIMEOUT,
            JobKind::Demote { .. } => DEMOTION_TIMEOUT,
            _ => MAX_WAIT,
        };
    let mut requests = Vec::new();
    for (author, kinds) in wanted {
        requests.push(async move { (author, listings.refresh(author, kinds, deadline).await) });
    }
    // A standby's streams are compared with the listings, so they must be as recent.
    let needs_streams =
        has_mirrors || kind.needs_source() && before.reports.iter().filter(is_needed).any(Report::is_standby);
    let relisting = needs_streams.then(|| timeout_at(deadline, reconciler.relist_streams.request()));
    let (responses, relisted) = tokio::join!(join_all(requests), OptionFuture::from(relisting));
    let mut refreshed = Refreshed::from_iter(responses);
    if matches!(relisted, Some(Err(_))) {
        for outcome in refreshed.values_mut().filter(|outcome| outcome.is_ok()) {
            *outcome = Err(Diagnostic::new(ErrorCode::NatsTimeout, "timed out listing the local streams"));
        }
    }
    let is_expected = |input: &Input| match input {
        Input::Listing(author) => refreshed.get(author).is_some_and(Result::is_ok),
        Input::Node(_) | Input::Access(_) => false,
        _ => true,
    };
    let is_settled = |expansion: &Arc<Expansion>| {
        !expansion.reports.iter().filter(is_needed).any(|report| report.missing.iter().any(is_expected))
    };
    // The scope reports a pattern that is still not current.
    let _ = timeout_at(deadline, reconciler.expansion.subscribe().wait_for(is_settled)).await;
    refreshed
}
