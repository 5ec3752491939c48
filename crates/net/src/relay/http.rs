//! The little HTTP/1.1 that precedes a tunnel or a WebSocket: a connection, and one request.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::{CertificateError, ClientConfig};
use rustls_pki_types::{ServerName, UnixTime};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::protocol::sponsorship::{INSTANCE_HEADER, Instance};

/// Covers the TCP handshakes with all addresses of a name.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Covers two silent name servers. A slower lookup serves the next attempt.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);
const MAX_HEAD_LEN: usize = 16 * 1024;
const MAX_HEADERS: usize = 100;

pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection with or without TLS. Writes need a flush.
pub(super) type Stream = Box<dyn Io>;

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    /// The header `Sec-WebSocket-Protocol`.
    pub(super) protocol: Option<String>,
    /// The header [`INSTANCE_HEADER`] of rhio's relay.
    pub(super) instance: Option<Instance>,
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
    Some(match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => {
            format!("the certificate expired at {} (this host's time is {})", date(*not_after), date(*time))
        }
        rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { time, not_before }) => {
            format!("the certificate is not valid before {} (this host's time is {})", date(*not_before), date(*time))
        }
        other => other.to_string(),
    })
}

fn date(at: UnixTime) -> String {
    let seconds = at.as_secs();
    let date = i64::try_from(seconds).ok().and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
    date.and_then(|date| date.format(&Rfc3339).ok()).unwrap_or_else(|| format!("Unix time {seconds}"))
}

/// Sends a request and reads the head of the response. It reads single bytes, to leave what follows in the stream.
pub(super) async fn exchange(stream: &mut Stream, request: impl AsRef<[u8]>) -> io::Result<Response> {
    stream.write_all(request.as_ref()).await?;
    stream.flush().await?;
    let mut head = Vec::new();
    while head.len() < MAX_HEAD_LEN {
        let byte = stream.read_u8().await.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other("the connection closed without a response"),
            _ => error,
        })?;
        head.push(byte);
        if byte == b'\n'
            && let Some(response) = parse(&head)?
        {
            return Ok(response);
        }
    }
    Err(io::Error::other("the response headers are too long"))
}

/// `None` while the head is incomplete.
fn parse(head: &[u8]) -> io::Result<Option<Response>> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut headers);
    let parsed = response.parse(head).map_err(|error| io::Error::other(format!("invalid HTTP response: {error}")))?;
    let header = |name: &str| {
        let found = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
        found.map(|header| String::from_utf8_lossy(header.value).into_owned())
    };
    let protocol = header("sec-websocket-protocol");
    let instance = header(INSTANCE_HEADER).as_deref().and_then(Instance::parse);
    Ok(response.code.filter(|_| parsed.is_complete()).map(|status| Response { status, protocol, instance }))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn respond_with(response: &[u8]) -> (io::Result<Response>, Stream) {
        let (client, mut server) = tokio::io::duplex(2 * MAX_HEAD_LEN);
        server.write_all(response).await.expect("written");
        server.shutdown().await.expect("closed");
        let mut client: Stream = Box::new(client);
        (exchange(&mut client, "GET / HTTP/1.1\r\n\r\n").await, client)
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
        let (response, mut stream) = respond_with(b"HTTP/1.0 200 Connection established\r\nVia: x\r\n\r\nrest").await;
        let mut rest = String::new();
        stream.read_to_string(&mut rest).await.expect("read");
        assert_eq!((response.expect("a response").status, rest.as_str()), (200, "rest"));
    }

    #[tokio::test]
    async fn a_truncated_endless_or_foreign_response_is_an_error() {
        let endless = [b"HTTP/1.1 200 OK\r\nx: ".as_slice(), &[b'x'; MAX_HEAD_LEN]].concat();
        let cases: [(&[u8], &str); 3] =
            [(b"HTTP/1.1 200 OK\r\n", "closed"), (&endless, "too long"), (b"SSH-2.0-x\r\n", "invalid HTTP")];
        for (response, expected) in cases {
            let error = respond_with(response).await.0.expect_err("an error").to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
