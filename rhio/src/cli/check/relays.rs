//! Checks that each relay responds, by the route that the daemon takes. Only a running daemon can find out whether a relay
//! lists this node.

use std::sync::Arc;

use anyhow::Result;
use futures_util::future::join_all;
use rhio_net::relay::failure::RelayFailure;
use rhio_net::relay::probe::Reached;
use rhio_net::relay::route::Route;

use super::environment::Environment;
use super::{CheckResult, Item, Plan};
use crate::cli::render::numbers::round_trip;
use crate::relay;

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    for (index, relay) in env.config.network.relays.iter().enumerate() {
        plan.add(Item::named("relay", "relay", relay), move |env| async move {
            match routes(&env).as_ref().map(|routes| routes.get(index)) {
                Ok(Some(route)) => check(route).await,
                Ok(None) => CheckResult::skipped("not in network.relays"),
                Err(error) => CheckResult::fail(format!("{error:#}"), "check network.relays and network.relay_ca"),
            }
        });
    }
}

fn routes(env: &Environment) -> Result<Arc<[Route]>> {
    let transport = relay::transport(&env.config)?;
    Ok(rhio_net::relay::routes(&transport.relays, &transport.proxies, &transport.relay_roots, transport.metered)?)
}

async fn check(route: &Route) -> CheckResult {
    let Reached { took, proxy_failure } = match route.probe().await {
        Ok(reached) => reached,
        Err(failure) => return CheckResult::fail(failure.reason, failure.kind.remedy()),
    };
    let instances = if proxy_failure.is_none() { route.count_instances().await } else { 1 };
    if instances > 1 {
        return CheckResult::fail(
            format!("leads to {instances} relay processes, and nodes meet only at the same one"),
            "run one relay for each URL, and list all URLs in network.relays",
        );
    }
    let took = round_trip(took.as_secs_f64());
    if let Some(failure) = proxy_failure {
        return CheckResult::warn(
            format!("responded in {took}, but only to a direct connection: {}", failure.reason),
            "add the relay's host to NO_PROXY, set network.proxy to \"none\", or fix the proxy",
        );
    }
    let through = route.proxy().map(|proxy| format!(" through {}", proxy.name())).unwrap_or_default();
    CheckResult::ok(format!("responded in {took}{through} (admission not tested)"))
}

/// Why the first relay fails, if there are relays and none responds.
pub(super) async fn outage(env: &Environment) -> Option<RelayFailure> {
    let routes = routes(env).ok()?;
    let probed = join_all(routes.iter().map(Route::probe)).await;
    probed.into_iter().map(Result::err).collect::<Option<Vec<_>>>()?.into_iter().next()
}

/// Resolves the relays' names, so that a slow name server does not count against a dial's timeout.
pub(super) async fn resolve(env: &Environment) {
    if let Ok(routes) = routes(env) {
        join_all(routes.iter().map(Route::resolve)).await;
    }
}
