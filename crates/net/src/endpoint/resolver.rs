//! Resolves the host names of a node concurrently, so that a slow lookup does not hold back the other addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use rhio_core::settings::net::NodeEndpoint;
use tokio::task::JoinSet;

use super::error::NetworkError;

/// How long it is waited for all names where some are known. A name server that is away takes longer to say nothing.
const NAMES: Duration = Duration::from_secs(2);

/// What names stand for, as far as somebody says so in time.
pub(crate) async fn resolve(endpoints: &[NodeEndpoint]) -> Result<Vec<SocketAddr>, NetworkError> {
    let mut asked = JoinSet::new();
    for (place, endpoint) in endpoints.iter().cloned().enumerate() {
        asked.spawn(async move { (place, look_up(&endpoint).await) });
    }
    gather(asked, NAMES).await
}

async fn look_up(endpoint: &NodeEndpoint) -> Result<Vec<SocketAddr>, String> {
    let found = tokio::net::lookup_host((endpoint.host.as_str(), endpoint.port)).await;
    found.map(Vec::from_iter).map_err(|error| format!("{endpoint}: {error}"))
}

/// The addresses that come, in the order of their names. After this time those that are there are enough.
async fn gather(
    mut asked: JoinSet<(usize, Result<Vec<SocketAddr>, String>)>,
    patience: Duration,
) -> Result<Vec<SocketAddr>, NetworkError> {
    let (mut found, mut failures) = (BTreeMap::new(), Vec::new());
    let mut over = std::pin::pin!(tokio::time::sleep(patience));
    loop {
        tokio::select! {
            answer = asked.join_next() => match answer {
                Some(Ok((place, Ok(addresses)))) => drop(found.insert(place, addresses)),
                Some(Ok((_, Err(failure)))) => failures.push(failure),
                Some(Err(_)) => {}
                None => break,
            },
            () = &mut over, if !found.is_empty() => break,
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
    async fn a_name_that_nobody_answers_for_holds_up_no_other_address() {
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let mut asked = JoinSet::new();
        asked.spawn(std::future::pending());
        asked.spawn(async move { (2, Ok(vec![address(2)])) });
        asked.spawn(async move { (1, Ok(vec![address(1)])) });
        assert_eq!(soon(gather(asked, Duration::from_millis(100))).await.unwrap(), [address(1), address(2)]);
        // Where there is no other, its answer is waited for.
        let mut asked = JoinSet::new();
        asked.spawn(async move {
            tokio::time::sleep(Duration::from_millis(50)).await;
            (0, Ok(vec![address(3)]))
        });
        assert_eq!(soon(gather(asked, Duration::ZERO)).await.unwrap(), [address(3)]);
    }
}
