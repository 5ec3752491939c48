//! Serves one connection, over TCP, TLS or the tunnel.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::http::{Request, header};
use futures_util::TryFutureExt;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rhio_process::connections::Slot;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::error::ErrorResponse;
use super::limits::holding;
use crate::server::access::Access;

/// How long a TLS handshake may take. It counts against the connection limit.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of a TLS connection: the record type "handshake".
const TLS_HANDSHAKE: u8 = 0x16;
/// How long a client may take for a request's header, and may keep a connection without a request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest header of a request.
const MAX_HEADER: usize = 16 * 1024;
/// How long a client may stop reading a response. The router times out an idle upload.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a connection may take to end when the node stops.
pub const GRACE: Duration = Duration::from_secs(1);
/// How long input is discarded after the last response. Closing with unread input resets the connection, and the client of a
/// refused upload would lose the reason.
const LINGER: Duration = Duration::from_secs(2);

fn builder() -> Builder {
    let mut builder = Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(MAX_HEADER);
    builder
}

/// Serves a TCP connection until it ends or the node stops.
pub async fn serve(stream: TcpStream, slot: Slot, tls: Option<TlsAcceptor>, router: Router, stop: CancellationToken) {
    // A response's head and body are separate writes, and the second must not wait for an acknowledgement.
    let _ = stream.set_nodelay(true);
    let Some(acceptor) = tls else { return serve_stream(WriteTimeout::new(stream), slot, router, stop).await };
    let accepted = stop.run_until_cancelled(timeout(HANDSHAKE_TIMEOUT, handshake(stream, acceptor))).await;
    match accepted {
        Some(Ok(Ok(Accepted::Tls(stream)))) => serve_stream(stream, slot, router, stop).await,
        Some(Ok(Ok(Accepted::Plain(stream)))) => serve_stream(stream, slot, https_only(), stop).await,
        Some(Ok(Err(error))) => debug!(%error, "TLS handshake failed"),
        Some(Err(_)) => debug!("TLS handshake timed out"),
        None => {}
    }
}

/// A connection to the TLS port. The write timeout is below TLS, so that it also covers buffered records.
enum Accepted {
    Tls(Box<TlsStream<WriteTimeout<TcpStream>>>),
    Plain(WriteTimeout<TcpStream>),
}

async fn handshake(stream: TcpStream, acceptor: TlsAcceptor) -> io::Result<Accepted> {
    let mut first = [0_u8];
    stream.peek(&mut first).await?;
    let stream = WriteTimeout::new(stream);
    Ok(match first {
        [TLS_HANDSHAKE] => Accepted::Tls(Box::new(acceptor.accept(stream).await?)),
        _ => Accepted::Plain(stream),
    })
}

/// Refuses plain HTTP. A redirect would hide from a client that it sends its token unencrypted.
fn https_only() -> Router {
    Router::new().fallback(|| async {
        ([(header::CONNECTION, "close")], ErrorResponse::invalid("this port serves only HTTPS; use an https:// URL"))
    })
}

async fn serve_stream(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    slot: Slot,
    router: Router,
    stop: CancellationToken,
) {
    let routes = TowerToHyperService::new(router);
    // The connection is busy from a request's header to the end of its response.
    let service = service_fn(move |request: Request<Incoming>| {
        let busy = slot.busy();
        routes.call(request).map_ok(move |response| response.map(|body| holding(body, busy)))
    });
    let outcome = {
        let connection = builder().serve_connection(TokioIo::new(&mut stream), service);
        let mut connection = pin!(connection);
        tokio::select! {
            outcome = connection.as_mut() => outcome,
            () = stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                let _ = timeout(GRACE, connection).await;
                return;
            }
        }
    };
    match outcome {
        Ok(()) => {
            _ = stop.run_until_cancelled(timeout(LINGER, tokio::io::copy(&mut stream, &mut tokio::io::sink()))).await
        }
        Err(error) => debug!(%error, "HTTP connection failed"),
    }
}

/// Serves a link of the tunnel. The caller's `access` takes the place of the token.
pub async fn serve_tunnelled(stream: DuplexStream, router: Router, access: Access) {
    let routes = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(access);
        routes.call(request)
    });
    let stream = TokioIo::new(WriteTimeout::new(stream));
    if let Err(error) = builder().keep_alive(false).serve_connection(stream, service).await {
        debug!(%error, "HTTP connection over NATS failed");
    }
}

/// Fails a write that makes no progress for [`IDLE_TIMEOUT`].
struct WriteTimeout<S> {
    stream: S,
    stalled: Option<Pin<Box<Sleep>>>,
}

impl<S> WriteTimeout<S> {
    fn new(stream: S) -> Self {
        Self { stream, stalled: None }
    }

    fn limit(&mut self, context: &mut Context<'_>, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        ready!(self.stalled.get_or_insert_with(|| Box::pin(sleep(IDLE_TIMEOUT))).as_mut().poll(context));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading")))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, data);
        self.limit(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, data);
        self.limit(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
