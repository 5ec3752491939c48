//! Decides when a peer's request for content is served. A node serves a limited number at once, so the buckets take
//! turns, and one from which the peer is being sent nothing need not wait for the backlog of another.

use rhio_core::id::PublicKey;
use rhio_net::priority::{ActiveRequest, Flow, Priority};
use rhio_replication::runtime::quotas::QuotaPermit;

use crate::store::ObjectStore;

/// The right to respond to one request. Released on drop.
pub struct ServePermit {
    _quota: QuotaPermit,
    _active: ActiveRequest,
}

/// Waits until one more request of this flow may be served. `None` when the node stops.
pub async fn admit(store: &ObjectStore, peer: PublicKey, priority: Priority, flow: &Flow) -> Option<ServePermit> {
    let _turn = flow.admission_turn().await;
    let as_first = async {
        flow.idle().await;
        store.first_serve_permit(peer).await
    };
    let quota = tokio::select! {
        biased;
        permit = store.serve_permit(peer, priority) => permit,
        permit = as_first, if priority != Priority::User => permit,
    };
    Some(ServePermit { _quota: quota?, _active: flow.begin() })
}
