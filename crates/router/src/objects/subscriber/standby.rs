//! Keeps a subscription's index current at a standby, so that it replays little when it becomes the leader.

use rhio_core::objects::index::StoreError;
use rhio_nats::state::StateStore;

use super::checkpoint::{LocalCatalog, StoredCatalogs, poll_blocking, read_slots};
use super::error::SubscribeError;
use crate::objects::index::EntryIndex;
use crate::objects::subscription::BucketSubscription;
use crate::runtime::clock::now_millis;

/// Brings the index up to the leader's checkpoint, and saves it. It writes nothing to NATS and never uses the bucket.
/// Returns whether a takeover could use it. Cancel-safe.
pub async fn follow(
    state: &StateStore,
    index: &EntryIndex,
    subscription: &BucketSubscription,
) -> Result<bool, SubscribeError> {
    if !index.is_on_disk() {
        return Err(StoreError::Unavailable("it cannot be kept on disk".to_owned()).into());
    }
    if subscription.has_bucket() {
        let (_, prefixes) = read_slots(state, subscription).await?;
        // Otherwise no leader has run this subscription yet.
        let Some(slot) = prefixes.iter().position(|prefix| *prefix == subscription.keys.prefix) else {
            return Ok(true);
        };
        subscription.snapshot.lock().slot = slot;
    }
    if subscription.takes_pins() {
        subscription.pins.refresh(state).await?;
    }
    let stored = StoredCatalogs::new(state, index, subscription);
    let _loading = index.begin_load()?;
    let following = LocalCatalog::follow(&stored, || subscription.plan(), now_millis());
    poll_blocking(following).await.inspect_err(|error| error.report_to(index))
}
