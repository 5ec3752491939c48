//! Tracks for how long each peer has been silent, and waits between dials as the [`dial_policy`] says.

use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::peers::limits::MAX_LINKS;
use rhio_core::settings::net::NodeEndpoint;
use tokio::time::{Instant, sleep};

use super::Links;
use super::dial_policy::{self, Outage, Pause};
use crate::connection::Connection;
use crate::endpoint::prober::LocalNetwork;

/// The minimum time between two dials.
const MIN_PAUSE: Duration = Duration::from_millis(100);
/// An outage is forgotten once a due dial has not been wanted for this long.
const FORGET_AFTER: Duration = Duration::from_secs(120);

/// The dials since the last connection with a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unanswered {
    first: Instant,
    last: Instant,
}

/// Why a pause has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wake {
    /// A probe got a response.
    Responded,
    /// A rare dial is due, without any sign of the peer.
    Overdue,
    /// The usual backoff is over, the local network has changed, or the peer has connected.
    Other,
}

impl Links {
    /// Records the start of a dial. A connection in either direction ends the outage.
    pub(super) fn record_dial(&self, peer: PublicKey) {
        let now = Instant::now();
        let mut outages = self.inner.outages.lock();
        if outages.len() >= MAX_LINKS && !outages.contains_key(&peer) {
            let oldest = outages.iter().min_by_key(|(_, dials)| dials.last).map(|(peer, _)| *peer);
            outages.retain(|peer, _| Some(*peer) != oldest);
        }
        outages.entry(peer).or_insert(Unanswered { first: now, last: now }).last = now;
    }

    pub(super) fn end_outage(&self, peer: &PublicKey) {
        self.inner.outages.lock().remove(peer);
    }

    fn pause_for(&self, peer: &PublicKey, addresses: usize, is_probed: bool, false_alarms: u32) -> Pause {
        let duration = self.inner.outages.lock().get(peer).map(|dials| dials.first.elapsed()).unwrap_or_default();
        let probed = if is_probed { addresses } else { 0 };
        let unprobed = addresses - probed + self.inner.network.relays().len();
        dial_policy::pause(Outage { duration, is_metered: self.is_metered(peer), probed, unprobed, false_alarms })
    }

    /// Waits after a dial has got no response. `network` is the local network at the start of that dial.
    pub(super) async fn pause(
        &self,
        peer: &PublicKey,
        endpoints: &[NodeEndpoint],
        network: &LocalNetwork,
        backoff: Duration,
        false_alarms: u32,
    ) -> Wake {
        sleep(MIN_PAUSE).await;
        let current = || self.pause_for(peer, endpoints.len(), true, false_alarms);
        let Pause { first_probe, dial_after, .. } = current();
        let responding = async {
            sleep(first_probe).await;
            self.inner.network.until_responding(endpoints, || current().probe_interval).await;
        };
        let connected = async {
            let mut changed = self.changes();
            while self.inner.outages.lock().contains_key(peer) {
                // It cannot fail while `self` holds the sender.
                let _ = changed.changed().await;
            }
        };
        tokio::select! {
            () = responding => Wake::Responded,
            () = connected => Wake::Other,
            () = self.inner.network.local_network_changed(network) => Wake::Other,
            () = sleep(dial_after.unwrap_or(backoff.saturating_sub(MIN_PAUSE))) => {
                if dial_after.is_some() { Wake::Overdue } else { Wake::Other }
            }
        }
    }

    /// Like [`Self::connect`], for a caller that keeps retrying. It leaves out the dials that a long outage or a metered
    /// link does not allow.
    pub async fn connect_with_backoff(&self, peer: &PublicKey) -> Connection {
        if self.get(peer).is_none() && self.is_dial_due(peer) {
            self.connect(peer).await
        } else {
            self.wait(peer).await
        }
    }

    fn is_dial_due(&self, peer: &PublicKey) -> bool {
        let Some(delay) = self.pause_for(peer, self.endpoints(peer).len(), false, 0).dial_after else { return true };
        let has_dial_task = {
            let directory = self.inner.directory.read();
            directory.authors.contains(peer) || directory.names.contains_key(peer)
        };
        if has_dial_task {
            return false;
        }
        let since_dial = self.inner.outages.lock().get(peer).map(|dials| dials.last.elapsed());
        if since_dial.is_some_and(|elapsed| elapsed > delay + FORGET_AFTER) {
            self.end_outage(peer);
        }
        since_dial.is_none_or(|elapsed| elapsed >= delay)
    }
}
