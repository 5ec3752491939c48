//! Selects the streams that a subscriber is offered, by their author or by a replica that forwards them.
//!
//! A pattern publishes each stream with the filter `>`, which overlaps every subscription. So a subscription that names
//! no source stream is offered only those that can hold its subjects.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::peers::grant::{Offer, SignedGrant};
use rhio_core::subject::Filter;
use rhio_core::wire::Interest;
use rhio_replication::selection::Selection;
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use super::context::Context;
use super::publication::Publication;
use super::stream_subjects::StreamSubjects;

/// How long one selection spends on lookups. The next one continues them.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The publications whose filters overlap a subscription.
#[derive(Default)]
pub struct Offers {
    pub admitted: Vec<Arc<Publication>>,
    /// Those that the subscriber may not read.
    pub refused: Vec<Arc<Publication>>,
    /// Those whose streams are not known to hold its subjects.
    pub unrelated: Vec<Arc<Publication>>,
    /// One of those streams, if its lookup has failed.
    pub undecided: Option<String>,
}

pub async fn published(cx: &Context, filter: &Filter, stream: Option<&str>, peer: &PublicKey) -> Offers {
    let (admitted, refused) = cx.registry.matching(filter, stream, peer);
    let is_selected = |publication: &Publication| stream.is_some() || !publication.status.has_pattern();
    let others = admitted.iter().filter(|it| !is_selected(it)).map(|it| (&*it.stream, &it.stream_subjects)).collect();
    Box::pin(look_up(cx, others, filter)).await;
    let (refused, unrelated) =
        refused.into_iter().partition(|it| is_selected(it) || it.stream_subjects.captures_any(filter));
    let mut offers = Offers { refused, unrelated, ..Offers::default() };
    for publication in admitted {
        match if is_selected(&publication) { Some(true) } else { publication.stream_subjects.can_hold(filter) } {
            Some(true) => offers.admitted.push(publication),
            Some(false) => offers.unrelated.push(publication),
            None => {
                offers.undecided = Some(publication.stream.clone());
                offers.unrelated.push(publication);
            }
        }
    }
    offers
}

/// Removes the grants of the whole streams whose local copies hold none of the selected subjects.
pub async fn retain_forwarded(
    cx: &Context,
    author: PublicKey,
    selection: &Selection,
    grants: &mut Vec<Arc<SignedGrant>>,
) {
    let Selection { interest: Interest::Messages(filter), stream: None } = selection else { return };
    if grants.is_empty() {
        return;
    }
    let mut copies = cx.registry.subscriptions();
    copies.retain(|it| it.author == author && it.source_stream.is_some());
    let streams = copies.iter().map(|it| (&*it.stream, &it.stream_subjects)).collect();
    Box::pin(look_up(cx, streams, filter)).await;
    copies.retain(|it| it.stream_subjects.can_hold(filter) != Some(true));
    let unrelated: HashSet<_> = copies.iter().filter_map(|it| it.source_stream.as_ref()).collect();
    grants.retain(
        |grant| !matches!(&grant.statement().offer, Offer::Messages { stream, .. } if unrelated.contains(stream)),
    );
}

async fn look_up(cx: &Context, mut streams: Vec<(&str, &StreamSubjects)>, filter: &Filter) {
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    // A stream that does not respond must not block the same others each time.
    fastrand::shuffle(&mut streams);
    for (stream, subjects) in streams {
        if subjects.can_hold(filter).is_some() {
            continue;
        }
        match timeout_at(deadline, subjects.look_up(&cx.client, stream, filter)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => debug!(stream, %error, "failed to look up a stream's subjects; retrying"),
            Err(_) => return,
        }
    }
}
