//! Makes one connection to one of several servers. Each is tried in turn, and none can hold up the others: every step has
//! a deadline of its own.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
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
use crate::connection::handshake::{self, is_plain_text};
use crate::connection::protocol::encode::{ClientInfo, Login, Outbox};
use crate::connection::protocol::info::ServerInfo;
use crate::connection::protocol::parse::{ParseError, Parser, ServerOp};
use crate::connection::servers::Servers;
use crate::connection::tls;
use crate::fault::{is_crowded, is_refusal};

/// How long finding the addresses of a name may take, and connecting to each of them.
const REACH: Duration = Duration::from_secs(2);
/// Addresses of one name that are tried.
const MAX_ADDRESSES: usize = 8;
/// How long each of the server's first word, the TLS handshake and the answer to our first word may take.
const ANSWER: Duration = Duration::from_secs(5);
const FIRST_WORD: &str = "INFO";
const SLOW_HANDSHAKE: &str = "TLS handshake timed out";

/// Why there is no connection. Never shows a secret.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConnectError {
    /// The server knows us not.
    #[error("failed to authenticate to NATS at {servers}: {reason}")]
    Refused {
        /// The servers' addresses.
        servers: String,
        /// The server's own words.
        reason: String,
    },
    /// No agreement on a secure connection.
    #[error("failed to establish TLS with NATS at {servers}: {reason}")]
    Tls {
        /// The servers' addresses.
        servers: String,
        /// What the TLS library says.
        reason: String,
    },
    /// There are as many connections as the server or the account may have.
    #[error("NATS at {servers} is at its connection or subscription limit: {reason}")]
    Crowded {
        /// The servers' addresses.
        servers: String,
        /// The server's own words.
        reason: String,
    },
    /// Nobody answers.
    #[error("cannot connect to NATS at {servers}: {reason}")]
    Unreachable {
        /// The servers' addresses.
        servers: String,
        /// What the operating system says.
        reason: String,
    },
    /// A file that the configuration names is of no use.
    #[error("{key}: {} {reason}", .path.display())]
    File {
        /// The key that names the file.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// Something else about our own settings.
    #[error(transparent)]
    Auth(AuthError),
}

impl handshake::Failure for ConnectError {
    fn is_wordless(&self) -> bool {
        // The words of async-nats.
        matches!(self, Self::Unreachable { reason, .. } if reason.contains("got nothing"))
    }

    fn is_from_tls_server(&self) -> bool {
        match self {
            Self::Refused { .. } | Self::Crowded { .. } => true,
            Self::Tls { reason, .. } => !is_plain_text(reason),
            Self::Unreachable { .. } | Self::File { .. } | Self::Auth(_) => false,
        }
    }
}

impl From<AuthError> for ConnectError {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::File { key, path, reason } => Self::File { key, path, reason },
            other => Self::Auth(other),
        }
    }
}

/// Connects to the first of the servers that takes us. Those of the settings are tried first, in random order, then others
/// that they have told of. It shows up there as `rhio <purpose>`.
///
/// # Errors
/// When a file is of no use, or no server takes us. Of several reasons the one is told that is least likely to go away
/// by itself: refused credentials before TLS, that before a limit, and that before a server that can't be reached.
pub async fn connect(servers: &Arc<Servers>, purpose: &str) -> Result<(WriteHalf, ReadHalf), ConnectError> {
    connect_with(servers, purpose, Needs::default()).await
}

/// What a connection needs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Needs {
    /// A server that takes messages of this many bytes. When none does, the one that takes the largest is used.
    pub room: u64,
    /// Small socket buffers with high availability, so that it is cheap to evict. Not for reading in bulk.
    pub small_buffers: bool,
}

