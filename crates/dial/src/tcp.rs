//! Races the addresses of a name, as in Happy Eyeballs (RFC 8305).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The head start of each address over the next.
const STAGGER: Duration = Duration::from_millis(250);
const MAX_ADDRESSES: usize = 8;

/// Connects to the first address that accepts. The caller sets the timeout.
pub async fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    race(addresses, TcpStream::connect).await
}

/// Like [`connect`], for a caller that opens its own sockets. Fails with the last error.
pub async fn race<T, E, F>(addresses: &[SocketAddr], connect: impl Fn(SocketAddr) -> F) -> Result<T, E>
where
    E: From<io::Error>,
    F: Future<Output = Result<T, E>>,
{
    let mut waiting = interleave(addresses).into_iter().take(MAX_ADDRESSES);
    let mut attempts = FuturesUnordered::new();
    let mut failure = E::from(io::Error::other("there is no address"));
    loop {
        attempts.extend(waiting.next().map(&connect));
        match timeout(STAGGER, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

/// Alternates between the address families, starting with the preferred one.
fn interleave(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let is_preferred = |address: &SocketAddr| addresses.first().is_some_and(|it| it.is_ipv6() == address.is_ipv6());
    let (preferred, others): (Vec<_>, Vec<_>) = addresses.iter().copied().partition(is_preferred);
    (0..addresses.len()).flat_map(|turn| [preferred.get(turn), others.get(turn)]).flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_family_comes_second() {
        let parse = |texts: [&str; 4]| texts.map(|text| text.parse::<SocketAddr>().unwrap());
        let resolved = parse(["[::1]:1", "[::2]:1", "[::3]:1", "192.0.2.1:1"]);
        assert_eq!(interleave(&resolved), parse(["[::1]:1", "192.0.2.1:1", "[::2]:1", "[::3]:1"]));
    }
}
