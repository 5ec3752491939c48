//! The transports for any HTTP route: HTTP, and the tunnel over NATS.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Request, Response, StatusCode, header};
use bytes::Bytes;
use futures_util::TryStreamExt;
use p2panda_core::SigningKey;
use rhio_api::model::{Failure, Outcome};
use rhio_api::operations::{HttpOp, Method};
use rhio_client::datasets::{Body, HttpTransport, Sending, Transport, Trust};
use rhio_config::{Config, Secret};
use rhio_nats::client::connect::ConnectSettings;
use rhio_nats::client::{Client, connect};
use tokio::time::{Instant, sleep, timeout};

use super::reply::{
    COMMAND_TIMEOUT, MAX_RESPONSE_LEN, RETRY, STATUS_TIMEOUT, SendError, StatusError, StatusReply, decode_outcome,
};
use crate::node_key;
use crate::server::access::Access;
use crate::server::class::Class;
use crate::server::request::Request as Command;
use crate::server::tunnel::call::{Call, Connection};

/// How long the daemon may take to accept a request over NATS. It covers a handover.
const REACH_TIMEOUT: Duration = Duration::from_secs(5);
/// How errors name the other end of the tunnel.
const TUNNEL: &str = "the daemon over NATS";

/// `remedy` explains a 401 if there is no token.
pub fn http(
    url: &str,
    token: Option<&Secret>,
    trust: Option<&Trust>,
    remedy: &str,
) -> Result<Arc<dyn Transport>, String> {
    let http = HttpTransport::with_trust(url, token.map(Secret::expose), trust).map_err(|error| error.to_string())?;
    Ok(if token.is_some() { Arc::new(http) } else { Arc::new(Anonymous { http, remedy: remedy.to_owned() }) })
}

/// HTTP without a token. The node's 401 names a header; this one names a setting.
struct Anonymous {
    http: HttpTransport,
    remedy: String,
}

impl Transport for Anonymous {
    fn send(&self, request: Request<Body>) -> Sending<'_> {
        Box::pin(async {
            let mut response = self.http.send(request).await?;
            if response.status() == StatusCode::UNAUTHORIZED {
                response.headers_mut().remove(header::CONTENT_LENGTH);
                *response.body_mut() = Bytes::from(serde_json::to_vec(&Failure { error: self.remedy.clone() })?).into();
            }
            Ok(response)
        })
    }
}

/// The tunnel. The node's key takes the place of the token.
pub struct Tunnel {
    client: Client,
    key: SigningKey,
}

impl Tunnel {
    pub async fn connect(config: &Config) -> Result<Self, String> {
        let key = signing_key(config)?;
        let client = connect::connect(&config.nats, "cli", ConnectSettings::default()).await;
        let tunnel = Self { client: client.map_err(|error| error.to_string())?, key };
        if tunnel.call(Instant::now() + REACH_TIMEOUT).probe().await { Ok(tunnel) } else { Err(tunnel.unreachable()) }
    }

    /// The configured node's status, over an existing connection.
    pub async fn status(client: &Client, config: &Config) -> Result<StatusReply, StatusError> {
        let no_response = |reason: String| StatusError::NoResponse { from: TUNNEL.to_owned(), reason };
        let tunnel = Self { client: client.clone(), key: signing_key(config).map_err(no_response)? };
        let connection = tunnel.open(Class::Read).await.map_err(no_response)?;
        let response = round_trip(connection, Method::Get, HttpOp::Status.path(), Bytes::new(), STATUS_TIMEOUT).await;
        match response.map_err(|error| no_response(error.to_string()))? {
            (status, body) if status.is_success() => StatusReply::decode(TUNNEL, &body),
            (status, _) => Err(StatusError::Unexpected { from: TUNNEL.to_owned(), reason: status.to_string() }),
        }
    }

    /// Sends a command at most once.
    pub(super) async fn command(config: &Config, command: &Command) -> Result<Outcome, SendError> {
        let tunnel = Self::connect(config).await.map_err(SendError::Undelivered)?;
        let connection = tunnel.open(Class::Command).await.map_err(SendError::Undelivered)?;
        let (path, body) = command.path_and_body();
        let method = command.verb.spec().route.method;
        let (status, body) = round_trip(connection, method, &path, body, COMMAND_TIMEOUT).await.map_err(|error| {
            format!("no response from {TUNNEL}: {error}; `rhio status` shows whether the command took effect")
        })?;
        Ok(decode_outcome(TUNNEL, status, &body)?)
    }

    fn call(&self, reach_by: Instant) -> Call<'_> {
        Call { client: &self.client, key: &self.key, leader: None, is_leader: Arc::new(|| true), reach_by }
    }

    fn unreachable(&self) -> String {
        format!(
            "no response from node {} over NATS; check that the daemon is running with this key, configuration and \
             version, and that both may publish and subscribe to {}.>",
            self.key.verifying_key(),
            self.client.inbox_prefix()
        )
    }

    async fn open(&self, class: Class) -> Result<Connection, String> {
        let call = self.call(Instant::now() + REACH_TIMEOUT);
        loop {
            match call.connect(Access::Granted, class).await {
                Some(connection) => return Ok(connection),
                None if Instant::now() < call.reach_by => sleep(RETRY).await,
                None => return Err(self.unreachable()),
            }
        }
    }

    async fn exchange(&self, request: Request<Body>) -> io::Result<Response<Body>> {
        let class = Class::of(request.method(), request.uri());
        let connection =
            self.open(class).await.map_err(|reason| io::Error::new(io::ErrorKind::ConnectionRefused, reason))?;
        let response = connection.send(request.map(axum::body::Body::from_stream)).await?;
        Ok(response.map(|body| Body::from_stream(body.into_data_stream().map_err(io::Error::other))))
    }
}

impl Transport for Tunnel {
    fn send(&self, request: Request<Body>) -> Sending<'_> {
        Box::pin(self.exchange(request))
    }
}

fn signing_key(config: &Config) -> Result<SigningKey, String> {
    let identity = node_key::load(config);
    let identity = identity.map_err(|error| format!("{error}; pass the node's key with --private-key-path"))?;
    Ok(identity.key)
}

/// Sends a small request, and buffers its response.
async fn round_trip(
    connection: Connection,
    method: Method,
    path: &str,
    body: Bytes,
    within: Duration,
) -> io::Result<(StatusCode, Bytes)> {
    let request = Request::builder().method(method.as_str()).uri(path).body(axum::body::Body::from(body));
    let request = request.map_err(io::Error::other)?;
    let exchange = async move {
        let (parts, body) = connection.send(request).await?.into_parts();
        let body = axum::body::to_bytes(body, MAX_RESPONSE_LEN).await.map_err(io::Error::other)?;
        io::Result::Ok((parts.status, body))
    };
    timeout(within, exchange).await?
}
