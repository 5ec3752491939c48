//! A local HTTP proxy through which iroh connects to relays. It forwards each request along the relay's [`Route`].
//!
//! iroh queues a few packets for each relay. It drops them while it is connecting, but not if the connection is refused
//! at once. The full queue then blocks sends to every other relay for a minute. This proxy therefore holds a CONNECT
//! request open while its relay is down, and retries. That also reconnects as soon as the relay is back.
//!
//! iroh measures each relay's latency through the proxy too: with CONNECT, or with GET if the relay has no TLS. It
//! waits for all results before it chooses a relay, so a GET is not retried. It repeats these probes every
//! minute, with a TLS handshake each. A metered node refuses them while it is connected to its home relay, which iroh
//! keeps when no probe succeeds.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use iroh::{Endpoint, RelayUrl, Watcher as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{RwLock, Semaphore};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::route::{Route, authority};

/// How long a CONNECT waits for its relay. iroh drops its queued packets after 3 s, and times out after 10 s including
/// the handshakes that follow.
const RELAY_TIMEOUT: Duration = Duration::from_secs(6);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long iroh may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_REQUEST_LEN: usize = 2048;
/// Each relay has one connection, and briefly a second one that replaces it.
const MAX_CONNECTIONS: usize = 64;
/// The copy buffer of each direction.
const BUFFER_LEN: usize = 64 * 1024;

/// The proxy, bound to a loopback port.
#[derive(Debug)]
pub(crate) struct RelayProxy {
    listener: TcpListener,
    /// The proxy URL to configure in iroh.
    pub(crate) address: RelayUrl,
    /// Other targets than these relays are refused.
    routes: Arc<[Route]>,
    /// Logins wait while this is locked. A relay sends a key's packets to its newest connection only.
    pub(crate) logins: Arc<RwLock<()>>,
}

impl RelayProxy {
    pub(crate) async fn bind(routes: Arc<[Route]>) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = format!("http://{}", listener.local_addr()?).parse().map_err(io::Error::other)?;
        Ok(Self { listener, address, routes, logins: Arc::default() })
    }

    /// `is_online` tells whether the node is connected to its home relay.
    pub(crate) async fn run(self, is_online: impl Fn() -> bool, stop: CancellationToken) {
        let Self { listener, routes, logins, .. } = self;
        let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
            let Some(accepted) = stop.run_until_cancelled(listener.accept()).await else { return };
            let Ok((client, _)) = accepted else {
                // Out of file descriptors, most likely.
                sleep(RETRY_INTERVAL).await;
                continue;
            };
            let routes = Arc::clone(&routes);
            let logins = Arc::clone(&logins);
            let stop = stop.clone();
            let is_online = is_online();
            tokio::spawn(async move {
                let forwarded = stop.run_until_cancelled(forward(client, &routes, &logins, is_online)).await;
                if let Some(Err(error)) = forwarded {
                    tracing::debug!(%error, "relay connection ended");
                }
                drop(slot);
            });
        }
    }
}

/// For [`RelayProxy::run`]. It does not keep the endpoint open.
pub(crate) fn is_online(endpoint: &Endpoint) -> impl Fn() -> bool + use<> {
    let homes = endpoint.home_relay_status();
    move || homes.clone().get().iter().any(|home| home.is_connected())
}

