//! The transports for any HTTP route: plain HTTP, and the tunnel over NATS.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Request, Response, StatusCode, header};
use bytes::Bytes;
use futures_util::TryStreamExt;
use p2panda_core::SigningKey;
use rhio_api::model::Failure;
use rhio_client::datasets::{Body, HttpTransport, Sending, Transport};
use rhio_config::{Config, Secret};
use rhio_nats::client::Client;
use rhio_nats::connect::{self, ConnectSettings};
use tokio::time::{Instant, sleep};

use super::nats::RETRY;
use crate::node_key;
use crate::server::access::Access;
use crate::server::class::Class;
use crate::server::tunnel::call::Call;

/// How long the daemon may take to accept a request over NATS. It covers a handover.
const REACH_TIMEOUT: Duration = Duration::from_secs(5);

/// `remedy` explains a 401 if there is no token.
pub fn http(url: &str, token: Option<&Secret>, remedy: &str) -> Result<Arc<dyn Transport>, String> {
    let http = HttpTransport::new(url, token.map(Secret::expose)).map_err(|error| error.to_string())?;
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
        let identity = node_key::load(config);
        let identity = identity.map_err(|error| format!("{error}; pass the node's key with --private-key-path"))?;
        let client = connect::connect(&config.nats, "cli", ConnectSettings::default()).await;
        let tunnel = Self { client: client.map_err(|error| error.to_string())?, key: identity.signing_key().clone() };
        if tunnel.call(Instant::now() + REACH_TIMEOUT).probe().await { Ok(tunnel) } else { Err(tunnel.unreachable()) }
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

    async fn exchange(&self, request: Request<Body>) -> io::Result<Response<Body>> {
        let (call, class) = (self.call(Instant::now() + REACH_TIMEOUT), Class::of(request.method(), request.uri()));
        let connection = loop {
            match call.connect(Access::Granted, class).await {
                Some(connection) => break connection,
                None if Instant::now() < call.reach_by => sleep(RETRY).await,
                None => return Err(io::Error::new(io::ErrorKind::ConnectionRefused, self.unreachable())),
            }
        };
        let response = connection.send(request.map(axum::body::Body::from_stream)).await?;
        Ok(response.map(|body| Body::from_stream(body.into_data_stream().map_err(io::Error::other))))
    }
}

impl Transport for Tunnel {
    fn send(&self, request: Request<Body>) -> Sending<'_> {
        Box::pin(self.exchange(request))
    }
}
