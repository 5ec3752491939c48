//! Describes a published stream to one subscriber, and hands a demoted one over to it.

use rhio_core::id::PublicKey;
use rhio_nats::consumers;
use rhio_nats::listing::mirror_author;
use rhio_nats::mirror::fence::{self, Fence};
use rhio_nats::mirror::stream::{self, Description};
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::status::ErrorCode;

use crate::context::Context;
use crate::error::Error;
use crate::publication::Publication;
use crate::queries::Standing;
use crate::wire::{Consumers, MAX_JSON_LEN, Report, Role};

/// The stream as its applications have configured it, and its role. It may have become a mirror since it was listed.
pub async fn view(cx: &Context, stream: Description, peer: &PublicKey) -> Result<(Description, Role), Error> {
    if mirror_author(&stream.config).is_some() {
        return Err(Error::Restart("the stream is a mirror now"));
    }
    let role = cx.roles.role_for(&stream, peer).await?;
    Ok((Description { config: fence::lifted(&stream.config), ..stream }, role))
}

/// The durable consumers that are shared with this peer, with all their counters.
pub async fn shared_consumers(cx: &Context, publication: &Publication, peer: &PublicKey) -> Consumers {
    let shared = publication.consumers_for(peer);
    let mut listing = match consumers::listing(&cx.client, &publication.stream).await {
        Ok(listing) => listing,
        Err(error) => return Consumers { error: Some(error.to_string()), ..Consumers::default() },
    };
    let all = listing.durable.len() + listing.unavailable.len();
    listing.durable.retain(|consumer| shared.matches(&consumer.name));
    listing.unavailable.retain(|name| shared.matches(name));
    if serde_json::to_vec(&listing.durable).is_ok_and(|json| json.len() > MAX_JSON_LEN / 2) {
        let error = Some("there are too many consumers to report; narrow 'consumers'".to_owned());
        return Consumers { error, ..Consumers::default() };
    }
    let unshared = (all - listing.durable.len() - listing.unavailable.len()) as u64;
    Consumers { listed: listing.durable, unavailable: listing.unavailable, unshared, error: None }
}

/// The stream is read last, so that it has every message that a consumer has seen.
pub async fn standing(cx: &Context, publication: &Publication, peer: &PublicKey) -> Result<Standing, Error> {
    let consumers = shared_consumers(cx, publication, peer).await;
    let described = stream::describe_confirmed(&cx.client, &publication.stream).await?;
    let demoted_for = fence::of(&described.config).map_or(0, |fence| now_nanos().saturating_sub(fence.since));
    let (source, role) = view(cx, described, peer).await?;
    let report = Report { round: 0, state: source.state, config: source.config, consumers, role };
    Ok(Standing { report, demoted_for })
}

/// Makes the peer the successor of a demoted stream, if its mirror ends where the stream does. No other node can take the
/// stream over after that, and only `--force` cancels the move.
pub async fn hand_over(cx: &Context, publication: &Publication, peer: &PublicKey, last: u64) -> Result<(), Error> {
    let _no_promotion = cx.handovers.read().await;
    let _no_other_peer = publication.handover.lock().await;
    let name = &publication.stream;
    let stream = stream::describe_confirmed(&cx.client, name).await?;
    let is_demoted = cx.roles.role_for(&stream, peer).await?.is_demoted();
    let Some(before) = fence::of(&stream.config).filter(|_| is_demoted && stream.state.last == last) else {
        return Ok(());
    };
    if let Some(other) = before.successor.filter(|successor| successor != peer) {
        let message = format!("it was handed over to another node, {}", other.short());
        return Err(Error::failed(ErrorCode::MoveUnfinished, message));
    }
    let fence = Fence { successor: Some(*peer), shared: last, ..before };
    if fence != before {
        cx.require_lease()?;
        stream::update(&cx.client, name, &fence::fenced(&stream, fence)).await?;
        failpoint::hit("move-handed-over");
    }
    Ok(())
}