async fn forward(mut client: TcpStream, routes: &[Route], logins: &RwLock<()>, is_online: bool) -> io::Result<()> {
    client.set_nodelay(true)?;
    let (target, head) = timeout(REQUEST_TIMEOUT, read_request(&mut client)).await??;
    let Some(route) = routes.iter().find(|route| route.authority == target) else {
        return client.write_all(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n").await;
    };
    let is_get = head.starts_with(b"GET ");
    let is_probe = is_get || is_tunnel_of_probe(&head);
    let is_held = !is_probe && timeout(RELAY_TIMEOUT, logins.read()).await.is_err();
    if is_held || route.is_metered && is_online && is_probe {
        return client.write_all(b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n").await;
    }
    let get_request = is_get.then_some(head);
    let deadline = Instant::now() + if get_request.is_some() { Duration::ZERO } else { RELAY_TIMEOUT };
    let Some(mut upstream) = route.connect(deadline).await else {
        // A site's proxy may have refused at once.
        sleep_until(deadline).await;
        return client.write_all(b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n").await;
    };
    match get_request {
        Some(request) => upstream.write_all(&request).await?,
        None => client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?,
    }
    upstream.flush().await?;
    let (from_client, to_client) = client.split();
    let (from_upstream, to_upstream) = tokio::io::split(upstream);
    // The connection ends when iroh closes it. A silent relay or proxy would otherwise keep its slot forever.
    tokio::select! {
        sent = copy(from_client, to_upstream) => sent,
        Err(error) = copy(from_upstream, to_client) => Err(error),
    }
}

/// iroh's relay client sends `proxy-connection`, and names in lower case. The HTTP client of its probes does neither.
fn is_tunnel_of_probe(head: &[u8]) -> bool {
    let head = String::from_utf8_lossy(head);
    head.contains("\r\nHost: ") && !head.to_ascii_lowercase().contains("\r\nproxy-connection:")
}

/// Copies until the end of `from`, and then shuts `to` down.
async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_LEN);
    while from.read_buf(&mut buffer).await? > 0 {
        to.write_all(&buffer).await?;
        to.flush().await?;
        buffer.clear();
    }
    timeout(REQUEST_TIMEOUT, to.shutdown()).await?
}

/// Reads a request's head. Returns its `host:port` and its bytes. The client must send nothing more before the
/// response.
async fn read_request(client: &mut TcpStream) -> io::Result<(String, Vec<u8>)> {
    let mut text = Vec::new();
    while !text.ends_with(b"\r\n\r\n") {
        if text.len() >= MAX_REQUEST_LEN || client.read_buf(&mut text).await? == 0 {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
    let mut parts = text.split(|byte| *byte == b' ');
    match (parts.next(), parts.next().map(std::str::from_utf8)) {
        (Some(b"CONNECT"), Some(Ok(authority))) => Ok((authority.to_owned(), text)),
        (Some(b"GET"), Some(Ok(url))) => {
            let authority = url.parse().ok().as_ref().and_then(authority);
            Ok((authority.ok_or(io::ErrorKind::InvalidData)?, text))
        }
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn proxy_to(authority: &str) -> RelayProxy {
        let tls = iroh::tls::CaTlsConfig::default().client_config(rhio_tls::provider());
        let url = format!("http://{authority}").parse().expect("an address");
        let route = Route::new(url, None, Arc::new(tls.expect("a configuration")), false).expect("a host");
        RelayProxy::bind(Arc::new([route])).await.expect("a port")
    }

    async fn send_connect(proxy: &RelayProxy, authority: &str) -> TcpStream {
        let port = proxy.address.port().expect("a port");
        let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.expect("a connection");
        client.write_all(format!("CONNECT {authority} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes()).await.expect("written");
        client
    }

    async fn read_status(client: &mut TcpStream) -> String {
        let mut text = [0; 12];
        timeout(RELAY_TIMEOUT, client.read_exact(&mut text)).await.expect("in time").expect("a response");
        String::from_utf8_lossy(&text).into_owned()
    }

    #[tokio::test]
    async fn connect_waits_for_its_relay_and_other_targets_are_refused() {
        let taken = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let authority = taken.local_addr().expect("an address").to_string();
        drop(taken);
        let proxy = proxy_to(&authority).await;
        let (mut client, mut other) =
            (send_connect(&proxy, &authority).await, send_connect(&proxy, "127.0.0.1:22").await);
        let stop = CancellationToken::new();
        tokio::spawn(proxy.run(|| false, stop.clone()));
        assert_eq!(read_status(&mut other).await, "HTTP/1.1 403");
        let early = timeout(Duration::from_millis(600), client.peek(&mut [0])).await;
        assert!(early.is_err(), "the request is still pending");
        let relay = TcpListener::bind(&authority).await.expect("the port is free again");
        let (mut upstream, _) = timeout(RELAY_TIMEOUT, relay.accept()).await.expect("in time").expect("a connection");
        assert_eq!(read_status(&mut client).await, "HTTP/1.1 200");
        upstream.write_all(b"12345678").await.expect("written");
        let mut text = [0; 7 + 8];
        timeout(RELAY_TIMEOUT, client.read_exact(&mut text)).await.expect("in time").expect("bytes");
        assert_eq!(&text, b" OK\r\n\r\n12345678");
        stop.cancel();
    }

    #[tokio::test]
    async fn a_relay_that_never_closes_does_not_keep_a_slot() {
        let relay = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let authority = relay.local_addr().expect("an address").to_string();
        let proxy = proxy_to(&authority).await;
        let mut clients = Vec::new();
        for _ in 0..=MAX_CONNECTIONS {
            clients.push(send_connect(&proxy, &authority).await);
        }
        let stop = CancellationToken::new();
        tokio::spawn(proxy.run(|| false, stop.clone()));
        let mut silent = Vec::new();
        for mut client in clients {
            assert_eq!(read_status(&mut client).await, "HTTP/1.1 200");
            client.shutdown().await.expect("closed");
            silent.push((client, relay.accept().await.expect("a connection")));
        }
        stop.cancel();
    }

    #[tokio::test]
    async fn get_is_forwarded_and_fails_at_once_if_the_relay_is_down() {
        let relay = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let authority = relay.local_addr().expect("an address");
        let proxy = proxy_to(&authority.to_string()).await;
        let port = proxy.address.port().expect("a port");
        let stop = CancellationToken::new();
        tokio::spawn(proxy.run(|| false, stop.clone()));
        let get = async |url: String| {
            let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.expect("a connection");
            let request = format!("GET {url} HTTP/1.1\r\nhost: x\r\n\r\n");
            client.write_all(request.as_bytes()).await.expect("written");
            (client, request)
        };
        let (mut client, request) = get(format!("http://{authority}/ping")).await;
        let (mut upstream, _) = timeout(RELAY_TIMEOUT, relay.accept()).await.expect("in time").expect("a connection");
        let mut arrived = vec![0; request.len()];
        timeout(RELAY_TIMEOUT, upstream.read_exact(&mut arrived)).await.expect("in time").expect("a request");
        assert_eq!(arrived, request.as_bytes());
        upstream.write_all(b"HTTP/1.1 204").await.expect("written");
        assert_eq!(read_status(&mut client).await, "HTTP/1.1 204");
        assert_eq!(read_status(&mut get("http://127.0.0.1:22/ping".to_owned()).await.0).await, "HTTP/1.1 403");
        drop((relay, upstream));
        let started = Instant::now();
        assert_eq!(read_status(&mut get(format!("http://{authority}/ping")).await.0).await, "HTTP/1.1 502");
        assert!(started.elapsed() < RELAY_TIMEOUT);
        stop.cancel();
    }
}
