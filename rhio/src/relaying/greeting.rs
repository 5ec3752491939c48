//! What comes before a node is at the relay: the request for a WebSocket, and the proof of its key.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context as _, Result, bail};
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use data_encoding::BASE64;
use futures_util::{SinkExt as _, StreamExt as _};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use rhio_core::id::PublicKey;
use rhio_core::relaying::{CHALLENGE_LEN, MAX_MESSAGE, admitted, challenge, proven, refused};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_websockets::{Limits, Message, ServerBuilder, WebSocketStream};

/// Longest header of a request.
const MAX_HEADER: usize = 16 * 1024;
/// Where nodes ask for a WebSocket, and where they measure how far the relay is.
const PATHS: (&str, &str) = ("/relay", "/ping");
/// The versions of the protocol, the newest first. What differs are messages that this relay does not send.
const VERSIONS: [&str; 2] = ["iroh-relay-v2", "iroh-relay-v1"];
/// What a WebSocket's key is hashed with, by its standard.
const WEBSOCKET: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// A node's connection.
pub(super) type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// Answers one HTTP request. When it was for a WebSocket, this is it.
pub(super) async fn answer<S>(stream: S) -> Result<Option<Socket>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let asked: Arc<Mutex<Option<OnUpgrade>>> = Arc::default();
    let service = service_fn(|mut request: Request<Incoming>| {
        let response = respond(&request);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            *asked.lock().unwrap_or_else(PoisonError::into_inner) = Some(hyper::upgrade::on(&mut request));
        }
        async { Ok::<_, Infallible>(response) }
    });
    hyper::server::conn::http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(MAX_HEADER)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades()
        .await?;
    let Some(upgrade) = asked.lock().unwrap_or_else(PoisonError::into_inner).take() else { return Ok(None) };
    let stream = TokioIo::new(upgrade.await?);
    let limits = Limits::default().max_payload_len(Some(MAX_MESSAGE));
    Ok(Some(ServerBuilder::new().limits(limits).serve(stream)))
}

fn respond(request: &Request<Incoming>) -> Response<Body> {
    let status = |status: StatusCode| {
        let mut response = Response::new(Body::from(status.canonical_reason().unwrap_or_default()));
        *response.status_mut() = status;
        response
    };
    match request.uri().path() {
        _ if request.method() != "GET" => status(StatusCode::METHOD_NOT_ALLOWED),
        path if path == PATHS.1 => status(StatusCode::OK),
        path if path == PATHS.0 => match switching(request.headers()) {
            Some(headers) => {
                let mut response = status(StatusCode::SWITCHING_PROTOCOLS);
                *response.body_mut() = Body::empty();
                *response.headers_mut() = headers;
                response
            }
            None => status(StatusCode::BAD_REQUEST),
        },
        _ => status(StatusCode::NOT_FOUND),
    }
}

/// The headers that open a WebSocket, when it was asked for in a way that this relay knows.
fn switching(asked: &HeaderMap) -> Option<HeaderMap> {
    let text = |name: header::HeaderName| asked.get(name).and_then(|value| value.to_str().ok());
    let is_websocket = text(header::UPGRADE)?.eq_ignore_ascii_case("websocket");
    if !is_websocket || text(header::SEC_WEBSOCKET_VERSION)? != "13" {
        return None;
    }
    let offered = text(header::SEC_WEBSOCKET_PROTOCOL)?;
    let version = VERSIONS.into_iter().find(|known| offered.split(',').any(|name| name.trim() == *known))?;
    let mut hash = ring::digest::Context::new(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY);
    hash.update(asked.get(header::SEC_WEBSOCKET_KEY)?.as_bytes());
    hash.update(WEBSOCKET);
    let accepted = HeaderValue::from_str(&BASE64.encode(hash.finish().as_ref())).ok()?;
    Some(HeaderMap::from_iter([
        (header::CONNECTION, HeaderValue::from_static("upgrade")),
        (header::UPGRADE, HeaderValue::from_static("websocket")),
        (header::SEC_WEBSOCKET_ACCEPT, accepted),
        (header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(version)),
    ]))
}

/// Has a node prove its key. The node still waits for an answer.
pub(super) async fn identify(socket: &mut Socket) -> Result<PublicKey> {
    let mut random = [0; CHALLENGE_LEN];
    let system = ring::rand::SystemRandom::new();
    ring::rand::SecureRandom::fill(&system, &mut random)
        .map_err(|_| anyhow::anyhow!("failed to generate a random challenge"))?;
    socket.send(Message::binary(challenge(&random))).await?;
    let answer = socket.next().await.context("client disconnected during the handshake")??;
    if !answer.is_binary() {
        bail!("client sent a non-binary handshake response");
    }
    Ok(proven(answer.as_payload(), &random)?)
}

/// Tells a node whether it may use the relay.
pub(super) async fn decide(socket: &mut Socket, refusal: Option<&str>) -> Result<()> {
    let message = refusal.map_or_else(admitted, refused);
    Ok(socket.send(Message::binary(message)).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(changed: header::HeaderName, value: &'static str) -> HeaderMap {
        let mut headers = HeaderMap::from_iter([
            (header::UPGRADE, HeaderValue::from_static("websocket")),
            (header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13")),
            // The standard's own example.
            (header::SEC_WEBSOCKET_KEY, HeaderValue::from_static("dGhlIHNhbXBsZSBub25jZQ==")),
            (header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("iroh-relay-v3, iroh-relay-v2, iroh-relay-v1")),
        ]);
        headers.insert(changed, HeaderValue::from_static(value));
        headers
    }

    #[test]
    fn a_websocket_is_opened_for_who_asks_for_a_known_version() {
        let answer = switching(&headers(header::ORIGIN, "x")).unwrap();
        assert_eq!(answer[header::SEC_WEBSOCKET_ACCEPT], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!(answer[header::SEC_WEBSOCKET_PROTOCOL], "iroh-relay-v2");
        let old = switching(&headers(header::SEC_WEBSOCKET_PROTOCOL, "iroh-relay-v1")).unwrap();
        assert_eq!(old[header::SEC_WEBSOCKET_PROTOCOL], "iroh-relay-v1");
        for (header, wrong) in
            [(header::UPGRADE, "h2c"), (header::SEC_WEBSOCKET_VERSION, "12"), (header::SEC_WEBSOCKET_PROTOCOL, "chat")]
        {
            assert!(switching(&headers(header, wrong)).is_none(), "{wrong}");
        }
    }
}
