//! Tells which objects in a restored bucket had been deleted or replaced before the rollback.

use anyhow::Result;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::subscriber::transfer_plan::{Expectation, TransferPlan};

use crate::context::Context;
use crate::integrity::query;
use crate::subscription::BucketSubscription;
use crate::writer::claims;

/// Whether the author has no original under this key, or this site has let it go. A held delete does not count, because
/// a restore is the way to undo that.
pub async fn is_given_up(cx: &Context, subscription: &BucketSubscription, key: &ObjectKey) -> Result<bool> {
    let queried = key.clone();
    let is_deleted = move |plan: &TransferPlan| match plan.expectation(&queried, 0) {
        Expectation::Absent => plan.is_complete(),
        Expectation::InFlight => plan.is_removing(&queried),
        _ => false,
    };
    Ok(query(subscription, is_deleted).await? || claims::released(cx, subscription, key).await?.is_some())
}
