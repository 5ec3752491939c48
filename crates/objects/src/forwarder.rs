//! Serves another author's replicated bucket to further subscribers: this node's copy of the catalog, the signed log of
//! the bucket's changes, and the objects, which are requested separately by content hash.
//!
//! Both need the author's forwarding grant, a signed statement of who may read the bucket.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::log::operation::Operation;
use rhio_core::wire::{CloseCode, Interest};
use rhio_net::links::Incoming;
use rhio_replication::forwarding::granted_log::{Forwarder, ForwarderParts, GrantedLog};
use rhio_replication::logs::replica::LogReplica;
use rhio_replication::server::{self, EncodedBatch, LIVE_PRIORITY, LogRequest, ServedLog, without_payloads};
use rhio_replication::session_error::SessionError;
use rhio_replication::status::Count;
use tokio::time::Instant;

use crate::context::Context;
use crate::publication::Location;
use crate::subscription::BucketSubscription;
use crate::writer::adoption;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

struct Forwarded {
    subscription: Arc<BucketSubscription>,
    granted: GrantedLog,
}

/// Forwards a catalog until the reader leaves or loses access.
pub fn serve_catalog<'a>(
    cx: &'a Context,
    incoming: &'a mut Incoming,
    request: &'a LogRequest,
    subscription: Arc<BucketSubscription>,
    replica: Arc<LogReplica>,
) -> BoxFuture<'a, Result<(), SessionError>> {
    Box::pin(async move {
        let granted = GrantedLog::new(&cx.replication, replica, subscription.stop.clone());
        if !granted.admits(&incoming.peer) {
            return Err(SessionError::Refused(CloseCode::Refused));
        }
        server::serve(&cx.replication, incoming, request, &Forwarded { subscription, granted }).await
    })
}

/// Supplies the catalog's copy and the grants, from which the generic log server derives a reader's access.
impl Forwarder for Forwarded {
    fn parts(&self) -> ForwarderParts<'_> {
        let subscription = &*self.subscription;
        ForwarderParts {
            granted: &self.granted,
            status: &subscription.status,
            access_list: &subscription.access_list,
            replicas: &subscription.catalog_copies,
        }
    }
}

/// Adapts the catalog to the generic log server. Its operations have no payloads, so `load` only encodes one.
impl ServedLog for Forwarded {
    type PayloadReader = ();
    const PRIORITY: i32 = LIVE_PRIORITY;
    const IS_PRUNED: bool = false;

    fn payload_reader(&self) {}

    async fn load(&self, (): &mut (), operation: &Operation, _: Option<&Bytes>) -> Result<EncodedBatch, SessionError> {
        let count = Count { messages: operation.entries().len() as u64, bytes: operation.raw().len() as u64 };
        Ok(without_payloads(operation, count))
    }

    fn sent(&self, _: &Operation, _: &PublicKey, _: Instant, _: Count) {
        failpoint::hit("catalog-forwarded");
    }
}

/// A replicated object with this content, if its author's grant lets this node forward it to `reader`.
pub async fn locate(cx: &Context, reader: &PublicKey, hash: &BlobHash) -> Option<Location> {
    for subscription in cx.registry.subscriptions() {
        if may_forward(cx, reader, &subscription)
            && let Some(location) = find(cx, &subscription, hash).await
        {
            return Some(location);
        }
    }
    None
}

/// Whether the reader still has access to the replicated object at this location.
pub fn admits(cx: &Context, reader: &PublicKey, location: &Location) -> bool {
    let Location { bucket, key, .. } = location;
    let owns = |one: &BucketSubscription| one.bucket.name() == bucket.name() && one.keys.remote(key.as_str()).is_some();
    cx.registry.subscriptions().iter().any(|one| owns(one) && may_forward(cx, reader, one))
}

fn may_forward(cx: &Context, reader: &PublicKey, subscription: &BucketSubscription) -> bool {
    let interest = Interest::Bucket(subscription.remote.clone());
    let is_enabled = cx.replication.forwarding.enabled;
    // After a drill, the author of a bucket with `mirror` restores its objects from their replicas.
    if *reader == subscription.author {
        return is_enabled || subscription.mirror.is_some();
    }
    is_enabled && !cx.replication.grants.governing(subscription.author, &interest.into(), reader).is_empty()
}

pub async fn find(cx: &Context, subscription: &BucketSubscription, hash: &BlobHash) -> Option<Location> {
    tokio::time::timeout(LOOKUP_TIMEOUT, look_up(cx, subscription, hash)).await.ok()?
}

/// A copy that turns out to be missing or overwritten is reported as a suspect, which a later audit checks.
async fn look_up(cx: &Context, subscription: &BucketSubscription, hash: &BlobHash) -> Option<Location> {
    let hash = *hash;
    let remote = subscription.queries.read(move |plan| plan.find(&hash).cloned()).await??;
    let key = subscription.keys.local(&remote).ok()?;
    let Some(mut object) = subscription.bucket.head(&key).await.ok()? else {
        subscription.losses.suspect(remote);
        return None;
    };
    // The origin is rhio's record of an object's hash and author. It is normally in the metadata, but is kept outside
    // the bucket for some objects, such as one that was there before replication.
    adoption::resolve(cx, &*subscription.bucket, &key, &mut object).await.ok()?;
    // An application may have overwritten it.
    let origin = object.own_origin().filter(|origin| origin.hash == hash.to_string());
    if origin.is_none_or(|origin| origin.author != subscription.author.to_string()) {
        subscription.losses.suspect(remote);
        return None;
    }
    Some(Location { bucket: Arc::clone(&subscription.bucket), key, etag: object.etag, size: object.size })
}
