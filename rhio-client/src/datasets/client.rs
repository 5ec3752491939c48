//! Requests to a node, with timeouts and the API's errors.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::error::Error;
use super::http_transport::HttpTransport;
use super::retry::LastProgress;
use super::transport::{Body, Transport};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// A provider may have to hash a large object again before it can send the first byte.
const DEFAULT_FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const MAX_JSON_LEN: usize = 64 * 1024 * 1024;
const MAX_ERROR_LEN: usize = 64 * 1024;

/// The body of an error response.
#[derive(Deserialize)]
pub(crate) struct Refusal {
    pub error: String,
    pub path: Option<String>,
}

/// Lists, reads and writes objects through one node. Clones share the transport.
#[derive(Clone)]
pub struct Client {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) timeout: Duration,
    pub(super) first_byte_timeout: Duration,
    /// Set for the downloads of a folder, which wait for a link to return if any of them has used it.
    pub(super) shared_progress: Option<LastProgress>,
}

impl Client {
    /// A client of the node at this address; see [`HttpTransport::new`]. It connects with the first request.
    ///
    /// # Errors
    /// When the address or the token is malformed.
    pub fn http(url: &str, token: Option<&str>) -> Result<Self, Error> {
        Ok(Self::new(Arc::new(HttpTransport::new(url, token)?)))
    }

    /// A client over any transport.
    pub fn new(transport: Arc<dyn Transport>) -> Self {
        Self {
            transport,
            timeout: DEFAULT_TIMEOUT,
            first_byte_timeout: DEFAULT_FIRST_BYTE_TIMEOUT,
            shared_progress: None,
        }
    }

    /// How long a request may go without moving any data. It does not limit a transfer's duration. By default
    /// 60 seconds, and 30 minutes for the first byte of a read.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        (self.timeout, self.first_byte_timeout) = (timeout, timeout);
        self
    }

    /// Sends any request of the API, once.
    ///
    /// # Errors
    /// When there is no response in time, or its status is not 2xx.
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Body>, Error> {
        self.successful(self.timed(self.transport.send(request)).await?).await
    }

    /// Gets the JSON at a path such as `/api/v1/receipts`, once.
    ///
    /// # Errors
    /// As [`Client::send`], and when the body is not a `T`.
    pub async fn get_json<T: DeserializeOwned>(&self, path_and_query: &str) -> Result<T, Error> {
        self.json(self.send(request(Request::get(path_and_query), Body::empty())?).await?).await
    }

    pub(super) async fn json<T: DeserializeOwned>(&self, response: Response<Body>) -> Result<T, Error> {
        let bytes = self.json_bytes(response.into_body()).await?;
        serde_json::from_slice(&bytes).map_err(|error| Error::Protocol(error.to_string()))
    }

    pub(crate) async fn json_bytes(&self, body: Body) -> Result<Bytes, Error> {
        self.timed(body.bytes(MAX_JSON_LEN)).await
    }

    pub(super) async fn successful(&self, response: Response<Body>) -> Result<Response<Body>, Error> {
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        Err(Error::Status { status: status.as_u16(), reason: self.refusal(response).await.error })
    }

    pub(crate) async fn refusal(&self, response: Response<Body>) -> Refusal {
        let status = response.status();
        let body = self.timed(response.into_body().bytes(MAX_ERROR_LEN)).await.unwrap_or_default();
        serde_json::from_slice(&body)
            .unwrap_or_else(|_| Refusal { error: format!("the node responded with {status}"), path: None })
    }

    pub(crate) async fn timed<T>(&self, step: impl Future<Output = std::io::Result<T>>) -> Result<T, Error> {
        let outcome = tokio::time::timeout(self.timeout, step).await;
        outcome.map_err(|_| Error::Timeout(self.timeout))?.map_err(Error::Connection)
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

pub(super) fn request(head: http::request::Builder, body: Body) -> Result<Request<Body>, Error> {
    head.body(body).map_err(|error| Error::Invalid(format!("invalid request: {error}")))
}
