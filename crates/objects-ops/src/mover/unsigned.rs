//! Asks the named nodes about the due objects that too few of them have signed for. A receipt omits a lost copy, and an
//! object that its node leaves out, like one that has not arrived yet. Only an audit tells them apart.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::backoff::Backoff;
use rhio_core::object::ObjectKey;
use rhio_replication::receipts::audit::{AuditProgress, Auditor, Audits, Request};
use tokio::time::{Instant, timeout};

use super::evidence::{audit_request, describe_losses};
use super::left_out::LeftOut;
use rhio_objects::context::Context;
use rhio_objects::publication::BucketPublication;
use rhio_objects::publication::moves::{Condition, Rule};

/// Most objects arrive before the first audit.
const INTERVALS: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(60));
/// A failed audit is retried for this long. A node that is starting may not have its subscriptions yet.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Unsigned {
    /// The oldest ones.
    keys: Vec<ObjectKey>,
    left_out: LeftOut,
    interval: Duration,
    waiting_since: Instant,
}

impl Unsigned {
    pub fn new() -> Self {
        Self { keys: Vec::new(), left_out: LeftOut::default(), interval: INTERVALS.min, waiting_since: Instant::now() }
    }

    pub fn set(&mut self, keys: Vec<ObjectKey>) {
        if keys.first() != self.keys.first() {
            self.restart_intervals();
        }
        self.keys = keys;
    }

    fn restart_intervals(&mut self) {
        self.interval = INTERVALS.min;
        self.waiting_since = Instant::now();
    }

    /// Updates the publication's status, after an audit if one is due.
    pub async fn report(&mut self, cx: &Arc<Context>, publication: &BucketPublication, rule: &Rule) {
        if self.keys.is_empty() {
            self.left_out = LeftOut::default();
            publication.moves.set_condition(&publication.status, Condition::LostCopies, None);
        } else if rule.keys().iter().all(|node| cx.replication.links.get(node).is_none()) {
            self.restart_intervals();
        } else if self.waiting_since.elapsed() >= self.interval {
            self.audit(cx, publication, rule).await;
            self.interval = INTERVALS.after(self.interval);
            self.waiting_since = Instant::now();
        }
        let left_out = self.left_out.describe(rule, &self.keys);
        publication.moves.set_condition(&publication.status, Condition::LeftOut, left_out);
    }

    async fn audit(&mut self, cx: &Arc<Context>, publication: &BucketPublication, rule: &Rule) {
        let request = Request { explain: true, ..audit_request(publication, &self.keys) };
        let mut auditor = Auditor::start(&cx.replication, &rule.keys(), &request, Instant::now());
        let is_over = |audits: &Audits| {
            audits.0.values().all(|it| matches!(it, AuditProgress::Audited(..) | AuditProgress::Offline))
        };
        let is_complete = timeout(AUDIT_TIMEOUT, auditor.audits.wait_for(is_over)).await.is_ok();
        let audits = auditor.audits.borrow().clone();
        self.left_out.record(&self.keys, &audits);
        let losses = describe_losses(rule, &audits);
        if is_complete || losses.is_some() {
            publication.moves.set_condition(&publication.status, Condition::LostCopies, losses);
        }
    }
}
