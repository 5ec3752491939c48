//! Limits how many subscribers fetch a bucket's objects from its author. Beyond `max_direct`, a subscriber is
//! redirected to replicas: other subscribers that have the objects. [`rhio_core::sources::redirect`] decides; this
//! gathers its input and logs its decisions.

use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::object::sizes::LARGE_CONTENT;
use rhio_core::sources::redirect::{ContentDecision, RedirectRequest, ReplicaCandidate, ReplicaCoverage};
use rhio_net::links::Incoming;
use rhio_replication::forwarding::redirect::candidates;
use rhio_replication::runtime::clock::now_millis;
use tracing::info;

use crate::context::Context;
use crate::publication::BucketPublication;

/// The policy's request, and the other subscribers with their progress, except those that store only part of the
/// bucket. `None` while the bucket's catalog, its signed log of changes, is not loaded. `is_granted` means that this
/// node has authorised replicas to serve the reader. `scope` is a subject filter, and so is empty for a bucket.
fn policy_input(
    cx: &Context,
    publication: &BucketPublication,
    reader: PublicKey,
) -> Option<(RedirectRequest<'static>, impl Iterator<Item = ReplicaCandidate>)> {
    let (log, whole) = publication.view().borrow().as_ref().map(|view| (view.log, view.total))?;
    let is_granted = cx.replication.grants.admits_to(&reader, &cx.me, log, now_millis());
    let readers = candidates(&cx.replication, &publication.access_list, log, move |other, advertised| {
        let age = other.since.elapsed().unwrap_or_default();
        ReplicaCoverage::of_bucket(advertised, whole, u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
    });
    let is_partial = |peer| peer != reader && cx.registry.partial_readers.contains(peer, publication.bucket.name());
    let readers = readers.filter(|other| !is_partial(other.peer)).collect::<Vec<_>>().into_iter();
    Some((RedirectRequest { subscriber: reader, scope: "", is_granted, max_direct: publication.max_direct() }, readers))
}

/// The replicas that this reader is to fetch objects from, best first.
pub fn replicas(cx: &Context, publication: &BucketPublication, reader: PublicKey) -> Vec<PublicKey> {
    let Some((request, readers)) = policy_input(cx, publication, reader) else { return Vec::new() };
    publication.redirects.with(|policy, now| policy.replicas(request, readers, now))
}

/// Whether to refuse a request for content because replicas serve it.
pub fn should_redirect(
    cx: &Context,
    publication: &BucketPublication,
    peer: PublicKey,
    hash: BlobHash,
    size: u64,
) -> bool {
    // Small objects are many, and never refused.
    let input = (size >= LARGE_CONTENT).then(|| policy_input(cx, publication, peer));
    let Some((request, readers)) = input.flatten() else { return false };
    let decision = publication.redirects.with(|policy, now| policy.content(request, (hash, size), readers, now));
    match decision {
        ContentDecision::Redirect if cx.replication.log_throttle.should_log(peer, "object redirected") => info!(
            parent: publication.status.span(),
            code = "object_redirected",
            peer = %peer,
            "publication is at 'max_direct'; a subscriber waits for replicas to fetch a large object"
        ),
        ContentDecision::TimedOut => info!(
            parent: publication.status.span(),
            code = "redirect_timed_out",
            peer = %peer,
            "replicas did not deliver a large object in time; serving the subscriber directly"
        ),
        _ => {}
    }
    decision == ContentDecision::Redirect
}

/// Handles a `Seek` frame for this node's own bucket, by which a redirected reader reports that no replica serves it.
pub async fn fall_back(cx: &Context, incoming: Incoming, bucket: &str) {
    let peer = incoming.peer;
    if let Some(publication) = cx.registry.publication(bucket).filter(|of| of.access_list.admits(&peer)) {
        publication.redirects.with(|policy, now| policy.fall_back(peer, "", now));
        if cx.replication.log_throttle.should_log(peer, "fell back") {
            info!(
                parent: publication.status.span(),
                code = "subscriber_fell_back",
                peer = %peer,
                "redirected subscriber found no replica; serving it directly; to offload this node, let its \
                 subscribers reach each other"
            );
        }
    }
    incoming.writer.finish().await;
}
