//! Serves the control stream that a subscriber keeps open for a bucket. It sends each change of three things: the end
//! of the catalog (the signed log of the bucket's changes); the forwarding grant, which states who may read it
//! (`Frame::Charter`); and the referral, which names other subscribers to fetch objects from when this node is busy.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rhio_core::id::PublicKey;
use rhio_core::peers::grant::{Offer, SignedGrant};
use rhio_core::wire::frame::MAX_REFERRED;
use rhio_core::wire::{CloseCode, Frame, Interest, LogState};
use rhio_net::links::Incoming;
use rhio_net::stream::{FrameWriter, StreamError};
use rhio_replication::forwarding::redirect::{Introduced, grant_delay, introduce};
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::runtime::timeouts::{FRAME_TIMEOUT, RESPONSE_TIMEOUT, within};
use rhio_replication::session_error::SessionError;
use rhio_replication::status::PATTERN_GRACE;
use tokio::time::Instant;
use tracing::{info, warn};

use super::redirect;
use crate::context::{Context, PublishedPatterns};
use crate::publication::CatalogEnd;

/// Control frames go before everything else.
const PRIORITY: i32 = 2;
/// The minimum time between two updates.
const UPDATE_INTERVAL: Duration = Duration::from_millis(25);
/// How often the replicas, the other subscribers to which this subscriber (the reader) is referred, are chosen again.
const REFERRAL_INTERVAL: Duration = Duration::from_secs(1);

pub fn serve<'a>(cx: &'a Context, mut incoming: Incoming, bucket: &'a str) -> BoxFuture<'a, Result<(), SessionError>> {
    Box::pin(async move {
        let peer = incoming.peer;
        incoming.writer.set_priority(PRIORITY);
        if await_expansion(cx, &mut incoming, bucket).await?.is_break() {
            return Ok(());
        }
        let publication = cx.registry.publication(bucket);
        let Some(publication) = publication.filter(|publication| publication.access_list.admits(&peer)) else {
            // A former reader gets the grants that end its access, or its right to forward the bucket.
            for grant in cx.replication.grants.revocations(&Interest::Bucket(bucket.to_owned()).into(), &peer) {
                send(&mut incoming.writer, &Frame::Charter(grant.raw().clone())).await?;
            }
            refuse(cx, &mut incoming.writer, peer, bucket).await?;
            incoming.writer.finish().await;
            return Ok(());
        };
        let mut views = publication.view();
        let mut grants = cx.replication.grants.watch();
        let offer = Offer::Bucket(bucket.to_owned()).name();
        let mut sent_grant: Option<Arc<SignedGrant>> = None;
        let mut sent_logs: Option<Vec<LogState>> = None;
        let mut introduced = Introduced::new();
        let mut referred: Vec<PublicKey> = Vec::new();
        // The first referral waits until the replicas can be expected to have the grant that admits this reader.
        let delay = cx.replication.grants.get(cx.me, offer.clone()).map(|grant| grant_delay(&grant));
        let mut next_referral = Instant::now() + delay.unwrap_or_default();
        loop {
            // After a reload, the reader has to watch the new publication. It is first told that the old one has no log.
            let is_replaced = cx.registry.publication(bucket).is_some_and(|now| !Arc::ptr_eq(&now, &publication));
            if is_replaced && sent_logs.as_ref().is_some_and(Vec::is_empty) {
                return Ok(());
            }
            if !publication.access_list.admits(&peer) {
                return refuse(cx, &mut incoming.writer, peer, bucket).await;
            }
            grants.borrow_and_update();
            let grant = cx.replication.grants.get(cx.me, offer.clone());
            if let Some(grant) = grant.filter(|grant| sent_grant.as_ref() != Some(grant)) {
                send(&mut incoming.writer, &Frame::Charter(grant.raw().clone())).await?;
                sent_grant = Some(grant);
            }
            if Instant::now() >= next_referral {
                next_referral = Instant::now() + REFERRAL_INTERVAL;
                let mut replicas = redirect::replicas(cx, &publication, peer);
                replicas.truncate(MAX_REFERRED);
                // Tells the reader how to reach these replicas. `introduced` records what it has been sent already.
                introduce(&cx.replication, &mut incoming, &publication.access_list, &replicas, &mut introduced).await?;
                if replicas != referred {
                    if referred.is_empty() {
                        info!(
                            parent: publication.status.span(),
                            code = "subscriber_redirected",
                            peer = %peer,
                            replicas = replicas.len(),
                            "publication is at 'max_direct'; redirected a subscriber to replicas"
                        );
                    }
                    send(&mut incoming.writer, &Frame::Referral(replicas.clone())).await?;
                    // A referral takes effect with the next list of logs.
                    referred = replicas;
                    sent_logs = None;
                }
            }
            // Empty while the catalog cannot be written.
            let states: Vec<LogState> = views.borrow_and_update().iter().map(CatalogEnd::state).collect();
            if sent_logs.as_ref() != Some(&states) {
                send(&mut incoming.writer, &Frame::Logs(states.clone())).await?;
                sent_logs = Some(states);
            }
            tokio::select! {
                frame = incoming.reader.next() => {
                    return match frame? {
                        None => Ok(()),
                        Some(_) => Err(StreamError::Unexpected.into()),
                    };
                }
                changed = views.changed() => if changed.is_err() {
                    return Ok(());
                },
                _ = grants.changed() => {}
                () = tokio::time::sleep_until(next_referral) => continue,
            }
            tokio::time::sleep(UPDATE_INTERVAL).await;
        }
    })
}

