//! The task that keeps a connection with one peer, and redials with backoff. For some seconds after a connection is
//! lost, it assumes a failover to another instance of the peer, and dials more often. A discovery peer is one that is
//! dialled only to exchange addresses. A dial's urgency sets how often it also tries other source ports.
//! After a dial without a response, the dial policy sets the pause.

use std::time::Duration;

use rhio_core::backoff::Backoff;
use rhio_core::id::PublicKey;
use rhio_core::settings::net::NodeEndpoint;
use rhio_core::throttle::Throttle;
use rhio_core::wire::CloseCode;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::outages::Wake;
use super::report::ConnectionFailure;
use super::{DialReason, Direction, LOG_INTERVAL, Links};
use crate::connection::{CloseReason, Connection};
use crate::endpoint::NetworkError;
use crate::endpoint::port_search::DialUrgency;
use crate::relay::failure::RelayFailure;

const MIN_BACKOFF: Duration = Duration::from_millis(200);
/// The maximum delay. A connection that outlasts it resets the backoff.
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// The maximum for a discovery peer, which dials by itself when it returns.
const MAX_DISCOVERY_BACKOFF: Duration = Duration::from_secs(60);
/// The maximum for a metered peer that responds, but keeps failing or closing the connection.
const MAX_METERED_BACKOFF: Duration = Duration::from_secs(300);
/// The delay after a discovery peer has refused this node.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(600);
/// The wait between dials during a failover.
const FAILOVER_BACKOFF: Duration = Duration::from_millis(100);
/// The longest wait during a failover, once dials keep failing.
const MAX_FAILOVER_BACKOFF: Duration = Duration::from_millis(500);
/// Failed dials in a row after which a peer counts as down.
const DOWN_AFTER: u32 = 3;
/// How long a named peer is unreachable before the first warning. It may be restarting, or start later than this node.
const WARN_AFTER: Duration = Duration::from_secs(60);
/// How often that warning is repeated. Such a peer may be off for days.
const WARN_INTERVAL: Duration = Duration::from_secs(600);

impl Links {
    /// Dials whenever there is no connection, until stopped. The backoff is skipped when the peer's addresses change or
    /// a connection with it is lost. An inbound connection suffices, unless this node subscribes to the peer's data
    /// ([`DialReason::Author`]) and the connection is not metered.
    pub(super) async fn keep_connected(&self, peer: PublicKey, purpose: DialReason, stop: CancellationToken) {
        let mut wait = MIN_BACKOFF;
        let mut failure_log = Throttle::new(LOG_INTERVAL);
        let mut failures: u32 = 0;
        let mut wake = Wake::Other;
        let mut false_alarms: u32 = 0;
        // The peer may have been dialled long ago for another reason.
        self.end_outage(&peer);
        loop {
            let is_metered = self.is_metered(&peer);
            let backoff = Backoff::new(MIN_BACKOFF, max_backoff(purpose, is_metered));
            let woken = std::mem::replace(&mut wake, Wake::Other);
            let network = self.inner.network.local_network();
            let endpoints = self.endpoints(&peer);
            let loss = self.recent_loss(&peer);
            let urgency = match self.urgency(&peer) {
                DialUrgency::Normal if woken == Wake::Overdue => DialUrgency::Sparse,
                DialUrgency::Normal if failures >= DOWN_AFTER && woken != Wake::Responded => DialUrgency::Background,
                urgency => urgency,
            };
            let existing =
                self.metered_connection(&peer).or_else(|| self.get(&peer).filter(|_| purpose != DialReason::Author));
            let is_existing = existing.is_some();
            if !is_existing {
                self.record_dial(peer);
            }
            let mut is_silent = false;
            let connection = match existing {
                Some(connection) => Some(connection),
                None => tokio::select! {
                    // The endpoint closes right after the stop, and that is no failed dial.
                    biased;
                    () = stop.cancelled() => return,
                    () = self.endpoints_changed(&peer, &endpoints) => {
                        failures = 0;
                        continue;
                    }
                    () = self.next_loss(&peer, loss), if urgency != DialUrgency::Failover => continue,
                    dialled = self.inner.network.dial_with(peer, &endpoints, urgency, is_metered) => {
                        is_silent = dialled.as_ref().is_err_and(NetworkError::is_silence);
                        self.finish_dial(peer, purpose, &endpoints, dialled, &mut failure_log)
                    }
                },
            };
            failures = if connection.is_some() { 0 } else { failures.saturating_add(1) };
            if !is_silent {
                false_alarms = 0;
            } else if woken == Wake::Responded {
                false_alarms = false_alarms.saturating_add(1);
            }
            if is_silent && is_metered {
                // The dial policy paces these dials. The backoff is for a peer that responds.
                wait = MIN_BACKOFF;
            }
            let mut is_rejected = false;
            if let Some(connection) = connection {
                let started = Instant::now();
                let ended = tokio::select! {
                    () = stop.cancelled() => {
                        if !is_existing {
                            connection.close(CloseCode::Done);
                        }
                        return;
                    }
                    ended = connection.closed() => ended,
                    () = self.until_stalled(&connection) => self.close_stalled(peer, &connection),
                };
                if started.elapsed() > MAX_BACKOFF {
                    wait = MIN_BACKOFF;
                }
                is_rejected = matches!(ended, CloseReason::ByPeer(code) if code != CloseCode::Done);
                if purpose == DialReason::Discovery && ended == CloseReason::ByPeer(CloseCode::Refused) {
                    wait = REFUSAL_BACKOFF;
                }
            }
            if !is_rejected && self.recent_loss(&peer).is_some() {
                wait = if failures < DOWN_AFTER { FAILOVER_BACKOFF } else { wait.min(MAX_FAILOVER_BACKOFF) };
            }
            let jitter = Duration::from_millis(fastrand::u64(..=wait.as_millis() as u64 / 4));
            let delay = wait + jitter;
            let pause = async {
                if is_silent {
                    return self.pause(&peer, &endpoints, &network, delay, false_alarms).await;
                }
                tokio::time::sleep(delay).await;
                Wake::Other
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.endpoints_changed(&peer, &endpoints) => (wait, failures) = (MIN_BACKOFF, 0),
                () = self.next_loss(&peer, loss) => (wait, failures) = (MIN_BACKOFF, 0),
                cause = pause => (wait, wake) = (backoff.after(wait), cause),
            }
        }
    }

