//! Resolves the host names of a node concurrently, so that a slow lookup does not hold back the other addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::BoxFuture;
use iroh::dns::{BoxIter, DnsError, Resolver, TxtRecordData};
use rhio_core::settings::net::NodeEndpoint;
use tokio::task::JoinSet;

use super::error::NetworkError;

/// How long to wait for the remaining lookups if one has succeeded. An unreachable DNS server takes longer to time out.
const LOOKUP_GRACE: Duration = Duration::from_secs(2);

/// The addresses of all endpoints that resolve in time. Fails if there are none.
pub(crate) async fn resolve(endpoints: &[NodeEndpoint]) -> Result<Vec<SocketAddr>, NetworkError> {
    let mut lookups = JoinSet::new();
    for (index, endpoint) in endpoints.iter().cloned().enumerate() {
        lookups.spawn(async move { (index, look_up(&endpoint).await) });
    }
    gather(lookups, LOOKUP_GRACE).await
}

async fn look_up(endpoint: &NodeEndpoint) -> Result<Vec<SocketAddr>, String> {
    rhio_dial::lookup(&endpoint.host, endpoint.port).await.map_err(|error| format!("{endpoint}: {error}"))
}

/// Lets iroh resolve the relays' names as everything else does. Its own resolver would fall back to public servers.
#[derive(Clone, Copy, Debug)]
pub(super) struct SystemResolver;

type Lookup<T> = BoxFuture<'static, Result<BoxIter<T>, DnsError>>;

/// A failure gives no address. The relay's probe reports it.
fn look_up_family<T: Send + 'static>(host: String, of_family: fn(IpAddr) -> Option<T>) -> Lookup<T> {
    Box::pin(async move {
        let found = rhio_dial::lookup(&host, 0).await.unwrap_or_default();
        let found: BoxIter<T> = Box::new(found.into_iter().filter_map(move |address| of_family(address.ip())));
        Ok(found)
    })
}

impl Resolver for SystemResolver {
    fn lookup_ipv4(&self, host: String) -> Lookup<Ipv4Addr> {
        look_up_family(host, |address| if let IpAddr::V4(address) = address { Some(address) } else { None })
    }

    fn lookup_ipv6(&self, host: String) -> Lookup<Ipv6Addr> {
        look_up_family(host, |address| if let IpAddr::V6(address) = address { Some(address) } else { None })
    }

    /// rhio publishes no address in DNS.
    fn lookup_txt(&self, _: String) -> Lookup<TxtRecordData> {
        let none: BoxIter<TxtRecordData> = Box::new(std::iter::empty());
        Box::pin(async move { Ok(none) })
    }

    fn clear_cache(&self) {}

    fn reset(&self) -> Box<dyn Resolver> {
        Box::new(Self)
    }
}

/// Collects the addresses in the order of their endpoints. After `grace`, it returns as soon as it has any.
async fn gather(
    mut lookups: JoinSet<(usize, Result<Vec<SocketAddr>, String>)>,
    grace: Duration,
) -> Result<Vec<SocketAddr>, NetworkError> {
    let mut found = BTreeMap::new();
    let mut failures = Vec::new();
    let mut deadline = std::pin::pin!(tokio::time::sleep(grace));
    loop {
        tokio::select! {
            joined = lookups.join_next() => match joined {
                Some(Ok((index, Ok(addresses)))) => drop(found.insert(index, addresses)),
                Some(Ok((_, Err(failure)))) => failures.push(failure),
                Some(Err(_)) => {}
                None => break,
            },
            () = &mut deadline, if !found.is_empty() => break,
        }
    }
    let addresses: Vec<_> = found.into_values().flatten().collect();
    if addresses.is_empty() { Err(NetworkError::Unresolved(failures.join("; "))) } else { Ok(addresses) }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn soon<T>(future: impl Future<Output = T>) -> T {
        tokio::time::timeout(Duration::from_secs(10), future).await.expect("in time")
    }

    #[tokio::test]
    async fn hanging_lookup_does_not_hold_back_other_addresses() {
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let mut lookups = JoinSet::new();
        lookups.spawn(std::future::pending());
        lookups.spawn(async move { (2, Ok(vec![address(2)])) });
        lookups.spawn(async move { (1, Ok(vec![address(1)])) });
        assert_eq!(soon(gather(lookups, Duration::from_millis(100))).await.unwrap(), [address(1), address(2)]);
        // The only lookup is awaited beyond the grace period.
        let mut lookups = JoinSet::new();
        lookups.spawn(async move {
            tokio::time::sleep(Duration::from_millis(50)).await;
            (0, Ok(vec![address(3)]))
        });
        assert_eq!(soon(gather(lookups, Duration::ZERO)).await.unwrap(), [address(3)]);
    }
}
