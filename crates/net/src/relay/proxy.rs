//! The library's connections to relays go through this process, as through an HTTP proxy.
//!
//! The library keeps some packets for each relay. It drops them while it connects, but not when a relay refuses at once, and
//! then sends nothing to any other relay until it has forgotten that one, a minute later. So nobody is refused here: a
//! connection waits for a relay that is away. That is also how the relay is found again the moment it is back.
//!
//! The library measures on the same way how far each relay is. For that it asks for a connection too, or, where a relay has no
//! TLS, for a page. It waits for the answers before it chooses one, so a page is refused at once when its relay is away.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use iroh::RelayUrl;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// How long a connection waits for its relay. The library gives up after 10 s, with the handshakes that follow, and has
/// dropped what it keeps after 3.
const PATIENCE: Duration = Duration::from_secs(6);
/// How long one attempt may take, and the wait until the next.
const ATTEMPT: (Duration, Duration) = (Duration::from_secs(3), Duration::from_millis(250));
/// Time for the library to say where it wants to go.
const REQUEST: Duration = Duration::from_secs(5);
/// Bytes of the longest request.
const MAX_REQUEST: usize = 2048;
/// Connections at once. There is one for each relay, and one that takes its place.
const MAX_CONNECTIONS: usize = 64;
/// Bytes that are carried at once.
const BUFFER: usize = 64 * 1024;

/// An open port of this machine's own.
#[derive(Debug)]
pub(crate) struct Detour {
    listener: TcpListener,
    address: RelayUrl,
    /// Host and port of each relay. It leads nowhere else.
    relays: BTreeSet<String>,
}

impl Detour {
    pub(crate) async fn bind(relays: &[RelayUrl]) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = format!("http://{}", listener.local_addr()?).parse().map_err(io::Error::other)?;
        Ok(Self { listener, address, relays: relays.iter().filter_map(place).collect() })
    }

    /// What the library takes for a proxy.
    pub(crate) fn address(&self) -> &RelayUrl {
        &self.address
    }

    /// Carries connections until stopped.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let Self { listener, relays, .. } = self;
        let (relays, slots) = (Arc::new(relays), Arc::new(Semaphore::new(MAX_CONNECTIONS)));
        loop {
            let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return };
            let accepted = tokio::select! {
                () = stop.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            let Ok((near, _)) = accepted else {
                // Out of file descriptors, most likely.
                sleep(ATTEMPT.1).await;
                continue;
            };
            let (relays, stop) = (Arc::clone(&relays), stop.clone());
            tokio::spawn(async move {
                let carried = stop.run_until_cancelled(carry(near, &relays)).await;
                if let Some(Err(error)) = carried {
                    tracing::debug!(%error, "relay connection ended");
                }
                drop(slot);
            });
        }
    }
}

/// Host and port, as the library asks for them.
fn place(relay: &RelayUrl) -> Option<String> {
    Some(format!("{}:{}", relay.host_str()?, relay.port_or_known_default()?))
}