/// Like [`connect`].
pub(crate) async fn connect_with(
    servers: &Arc<Servers>,
    purpose: &str,
    mut needs: Needs,
) -> Result<(WriteHalf, ReadHalf), ConnectError> {
    needs.small_buffers &= servers.replica.get().is_some();
    // What is wrong with our own files is said at once, whatever is wrong with the servers.
    auth::login(servers.credentials().as_ref(), None).await?;
    if servers.tls.is_some() {
        tls::config(servers.tls.as_ref()).await?;
    }
    let mut order: Vec<&Endpoint> = servers.endpoint.iter().collect();
    fastrand::shuffle(&mut order);
    let others = servers.others();
    let mut search = Search { servers, purpose, needs, failures: Vec::new(), narrow: None };
    for endpoint in order.into_iter().chain(&others) {
        // One that takes us is enough: others may be out of reach, for seconds each.
        if search.narrow.is_some() && !servers.endpoint.contains(endpoint) {
            break;
        }
        match addresses(endpoint).await {
            Ok(found) => {
                if let Some(connected) = search.among(endpoint, found).await? {
                    return Ok(connected);
                }
            }
            Err(failure) => search.failures.push((endpoint, failure)),
        }
    }
    let Search { mut failures, narrow, .. } = search;
    // Of the others nothing is told. They are known by addresses, and their certificates may be for names: that would hide
    // a reason that can be mended.
    failures.retain(|(endpoint, _)| servers.endpoint.contains(endpoint));
    narrow.map(|(_, connected)| connected).ok_or_else(|| explain(&failures))
}

/// What became of the servers that were tried.
struct Search<'a> {
    servers: &'a Arc<Servers>,
    purpose: &'a str,
    needs: Needs,
    failures: Vec<(&'a Endpoint, EndpointFailure)>,
    /// The one that takes the largest messages of those that take too small ones.
    narrow: Option<(u64, (WriteHalf, ReadHalf))>,
}

impl<'a> Search<'a> {
    /// Tries the addresses of one name, which may be those of several servers, each until it takes us.
    async fn among(
        &mut self,
        endpoint: &'a Endpoint,
        found: Vec<SocketAddr>,
    ) -> Result<Option<(WriteHalf, ReadHalf)>, ConnectError> {
        for address in found {
            // Boxed: the handshakes' state is large, and would be part of every future that may connect.
            match Box::pin(reach(self.servers, endpoint, address, self.purpose, self.needs)).await {
                Ok(connected) => {
                    // Without a limit there is no such field.
                    let max = Some(connected.0.info().max_payload).filter(|max| *max > 0).unwrap_or(u64::MAX);
                    if max >= self.needs.room {
                        return Ok(Some(connected));
                    }
                    if self.narrow.as_ref().is_none_or(|(widest, _)| max > *widest) {
                        self.narrow = Some((max, connected));
                    }
                }
                Err(EndpointFailure::Auth(error)) => return Err(error.into()),
                Err(failure) => self.failures.push((endpoint, failure)),
            }
        }
        Ok(None)
    }
}