/// Treats a bucket that a pattern may yet select like a publication that is starting. A refusal would tell the
/// subscriber that it has lost its access. Breaks if the subscriber leaves first.
async fn await_expansion(cx: &Context, incoming: &mut Incoming, bucket: &str) -> Result<ControlFlow<()>, SessionError> {
    let peer = incoming.peer;
    let is_decided = |patterns: &PublishedPatterns| {
        patterns.is_expanded || !patterns.admit(bucket, &peer) || cx.registry.publication(bucket).is_some()
    };
    let mut patterns = cx.registry.patterns();
    if is_decided(&patterns.borrow()) {
        return Ok(ControlFlow::Continue(()));
    }
    send(&mut incoming.writer, &Frame::Logs(Vec::new())).await?;
    tokio::select! {
        _ = patterns.wait_for(is_decided) => Ok(ControlFlow::Continue(())),
        frame = incoming.reader.next() => match frame? {
            None => Ok(ControlFlow::Break(())),
            Some(_) => Err(StreamError::Unexpected.into()),
        },
    }
}

async fn send(writer: &mut FrameWriter, frame: &Frame) -> Result<(), SessionError> {
    within(FRAME_TIMEOUT, writer.send(frame)).await
}

/// Whether a publication that the peer could read has ended so recently that its pattern may not have followed yet.
fn is_just_unpublished(cx: &Context, peer: &PublicKey, bucket: &str) -> bool {
    let Some(signed) = cx.replication.grants.get(cx.me, Offer::Bucket(bucket.to_owned()).name()) else { return false };
    let grant = signed.statement();
    // The grant is about to be revoked, or its version is the time of that.
    let is_recent = grant.until > 0 || Duration::from_millis(now_millis().abs_diff(grant.version)) < PATTERN_GRACE;
    is_recent && grant.admission.admits(peer)
}

/// Whether the peer may read the bucket, and asks while it is not published yet or no longer.
fn is_expected(cx: &Context, peer: &PublicKey, bucket: &str) -> bool {
    match cx.registry.publication(bucket) {
        Some(publication) => publication.access_list.admits(peer),
        None => cx.registry.patterns().borrow().admit(bucket, peer) || is_just_unpublished(cx, peer, bucket),
    }
}

async fn refuse(cx: &Context, writer: &mut FrameWriter, peer: PublicKey, bucket: &str) -> Result<(), SessionError> {
    if !is_expected(cx, &peer, bucket) && cx.replication.log_throttle.should_log(peer, bucket) {
        warn!(
            code = "bucket_subscription_denied",
            peer = %peer,
            bucket,
            "denied a peer's subscription: the bucket is not published, or the peer is not allowed to read it; to \
             allow it, publish the bucket and add the peer's public key to 'nodes' or to the publication's 'allow'"
        );
    }
    // The refusal does not disclose whether the bucket exists.
    let reason = format!(
        "bucket '{bucket}' is not published for {peer}; the author must publish it and add this key to 'nodes' or \
         'allow'"
    );
    within(RESPONSE_TIMEOUT, writer.send(&Frame::Refused { code: CloseCode::Refused, reason })).await
}
