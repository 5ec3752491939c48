//! Tells a subscriber which log a bucket has, and how far that is.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::charter::{Offer, SignedCharter};
use rhio_core::fan_out;
use rhio_core::id::PublicKey;
use rhio_core::wire::{CloseCode, Frame, Interest, LogState};
use rhio_net::stream::{FrameWriter, StreamError};
use tokio::time::Instant;
use tracing::warn;

use crate::objects::context::Context;
use crate::objects::publication::BucketPublication;
use crate::replication::introductions::{Introduced, introduce};
use crate::replication::session_error::SessionError;
use crate::runtime::clock::now_millis;
use crate::runtime::timeouts::{FRAME_TIMEOUT, RESPONSE_TIMEOUT, within};

use rhio_net::links::Incoming;

/// Control frames go before everything else.
const PRIORITY: i32 = 2;
/// How far the log is, is told at most this often.
const PACE: Duration = Duration::from_millis(25);
/// How often it is looked at whether a reader is one too many. Not at once: holders have to hear first that it may read.
const LOOK: Duration = Duration::from_secs(2);

/// Serves a watch of a bucket until the subscriber leaves.
///
/// # Errors
/// When the stream breaks, or the subscriber does not read.
pub async fn serve(cx: &Context, mut incoming: Incoming, bucket: &str) -> Result<(), SessionError> {
    let peer = incoming.peer;
    incoming.writer.set_priority(PRIORITY);
    let publication = cx.registry.publication(bucket);
    let Some(publication) = publication.filter(|publication| publication.readership.admits(&peer)) else {
        for charter in cx.replication.grants.ended(&Interest::Bucket(bucket.to_owned()), &peer) {
            within::<_, SessionError>(FRAME_TIMEOUT, incoming.writer.send(&Frame::Charter(charter.raw().clone())))
                .await?;
        }
        refuse(cx, &mut incoming.writer, peer, bucket).await?;
        incoming.writer.finish().await;
        return Ok(());
    };
    let mut views = publication.view();
    let (mut charters, offer) = (cx.replication.grants.watch(), Offer::Bucket(bucket.to_owned()).name());
    let mut said: Option<Arc<SignedCharter>> = None;
    let mut told: Option<Vec<LogState>> = None;
    let mut sent_away = publication.sent_away.subscribe();
    let mut introduced = Introduced::new();
    let mut referred: Vec<PublicKey> = Vec::new();
    let mut look = Instant::now() + LOOK;
    loop {
        if !publication.readership.admits(&peer) {
            refuse(cx, &mut incoming.writer, peer, bucket).await?;
            return Ok(());
        }
        charters.borrow_and_update();
        let charter = cx.replication.grants.get(cx.me, offer.clone());
        if let Some(charter) = charter.filter(|charter| said.as_ref() != Some(charter)) {
            within::<_, SessionError>(FRAME_TIMEOUT, incoming.writer.send(&Frame::Charter(charter.raw().clone())))
                .await?;
            said = Some(charter);
        }
        if Instant::now() >= look {
            look = Instant::now() + LOOK;
            let named = refer(cx, &publication, &peer);
            introduce(&cx.replication, &mut incoming, &publication.readership, named.clone(), &mut introduced).await?;
            if named != referred {
                within::<_, SessionError>(FRAME_TIMEOUT, incoming.writer.send(&Frame::Referral(named.clone()))).await?;
                // It counts when the log is told again.
                (referred, told) = (named, None);
            }
        }
        // None while the log can't be written.
        let states: Vec<LogState> =
            views.borrow_and_update().iter().map(crate::objects::publication::View::state).collect();
        if told.as_ref() != Some(&states) {
            within::<_, SessionError>(FRAME_TIMEOUT, incoming.writer.send(&Frame::Logs(states.clone()))).await?;
            told = Some(states);
        }
        sent_away.borrow_and_update();
        let holders = publication.holders(&peer);
        introduce(&cx.replication, &mut incoming, &publication.readership, holders, &mut introduced).await?;
        tokio::select! {
            frame = incoming.reader.next() => {
                return match frame? {
                    None => Ok(()),
                    Some(_) => Err(StreamError::Unexpected.into()),
                };
            }
            changed = views.changed() => {
                if changed.is_err() {
                    return Ok(());
                }
            }
            _ = charters.changed() => {}
            _ = sent_away.changed() => {}
            () = tokio::time::sleep_until(look) => continue,
        }
        tokio::time::sleep(PACE).await;
    }
}

/// The readers from whom this one is to take small objects, as far as they may give them to it.
fn refer(cx: &Context, publication: &BucketPublication, reader: &PublicKey) -> Vec<PublicKey> {
    let log = publication.view().borrow().as_ref().map(|view| view.log);
    let log = log.filter(|log| cx.replication.grants.admits_to(reader, &cx.me, *log, now_millis()));
    let (Some(log), Some(claiming)) = (log, cx.replication.gossip.claiming()) else { return Vec::new() };
    let mut readers = publication.readership.list();
    readers.sort_by_key(|known| known.since);
    let readers: Vec<_> = readers.iter().map(|known| known.peer).collect();
    fan_out::referred(reader, &readers, &claiming.holders_of(log), publication.max_direct())
}

async fn refuse(cx: &Context, writer: &mut FrameWriter, peer: PublicKey, bucket: &str) -> Result<(), SessionError> {
    if cx.replication.log_throttle.should_log(peer, bucket) {
        warn!(
            code = "bucket_subscription_denied",
            peer = %peer,
            bucket,
            "denied a peer's subscription: the bucket is not published, or the peer is not allowed to read it; to \
             allow it, publish the bucket and add the peer's public key to 'nodes' or to the publication's 'allow'"
        );
    }
    // Whether there is such a bucket is nobody's business who may not read it.
    let reason = format!(
        "bucket '{bucket}' is not published for {peer}; the author must publish it and add this key to 'nodes' or \
         'allow'"
    );
    within(RESPONSE_TIMEOUT, writer.send(&Frame::Refused { code: CloseCode::Refused, reason })).await
}
