//! Everything before a client may send packets: the WebSocket upgrade, the login, and its result. The login
//! authenticates the client's key, and shows whether its signature is bound to this relay.

use anyhow::{Context as _, Result, anyhow, ensure};
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use axum::response::IntoResponse as _;
use data_encoding::BASE64;
use futures_util::{SinkExt as _, StreamExt as _};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::wire::relay::{CHALLENGE_LEN, DecodeError, MAX_MESSAGE, admitted, challenge, refused, verify_challenge};
use rhio_net::protocol::sponsorship::INSTANCE_HEADER;
use rhio_net::relay::login::{CLIENT_AUTH_HEADER, ProtocolVersion, verify_session, verify_url};
use ring::rand::{SecureRandom as _, SystemRandom};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_websockets::{Limits, Message, ServerBuilder, WebSocketStream};

use super::sponsorship;
use super::state::RelayState;

/// Maximum size of a request's headers, in bytes.
const MAX_HEADER: usize = 16 * 1024;
const RELAY_PATH: &str = "/relay";
/// The endpoint for latency probes.
const PING_PATH: &str = "/ping";

/// The versions of the protocol, the newest first. They differ in the login, and in messages that this relay does not send.
const VERSIONS: [ProtocolVersion; 3] = [ProtocolVersion::V3, ProtocolVersion::V2, ProtocolVersion::V1];
/// Hashed with the client's key to form `Sec-WebSocket-Accept` (RFC 6455).
const WEBSOCKET_GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// An accepted connection, with or without TLS.
pub(super) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;
/// A node's connection.
pub(super) type Socket = WebSocketStream<Stream>;

/// A WebSocket whose client has not logged in yet.
pub(super) struct Upgraded {
    pub(super) socket: Socket,
    pub(super) version: ProtocolVersion,
    /// The client's signature over its TLS session, unverified.
    auth_header: Option<HeaderValue>,
}

/// Serves one HTTP request, and returns the WebSocket if it was an upgrade. Version 3 is offered only by a relay that
/// knows its URLs.
pub(super) async fn accept_websocket(stream: Stream, has_urls: bool, state: &RelayState) -> Result<Option<Upgraded>> {
    let pending: Mutex<Option<(OnUpgrade, ProtocolVersion, Option<HeaderValue>)>> = Mutex::default();
    let service = service_fn(|mut request: Request<Incoming>| {
        let version = negotiate(request.headers(), has_urls);
        let response = respond(&request, version, state);
        if let (StatusCode::SWITCHING_PROTOCOLS, Some(version)) = (response.status(), version) {
            let auth_header = request.headers_mut().remove(CLIENT_AUTH_HEADER);
            let upgrade = hyper::upgrade::on(&mut request);
            *pending.lock() = Some((upgrade, version, auth_header));
        }
        async move {
            let (head, body) = request.into_parts();
            if head.method == "POST" && sponsorship::is_request(state, head.uri.path()) {
                return Ok(status(sponsorship::serve(state, head.uri.path(), Body::new(body)).await));
            }
            Ok::<_, !>(response)
        }
    });
    hyper::server::conn::http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(MAX_HEADER)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades()
        .await?;
    let pending = pending.lock().take();
    let Some((upgrade, version, auth_header)) = pending else { return Ok(None) };
    // The login needs the TLS session.
    let parts = upgrade.await?.downcast::<TokioIo<Stream>>().map_err(|_| anyhow!("unexpected stream type"))?;
    ensure!(parts.read_buf.is_empty(), "client sent data before the upgrade");
    let limits = Limits::default().max_payload_len(Some(MAX_MESSAGE));
    let socket = ServerBuilder::new().limits(limits).serve(parts.io.into_inner());
    Ok(Some(Upgraded { socket, version, auth_header }))
}

/// The newest version that both sides support.
fn negotiate(request: &HeaderMap, has_urls: bool) -> Option<ProtocolVersion> {
    let offered = request.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    let mut supported = VERSIONS.into_iter().filter(|version| has_urls || *version < ProtocolVersion::V3);
    supported.find(|version| offered.split(',').any(|name| name.trim() == version.to_str()))
}

fn status(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::from(status.canonical_reason().unwrap_or_default()));
    *response.status_mut() = status;
    response
}

