//! Reports and confirms the mass deletes and mass overwrites that a plan holds. One command confirms both.

use rhio_core::shell;
use rhio_objects_proto::subscriber::transfer_plan::{HeldOverwrites, TransferPlan, UnconfirmedDeletes};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tracing::info;

use crate::subscription::BucketSubscription;

pub fn describe(subscription: &BucketSubscription, plan: &TransferPlan) -> Option<Diagnostic> {
    let (code, verb, changes) = match (subscription.held_deletes(plan), plan.overwrites_held()) {
        (None, None) => return None,
        (Some(UnconfirmedDeletes { count, of }), None) => {
            (ErrorCode::DeletesHeld, "deleted", format!("the deletes of {count} of {of} objects"))
        }
        (None, Some(HeldOverwrites { count, of })) => {
            (ErrorCode::OverwritesHeld, "overwrote", format!("the new versions of {count} of {of} objects"))
        }
        (Some(deletes), Some(HeldOverwrites { count, of })) => {
            let changes = format!("the deletes of {} and the new versions of {count} of {of} objects", deletes.count);
            (ErrorCode::DeletesHeld, "deleted and overwrote", changes)
        }
    };
    let cause = if plan.holds_rollback() {
        "the author has published old versions again, as after a restore from a backup".to_owned()
    } else {
        format!("the author {verb} over a fifth of its objects in a short time")
    };
    let message = format!(
        "{cause}; {changes} are on hold until you confirm them with: rhio confirm-deletes {}",
        shell::operand(subscription.destination())
    );
    Some(Diagnostic::new(code, message))
}

/// Returns whether the plan held anything.
pub fn confirm(subscription: &BucketSubscription, plan: &mut TransferPlan) -> bool {
    let span = subscription.status.span();
    let overwrites = plan.overwrites_held();
    let deletes = plan.deletes_held();
    if let Some(held) = overwrites {
        info!(parent: span, code = "overwrites_confirmed", objects = held.count, "mass overwrite confirmed; replacing the objects");
        plan.confirm_overwrites();
    }
    if let Some(held) = deletes {
        info!(parent: span, code = "deletes_confirmed", objects = held.count, "mass delete confirmed; deleting the objects");
        plan.confirm_deletes();
    }
    overwrites.is_some() || deletes.is_some()
}
