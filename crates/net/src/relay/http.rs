//! Connections to a relay or a proxy, each for one HTTP request.

use std::error::Error as _;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::SEC_WEBSOCKET_PROTOCOL;
use hyper_util::rt::TokioIo;
use rustls::{CertificateError, ClientConfig};
use rustls_pki_types::{ServerName, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::protocol::sponsorship::{INSTANCE_HEADER, Instance};

/// Covers the TCP handshakes with all addresses of a name.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Covers two silent name servers. A slower lookup serves the next attempt.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);
const MAX_HEAD_LEN: usize = 16 * 1024;

pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection with or without TLS. Writes need a flush.
pub(super) type Stream = Box<dyn Io>;

/// A request without its body.
pub(super) type RequestHead = hyper::http::request::Builder;

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    /// The header `Sec-WebSocket-Protocol`.
    pub(super) protocol: Option<String>,
    /// The header [`INSTANCE_HEADER`] of rhio's relay.
    pub(super) instance: Option<Instance>,
}

impl Response {
    fn of(response: &hyper::Response<Incoming>) -> Self {
        let header = |name: &str| response.headers().get(name)?.to_str().ok();
        Self {
            status: response.status().as_u16(),
            protocol: header(SEC_WEBSOCKET_PROTOCOL.as_str()).map(str::to_owned),
            instance: header(INSTANCE_HEADER).and_then(Instance::parse),
        }
    }
}

/// The outcome of CONNECT.
pub(super) enum Tunnel {
    Open(Stream),
    Refused { status: u16 },
}

/// Fails with [`io::ErrorKind::TimedOut`] after `limit`.
pub(super) async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no response within {} s", limit.as_secs()));
    timeout(limit, work).await.map_err(timed_out)?
}

/// The addresses of `host:port`.
pub(super) async fn resolve(authority: &str) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = authority.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
    let lookup = rhio_dial::lookup(host, port.parse().map_err(io::Error::other)?);
    let timed_out = |_| io::Error::other(format!("DNS lookup of '{host}' timed out"));
    timeout(LOOKUP_TIMEOUT, lookup).await.map_err(timed_out)?
}

