//! The owner's side of a shard handover. The members of a shard divide a bucket's keys among themselves, and one that
//! no longer owns an object deletes it only after the owners have confirmed their copies. This returns a verdict for
//! each object: from the subscription's state, and with `verify` by reading the object back.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::object::ObjectKey;
use rhio_core::wire::CloseCode;
use rhio_net::links::Incoming;
use rhio_net::rpc;
use rhio_objects_proto::shard::handover::{LocalCopyState, Verdict};
use rhio_objects_proto::subscriber::transfer_plan::LiveObject;
use rhio_replication::runtime::timeouts::{PeerTimeout, RESPONSE_TIMEOUT, within};
use rhio_replication::session_error::SessionError;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::debug;

use super::eviction::unless_paused;
use super::wire::{Request, Response, Version, may_read};
use super::{owners, probe};
use crate::context::Context;
use crate::shard_copies::Verification;
use crate::subscription::BucketSubscription;
use crate::writer::inspect::has_content;

/// How long the checks of one request may take. A read continues after that, and a later request finds its result.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONCURRENT: usize = 8;

/// Serves one request. An error resets the stream with its code.
pub fn serve(cx: &Context, mut incoming: Incoming) -> BoxFuture<'_, Result<(), SessionError>> {
    Box::pin(async move {
        let outcome = respond(cx, &mut incoming).await;
        incoming.close(outcome.as_ref().err().map(SessionError::code)).await;
        outcome
    })
}

async fn respond(cx: &Context, incoming: &mut Incoming) -> Result<(), SessionError> {
    let peer = incoming.peer;
    let _permit =
        timeout(CHECK_TIMEOUT, cx.registry.shard_copies.requests.acquire(peer)).await.map_err(|_| PeerTimeout)?;
    let request = within::<Request, SessionError>(RESPONSE_TIMEOUT, rpc::receive(&mut incoming.reader)).await?;
    // The refusal is the same whether or not this node has the bucket.
    if !may_read(cx, &peer, request.author, &request.bucket) {
        return Err(SessionError::Refused(CloseCode::Refused));
    }
    let response = check_all(cx, &peer, request).await;
    within(RESPONSE_TIMEOUT, rpc::send(&mut incoming.writer, &response)).await
}

async fn check_all(cx: &Context, peer: &PublicKey, request: Request) -> Response {
    let mut subscriptions = cx.registry.subscriptions();
    subscriptions.retain(|one| one.author == request.author && one.remote == request.bucket && one.shard().is_some());
    let all = |verdict| Response { verdicts: vec![verdict; request.objects.len()], has_probed: false };
    let mut has_probed = request.needs_probe;
    for subscription in subscriptions.iter().filter(|_| request.needs_probe) {
        match Box::pin(shares_bucket(cx, subscription, *peer, &request)).await {
            Some(false) => {}
            Some(true) => return all(Verdict::SameBucket),
            None => has_probed = false,
        }
    }
    let verify = request.verify;
    let deadline = Instant::now() + CHECK_TIMEOUT;
    // If a probe object written by the requester is visible here, both nodes use one bucket and there is only one copy.
    for subscription in subscriptions.iter().filter(|_| verify) {
        match timeout_at(deadline, probe::is_visible(subscription, &request.prefix, peer)).await {
            Ok(Ok(false)) => {}
            Ok(Ok(true)) => return all(Verdict::SameBucket),
            Ok(Err(_)) | Err(_) => return all(Verdict::Unavailable),
        }
    }
    let subscriptions = &subscriptions;
    let check = |Version { key, hash }| async move {
        let Ok(key) = ObjectKey::new(key) else { return Verdict::NotOwner };
        let owns = |one: &&Arc<BucketSubscription>| {
            one.keys.wants(&key) && one.shard().is_some_and(|shard| shard.owns(&cx.me, key.as_str()))
        };
        let Some(subscription) = subscriptions.iter().find(owns) else { return Verdict::NotOwner };
        let Ok(Some((verdict, local))) = timeout_at(deadline, from_state(cx, subscription, &key, hash)).await else {
            return Verdict::Unavailable;
        };
        match verdict {
            Verdict::Stored if verify && Instant::now() >= deadline => Verdict::Verifying,
            Verdict::Stored if verify => {
                timeout_at(deadline, read_back(cx, subscription, local, hash)).await.unwrap_or(Verdict::Verifying)
            }
            verdict => verdict,
        }
    };
    Response { verdicts: stream::iter(request.objects).map(check).buffered(MAX_CONCURRENT).collect().await, has_probed }
}

