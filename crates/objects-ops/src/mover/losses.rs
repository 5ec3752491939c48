//! Names the nodes that have lost the copies of due objects. A receipt leaves those out like objects that have not arrived
//! yet, so only an audit tells the two apart.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::object::ObjectKey;
use rhio_replication::receipts::audit::{AuditProgress, Auditor, Audits};
use tokio::time::{Instant, timeout};

use super::evidence::{audit_request, describe_losses};
use rhio_objects::context::Context;
use rhio_objects::publication::BucketPublication;
use rhio_objects::publication::moves::{Condition, Rule};

/// Most objects arrive within this time, and cost no audit.
const FIRST_AUDIT: Duration = Duration::from_secs(3);
const AUDIT_INTERVAL: Duration = Duration::from_secs(60);
const AUDIT_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Losses {
    /// The oldest due objects that too few nodes have signed for.
    unsigned: Vec<ObjectKey>,
    next_audit: Instant,
}

impl Losses {
    pub fn new() -> Self {
        Self { unsigned: Vec::new(), next_audit: Instant::now() }
    }

    pub fn set_unsigned(&mut self, unsigned: Vec<ObjectKey>) {
        if unsigned.first() != self.unsigned.first() {
            self.next_audit = Instant::now() + FIRST_AUDIT;
        }
        self.unsigned = unsigned;
    }

    /// Updates the publication's status, after an audit if one is due.
    pub async fn report(&mut self, cx: &Arc<Context>, publication: &BucketPublication, rule: &Rule) {
        if self.unsigned.is_empty() {
            return publication.moves.set_condition(&publication.status, Condition::LostCopies, None);
        }
        if Instant::now() < self.next_audit {
            return;
        }
        let request = audit_request(publication, &self.unsigned);
        let mut auditor = Auditor::start(&cx.replication, &rule.keys(), &request, Instant::now());
        let is_over = |audits: &Audits| {
            audits.0.values().all(|it| matches!(it, AuditProgress::Audited(..) | AuditProgress::Offline))
        };
        let is_complete = timeout(AUDIT_TIMEOUT, auditor.audits.wait_for(is_over)).await.is_ok();
        let losses = describe_losses(rule, &auditor.audits.borrow());
        if is_complete || losses.is_some() {
            publication.moves.set_condition(&publication.status, Condition::LostCopies, losses);
        }
        self.next_audit = Instant::now() + AUDIT_INTERVAL;
    }
}
