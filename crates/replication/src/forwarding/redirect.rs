//! The IO around an author's redirects. A publication with too many direct subscribers (readers) sends further ones to
//! replicas: readers that store its log and serve it to others, under the author's signed forwarding grant.
//!
//! [`Redirects`] decides. This file gathers its inputs from gossip, where replicas advertise how much of a log they
//! hold, and sends a redirected reader their introductions: each replica's own signed addresses.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::total::Total;
use rhio_core::peers::advertisement::MAX_FORWARDED;
use rhio_core::peers::grant::SignedGrant;
use rhio_core::sources::redirect::{Redirects, ReplicaCandidate, ReplicaCoverage};
use rhio_core::wire::Frame;
use rhio_net::links::Incoming;

use crate::context::Context;
use crate::runtime::clock::{monotonic_millis, now_millis};
use crate::runtime::timeouts::{RESPONSE_TIMEOUT, within};
use crate::server::access_list::{AccessList, Reader};
use crate::session_error::SessionError;

/// How long replicas take to receive a new grant. Until then they refuse the readers that it adds.
const GRANT_PROPAGATION_MS: u64 = 2_000;

#[derive(Debug, Default)]
pub struct Redirector(Mutex<Redirects>);

impl Redirector {
    pub fn with<T>(&self, decide: impl FnOnce(&mut Redirects, u64) -> T) -> T {
        decide(&mut self.0.lock(), monotonic_millis())
    }

    /// Counts a request for object content as in flight until the guard is dropped. Such requests show that a replica
    /// which is behind is catching up, so it remains a target for redirects.
    pub fn transfer(&self, reader: PublicKey) -> Transfer<'_> {
        self.with(|redirects, now| redirects.transfer_started(reader, now));
        Transfer(self, reader)
    }
}

pub struct Transfer<'a>(&'a Redirector, PublicKey);

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        self.0.with(|redirects, now| redirects.transfer_ended(self.1, now));
    }
}

/// A log's readers in order of arrival. `coverage` gets each one with how much of the log it advertises.
pub fn candidates(
    cx: &Context,
    access_list: &AccessList,
    log: LogId,
    coverage: impl Fn(&Reader, Option<Total>) -> ReplicaCoverage,
) -> impl Iterator<Item = ReplicaCandidate> {
    let mut readers = access_list.list();
    readers.sort_by_key(|reader| (reader.since, reader.peer));
    readers.into_iter().map(move |reader| {
        let peer = reader.peer;
        // A reader forwards if it has sent an introduction, which is dropped when it disconnects. Its advertisement is
        // no evidence, because that outlives a restart with forwarding off. An introduction that is not public
        // counts too, although only the readers that the configuration names may receive it.
        let is_listed = true;
        let forwards =
            cx.gossip.introducer().is_some_and(|introducer| introducer.to_forward(&peer, is_listed).is_some());
        let advertised = cx.gossip.advertiser().and_then(|all| Some(all.subscribe().borrow().get(log, &peer)?.total));
        ReplicaCandidate { peer, forwards, coverage: coverage(&reader, advertised) }
    })
}

/// How long to wait before replicas can be expected to have this grant.
pub fn grant_delay(grant: &SignedGrant) -> Duration {
    // A grant's version is its signing time in Unix milliseconds, which is in the future if the clock was set back.
    Duration::from_millis(GRANT_PROPAGATION_MS.saturating_sub(now_millis().abs_diff(grant.statement().version)))
}

/// The introductions that a reader has been sent, by replica. They expire, and change when a replica moves.
pub type Introduced = BTreeMap<PublicKey, Bytes>;

/// Sends a reader the introductions that it lacks. If the publication is open to anyone, it gets only public ones.
pub async fn introduce(
    cx: &Context,
    incoming: &mut Incoming,
    access_list: &AccessList,
    replicas: &[PublicKey],
    introduced: &mut Introduced,
) -> Result<(), SessionError> {
    // The reader may have just lost its access.
    let Some(introducer) = cx.gossip.introducer().filter(|_| access_list.admits(&incoming.peer)) else { return Ok(()) };
    let is_listed = !access_list.is_open();
    let found = replicas.iter().filter_map(|replica| Some((*replica, introducer.to_forward(replica, is_listed)?)));
    let new: Vec<_> = found.filter(|(replica, raw)| introduced.get(replica) != Some(raw)).take(MAX_FORWARDED).collect();
    for (replica, raw) in new {
        within::<_, SessionError>(RESPONSE_TIMEOUT, incoming.writer.send(&Frame::Invitation(raw.clone()))).await?;
        introduced.insert(replica, raw);
    }
    Ok(())
}
