//! Opens a connection of rhio's own NATS client: DNS, TCP, TLS or WebSocket, and the NATS handshake.
//!
//! The servers are tried in turn. Every step has its own timeout, so an unresponsive server cannot block the others.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use rhio_core::settings::nats::{Endpoint, Transport};
use rustls::pki_types::ServerName;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::websocket::WebSocket;
use super::{ReadHalf, WriteHalf};
use crate::connection::auth::{self, AuthError};
use crate::connection::eviction::limit_buffers;
use crate::connection::protocol::Dialect;
use crate::connection::protocol::encode::{ClientInfo, Login, WriteBuffer};
use crate::connection::protocol::info::ServerInfo;
use crate::connection::protocol::parse::{ParseError, Parser, ServerOp};
use crate::connection::servers::Servers;
use crate::connection::tls::{self, is_plain_text};
use crate::fault::{is_auth_error, is_connection_limit};

/// The timeout for the TCP connection to each address of a name.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Covers two silent name servers. A slower lookup serves the next attempt.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);
/// The most addresses of one name that are tried.
const MAX_ADDRESSES: usize = 8;
/// How often each address is tried in the search for one server, since it may be a load balancer's.
const SEARCH_ROUNDS: usize = 4;
/// The timeout for each of `INFO`, the TLS handshake, the WebSocket upgrade and the response to `CONNECT`.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_OPERATION: &str = "INFO";
const SLOW_HANDSHAKE: &str = "TLS handshake timed out";

/// Why a connection could not be made. Never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConnectError {
    #[error("failed to authenticate to NATS at {servers}: {reason}")]
    Unauthorized { servers: String, reason: String },
    #[error("failed to establish TLS with NATS at {servers}: {reason}")]
    Tls { servers: String, reason: String },
    #[error("NATS at {servers} is at its connection or subscription limit: {reason}")]
    ConnectionLimit { servers: String, reason: String },
    #[error("cannot connect to NATS at {servers}: {reason}")]
    Unreachable { servers: String, reason: String },
    /// The file that the configuration key `key` names is unusable.
    #[error("{key}: {} {reason}", .path.display())]
    File { key: &'static str, path: PathBuf, reason: String },
    /// Another problem with the credentials or TLS settings.
    #[error(transparent)]
    Auth(AuthError),
}

impl From<AuthError> for ConnectError {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::File { key, path, reason } => Self::File { key, path, reason },
            other => Self::Auth(other),
        }
    }
}