/// Why one server does not take us.
#[derive(Debug, Error)]
enum EndpointFailure {
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Tls(String),
    #[error("{0}")]
    Crowded(String),
    #[error("{0}")]
    Unreachable(String),
    #[error("the server closed the connection before sending {0}")]
    Closed(&'static str),
    #[error(transparent)]
    Auth(#[from] AuthError),
}

impl EndpointFailure {
    fn late(what: &str, deadline: Duration) -> Self {
        Self::Unreachable(format!("timed out after {} s waiting for {what}", deadline.as_secs()))
    }

    /// TLS reports what the other side thinks of our certificate when it is read from.
    fn io(error: &io::Error) -> Self {
        let is_tls = error.get_ref().is_some_and(|inside| inside.is::<rustls::Error>());
        if is_tls { Self::Tls(error.to_string()) } else { Self::Unreachable(error.to_string()) }
    }

    fn rank(&self) -> u8 {
        match self {
            Self::Auth(_) | Self::Refused(_) => 3,
            Self::Tls(_) => 2,
            Self::Crowded(_) => 1,
            Self::Unreachable(_) | Self::Closed(_) => 0,
        }
    }
}

impl handshake::Failure for EndpointFailure {
    fn is_wordless(&self) -> bool {
        matches!(self, Self::Closed(FIRST_WORD))
    }

    fn is_from_tls_server(&self) -> bool {
        match self {
            Self::Refused(_) | Self::Crowded(_) => true,
            Self::Tls(reason) => !is_plain_text(reason) && reason != SLOW_HANDSHAKE,
            Self::Unreachable(_) | Self::Closed(_) | Self::Auth(_) => false,
        }
    }
}

impl From<ParseError> for EndpointFailure {
    fn from(error: ParseError) -> Self {
        Self::Unreachable(format!("not a NATS server: {error}"))
    }
}

fn explain(failures: &[(&Endpoint, EndpointFailure)]) -> ConnectError {
    let worst = failures.iter().map(|(_, failure)| failure.rank()).max().unwrap_or_default();
    let (mut servers, mut reasons) = (Vec::new(), Vec::new());
    for (endpoint, failure) in failures.iter().filter(|(_, failure)| failure.rank() == worst) {
        let (server, reason) = (endpoint.to_string(), failure.to_string());
        if !servers.contains(&server) {
            servers.push(server);
        }
        if !reasons.contains(&reason) {
            reasons.push(reason);
        }
    }
    let (servers, reason) = (servers.join(", "), reasons.join("; "));
    match worst {
        3 => ConnectError::Refused { servers, reason },
        2 => ConnectError::Tls { servers, reason },
        1 => ConnectError::Crowded { servers, reason },
        _ => ConnectError::Unreachable { servers, reason },
    }
}

async fn reach(
    servers: &Arc<Servers>,
    endpoint: &Endpoint,
    address: SocketAddr,
    purpose: &str,
    needs: Needs,
) -> Result<(WriteHalf, ReadHalf), EndpointFailure> {
    let is_required = servers.tls.is_some() || endpoint.tls;
    let (mut hello, info) = open(servers, endpoint, address, is_required, needs).await?;
    // Now, for it may not take us.
    servers.hear(&info);
    if !hello.is_secure && !endpoint.is_websocket() && (is_required || info.tls_required) {
        if !info.tls_required && !info.tls_available {
            return Err(EndpointFailure::Tls("the server does not offer TLS".into()));
        }
        // What came behind the server's first word came from anybody.
        if !hello.buffer.is_empty() {
            return Err(EndpointFailure::Tls("the server sent plaintext where the TLS handshake was expected".into()));
        }
        hello = Hello::new(secure(servers, endpoint, hello.socket).await?, true);
    }
    greet(hello, info, servers, purpose).await
}

/// Connects, up to the server's `INFO`.
async fn open(
    servers: &Servers,
    endpoint: &Endpoint,
    address: SocketAddr,
    is_required: bool,
    needs: Needs,
) -> Result<(Hello, ServerInfo), EndpointFailure> {
    let info_first = || async { Hello::new(dial(address, needs).await?, false).info().await };
    let tls_first =
        || async { Hello::new(secure(servers, endpoint, dial(address, needs).await?).await?, true).info().await };
    match endpoint.transport {
        Transport::TlsFirst => tls_first().await,
        Transport::Tcp => {
            if servers.is_tls_first() {
                match tls_first().await {
                    // Its configuration has changed, or it is another server.
                    Err(EndpointFailure::Tls(reason)) if is_plain_text(&reason) => {}
                    outcome => return outcome,
                }
            }
            let (hello, info) = handshake::either(info_first(), tls_first()).await?;
            servers.note_tls_first(hello.is_secure);
            Ok((hello, info))
        }
        Transport::WebSocket { .. } => {
            let mut socket = dial(address, needs).await?;
            if is_required {
                socket = secure(servers, endpoint, socket).await?;
            }
            let upgraded = timeout(ANSWER, WebSocket::upgrade(socket, &endpoint.url())).await;
            let upgraded = upgraded.map_err(|_| EndpointFailure::late("the WebSocket upgrade", ANSWER))?;
            Hello::new(Box::new(upgraded.map_err(|error| EndpointFailure::io(&error))?), is_required).info().await
        }
    }
}

/// Makes the TLS handshake.
async fn secure(servers: &Servers, endpoint: &Endpoint, socket: Socket) -> Result<Socket, EndpointFailure> {
    let config = Arc::new(tls::config(servers.tls.as_ref()).await?);
    let name = ServerName::try_from(endpoint.host.clone()).map_err(|error| EndpointFailure::Tls(error.to_string()))?;
    let handshake = timeout(ANSWER, TlsConnector::from(config).connect(name, socket)).await;
    let handshake = handshake.map_err(|_| EndpointFailure::Tls(SLOW_HANDSHAKE.into()))?;
    Ok(Box::new(handshake.map_err(|error| EndpointFailure::io(&error))?))
}

/// Where a name leads, in random order: one that takes connections and says nothing must not be the first each time.
async fn addresses(endpoint: &Endpoint) -> Result<Vec<SocketAddr>, EndpointFailure> {
    let found = timeout(REACH, tokio::net::lookup_host((endpoint.host.as_str(), endpoint.port))).await;
    let found = found.map_err(|_| EndpointFailure::late("DNS resolution", REACH))?;
    let found = found.map_err(|error| EndpointFailure::Unreachable(error.to_string()))?;
    let mut found: Vec<SocketAddr> = found.collect();
    if found.is_empty() {
        return Err(EndpointFailure::Unreachable("the host name resolves to no address".into()));
    }
    fastrand::shuffle(&mut found);
    found.truncate(MAX_ADDRESSES);
    Ok(found)
}

async fn dial(address: SocketAddr, needs: Needs) -> Result<Socket, EndpointFailure> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let socket = socket.map_err(|error| EndpointFailure::io(&error))?;
    if needs.small_buffers
        && let Err(error) = limit_buffers(&socket)
    {
        tracing::debug!(%error, "failed to limit the buffers of a NATS socket");
    }
    let socket = timeout(REACH, socket.connect(address))
        .await
        .map_err(|_| EndpointFailure::late("the TCP connection", REACH))?;
    let socket = socket.map_err(|error| EndpointFailure::io(&error))?;
    // What is written goes out at once: it was gathered before.
    socket.set_nodelay(true).map_err(|error| EndpointFailure::io(&error))?;
    Ok(Box::new(socket))
}

/// Says who we are, and waits for the answer to a first `PING`.
async fn greet(
    mut hello: Hello,
    mut info: ServerInfo,
    servers: &Arc<Servers>,
    purpose: &str,
) -> Result<(WriteHalf, ReadHalf), EndpointFailure> {
    let login = auth::login(servers.credentials().as_ref(), info.nonce.as_deref()).await?;
    let mut out = Outbox::default();
    out.connect(&client_info(&format!("rhio {purpose}"), hello.is_secure, login));
    out.ping();
    hello.send(&mut out).await?;
    let answered = async {
        loop {
            match hello.next("a response to CONNECT").await? {
                ServerOp::Pong => return Ok(()),
                ServerOp::Ping => {
                    out.pong();
                    hello.send(&mut out).await?;
                }
                ServerOp::Info(json) => {
                    info = ServerInfo::read(&json)
                        .ok_or_else(|| EndpointFailure::Unreachable("the server sent a malformed INFO".into()))?;
                }
                ServerOp::Error(text) => return Err(told(&String::from_utf8_lossy(&text))),
                ServerOp::Ok | ServerOp::Message(_) => {}
            }
        }
    };
    // However much it says: this is for all of it.
    timeout(ANSWER, answered).await.map_err(|_| EndpointFailure::late("a response to CONNECT", ANSWER))??;
    Ok(super::start(hello.socket, hello.buffer, hello.parser, info, Arc::clone(servers)))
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

fn told(text: &str) -> EndpointFailure {
    if is_refusal(text) {
        EndpointFailure::Refused(text.into())
    } else if is_crowded(text) {
        EndpointFailure::Crowded(text.into())
    } else {
        EndpointFailure::Unreachable(format!("server error: {text}"))
    }
}

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

/// TCP, with or without TLS and a WebSocket on top.
type Socket = Box<dyn Duplex>;

/// A connection that is not logged in yet.
struct Hello {
    socket: Socket,
    is_secure: bool,
    buffer: BytesMut,
    parser: Parser,
}

impl Hello {
    fn new(socket: Socket, is_secure: bool) -> Self {
        Self { socket, is_secure, buffer: BytesMut::with_capacity(8 * 1024), parser: Parser::default() }
    }

    /// Reads the server's first word.
    async fn info(mut self) -> Result<(Self, ServerInfo), EndpointFailure> {
        let json = match self.next(FIRST_WORD).await? {
            ServerOp::Info(json) => json,
            ServerOp::Error(text) => return Err(told(&String::from_utf8_lossy(&text))),
            _ => return Err(EndpointFailure::Unreachable("not a NATS server: expected INFO".into())),
        };
        let info = ServerInfo::read(&json)
            .ok_or_else(|| EndpointFailure::Unreachable("the server sent a malformed INFO".into()))?;
        Ok((self, info))
    }

    async fn next(&mut self, what: &'static str) -> Result<ServerOp, EndpointFailure> {
        let read = async {
            loop {
                if let Some(op) = self.parser.next(&mut self.buffer)? {
                    return Ok(op);
                }
                if self.socket.read_buf(&mut self.buffer).await.map_err(|error| EndpointFailure::io(&error))? == 0 {
                    return Err(EndpointFailure::Closed(what));
                }
            }
        };
        timeout(ANSWER, read).await.map_err(|_| EndpointFailure::late(what, ANSWER))?
    }

    async fn send(&mut self, out: &mut Outbox) -> Result<(), EndpointFailure> {
        let write = async {
            for piece in out.pieces() {
                self.socket.write_all(piece).await?;
            }
            self.socket.flush().await
        };
        timeout(ANSWER, write)
            .await
            .map_err(|_| EndpointFailure::late("the server to read CONNECT", ANSWER))?
            .map_err(|error| EndpointFailure::io(&error))?;
        out.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::settings::nats::Nats;

    use super::*;

    #[test]
    fn the_reason_is_told_that_does_not_go_away_by_itself() {
        let [a, b, c] = [1, 2, 3].map(|port| Endpoint { port, ..Endpoint::default() });
        let down = || EndpointFailure::Unreachable("Connection refused".into());
        let error =
            explain(&[(&a, down()), (&b, told("Authorization Violation")), (&c, EndpointFailure::Tls("x".into()))]);
        assert_eq!(error.to_string(), "failed to authenticate to NATS at localhost:2: Authorization Violation");
        let error = explain(&[(&a, down()), (&b, down())]);
        assert_eq!(error.to_string(), "cannot connect to NATS at localhost:1, localhost:2: Connection refused");
        let error = explain(&[(&a, told("maximum connections exceeded")), (&a, down()), (&b, down())]);
        assert_eq!(
            error.to_string(),
            "NATS at localhost:1 is at its connection or subscription limit: maximum connections exceeded"
        );
    }

    /// Takes one connection and says this; then it answers a greeting, if it is to.
    async fn server(says: &'static [u8], answers: bool) -> SocketAddr {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.write_all(says).await.unwrap();
            if answers {
                socket.write_all(b"PONG\r\n").await.unwrap();
            }
            // Until the other side goes.
            while socket.read(&mut [0; 1024]).await.is_ok_and(|len| len > 0) {}
        });
        address
    }

    #[tokio::test]
    async fn every_address_of_a_name_is_tried_until_its_server_takes_us() {
        const INFO: &[u8] = b"INFO {\"server_id\":\"N1\",\"max_payload\":1048576}\r\n";
        const FULL: &[u8] = b"INFO {\"server_id\":\"N2\"}\r\n-ERR 'maximum connections exceeded'\r\n";
        let found = vec![
            server(b"", false).await,
            server(b"HTTP/1.1 400 Bad Request\r\n\r\n", false).await,
            server(FULL, false).await,
            server(INFO, true).await,
        ];
        let (servers, endpoint) = (Servers::new(Nats::default()), Endpoint::default());
        let mut search =
            Search { servers: &servers, purpose: "test", needs: Needs::default(), failures: Vec::new(), narrow: None };
        let (writer, _reader) = search.among(&endpoint, found).await.unwrap().expect("the last one takes us");
        assert_eq!((writer.info().server_id.as_str(), search.failures.len()), ("N1", 3));
        assert!(matches!(explain(&search.failures), ConnectError::Crowded { .. }));
    }

    #[tokio::test]
    async fn a_server_that_was_told_of_takes_us_when_those_of_the_settings_are_gone() {
        let other = server(b"INFO {\"server_id\":\"N2\"}\r\n", true).await;
        let told = format!("INFO {{\"server_id\":\"N1\",\"connect_urls\":[\"{other}\"]}}\r\n");
        // It takes one connection, and is gone.
        let first = server(told.leak().as_bytes(), true).await;
        let endpoint = vec![Endpoint { host: first.ip().to_string(), port: first.port(), ..Endpoint::default() }];
        let servers = Servers::new(Nats { endpoint, ..Nats::default() });
        for id in ["N1", "N2"] {
            let (writer, _reader) = connect(&servers, "test").await.expect("a server takes us");
            assert_eq!(writer.info().server_id, id);
        }
        let error = connect(&servers, "test").await.expect_err("both are gone").to_string();
        assert!(error.starts_with(&format!("cannot connect to NATS at {first}: ")), "{error}");
    }
}
