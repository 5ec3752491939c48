//! Keeps a subscription's index current at a standby, so that it replays little when it becomes the leader.

use futures_util::future::BoxFuture;
use rhio_nats::state::StateStore;
use rhio_objects_proto::index::StoreError;
use rhio_replication::runtime::clock::now_millis;

use super::checkpoint::{LocalCatalog, StoredCatalogs, poll_blocking, read_slots};
use super::error::SubscribeError;
use crate::index::EntryIndex;
use crate::subscription::BucketSubscription;

/// Brings the index up to the leader's checkpoint, and saves it. It writes nothing to NATS and never uses the bucket.
/// Returns whether a takeover could use it. Cancel-safe.
pub fn follow<'a>(
    state: &'a StateStore,
    index: &'a EntryIndex,
    subscription: &'a BucketSubscription,
) -> BoxFuture<'a, Result<bool, SubscribeError>> {
    Box::pin(async move {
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
    })
}
