//! Keeps the node connected to a relay, and finds out why when it is not.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, join_all};
use iroh::endpoint::RelayStatus;
use iroh::{Endpoint, Watcher as _};
use parking_lot::Mutex;
use rhio_core::backoff::Backoff;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::failure::{FailureKind, RelayFailure};
use super::probe::Reached;
use super::route::Route;

/// How long this node may be without a relay before all relays are probed.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));
/// A round of probes costs several TLS handshakes.
const METERED_BACKOFF: Backoff = Backoff::new(BACKOFF.min, Duration::from_secs(15 * 60));
/// How long a diagnosis waits for the outcome of a login that is in flight.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a relay with an optional proxy is probed while the node has a home relay. `max` follows a success.
const PROXY_CHECKS: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(6 * 3600));

/// Why each relay fails. Empty while one works.
pub(crate) type Failures = Mutex<Vec<RelayFailure>>;

/// Makes iroh choose another home relay when its current one is unreachable. Peers reach this node only there, and iroh
/// by itself probes the relays only every few minutes.
pub(crate) async fn keep_connected(endpoint: &Endpoint, routes: &[Route], failures: &Failures) {
    let backoff = if routes.iter().any(|route| route.is_metered) { METERED_BACKOFF } else { BACKOFF };
    let monitor = async {
        let mut wait = BACKOFF.min;
        let mut deadline = Instant::now() + wait;
        let mut has_warned = false;
        let mut was_online = false;
        loop {
            if timeout_at(deadline, endpoint.online()).await.is_ok() {
                was_online = true;
                failures.lock().clear();
                if std::mem::take(&mut has_warned) {
                    tracing::info!(code = "relay_reconnected", "reconnected to a relay");
                }
                wait = BACKOFF.min;
                sleep(BACKOFF.min).await;
                deadline = Instant::now() + wait;
                continue;
            }
            // The proxy may have restarted, and now accept credentials that this node got too early.
            if std::mem::take(&mut was_online) {
                routes.iter().for_each(Route::retry_login);
            }
            // A relay that merely restarts is back before this.
            let is_late = wait >= 4 * BACKOFF.min;
            wait = backoff.after(wait);
            deadline = Instant::now() + wait;
            choose_again(endpoint, routes).await;
            let found = tokio::select! {
                () = endpoint.online() => continue,
                found = join_all(routes.iter().map(|route| diagnose(endpoint, route, is_late))) => found,
            };
            let found: Vec<_> = found.into_iter().collect::<Option<_>>().unwrap_or_default();
            for failure in &found {
                if is_late || matches!(failure.kind, FailureKind::Tls | FailureKind::Proxy) {
                    has_warned = true;
                    warn(failure);
                }
            }
            *failures.lock() = found;
        }
    };
    let checks = join_all(routes.iter().map(|route| check_optional_proxy(endpoint, route)));
    join(monitor, checks).await;
}

/// A proxy may break the tunnels to only one relay, which is a peer's home while this node's own works.
async fn check_optional_proxy(endpoint: &Endpoint, route: &Route) {
    let mut wait = PROXY_CHECKS.min;
    while route.has_optional_proxy() {
        if probe(endpoint, route).await.is_ok() {
            wait = PROXY_CHECKS.min;
            sleep(PROXY_CHECKS.max).await;
        } else {
            sleep(wait).await;
            wait = PROXY_CHECKS.after(wait);
        }
    }
}

/// Probes a relay, and decides whether to try a direct connection before its optional proxy.
async fn probe(endpoint: &Endpoint, route: &Route) -> Result<Reached, RelayFailure> {
    let reached = route.probe().await?;
    let prefers_direct = reached.proxy_failure.is_some();
    if route.prefers_direct.swap(prefers_direct, Ordering::Relaxed) != prefers_direct {
        choose_again(endpoint, std::slice::from_ref(route)).await;
    }
    Ok(reached)
}

fn warn(failure: &RelayFailure) {
    let remedy = failure.kind.remedy();
    tracing::warn!(
        code = "relay_connect_failed",
        relays = failure.relay,
        error = failure.reason,
        "cannot connect to any relay; retrying; {remedy}"
    );
}

/// iroh probes all relays when the list changes, and this counts as a change.
pub(crate) async fn choose_again(endpoint: &Endpoint, routes: &[Route]) {
    if let Some(route) = routes.first() {
        endpoint.insert_relay(route.url.clone(), Arc::new(route.config())).await;
    }
}

/// Why the node is not connected to this relay, or `None` if it should be soon.
async fn diagnose(endpoint: &Endpoint, route: &Route, is_late: bool) -> Option<RelayFailure> {
    if let Some(denial) = denial(route, status_of(route, endpoint.home_relay_status().get()).as_ref()) {
        return Some(denial);
    }
    let reached = match probe(endpoint, route).await {
        Ok(reached) => reached,
        Err(failure) => return Some(failure),
    };
    let home = status_after_login(endpoint, route).await;
    if let Some(denial) = denial(route, home.as_ref()) {
        return Some(denial);
    }
    is_late.then(|| {
        let error = home.as_ref().and_then(|home| home.last_error());
        let error = error.map_or_else(|| "a node waits at most 3 s".to_owned(), |error| format!("{error:#}"));
        let reason = format!("responds in {:.1} s, but is not connected: {error}", reached.took.as_secs_f64());
        route.failure(FailureKind::Unreachable, reason)
    })
}

/// `None` unless it is the home relay.
fn status_of(route: &Route, homes: Vec<RelayStatus>) -> Option<RelayStatus> {
    homes.into_iter().find(|home| *home.url() == route.url)
}

/// iroh forgets a denial while it retries the login.
async fn status_after_login(endpoint: &Endpoint, route: &Route) -> Option<RelayStatus> {
    let mut homes = endpoint.home_relay_status();
    let mut home = status_of(route, homes.get());
    let finishing = async {
        while home.as_ref().is_some_and(|home| !home.is_connected() && home.last_error().is_none()) {
            let Ok(updated) = homes.updated().await else { return };
            home = status_of(route, updated);
        }
    };
    let _ = timeout(LOGIN_TIMEOUT, finishing).await;
    home
}

fn denial(route: &Route, home: Option<&RelayStatus>) -> Option<RelayFailure> {
    let reason = home?.auth_denied_reason()?;
    // The login is not bound to the relay if a proxy has terminated TLS, so alternate between the two ways.
    route.prefers_direct.fetch_not(Ordering::Relaxed);
    let reason: String = reason.chars().filter(|character| !character.is_control()).take(200).collect();
    Some(route.failure(FailureKind::Refused, format!("login denied: {reason}")))
}
