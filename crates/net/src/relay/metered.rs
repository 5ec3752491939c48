//! Rations address discovery at a metered node. iroh would repeat it every 20 s, with a QUIC handshake each time that UDP
//! is blocked. Only a relayed connection needs it, to find a path between two NATs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use iroh::Endpoint;
use tokio::time::sleep;

use super::route::Route;

/// Periods are counted by the wall clock, so that two metered nodes know their addresses at the same time.
const PERIOD: Duration = Duration::from_secs(50 * 60);
/// Covers the discovery, and the hole punching that a new address starts.
const DURATION: Duration = Duration::from_secs(18);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Turns address discovery on once in each period that has a relayed connection. Never returns.
pub(crate) async fn ration_address_discovery(endpoint: Endpoint, routes: Arc<[Route]>, is_relayed: impl Fn() -> bool) {
    let mut last = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let period = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / PERIOD.as_secs();
        if last != Some(period) && is_relayed() {
            last = Some(period);
            set_discovery(&endpoint, &routes, Discovery::On).await;
            sleep(DURATION).await;
            set_discovery(&endpoint, &routes, Discovery::Off).await;
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Discovery {
    On,
    Off,
}

async fn set_discovery(endpoint: &Endpoint, routes: &[Route], discovery: Discovery) {
    for route in routes {
        route.discovers_address.store(discovery == Discovery::On, Ordering::Relaxed);
        endpoint.insert_relay(route.url.clone(), Arc::new(route.config())).await;
    }
}