fn respond(request: &Request<Incoming>, version: Option<ProtocolVersion>, state: &RelayState) -> Response<Body> {
    match request.uri().path() {
        _ if request.method() != "GET" => status(StatusCode::METHOD_NOT_ALLOWED),
        PING_PATH => {
            let headers = [(INSTANCE_HEADER, state.instance().to_string()), ("cache-control", "no-store".to_owned())];
            (headers, status(StatusCode::OK)).into_response()
        }
        RELAY_PATH => match version.and_then(|version| upgrade_headers(request.headers(), version)) {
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

/// The response headers for a valid WebSocket upgrade request.
fn upgrade_headers(request: &HeaderMap, version: ProtocolVersion) -> Option<HeaderMap> {
    let text = |name: header::HeaderName| request.get(name).and_then(|value| value.to_str().ok());
    let is_websocket = text(header::UPGRADE)?.eq_ignore_ascii_case("websocket");
    if !is_websocket || text(header::SEC_WEBSOCKET_VERSION)? != "13" {
        return None;
    }
    let mut hash = ring::digest::Context::new(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY);
    hash.update(request.get(header::SEC_WEBSOCKET_KEY)?.as_bytes());
    hash.update(WEBSOCKET_GUID);
    let accepted = HeaderValue::from_str(&BASE64.encode(hash.finish().as_ref())).ok()?;
    Some(HeaderMap::from_iter([
        (header::CONNECTION, HeaderValue::from_static("upgrade")),
        (header::UPGRADE, HeaderValue::from_static("websocket")),
        (header::SEC_WEBSOCKET_ACCEPT, accepted),
        (header::SEC_WEBSOCKET_PROTOCOL, version.to_header_value()),
    ]))
}

/// Sends the login result: acceptance, or the reason for a `refusal`.
pub(super) async fn send_login_result(socket: &mut Socket, refusal: Option<&str>) -> Result<()> {
    let message = refusal.map_or_else(admitted, refused);
    Ok(socket.send(Message::binary(message)).await?)
}

/// What a client's signature covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Binding {
    /// Its TLS session with this relay.
    Tls,
    /// One of this relay's URLs.
    Url,
    /// Only a challenge, which another relay may have passed on to the node.
    Unbound,
}

impl Binding {
    /// The value of the `login` field in logs.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Tls => "tls",
            Self::Url => "url",
            Self::Unbound => "unbound",
        }
    }
}

/// The client's key, or `None` if its signature covers none of `urls`. The client still waits for the decision.
pub(super) async fn authenticate(upgraded: &mut Upgraded, urls: &[String]) -> Result<Option<(PublicKey, Binding)>> {
    let Upgraded { socket, version, auth_header } = upgraded;
    let session = |label: &[u8], context: &[u8]| keying_material(socket.get_ref(), label, context);
    if let Some(node) = auth_header.as_ref().and_then(|header| verify_session(header.as_bytes(), session)) {
        return Ok(Some((node, Binding::Tls)));
    }
    let mut random = [0; CHALLENGE_LEN];
    SystemRandom::new().fill(&mut random).map_err(|_| anyhow!("failed to generate a random challenge"))?;
    socket.send(Message::binary(challenge(&random))).await?;
    let response = socket.next().await.context("client disconnected during the handshake")??;
    ensure!(response.is_binary(), "client sent a non-binary handshake response");
    if *version < ProtocolVersion::V3 {
        return Ok(Some((verify_challenge(response.as_payload(), &random)?, Binding::Unbound)));
    }
    match verify_url(response.as_payload(), &random, urls) {
        Err(DecodeError::Signature) => Ok(None),
        verified => Ok(Some((verified?, Binding::Url))),
    }
}

/// Keying material of a TLS 1.3 session. In TLS 1.2, a man in the middle can give two sessions the same (RFC 7627).
fn keying_material(stream: &Stream, label: &[u8], context: &[u8]) -> Option<[u8; 32]> {
    let Either::Right(tls) = stream else { return None };
    let (_, session) = tls.get_ref();
    if session.protocol_version()? != rustls::ProtocolVersion::TLSv1_3 {
        return None;
    }
    session.export_keying_material([0; 32], label, Some(context)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(changed: header::HeaderName, value: &'static str) -> HeaderMap {
        let mut headers = HeaderMap::from_iter([
            (header::UPGRADE, HeaderValue::from_static("websocket")),
            (header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13")),
            // The example from RFC 6455.
            (header::SEC_WEBSOCKET_KEY, HeaderValue::from_static("dGhlIHNhbXBsZSBub25jZQ==")),
            (header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("iroh-relay-v3, iroh-relay-v2, iroh-relay-v1")),
        ]);
        headers.insert(changed, HeaderValue::from_static(value));
        headers
    }

    #[test]
    fn the_upgrade_requires_a_supported_version() {
        assert_eq!(negotiate(&headers(header::ORIGIN, "x"), true), Some(ProtocolVersion::V3));
        let upgrade_headers = |request: &HeaderMap| upgrade_headers(request, negotiate(request, false)?);
        let response = upgrade_headers(&headers(header::ORIGIN, "x")).unwrap();
        assert_eq!(response[header::SEC_WEBSOCKET_ACCEPT], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!(response[header::SEC_WEBSOCKET_PROTOCOL], "iroh-relay-v2");
        let old = upgrade_headers(&headers(header::SEC_WEBSOCKET_PROTOCOL, "iroh-relay-v1")).unwrap();
        assert_eq!(old[header::SEC_WEBSOCKET_PROTOCOL], "iroh-relay-v1");
        for (header, wrong) in
            [(header::UPGRADE, "h2c"), (header::SEC_WEBSOCKET_VERSION, "12"), (header::SEC_WEBSOCKET_PROTOCOL, "chat")]
        {
            assert!(upgrade_headers(&headers(header, wrong)).is_none(), "{wrong}");
        }
    }
}