/// Writes a probe object, and sends the requester one of its own objects to confirm. It responds with `SameBucket` if it
/// sees the probe, and otherwise with `NotOwner`. `None` if any step fails.
async fn shares_bucket(
    cx: &Context,
    subscription: &BucketSubscription,
    requester: PublicKey,
    request: &Request,
) -> Option<bool> {
    let reverse = Request {
        author: request.author,
        bucket: request.bucket.clone(),
        prefix: subscription.keys.prefix.clone(),
        verify: true,
        needs_probe: false,
        objects: vec![request.objects.first()?.clone()],
    };
    let deadline = Instant::now() + CHECK_TIMEOUT;
    let _guard = timeout_at(deadline, subscription.marker.lock()).await.ok()?;
    let probing = async {
        unless_paused(subscription, probe::write(subscription, &cx.me)).await.ok()?.ok()?;
        let verdict = owners::send(cx, requester, &reverse).await.ok()?.verdicts.pop()?;
        probe::is_intact(subscription, &cx.me).await.then_some(verdict)
    };
    let verdict = timeout_at(deadline, probing).await;
    let _ = timeout(CHECK_TIMEOUT, unless_paused(subscription, probe::remove(subscription, &cx.me))).await;
    verdict.ok()?.filter(|verdict| *verdict != Verdict::Unavailable).map(|verdict| verdict == Verdict::SameBucket)
}

/// The verdict without a request to the bucket, and the local key. `None` if the subscription has stopped.
async fn from_state(
    cx: &Context,
    subscription: &BucketSubscription,
    key: &ObjectKey,
    hash: BlobHash,
) -> Option<(Verdict, ObjectKey)> {
    let local = subscription.keys.local(key).ok()?;
    let wanted = key.clone();
    let has_version =
        move |object: LiveObject| object.is_stored && object.known.is_some_and(|known| known.hash() == hash);
    let is_stored = subscription.queries.read(move |plan| plan.live_object(&wanted).is_some_and(has_version)).await?;
    let is_deleting = cx.registry.shard_copies.is_deleting(&(subscription.bucket.name().to_owned(), local.clone()));
    // The request may have found the subscription just before a reload replaced it.
    let shard = subscription.shard().filter(|_| !subscription.stop.is_cancelled())?;
    Some((Verdict::of(&shard, &cx.me, key.as_str(), LocalCopyState { is_stored, is_deleting }), local))
}

/// Hashes the stored object. `verified` gives the verdict `Confirmed` if it matches, and `Lost` otherwise. `Started`
/// means that this call has to read it, and `Busy` that it or too many other objects are being read.
async fn read_back(cx: &Context, subscription: &Arc<BucketSubscription>, key: ObjectKey, hash: BlobHash) -> Verdict {
    let object = match subscription.bucket.head(&key).await {
        Ok(Some(object)) => object,
        Ok(None) => return Verdict::Stored.verified(false),
        Err(_) => return Verdict::Unavailable,
    };
    // Not every server lets a folder marker be read.
    if object.size == 0 {
        return Verdict::Stored.verified(hash.as_bytes() == blake3::hash(&[]).as_bytes());
    }
    let expected = ((subscription.bucket.name().to_owned(), key.clone()), object.etag.clone(), hash);
    let matches = match cx.registry.shard_copies.verify(&expected) {
        Verification::Busy => return Verdict::Verifying,
        Verification::Done(matches) => matches,
        Verification::Started => {
            let registry = Arc::clone(&cx.registry);
            let subscription = Arc::clone(subscription);
            let reading = tokio::spawn(async move {
                let read = has_content(&*subscription.bucket, &key, &object, &hash, object.size);
                let result = subscription.stop.run_until_cancelled(read).await;
                if let Some(Err(error)) = &result {
                    debug!(parent: subscription.status.span(), %key, %error, "failed to verify a copy for a member");
                }
                let matches = result.and_then(Result::ok);
                registry.shard_copies.verified(expected, matches);
                matches
            });
            reading.await.ok().flatten()
        }
    };
    matches.map_or(Verdict::Unavailable, |matches| Verdict::Stored.verified(matches))
}
