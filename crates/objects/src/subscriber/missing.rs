//! Reports the objects that a subscription has not replicated. Each reason is logged once, and listed in the status for
//! as long as it lasts. The catalog is the author's log of the bucket's changes, and the plan holds the outstanding
//! tasks: `Store` stores an object, and `Remove` deletes one. `Unread` entries name objects that the author cannot read.

use std::collections::BTreeMap;
use std::time::Duration;

use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::moves;
use rhio_objects_proto::subscriber::transfer_plan::{Outcome, Task, TransferPlan};
use rhio_replication::status::Count;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::Instant;
use tracing::{debug, info};

use crate::failures::{MAX_FAILURES, ObjectFailure, ObjectFailures};
use crate::subscription::BucketSubscription;
use crate::transfer::error::TransferError;

/// The name under which the author's backlog is listed among the failures.
const AT_AUTHOR: &str = "(at the author)";
/// How long the author's backlog may stand still before it is reported.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(30);
/// The most held markers that are listed, and the most missed objects.
const MAX_NOTICES: usize = 100;
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a missed object is listed. It can never be replicated, so only time clears it.
const MISSED_WINDOW: Duration = Duration::from_secs(15 * 60);
/// A race is reported after this many failures, which take about 30 s.
pub(super) const QUIET_RETRIES: u32 = 5;

/// Lists commit markers (objects such as `_SUCCESS`) that wait for their data, and missed objects, which the author
/// deleted before they arrived.
#[derive(Debug, Default)]
pub struct Notices {
    updated: Option<Instant>,
    /// How many missed objects are listed.
    missed: usize,
}

impl Notices {
    pub fn update(&mut self, subscription: &BucketSubscription, plan: &mut TransferPlan) {
        let BucketSubscription { failures, status, .. } = subscription;
        if self.updated.is_none_or(|updated| updated.elapsed() >= NOTICE_INTERVAL) {
            self.updated = Some(Instant::now());
            self.missed = failures.retain_with_cause(ErrorCode::ObjectMissed, |_, age| age < MISSED_WINDOW);
            let describe = |(marker, data)| (ObjectKey::as_str(marker), (data, plan.is_removing(data)));
            let held: BTreeMap<_, _> = plan.held_markers().take(MAX_NOTICES).map(describe).collect();
            if plan.failure().is_some() {
                return;
            }
            failures.retain_with_cause(ErrorCode::MarkerHeld, |name, _| held.contains_key(name));
            for (marker, (data, is_delete)) in held {
                let what = if is_delete { "the deletion of " } else { "" };
                let why =
                    if is_delete && plan.deletes_held().is_some() { ", which is held as a mass delete" } else { "" };
                let message = format!("commit marker '{marker}' is waiting for {what}'{data}'{why}");
                failures.record(marker, &Diagnostic::new(ErrorCode::MarkerHeld, message));
            }
        }
        for key in plan.take_missed().into_iter().filter(|_| plan.failure().is_none()) {
            status.count_missed_object();
            if self.missed >= MAX_NOTICES {
                debug!(parent: status.span(), %key, "missed an object");
                continue;
            }
            self.missed += 1;
            let message = format!("'{key}' expired or was deleted at the author before it was replicated");
            failures.record(key.as_str(), &Diagnostic::new(ErrorCode::ObjectMissed, message));
            info!(
                parent: status.span(),
                code = "object_missed",
                %key,
                "object expired or was deleted at the author before it was replicated"
            );
        }
    }
}

/// The lowest number of objects that the author had yet to read, and since when. Only that many can be stuck.
#[derive(Debug, Default)]
pub struct AuthorBacklog(Option<(u64, Instant)>);

impl AuthorBacklog {
    pub fn update(&mut self, failures: &ObjectFailures, pending: u64) {
        if pending == 0 {
            self.0 = None;
            // It may stem from an earlier session.
            return failures.clear(AT_AUTHOR);
        }
        let (fewest, since) = self.0.filter(|(fewest, _)| *fewest <= pending).unwrap_or((pending, Instant::now()));
        self.0 = Some((fewest, since));
        let timeout = failpoint::setting("RHIO_TEST_AWAITED_SECONDS").map_or(BACKLOG_TIMEOUT, Duration::from_secs);
        if since.elapsed() > timeout || failures.get(AT_AUTHOR).is_some() {
            let objects = if fewest == 1 { "object" } else { "objects" };
            let message =
                format!("the author has not been able to read {fewest} {objects} yet; run 'rhio status' on the author");
            failures.record(AT_AUTHOR, &Diagnostic::new(ErrorCode::ObjectUnreadable, message));
        }
    }
}

/// Why the author has had unpublished objects for too long, if it has.
pub fn author_backlog(subscription: &BucketSubscription) -> Option<Diagnostic> {
    subscription.failures.get(AT_AUTHOR)
}

/// Keeps a notice while the prefix selects nothing. The plan must have caught up with the peer that serves the catalog.
pub fn check_prefix(subscription: &BucketSubscription, plan: &TransferPlan) {
    const NAME: &str = "prefix";
    let BucketSubscription { keys, remote, notices, .. } = subscription;
    let (selected, unselected) = plan.key_counts();
    if keys.prefix.is_empty() || !plan.is_complete() || selected + unselected > plan.lag().removals {
        return notices.clear(NAME);
    }
    let message = format!("no object in the author's bucket '{remote}' has the prefix '{}'", keys.prefix);
    notices.record(NAME, &Diagnostic::new(ErrorCode::PrefixUnmatched, message));
}