/// Connects to `host:port`.
pub(super) async fn connect(authority: &str) -> io::Result<Stream> {
    let stream = within(CONNECT_TIMEOUT, rhio_dial::connect(&resolve(authority).await?)).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

/// Runs the TLS handshake with the server at `host:port`.
pub(super) async fn start_tls(stream: Stream, authority: &str, tls: &Arc<ClientConfig>) -> io::Result<Stream> {
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    Ok(Box::new(TlsConnector::from(Arc::clone(tls)).connect(name, stream).await?))
}

/// Describes the error if TLS caused it, with dates where rustls has Unix times.
pub(super) fn tls_failure(error: &io::Error) -> Option<String> {
    Some(match tls_error(error)? {
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => {
            format!("the certificate expired at {} (this host's time is {})", date(*not_after), date(*time))
        }
        rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { time, not_before }) => {
            format!("the certificate is not valid before {} (this host's time is {})", date(*not_before), date(*time))
        }
        other => other.to_string(),
    })
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

fn date(at: UnixTime) -> String {
    rhio_dates::rfc3339(UNIX_EPOCH + Duration::from_secs(at.as_secs()))
}

/// Sends a request, reads the head of the response, and closes the connection.
pub(super) async fn exchange(stream: Stream, head: RequestHead, body: Bytes) -> io::Result<Response> {
    send(stream, head, body, |response| async move { Ok(Response::of(&response)) }).await
}

/// Sends a CONNECT request.
pub(super) async fn open_tunnel(stream: Stream, head: RequestHead) -> io::Result<Tunnel> {
    let upgrade = |response: hyper::Response<Incoming>| async move {
        if !response.status().is_success() {
            return Ok(Tunnel::Refused { status: response.status().as_u16() });
        }
        let upgraded = hyper::upgrade::on(response).await?;
        Ok(Tunnel::Open(Box::new(TokioIo::new(upgraded))))
    };
    send(stream, head, Bytes::new(), upgrade).await
}

/// Drives the connection until `read` has finished with the response. No task outlives it.
async fn send<T, F: Future<Output = hyper::Result<T>>>(
    stream: Stream,
    head: RequestHead,
    body: Bytes,
    read: impl FnOnce(hyper::Response<Incoming>) -> F,
) -> io::Result<T> {
    let request = head.body(Full::new(body)).map_err(io::Error::other)?;
    let mut client = http1::Builder::new();
    client.title_case_headers(true).max_buf_size(MAX_HEAD_LEN);
    let (mut sender, connection) = client.handshake(TokioIo::new(stream)).await.map_err(explain)?;
    let response = sender.send_request(request);
    let mut outcome = pin!(async move { read(response.await?).await });
    let outcome = tokio::select! {
        outcome = &mut outcome => outcome,
        // The request also gets the connection's error.
        _ = connection.with_upgrades() => outcome.await,
    };
    outcome.map_err(explain)
}

/// Keeps an error of TLS recognisable for [`tls_failure`].
fn explain(error: hyper::Error) -> io::Error {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    if let Some(tls) = cause.and_then(tls_error) {
        return io::Error::other(tls.clone());
    }
    match cause {
        Some(cause) if cause.kind() != io::ErrorKind::UnexpectedEof => io::Error::new(cause.kind(), cause.to_string()),
        None if error.is_parse_too_large() => io::Error::other("the response headers are too long"),
        None if error.is_parse() => io::Error::other(format!("invalid HTTP response: {error}")),
        None if error.is_user() => io::Error::other(error),
        _ => io::Error::other("the connection closed without a response"),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// The outcome of a CONNECT with this response.
    async fn respond_with(response: &[u8]) -> io::Result<Tunnel> {
        const REQUEST: &[u8] = b"CONNECT relay:443 HTTP/1.1\r\nHost: relay:443\r\n\r\n";
        let (client, mut server) = tokio::io::duplex(2 * MAX_HEAD_LEN);
        let respond = async {
            let mut request = [0; REQUEST.len()];
            server.read_exact(&mut request).await.expect("a request");
            assert_eq!(request, REQUEST);
            server.write_all(response).await.expect("written");
            server.shutdown().await.expect("closed");
        };
        let head = hyper::Request::connect("relay:443").header("host", "relay:443");
        tokio::join!(open_tunnel(Box::new(client), head), respond).0
    }

    #[test]
    fn certificate_errors_give_dates() {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(86_400));
        let not_after = UnixTime::since_unix_epoch(Duration::from_secs(61));
        let not_before = UnixTime::since_unix_epoch(Duration::from_secs(31 * 86_400));
        for (error, expected) in [
            (CertificateError::ExpiredContext { time, not_after }, "expired at 1970-01-01T00:01:01Z"),
            (CertificateError::NotValidYetContext { time, not_before }, "is not valid before 1970-02-01T00:00:00Z"),
        ] {
            let expected = format!("the certificate {expected} (this host's time is 1970-01-02T00:00:00Z)");
            assert_eq!(tls_failure(&io::Error::other(rustls::Error::from(error))), Some(expected));
        }
        assert_eq!(tls_failure(&io::Error::other("reset")), None);
    }

    #[tokio::test]
    async fn bytes_after_the_head_stay_in_the_stream() {
        let tunnel = respond_with(b"HTTP/1.0 200 Connection established\r\nVia: x\r\n\r\nrest").await;
        let Ok(Tunnel::Open(mut stream)) = tunnel else { panic!("no tunnel") };
        let mut rest = String::new();
        stream.read_to_string(&mut rest).await.expect("read");
        assert_eq!(rest, "rest");
    }

    #[tokio::test]
    async fn a_body_is_sent_with_its_length_and_the_relays_instance_is_read() {
        const REQUEST: &[u8] = b"POST /guests HTTP/1.1\r\nHost: relay\r\nContent-Length: 4\r\n\r\nbody";
        let (client, mut server) = tokio::io::duplex(MAX_HEAD_LEN);
        let respond = async {
            let mut request = [0; REQUEST.len()];
            server.read_exact(&mut request).await.expect("a request");
            assert_eq!(request, REQUEST);
            server.write_all(b"HTTP/1.1 200 OK\r\nRhio-Relay: 7 9\r\n\r\n").await.expect("written");
        };
        let head = hyper::Request::post("/guests").header("host", "relay");
        let (response, ()) = tokio::join!(exchange(Box::new(client), head, Bytes::from("body")), respond);
        let response = response.expect("a response");
        assert_eq!(response.status, 200);
        assert_eq!(response.instance, Some(Instance { id: 7, uptime: Some(9) }));
    }

    #[tokio::test]
    async fn a_refusal_counts_without_its_body() {
        let tunnel = respond_with(b"HTTP/1.1 407 Login\r\nContent-Length: 99\r\n\r\n").await;
        assert!(matches!(tunnel, Ok(Tunnel::Refused { status: 407 })));
    }

    #[tokio::test]
    async fn a_truncated_endless_or_foreign_response_is_an_error() {
        let endless = [b"HTTP/1.1 200 OK\r\nx: ".as_slice(), &[b'x'; MAX_HEAD_LEN]].concat();
        let cases: [(&[u8], &str); 3] =
            [(b"HTTP/1.1 200 OK\r\n", "closed"), (&endless, "too long"), (b"SSH-2.0-x\r\n", "invalid HTTP")];
        for (response, expected) in cases {
            let error = respond_with(response).await.err().expect("an error").to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