async fn carry(mut near: TcpStream, relays: &BTreeSet<String>) -> io::Result<()> {
    near.set_nodelay(true)?;
    let (asked, page) = timeout(REQUEST, request(&mut near)).await??;
    let Some(relay) = relays.get(&asked) else {
        return near.write_all(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n").await;
    };
    let begun = Instant::now();
    let mut far = loop {
        let error = match timeout(ATTEMPT.0, TcpStream::connect(relay)).await {
            Ok(Ok(far)) => break far,
            Ok(Err(error)) => error,
            Err(late) => late.into(),
        };
        if page.is_some() || begun.elapsed() >= PATIENCE {
            near.write_all(b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n").await?;
            return Err(error);
        }
        sleep(ATTEMPT.1).await;
    };
    far.set_nodelay(true)?;
    match page {
        Some(request) => far.write_all(&request).await?,
        None => near.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?,
    }
    tokio::io::copy_bidirectional_with_sizes(&mut near, &mut far, BUFFER, BUFFER).await?;
    Ok(())
}

/// Reads a request with its header: for which relay it is, and when it is for a page, all of it. Nothing may follow before it is
/// answered.
async fn request(near: &mut TcpStream) -> io::Result<(String, Option<Vec<u8>>)> {
    let mut text = Vec::new();
    while !text.ends_with(b"\r\n\r\n") {
        if text.len() >= MAX_REQUEST || near.read_buf(&mut text).await? == 0 {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
    let mut words = text.split(|byte| *byte == b' ');
    match (words.next(), words.next().map(std::str::from_utf8)) {
        (Some(b"CONNECT"), Some(Ok(place))) => Ok((place.to_owned(), None)),
        (Some(b"GET"), Some(Ok(url))) => {
            let place = url.parse().ok().as_ref().and_then(place);
            Ok((place.ok_or(io::ErrorKind::InvalidData)?, Some(text)))
        }
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn ask(detour: &Detour, place: &str) -> TcpStream {
        let port = detour.address.port().expect("a port");
        let mut near = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.expect("a connection");
        near.write_all(format!("CONNECT {place} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes()).await.expect("written");
        near
    }

    async fn answer(near: &mut TcpStream) -> String {
        let mut text = [0; 12];
        timeout(PATIENCE, near.read_exact(&mut text)).await.expect("in time").expect("an answer");
        String::from_utf8_lossy(&text).into_owned()
    }

    #[tokio::test]
    async fn a_connection_waits_for_a_relay_that_is_away_and_leads_nowhere_else() {
        let taken = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let place = taken.local_addr().expect("an address").to_string();
        drop(taken);
        let relay = format!("http://{place}").parse().expect("an address");
        let detour = Detour::bind(&[relay]).await.expect("a port");
        let (mut near, mut other) = (ask(&detour, &place).await, ask(&detour, "127.0.0.1:22").await);
        let stop = CancellationToken::new();
        tokio::spawn(detour.run(stop.clone()));
        assert_eq!(answer(&mut other).await, "HTTP/1.1 403");
        let early = timeout(Duration::from_millis(600), near.peek(&mut [0])).await;
        assert!(early.is_err(), "nobody is refused yet");
        let relay = TcpListener::bind(&place).await.expect("the port is free again");
        let (mut far, _) = timeout(PATIENCE, relay.accept()).await.expect("in time").expect("a connection");
        assert_eq!(answer(&mut near).await, "HTTP/1.1 200");
        far.write_all(b"12345678").await.expect("written");
        let mut text = [0; 7 + 8];
        timeout(PATIENCE, near.read_exact(&mut text)).await.expect("in time").expect("bytes");
        assert_eq!(&text, b" OK\r\n\r\n12345678");
        stop.cancel();
    }

    #[tokio::test]
    async fn a_page_is_asked_for_where_a_relay_is_and_not_waited_for() {
        let relay = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let place = relay.local_addr().expect("an address");
        let detour = Detour::bind(&[format!("http://{place}").parse().expect("an address")]).await.expect("a port");
        let port = detour.address.port().expect("a port");
        let stop = CancellationToken::new();
        tokio::spawn(detour.run(stop.clone()));
        let get = async |url: String| {
            let mut near = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.expect("a connection");
            let request = format!("GET {url} HTTP/1.1\r\nhost: x\r\n\r\n");
            near.write_all(request.as_bytes()).await.expect("written");
            (near, request)
        };
        let (mut near, request) = get(format!("http://{place}/ping")).await;
        let (mut far, _) = timeout(PATIENCE, relay.accept()).await.expect("in time").expect("a connection");
        let mut arrived = vec![0; request.len()];
        timeout(PATIENCE, far.read_exact(&mut arrived)).await.expect("in time").expect("a request");
        assert_eq!(arrived, request.as_bytes());
        far.write_all(b"HTTP/1.1 204").await.expect("written");
        assert_eq!(answer(&mut near).await, "HTTP/1.1 204");
        assert_eq!(answer(&mut get("http://127.0.0.1:22/ping".to_owned()).await.0).await, "HTTP/1.1 403");
        drop((relay, far));
        let begun = Instant::now();
        assert_eq!(answer(&mut get(format!("http://{place}/ping")).await.0).await, "HTTP/1.1 502");
        assert!(begun.elapsed() < PATIENCE);
        stop.cancel();
    }
}