/// Connects as `rhio <purpose>` to the first server that accepts. It tries the configured servers in random order, then
/// the discovered ones.
///
/// Of several failures it reports the least transient: credentials, then TLS, then a limit, then an unreachable server.
pub async fn connect(servers: &Arc<Servers>, purpose: &str) -> Result<(WriteHalf, ReadHalf), ConnectError> {
    connect_with(servers, purpose, Requirements::default()).await
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Requirements {
    /// The `max_payload` to look for, in bytes. If no server has it, the one with the largest is used.
    pub max_payload: u64,
    /// With high availability (`servers.replica` is set), keep the socket buffers small, so that a standby can fill
    /// them and make the server close the connection if this process freezes. Not for reading in bulk.
    pub small_buffers: bool,
}

pub(crate) async fn connect_with(
    servers: &Arc<Servers>,
    purpose: &str,
    needs: Requirements,
) -> Result<(WriteHalf, ReadHalf), ConnectError> {
    connect_observed(servers, purpose, needs, &mut Vec::new()).await
}

/// If no server is suitable, `observed` gets every failure, also those of discovered servers.
pub(crate) async fn connect_observed(
    servers: &Arc<Servers>,
    purpose: &str,
    mut needs: Requirements,
    observed: &mut Vec<(Endpoint, EndpointFailure)>,
) -> Result<(WriteHalf, ReadHalf), ConnectError> {
    needs.small_buffers &= servers.replica.get().is_some();
    // Unusable files are reported first, whatever the state of the servers.
    auth::login(servers.credentials().as_ref(), None).await?;
    if servers.tls.is_some() {
        tls::config(servers.tls.as_ref()).await?;
    }
    let mut order: Vec<&Endpoint> = servers.endpoint.iter().collect();
    fastrand::shuffle(&mut order);
    let discovered = servers.discovered();
    let mut search = Search { servers, purpose, needs, server_name: None, failures: Vec::new(), fallback: None };
    for endpoint in order.into_iter().chain(&discovered) {
        // A fallback is good enough: each unreachable discovered server would cost seconds.
        if search.fallback.is_some() && !servers.endpoint.contains(endpoint) {
            break;
        }
        match addresses(endpoint).await {
            Ok(found) => {
                if let Some(connected) = search.try_addresses(endpoint, found).await? {
                    return Ok(connected);
                }
            }
            Err(failure) => search.failures.push((endpoint, failure)),
        }
    }
    let Search { mut failures, fallback, .. } = search;
    observed.extend(failures.iter().map(|(endpoint, failure)| ((*endpoint).clone(), failure.clone())));
    // Discovered servers are known by IP address, and their certificates may be for names. Their errors would hide a
    // cause that the operator can fix.
    failures.retain(|(endpoint, _)| servers.endpoint.contains(endpoint));
    fallback.map(|(_, connected)| connected).ok_or_else(|| summarize(&failures))
}

/// Connects to the server of this name, if a configured address leads to it. The caller sets the timeout.
pub(crate) async fn connect_to_server(
    servers: &Arc<Servers>,
    purpose: &str,
    mut needs: Requirements,
    server_name: &str,
) -> Option<(WriteHalf, ReadHalf)> {
    needs.small_buffers &= servers.replica.get().is_some();
    let server_name = Some(server_name);
    let mut search = Search { servers, purpose, needs, server_name, failures: Vec::new(), fallback: None };
    for endpoint in std::iter::repeat_n(&servers.endpoint, SEARCH_ROUNDS).flatten() {
        let found = addresses(endpoint).await.unwrap_or_default();
        if let Some(connected) = search.try_addresses(endpoint, found).await.ok()? {
            return Some(connected);
        }
    }
    None
}

/// The outcome of the attempts so far.
struct Search<'a> {
    servers: &'a Arc<Servers>,
    purpose: &'a str,
    needs: Requirements,
    /// Only this server is suitable.
    server_name: Option<&'a str>,
    failures: Vec<(&'a Endpoint, EndpointFailure)>,
    /// The best connection whose `max_payload` is too small, with that limit.
    fallback: Option<(u64, (WriteHalf, ReadHalf))>,
}

impl<'a> Search<'a> {
    /// Tries the addresses of one name, which may belong to several servers, until one is suitable.
    async fn try_addresses(
        &mut self,
        endpoint: &'a Endpoint,
        mut found: Vec<SocketAddr>,
    ) -> Result<Option<(WriteHalf, ReadHalf)>, ConnectError> {
        let needs = self.needs;
        while !found.is_empty() {
            let dialer = match Box::pin(rhio_dial::race(&found, move |address| Dialer::connect(address, needs))).await {
                Ok(dialer) => dialer,
                Err(failure) => {
                    self.failures.push((endpoint, failure));
                    break;
                }
            };
            found.retain(|address| *address != dialer.address);
            // Boxed: the handshakes' state is large, and would be part of every future that may connect.
            match Box::pin(connect_to(self.servers, endpoint, &dialer, self.purpose)).await {
                Ok((writer, _)) if self.server_name.is_some_and(|name| name != writer.info().server_name) => {}
                Ok(connected) => {
                    // The field is absent if there is no limit.
                    let max = Some(connected.0.info().max_payload).filter(|max| *max > 0).unwrap_or(u64::MAX);
                    if max >= self.needs.max_payload {
                        return Ok(Some(connected));
                    }
                    if self.fallback.as_ref().is_none_or(|(largest, _)| max > *largest) {
                        self.fallback = Some((max, connected));
                    }
                }
                Err(EndpointFailure::Auth(error)) => return Err(error.into()),
                Err(failure) => self.failures.push((endpoint, failure)),
            }
        }
        Ok(None)
    }
}

/// Why the attempt at one server failed.
#[derive(Clone, Debug, Error)]
pub(crate) enum EndpointFailure {
    #[error("{0}")]
    Unauthorized(String),
    #[error("{0}")]
    Tls(String),
    #[error("{0}")]
    ConnectionLimit(String),
    #[error("{0}")]
    Dns(String),
    /// An error of the socket.
    #[error("{0}")]
    Io(String),
    #[error("{0}")]
    Unreachable(String),
    #[error("the server closed the connection before sending {0}")]
    Closed(&'static str),
    #[error(transparent)]
    Auth(#[from] AuthError),
}

impl EndpointFailure {
    /// Higher for a failure that is less likely to be transient.
    fn rank(&self) -> u8 {
        match self {
            Self::Auth(_) | Self::Unauthorized(_) => 3,
            Self::Tls(_) => 2,
            Self::ConnectionLimit(_) => 1,
            Self::Dns(_) | Self::Io(_) | Self::Unreachable(_) | Self::Closed(_) => 0,
        }
    }
}

impl tls::HandshakeFailure for EndpointFailure {
    fn is_closed_without_data(&self) -> bool {
        matches!(self, Self::Closed(FIRST_OPERATION))
    }

    fn is_from_tls_server(&self) -> bool {
        match self {
            Self::Unauthorized(_) | Self::ConnectionLimit(_) => true,
            Self::Tls(reason) => !is_plain_text(reason) && reason != SLOW_HANDSHAKE,
            Self::Dns(_) | Self::Io(_) | Self::Unreachable(_) | Self::Closed(_) | Self::Auth(_) => false,
        }
    }
}

impl From<io::Error> for EndpointFailure {
    /// A rejected client certificate shows up as a read error.
    fn from(error: io::Error) -> Self {
        let is_tls = error.get_ref().is_some_and(|inside| inside.is::<rustls::Error>());
        if is_tls { Self::Tls(error.to_string()) } else { Self::Io(error.to_string()) }
    }
}

impl From<ParseError> for EndpointFailure {
    fn from(error: ParseError) -> Self {
        Self::Unreachable(format!("not a NATS server: {error}"))
    }
}

/// Runs one step of connecting. `what` names it in the error after a timeout.
async fn within<T>(limit: Duration, what: &str, step: impl Future<Output = T>) -> Result<T, EndpointFailure> {
    let timed_out =
        |_| EndpointFailure::Unreachable(format!("timed out after {} s waiting for {what}", limit.as_secs()));
    timeout(limit, step).await.map_err(timed_out)
}

fn parse_info(json: &[u8]) -> Result<ServerInfo, EndpointFailure> {
    ServerInfo::read(json).ok_or_else(|| EndpointFailure::Unreachable("the server sent a malformed INFO".into()))
}

/// One error for the failures of the highest rank.
fn summarize(failures: &[(&Endpoint, EndpointFailure)]) -> ConnectError {
    let worst = failures.iter().map(|(_, failure)| failure.rank()).max().unwrap_or_default();
    let mut servers = Vec::new();
    let mut reasons = Vec::new();
    for (endpoint, failure) in failures.iter().filter(|(_, failure)| failure.rank() == worst) {
        let server = endpoint.to_string();
        let reason = failure.to_string();
        if !servers.contains(&server) {
            servers.push(server);
        }
        if !reasons.contains(&reason) {
            reasons.push(reason);
        }
    }
    let servers = servers.join(", ");
    let reason = reasons.join("; ");
    match worst {
        3 => ConnectError::Unauthorized { servers, reason },
        2 => ConnectError::Tls { servers, reason },
        1 => ConnectError::ConnectionLimit { servers, reason },
        _ => ConnectError::Unreachable { servers, reason },
    }
}

async fn connect_to(
    servers: &Arc<Servers>,
    endpoint: &Endpoint,
    dialer: &Dialer,
    purpose: &str,
) -> Result<(WriteHalf, ReadHalf), EndpointFailure> {
    let is_required = servers.tls.is_some() || endpoint.tls;
    let (mut session, info) = open(servers, endpoint, dialer, is_required).await?;
    if servers.dialect == Dialect::Leaf && !info.is_leaf_port() {
        return Err(EndpointFailure::Unreachable("it is a port for clients, not for leaf nodes".into()));
    }
    if !session.is_secure && !endpoint.is_websocket() && (is_required || info.tls_required) {
        if !info.tls_required && !info.tls_available {
            return Err(EndpointFailure::Tls("the server does not offer TLS".into()));
        }
        // Bytes that follow the `INFO` are unauthenticated.
        if !session.buffer.is_empty() {
            return Err(EndpointFailure::Tls("the server sent plaintext where the TLS handshake was expected".into()));
        }
        // So is the `INFO`: a server that it advertises would get the credentials. From 2.12 on, a second one follows.
        session = Handshake::new(start_tls(servers, endpoint, session.socket).await?, true);
    } else {
        // Before the login, which may fail.
        servers.discover(&info);
    }
    log_in(session, info, servers, purpose).await
}

/// Connects, up to the server's `INFO`. Over TCP, a server may expect TLS before it sends that. So if it stays silent,
/// a second connection starts with TLS, and the order that worked is tried first next time.
async fn open(
    servers: &Servers,
    endpoint: &Endpoint,
    dialer: &Dialer,
    is_required: bool,
) -> Result<(Handshake, ServerInfo), EndpointFailure> {
    let info_first = || async { Handshake::new(dialer.socket().await?, false).info().await };
    let tls_first =
        || async { Handshake::new(start_tls(servers, endpoint, dialer.socket().await?).await?, true).info().await };
    match endpoint.transport {
        Transport::TlsFirst => tls_first().await,
        Transport::Tcp => {
            if servers.is_tls_first() {
                match tls_first().await {
                    // The server does not start with TLS: its configuration has changed, or it is another server.
                    Err(EndpointFailure::Tls(reason)) if is_plain_text(&reason) => {}
                    outcome => return outcome,
                }
            }
            let (session, info) = tls::in_either_order(info_first(), tls_first()).await?;
            servers.set_tls_first(session.is_secure);
            Ok((session, info))
        }
        Transport::WebSocket { .. } => {
            let mut socket = dialer.socket().await?;
            if is_required {
                socket = start_tls(servers, endpoint, socket).await?;
            }
            let url = endpoint.url();
            let upgraded =
                within(HANDSHAKE_TIMEOUT, "the WebSocket upgrade", WebSocket::upgrade(socket, &url)).await??;
            Handshake::new(Box::new(upgraded), is_required).info().await
        }
    }
}

async fn start_tls(servers: &Servers, endpoint: &Endpoint, socket: Socket) -> Result<Socket, EndpointFailure> {
    let config = Arc::new(tls::config(servers.tls.as_ref()).await?);
    let name = ServerName::try_from(endpoint.host.clone()).map_err(|error| EndpointFailure::Tls(error.to_string()))?;
    let handshake = timeout(HANDSHAKE_TIMEOUT, TlsConnector::from(config).connect(name, socket)).await;
    Ok(Box::new(handshake.map_err(|_| EndpointFailure::Tls(SLOW_HANDSHAKE.into()))??))
}

/// Resolves a name. The order is random, so that connections spread over its servers.
async fn addresses(endpoint: &Endpoint) -> Result<Vec<SocketAddr>, EndpointFailure> {
    let lookup = async {
        let found = within(LOOKUP_TIMEOUT, "DNS resolution", rhio_dial::lookup(&endpoint.host, endpoint.port)).await?;
        found.map_err(EndpointFailure::from)
    };
    let mut found = lookup.await.map_err(|failure| EndpointFailure::Dns(failure.to_string()))?;
    fastrand::shuffle(&mut found);
    found.truncate(MAX_ADDRESSES);
    Ok(found)
}

/// Opens sockets to an address that has accepted one. A handshake may need a second.
struct Dialer {
    address: SocketAddr,
    needs: Requirements,
    first: Mutex<Option<Socket>>,
}

impl Dialer {
    async fn connect(address: SocketAddr, needs: Requirements) -> Result<Self, EndpointFailure> {
        let first = dial(address, needs).await?;
        Ok(Self { address, needs, first: Mutex::new(Some(first)) })
    }

    async fn socket(&self) -> Result<Socket, EndpointFailure> {
        let first = self.first.lock().take();
        match first {
            Some(socket) => Ok(socket),
            None => dial(self.address, self.needs).await,
        }
    }
}

async fn dial(address: SocketAddr, needs: Requirements) -> Result<Socket, EndpointFailure> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if needs.small_buffers
        && let Err(error) = limit_buffers(&socket)
    {
        tracing::debug!(%error, "failed to limit the buffers of a NATS socket");
    }
    let socket = within(DIAL_TIMEOUT, "the TCP connection", socket.connect(address)).await??;
    // The write task batches already.
    socket.set_nodelay(true)?;
    Ok(Box::new(socket))
}

/// Sends `CONNECT`, and waits for the response to a first `PING`. A leaf node waits for a second `INFO` instead, because the
/// account's subscriptions follow that.
async fn log_in(
    mut session: Handshake,
    mut info: ServerInfo,
    servers: &Arc<Servers>,
    purpose: &str,
) -> Result<(WriteHalf, ReadHalf), EndpointFailure> {
    let login = auth::login(servers.credentials().as_ref(), info.nonce.as_deref()).await?;
    let mut out = WriteBuffer::default();
    let name = format!("rhio {purpose}");
    let client = client_info(&name, session.is_secure, login);
    tracing::trace!(?client, server = info.server_name, "sending CONNECT");
    session.parser = Parser::new(servers.dialect);
    match servers.dialect {
        Dialect::Client => {
            out.connect(&client);
            out.ping();
        }
        // A port with a `min_version` admits the server's own.
        Dialect::Leaf => out.connect(&ClientInfo { lang: "", version: &info.version, no_responders: false, ..client }),
    }
    session.send(&mut out).await?;
    let responded = async {
        loop {
            match session.next("a response to CONNECT").await? {
                ServerOp::Pong => return Ok(()),
                ServerOp::Ping => {
                    out.pong();
                    session.send(&mut out).await?;
                }
                ServerOp::Info(json) => {
                    info = parse_info(&json)?;
                    servers.discover(&info);
                    if servers.dialect == Dialect::Leaf {
                        return Ok(());
                    }
                }
                ServerOp::Error(text) => return Err(server_error(&String::from_utf8_lossy(&text))),
                ServerOp::Ok | ServerOp::Message(_) | ServerOp::Interest(_) => {}
            }
        }
    };
    // One timeout for the whole exchange, however much the server sends.
    within(HANDSHAKE_TIMEOUT, "a response to CONNECT", responded).await??;
    Ok(super::start(session.socket, session.buffer, session.parser, info, Arc::clone(servers)))
}

fn client_info(name: &str, tls_required: bool, login: Login) -> ClientInfo<'_> {
    ClientInfo {
        verbose: false,
        pedantic: false,
        tls_required,
        name,
        lang: "rust",
        version: env!("CARGO_PKG_VERSION"),
        protocol: 1,
        echo: true,
        headers: true,
        no_responders: true,
        login,
    }
}

fn server_error(text: &str) -> EndpointFailure {
    if is_auth_error(text) {
        EndpointFailure::Unauthorized(text.into())
    } else if is_connection_limit(text) {
        EndpointFailure::ConnectionLimit(text.into())
    } else {
        EndpointFailure::Unreachable(format!("server error: {text}"))
    }
}

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

/// TCP, with or without TLS and a WebSocket on top.
type Socket = Box<dyn Duplex>;

/// A connection that is not logged in yet.
struct Handshake {
    socket: Socket,
    is_secure: bool,
    buffer: BytesMut,
    parser: Parser,
}

impl Handshake {
    fn new(socket: Socket, is_secure: bool) -> Self {
        Self { socket, is_secure, buffer: BytesMut::with_capacity(8 * 1024), parser: Parser::default() }
    }

    async fn info(mut self) -> Result<(Self, ServerInfo), EndpointFailure> {
        match self.next(FIRST_OPERATION).await? {
            ServerOp::Info(json) => Ok((self, parse_info(&json)?)),
            ServerOp::Error(text) => Err(server_error(&String::from_utf8_lossy(&text))),
            _ => Err(EndpointFailure::Unreachable("not a NATS server: expected INFO".into())),
        }
    }

    async fn next(&mut self, what: &'static str) -> Result<ServerOp, EndpointFailure> {
        let read = async {
            loop {
                if let Some(op) = self.parser.next(&mut self.buffer)? {
                    return Ok(op);
                }
                if self.socket.read_buf(&mut self.buffer).await? == 0 {
                    return Err(EndpointFailure::Closed(what));
                }
            }
        };
        within(HANDSHAKE_TIMEOUT, what, read).await?
    }

    async fn send(&mut self, out: &mut WriteBuffer) -> Result<(), EndpointFailure> {
        let write = async {
            for piece in out.chunks() {
                self.socket.write_all(piece).await?;
            }
            self.socket.flush().await
        };
        within(HANDSHAKE_TIMEOUT, "the server to read CONNECT", write).await??;
        out.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::settings::nats::Nats;

    use super::*;

    #[test]
    fn the_least_transient_failure_is_reported() {
        let [a, b, c] = [1, 2, 3].map(|port| Endpoint { port, ..Endpoint::default() });
        let down = || EndpointFailure::Unreachable("Connection refused".into());
        let error = summarize(&[
            (&a, down()),
            (&b, server_error("Authorization Violation")),
            (&c, EndpointFailure::Tls("x".into())),
        ]);
        assert_eq!(error.to_string(), "failed to authenticate to NATS at localhost:2: Authorization Violation");
        let error = summarize(&[(&a, down()), (&b, down())]);
        assert_eq!(error.to_string(), "cannot connect to NATS at localhost:1, localhost:2: Connection refused");
        let error = summarize(&[(&a, server_error("maximum connections exceeded")), (&a, down()), (&b, down())]);
        assert_eq!(
            error.to_string(),
            "NATS at localhost:1 is at its connection or subscription limit: maximum connections exceeded"
        );
    }

    /// Accepts one connection and sends `greeting`, followed by a `PONG` if `responds`.
    async fn server(greeting: &'static [u8], responds: bool) -> SocketAddr {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.write_all(greeting).await.unwrap();
            if responds {
                socket.write_all(b"PONG\r\n").await.unwrap();
            }
            // Reads until the client closes.
            while socket.read(&mut [0; 1024]).await.is_ok_and(|len| len > 0) {}
        });
        address
    }

    #[tokio::test]
    async fn addresses_are_tried_until_a_server_accepts() {
        const INFO: &[u8] = b"INFO {\"server_id\":\"N1\",\"max_payload\":1048576}\r\n";
        const FULL: &[u8] = b"INFO {\"server_id\":\"N2\"}\r\n-ERR 'maximum connections exceeded'\r\n";
        let found = vec![
            server(b"", false).await,
            server(b"HTTP/1.1 400 Bad Request\r\n\r\n", false).await,
            server(FULL, false).await,
            server(INFO, true).await,
        ];
        let (servers, endpoint) = (Servers::new(Nats::default()), Endpoint::default());
        let mut search = Search {
            server_name: None,
            servers: &servers,
            purpose: "test",
            needs: Requirements::default(),
            failures: Vec::new(),
            fallback: None,
        };
        let (writer, _reader) = search.try_addresses(&endpoint, found).await.unwrap().expect("the last server accepts");
        assert_eq!((writer.info().server_id.as_str(), search.failures.len()), ("N1", 3));
        assert!(matches!(summarize(&search.failures), ConnectError::ConnectionLimit { .. }));
    }

    #[tokio::test]
    async fn a_discovered_server_is_used_when_the_configured_ones_are_down() {
        let other = server(b"INFO {\"server_id\":\"N2\"}\r\n", true).await;
        let info = format!("INFO {{\"server_id\":\"N1\",\"connect_urls\":[\"{other}\"]}}\r\n");
        // It accepts only one connection.
        let first = server(info.leak().as_bytes(), true).await;
        let endpoint = vec![Endpoint { host: first.ip().to_string(), port: first.port(), ..Endpoint::default() }];
        let servers = Servers::new(Nats { endpoint, ..Nats::default() });
        for id in ["N1", "N2"] {
            let (writer, _reader) = connect(&servers, "test").await.expect("a server accepts");
            assert_eq!(writer.info().server_id, id);
        }
        let error = connect(&servers, "test").await.expect_err("both are gone").to_string();
        assert!(error.starts_with(&format!("cannot connect to NATS at {first}: ")), "{error}");
    }

    #[tokio::test]
    async fn a_server_that_is_advertised_before_the_tls_handshake_is_not_dialled() {
        let decoy = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        decoy.set_nonblocking(true).unwrap();
        let address = decoy.local_addr().unwrap();
        let info = format!("INFO {{\"connect_urls\":[\"{address}\"]}}\r\n");
        let listed = server(info.leak().as_bytes(), false).await;
        let endpoint =
            Endpoint { host: listed.ip().to_string(), port: listed.port(), tls: true, ..Endpoint::default() };
        let servers = Servers::new(Nats { endpoint: vec![endpoint], ..Nats::default() });
        for _ in 0..2 {
            connect(&servers, "test").await.expect_err("no handshake succeeds");
        }
        assert_eq!(decoy.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
}