    fn close_stalled(&self, peer: PublicKey, connection: &Connection) -> CloseReason {
        info!(
            code = "peer_path_stalled",
            peer = %peer,
            peer_name = self.name(&peer),
            "no acknowledgement from peer after a network path change; reconnecting"
        );
        connection.close(CloseCode::Stalled);
        CloseReason::TimedOut
    }

    /// Registers a new connection, or records and logs why the dial failed.
    fn finish_dial(
        &self,
        peer: PublicKey,
        purpose: DialReason,
        endpoints: &[NodeEndpoint],
        dialled: Result<Connection, NetworkError>,
        failure_log: &mut Throttle<Instant>,
    ) -> Option<Connection> {
        let error = match dialled {
            Ok(connection) => {
                failure_log.reset();
                self.register(peer, connection.clone(), Direction::Outbound);
                return Some(connection);
            }
            Err(error) => error,
        };
        let failure = ConnectionFailure::Dial(error.to_string());
        self.inner.stats.lock().update(peer, |record| record.last_error = Some(failure));
        if matches!(error, NetworkError::Dial(_)) && self.recent_loss(&peer).is_some() {
            // A peer that is still shutting down aborts the handshake.
            debug!(peer = %peer, %error, "failed to reconnect to peer; retrying");
        } else if failure_log.allow(Instant::now()) {
            if purpose == DialReason::Author && self.get(&peer).is_none() {
                let relay = if let NetworkError::NoRelay(failure) = &error { Some(failure) } else { None };
                self.warn_unreachable(peer, endpoints, &error.to_string(), relay);
            } else {
                debug!(peer = %peer, addresses = list(endpoints), %error, "failed to connect to peer; retrying");
            }
        }
        None
    }

    /// Warns while there is no connection with a peer, and never returns. It has its own timer, because the dials of a
    /// metered peer can be hours apart.
    pub(super) async fn watch_reachability(&self, peer: PublicKey) {
        let mut delay = WARN_AFTER;
        loop {
            if let Ok(connection) = tokio::time::timeout(delay, self.wait(&peer)).await {
                connection.closed().await;
                delay = WARN_AFTER;
                continue;
            }
            if self.is_outdated(&peer) {
                continue;
            }
            let error = self.inner.stats.lock().get(&peer).last_error;
            let error = error.map_or_else(|| "not connected".to_owned(), |error| error.to_string());
            self.warn_unreachable(peer, &self.endpoints(&peer), &error, self.inner.network.relay_failures().first());
            delay = WARN_INTERVAL;
        }
    }

    fn warn_unreachable(&self, peer: PublicKey, endpoints: &[NodeEndpoint], error: &str, relay: Option<&RelayFailure>) {
        let remedy = relay.map_or("check that it is running and reachable over UDP", |failure| failure.kind.remedy());
        warn!(
            code = "peer_connect_failed",
            peer = %peer,
            peer_name = self.name(&peer),
            addresses = list(endpoints),
            %error,
            "failed to connect to peer; retrying; {remedy}"
        );
    }

    async fn endpoints_changed(&self, peer: &PublicKey, from: &[NodeEndpoint]) {
        let mut changed = self.changes();
        while self.endpoints(peer) == from {
            // It cannot fail while `self` holds the sender.
            let _ = changed.changed().await;
        }
    }
}

fn list(endpoints: &[NodeEndpoint]) -> String {
    endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn max_backoff(purpose: DialReason, is_metered: bool) -> Duration {
    match purpose {
        _ if is_metered => MAX_METERED_BACKOFF,
        DialReason::Discovery => MAX_DISCOVERY_BACKOFF,
        DialReason::Author | DialReason::Named => MAX_BACKOFF,
    }
}