fn report(subscription: &BucketSubscription, key: &ObjectKey, diagnostic: &Diagnostic) {
    if subscription.failures.record(key.as_str(), diagnostic) {
        subscription.status.report_error(diagnostic);
    } else {
        debug!(parent: subscription.status.span(), %key, error = %diagnostic, "object is still blocked");
    }
}

/// Lists the objects of a loaded plan that the author cannot read.
pub fn report_all_unreadable(subscription: &BucketSubscription, plan: &TransferPlan) {
    for (key, reason) in plan.unread().take(MAX_FAILURES).take_while(|_| plan.failure().is_none()) {
        report_unreadable(subscription, key, reason);
    }
}

fn report_unreadable(subscription: &BucketSubscription, key: &ObjectKey, reason: &str) {
    let message = format!("the author cannot read '{key}': {reason}");
    report(subscription, key, &Diagnostic::new(ErrorCode::ObjectUnreadable, message));
}

pub fn report_outcome(subscription: &BucketSubscription, task: &Task, outcome: Outcome) {
    let key = task.key();
    // `Kept`: an application's object was left in place.
    if matches!(task, Task::Store { .. }) && outcome == Outcome::Kept {
        let message = format!(
            "cannot replicate '{key}': the destination bucket has an object with this key that was not \
                 replicated from this author"
        );
        return report(subscription, key, &Diagnostic::new(ErrorCode::ObjectKeyInUse, message));
    }
    subscription.failures.clear(key.as_str());
    // If this key's copy had been lost from the destination, it no longer counts as lost.
    subscription.losses.replicated(key, task.entry());
    report_progress(subscription, task);
}

pub fn report_progress(subscription: &BucketSubscription, task: &Task) {
    let bytes = if let Task::Store { put, .. } = task { put.size } else { 0 };
    subscription.status.count_done(Count { messages: 1, bytes });
}

/// Whether an error belongs to normal operation: the catalog is about to announce a change, or the peer to disconnect.
fn is_expected(error: &TransferError, failures: u32) -> bool {
    match error {
        TransferError::Superseded => true,
        TransferError::Retry(_) => failures < QUIET_RETRIES,
        _ => failures == 0 && (error.is_unavailable() || error.is_truncated()),
    }
}

/// `failures` is how often the task has failed before.
pub fn report_failure(subscription: &BucketSubscription, task: &Task, error: &TransferError, failures: u32) {
    let key = task.key();
    if let TransferError::NotAttempted(diagnostic) = error {
        report(subscription, key, diagnostic);
    } else if error.is_violation() {
        // The download has logged it, with the peer.
        let diagnostic = Diagnostic::from(error).with_message(format!("rejected the content of '{key}': {error}"));
        subscription.failures.record(key.as_str(), &diagnostic);
    } else if is_expected(error, failures) {
        debug!(parent: subscription.status.span(), %key, %error, "object not replicated yet");
    } else {
        let action = match task {
            Task::Store { .. } => "replicate",
            Task::Remove { .. } => "replicate the deletion of",
        };
        let message = format!("failed to {action} '{key}': {error}; retrying");
        report(subscription, key, &Diagnostic::from(error).with_message(message));
    }
}

/// Applies a new catalog entry, which the plan has received, to the list of failures.
pub fn apply_entry(subscription: &BucketSubscription, entry: &CatalogEntry, plan: &TransferPlan) {
    let failures = &subscription.failures;
    if let Some(key) = moves::marked(entry) {
        return failures.clear(key.as_str());
    }
    match entry {
        // `Unread` also encodes folders that the author cannot list, which have a `place`, and the marks that begin and
        // end the listing of a filtered bucket. The end mark stands for `Complete`.
        CatalogEntry::Unread(unread) if unread.place().is_none() && subscription.selects(unread.key.as_str()) => {
            report_unreadable(subscription, &unread.key, &unread.reason);
        }
        CatalogEntry::Unread(_) if !matches!(ScopeMark::of(entry), Some(ScopeMark::End(_))) => {}
        CatalogEntry::Delete(key) => failures.clear(key.as_str()),
        CatalogEntry::Put(put) => {
            let is_resolved = |failure: Diagnostic| {
                matches!(failure.error_code(), ErrorCode::ObjectUnreadable | ErrorCode::ObjectMissed)
            };
            if failures.get(put.key.as_str()).is_some_and(is_resolved) {
                failures.clear(put.key.as_str());
            }
        }
        // The author has listed its whole bucket again. Objects that are gone from that listing get no delete entry.
        CatalogEntry::Complete | CatalogEntry::Unread(_) => {
            let is_outstanding = |key: ObjectKey| {
                let is_unread = subscription.selects(key.as_str()) && plan.unread_reason(&key).is_some();
                is_unread || plan.wanted(&key).is_some() || plan.failures(&key) > 0 || plan.failure().is_some()
            };
            // The status reads the failures, so they are not locked while the plan may wait for its disk.
            for ObjectFailure { name, .. } in failures.list(None, MAX_FAILURES) {
                if name != AT_AUTHOR && !ObjectKey::new(name.as_str()).is_ok_and(is_outstanding) {
                    failures.clear(&name);
                }
            }
        }
    }
}
