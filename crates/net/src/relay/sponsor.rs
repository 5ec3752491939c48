//! A node's side of [sponsorship](crate::protocol::sponsorship): it tells its relays whom it has invited, and claims an invite
//! of its own.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use hyper::Request;
use iroh::{Endpoint, Watcher as _};
use p2panda_core::SigningKey;
use rhio_core::backoff::Backoff;
use rhio_core::statement::{Signed, Statement};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::http::{RequestHead, Response};
use super::route::Route;
use crate::protocol::sponsorship::{CLAIM_PATH, Claim, GUESTS_PATH, Guests, Instance, Invited, Pass};

/// How often a sponsor looks whether a relay has restarted. It notices that at once only at its home relay.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A relay keeps a list for an hour.
const RENEW_INTERVAL: Duration = Duration::from_secs(20 * 60);
const MIN_BACKOFF: Duration = Duration::from_secs(2);
/// The sponsor's list may arrive just after its invite was printed.
const CLAIM_ATTEMPTS: usize = 3;
const CLAIM_INTERVAL: Duration = Duration::from_secs(1);

/// What a relay has been told.
struct Posted {
    relay: u64,
    invited: Invited,
    at: Instant,
}

/// Keeps a relay's list current. `invited` is `None` until the roster is loaded. Never returns while it has a sender.
pub(crate) async fn keep_posted(
    endpoint: &Endpoint,
    route: &Route,
    key: &SigningKey,
    mut invited: watch::Receiver<Option<Invited>>,
) {
    let interval = if route.is_metered { RENEW_INTERVAL } else { CHECK_INTERVAL };
    let backoff = Backoff::new(MIN_BACKOFF, interval);
    let mut homes = endpoint.home_relay_status();
    let mut retry_delay = MIN_BACKOFF;
    let mut posted = None;
    while let Ok(Some(current)) = invited.wait_for(Option::is_some).await.map(|current| current.clone()) {
        // Even an empty list is posted once: the last peer may have been removed while the relay was unreachable.
        let delay = match route.post_guests(key, &current, &mut posted).await {
            Ok(()) => {
                retry_delay = MIN_BACKOFF;
                (!current.is_empty()).then_some(interval)
            }
            Err(error) => {
                tracing::debug!(relay = route.authority, %error, "failed to tell the relay of the invited nodes; retrying");
                retry_delay = backoff.after(retry_delay);
                Some(retry_delay)
            }
        };
        let reconnected = async {
            while let Ok(homes) = homes.updated().await {
                if homes.iter().any(|home| home.is_connected()) {
                    return;
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            _ = invited.changed() => {}
            () = sleep(delay.unwrap_or_default()), if delay.is_some() => {}
            () = reconnected, if delay.is_some() => {}
        }
    }
}

impl Route {
    async fn post_guests(&self, key: &SigningKey, invited: &Invited, posted: &mut Option<Posted>) -> io::Result<()> {
        let Some(relay) = self.admitting_instance().await? else { return Ok(()) };
        let is_current =
            |it: &Posted| it.relay == relay.id && it.invited == *invited && it.at.elapsed() < RENEW_INTERVAL;
        if posted.as_ref().is_some_and(is_current) {
            return Ok(());
        }
        // A request without a response may still take effect.
        *posted = None;
        match self.post(GUESTS_PATH, key, Guests { relay, invited: invited.clone() }).await? {
            200 => *posted = Some(Posted { relay: relay.id, invited: invited.clone(), at: Instant::now() }),
            // It does not list this node, which is itself invited.
            403 => {}
            status => return Err(io::Error::other(format!("HTTP {status}"))),
        }
        Ok(())
    }

    /// Returns whether the relay now admits this node.
    pub(crate) async fn claim(&self, key: &SigningKey, pass: Pass) -> bool {
        for _ in 0..CLAIM_ATTEMPTS {
            let Ok(Some(relay)) = self.admitting_instance().await else { return false };
            if self.post(CLAIM_PATH, key, Claim { relay, pass }).await.is_ok_and(|status| status == 200) {
                return true;
            }
            sleep(CLAIM_INTERVAL).await;
        }
        false
    }

    /// `None` if the relay admits no invited nodes.
    async fn admitting_instance(&self) -> io::Result<Option<Instance>> {
        match self.send(Request::get("/ping"), Bytes::new()).await? {
            Response { status: 200, instance, .. } => Ok(instance.filter(|instance| instance.uptime.is_some())),
            Response { status, .. } => Err(io::Error::other(format!("HTTP {status}"))),
        }
    }

    /// Returns the HTTP status.
    async fn post(&self, path: &str, key: &SigningKey, statement: impl Statement) -> io::Result<u16> {
        let body = Signed::sign(key, statement).raw().clone();
        Ok(self.send(Request::post(path), body).await?.status)
    }

    async fn send(&self, head: RequestHead, body: Bytes) -> io::Result<Response> {
        let stream = self.connect(Instant::now()).await.ok_or(io::ErrorKind::NotConnected)?;
        self.request(stream, head, body).await
    }
}
