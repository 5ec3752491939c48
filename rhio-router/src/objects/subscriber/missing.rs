//! What a local bucket lacks, with the reasons: each is told once, and listed for as long as it lasts.

use std::collections::BTreeSet;
use std::time::Duration;

use rhio_core::catalog::CatalogEntry;
use rhio_core::catalog::landing::Plan;
use rhio_core::object::ObjectKey;
use tokio::time::Instant;
use tracing::debug;

use crate::objects::failures::ObjectFailures;
use crate::objects::subscription::BucketSubscription;
use crate::status::diagnostic::{Diagnostic, ErrorCode};

/// Stands for what waits at the author, among objects that are not here.
const AT_AUTHOR: &str = "(at the author)";
/// How long that may wait before it is worth a word.
const PATIENCE: Duration = Duration::from_secs(30);

/// What is missing and not for this node to bring: changes that the author has not told of. Where many come and go, only so
/// many are stuck as were there all the while.
#[derive(Debug, Default)]
pub(crate) struct Awaited(Option<(u64, Instant)>);

impl Awaited {
    /// So many wait there now. Says so if that lasts.
    pub(crate) fn explain(&mut self, failures: &ObjectFailures, pending: u64) {
        if pending == 0 {
            self.0 = None;
            // It may be from an earlier connection.
            return failures.clear(AT_AUTHOR);
        }
        let (fewest, since) = match self.0 {
            Some((fewest, since)) if fewest <= pending => (fewest, since),
            _ => (pending, Instant::now()),
        };
        self.0 = Some((fewest, since));
        let patience = failpoint::setting("RHIO_TEST_AWAITED_SECONDS").map_or(PATIENCE, Duration::from_secs);
        if since.elapsed() > patience || failures.get(AT_AUTHOR).is_some() {
            let words = match fewest {
                1 => "the author has not been able to read 1 object yet; run 'rhio status' on the author".to_owned(),
                _ => format!(
                    "the author has not been able to read {fewest} objects yet; run 'rhio status' on the author"
                ),
            };
            failures.meet(AT_AUTHOR, &Diagnostic::new(ErrorCode::ObjectUnread, words));
        }
    }
}

impl BucketSubscription {
    /// An object is not here, for this reason.
    pub(crate) fn lacks(&self, key: &ObjectKey, diagnostic: &Diagnostic) {
        if self.failures.meet(key.as_str(), diagnostic) {
            self.status.diagnostic(diagnostic);
        } else {
            debug!(parent: self.status.span(), %key, error = %diagnostic, "object is still blocked");
        }
    }

    fn lacks_unread(&self, key: &ObjectKey, reason: &str) {
        let words = format!("the author cannot read '{key}': {reason}");
        self.lacks(key, &Diagnostic::new(ErrorCode::ObjectUnread, words));
    }

    /// The author says something new.
    pub(crate) fn hear(&self, entries: &[CatalogEntry]) {
        for entry in entries {
            match entry {
                CatalogEntry::Unread(unread) if unread.place().is_none() => {
                    self.lacks_unread(&unread.key, &unread.reason)
                }
                CatalogEntry::Delete(key) => self.failures.clear(key.as_str()),
                CatalogEntry::Put(put) => {
                    let before = self.failures.get(put.key.as_str());
                    if before.is_some_and(|diagnostic| diagnostic.cause() == ErrorCode::ObjectUnread) {
                        self.failures.clear(put.key.as_str());
                    }
                }
                CatalogEntry::Unread(_) | CatalogEntry::Complete => {}
            }
        }
    }

    /// Drops the obstacles of objects that are not wanted any more. A new epoch has no delete entry for what it leaves out.
    pub(crate) fn prune_obstacles(&self, plan: &Plan) {
        let unread: BTreeSet<&str> = plan.unread().map(|(key, _)| key.as_str()).collect();
        let is_open = |key: ObjectKey| plan.wanted(&key).is_some() || plan.failures(&key) > 0;
        self.failures
            .retain(|name| name == AT_AUTHOR || unread.contains(name) || ObjectKey::new(name).is_ok_and(is_open));
    }

    /// What was said before this process began.
    pub(crate) fn recall(&self, plan: &Plan) {
        plan.unread().for_each(|(key, reason)| self.lacks_unread(key, reason));
    }
}
