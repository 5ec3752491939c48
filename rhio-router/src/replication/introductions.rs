//! Tells a reader that this node does not serve itself where those are that do.

use std::collections::BTreeMap;

use bytes::Bytes;
use rhio_core::claims::MAX_HANDED_ON;
use rhio_core::id::PublicKey;
use rhio_core::wire::Frame;
use rhio_net::links::Incoming;

use super::context::Context;
use super::readership::Readership;
use super::session_error::SessionError;
use crate::runtime::timeouts::{RESPONSE_TIMEOUT, within};

/// What a reader was told, by holder. What a holder says counts for a day at most, and it may move.
pub type Introduced = BTreeMap<PublicKey, Bytes>;

/// Tells it of some of these holders, but only of those that let it know, and not the same again. The reader may know others
/// anyway.
///
/// # Errors
/// When the reader does not read.
pub async fn introduce(
    cx: &Context,
    incoming: &mut Incoming,
    readership: &Readership,
    holders: impl IntoIterator<Item = PublicKey>,
    introduced: &mut Introduced,
) -> Result<(), SessionError> {
    // It may have been struck off a moment ago.
    let inviting = cx.gossip.inviting().filter(|_| readership.admits(&incoming.peer));
    let Some(inviting) = inviting else { return Ok(()) };
    let is_listed = !readership.is_open();
    let found = holders.into_iter().filter_map(|holder| Some((holder, inviting.to_hand_on(&holder, is_listed)?)));
    let new = found.filter(|(holder, invitation)| introduced.get(holder) != Some(invitation));
    let new: Vec<_> = new.take(MAX_HANDED_ON).collect();
    for (holder, invitation) in new {
        within::<_, SessionError>(RESPONSE_TIMEOUT, incoming.writer.send(&Frame::Invitation(invitation.clone())))
            .await?;
        introduced.insert(holder, invitation);
    }
    Ok(())
}
