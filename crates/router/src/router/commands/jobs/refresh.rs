//! Brings the patterns that a job selects up to date with their authors, so that it cannot overlook a new source.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rhio_core::id::PublicKey;
use rhio_core::patterns::{Expansion, Input, SourceKind};
use tokio::time::{Instant, timeout_at};

use super::scope::{Refreshed, selects};
use super::{JobKind, MAX_WAIT};
use crate::router::patterns::listings::Listings;
use crate::router::reconcile::Reconciler;

/// How long a forced promotion waits for the authors' listings, and then for a new entry to start.
pub const FORCED_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns once the new matches have their entries, and within the time of one request.
pub async fn run(listings: &Listings, reconciler: &Reconciler, name: &str, kind: &JobKind) -> Refreshed {
    let mut wanted = BTreeMap::<PublicKey, BTreeSet<SourceKind>>::new();
    for report in reconciler.expansion.borrow().reports.iter().filter(|report| selects(name, kind, report)) {
        for &(author, source_kind) in &report.listings {
            wanted.entry(author).or_default().insert(source_kind);
        }
    }
    if wanted.is_empty() || matches!(kind, JobKind::Demote { .. }) {
        return Refreshed::new();
    }
    let deadline = Instant::now() + if kind.needs_source() { MAX_WAIT } else { FORCED_TIMEOUT };
    let mut requests = Vec::new();
    for (author, kinds) in wanted {
        requests.push(async move { (author, listings.refresh(author, kinds, deadline).await) });
    }
    let refreshed = Refreshed::from_iter(join_all(requests).await);
    let is_expected = |input: &Input| match input {
        Input::Listing(author) => refreshed.get(author).is_some_and(Result::is_ok),
        Input::Node(_) | Input::Access(_) => false,
        _ => true,
    };
    let is_settled = |expansion: &Arc<Expansion>| {
        !expansion.reports.iter().any(|report| selects(name, kind, report) && report.missing.iter().any(is_expected))
    };
    // The scope reports a pattern that is still not current.
    let _ = timeout_at(deadline, reconciler.expansion.subscribe().wait_for(is_settled)).await;
    refreshed
}
