//! Requests to a node, with retries.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{Request, Response};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::error::Error;
use super::model::CollectionInfo;
use crate::datasets::retry::Retry;
use crate::datasets::{self, Body, Transport};

pub(super) const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// Reads and writes collections and votes through one node. Clones share the transport.
///
/// A request that breaks, times out, or gets the status 408, 429, 502, 503 or 504 is retried for 20 seconds, or for the
/// timeout if that is shorter. A node that refuses the first connection fails the request at once.
#[derive(Clone, Debug)]
pub struct Client {
    pub(super) node: datasets::Client,
}

impl From<datasets::Client> for Client {
    fn from(node: datasets::Client) -> Self {
        Self { node }
    }
}

impl Client {
    /// A client of the node at this address; see [`datasets::HttpTransport::new`]. It connects with the first request.
    ///
    /// # Errors
    /// When the address or the token is malformed.
    pub fn http(url: &str, token: Option<&str>) -> Result<Self, Error> {
        Ok(datasets::Client::http(url, token)?.into())
    }

    /// A client over any transport.
    pub fn new(transport: Arc<dyn Transport>) -> Self {
        datasets::Client::new(transport).into()
    }

    /// How long one attempt may wait for the node; by default 60 seconds.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        self.node.with_timeout(timeout).into()
    }

    /// The node's collections.
    ///
    /// # Errors
    /// When the node is unreachable.
    pub async fn collections(&self) -> Result<Vec<CollectionInfo>, Error> {
        #[derive(Deserialize)]
        struct List {
            collections: Vec<CollectionInfo>,
        }
        Ok(self.get::<List>("/api/v1/collections").await?.collections)
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, uri: &str) -> Result<T, Error> {
        parse(&self.send(request(Request::get(uri), None)?).await?)
    }

    /// Sends a request that is safe to repeat, and returns the successful response.
    pub(super) async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        self.send_with(request, false).await
    }

    /// Like [`Self::send`]. If an earlier request of the operation has reached the node, a refused connection is
    /// retried too.
    pub(super) async fn send_with(&self, request: Request<Bytes>, was_reached: bool) -> Result<Response<Bytes>, Error> {
        let mut retry = Retry::default();
        let mut may_have_run = false;
        let mut is_reached = false;
        loop {
            let error = match self.attempt(&request).await {
                Err(Error::Request(error)) => error,
                outcome => return outcome,
            };
            let is_refused = matches!(&error, datasets::Error::Connection(error) if error.kind() == io::ErrorKind::ConnectionRefused);
            if (was_reached || !is_refused) && !std::mem::replace(&mut is_reached, true) {
                retry.progressed();
            }
            may_have_run |= !is_refused && matches!(error.status(), None | Some(500 | 502 | 504));
            if let Some(backoff) = retry.backoff(&error, self.node.timeout) {
                tokio::time::sleep(backoff).await;
                continue;
            }
            let key = request.headers().get(IDEMPOTENCY_KEY).filter(|_| may_have_run);
            return Err(match key.map(|key| String::from_utf8_lossy(key.as_bytes()).into_owned()) {
                Some(idempotency_key) => Error::Unconfirmed { idempotency_key, source: error },
                None => Error::Request(error),
            });
        }
    }

    async fn attempt(&self, request: &Request<Bytes>) -> Result<Response<Bytes>, Error> {
        let request = request.clone().map(|body| if body.is_empty() { Body::empty() } else { body.into() });
        let response = self.node.timed(self.node.transport.send(request)).await?;
        if !response.status().is_success() {
            let status = response.status().as_u16();
            let refusal = self.node.refusal(response).await;
            return Err(Error::refused(status, refusal.error, refusal.path));
        }
        let (head, body) = response.into_parts();
        Ok(Response::from_parts(head, self.node.json_bytes(body).await?))
    }
}

/// A request, with a JSON body if there is one.
pub(super) fn request(mut head: http::request::Builder, json: Option<String>) -> Result<Request<Bytes>, Error> {
    if let Some(json) = &json {
        head = head.header(CONTENT_TYPE, "application/json").header(CONTENT_LENGTH, json.len());
    }
    head.body(json.unwrap_or_default().into())
        .map_err(|error| Error::argument(format_args!("invalid request: {error}")))
}

pub(super) fn parse<T: DeserializeOwned>(response: &Response<Bytes>) -> Result<T, Error> {
    serde_json::from_slice(response.body()).map_err(Error::protocol)
}
