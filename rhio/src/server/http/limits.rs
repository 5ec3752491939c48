//! Bounds the time of each HTTP request, the size of its body, and the number of requests of each class (reads, commands,
//! long polls, transfers and requests to collections), so that no class can starve another.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::{HeaderValue, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http_body_util::BodyExt;
use rhio_api::{CommandError, ErrorKind};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::error::refusal;
use crate::server::class::{COLLECTION_TIMEOUT, Class, MAX_LONG_POLL};
use crate::server::command;
use crate::server::request::MAX_REQUEST_LEN;

/// Open connections. A further one replaces the one that has been idle longest.
pub const MAX_CONNECTIONS: usize = 2048;
/// Transfers in flight. As many more may wait for [`DEADLINE`].
const MAX_TRANSFERS: usize = 64;
const MAX_LONG_POLLS: usize = 32;
const MAX_COLLECTION_REQUESTS: usize = 1024;
/// Reads in flight, until their responses are sent. More wait, except for the probes.
const MAX_READS: usize = 256;
/// How long a read may take.
const DEADLINE: Duration = Duration::from_secs(10);
/// How long a client may take to send a body.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(5);

// Health checks must still get a connection.
const _: () = assert!(2 * MAX_TRANSFERS + MAX_LONG_POLLS + MAX_COLLECTION_REQUESTS + MAX_READS + 64 <= MAX_CONNECTIONS);

pub struct Limits {
    transfers: Arc<Semaphore>,
    queued_transfers: Semaphore,
    reads: Arc<Semaphore>,
    long_polls: Semaphore,
    collection_requests: Semaphore,
}

/// Marks a response whose request was read to its end, so that an error need not close the connection.
#[derive(Clone, Copy)]
pub struct BodyRead;

/// Applies the limits, and adds the headers that every response has.
pub async fn layer(State(limits): State<Arc<Limits>>, request: Request, next: Next) -> Response {
    let has_body = !request.body().is_end_stream();
    let mut response = match Class::of(request.method(), request.uri()) {
        Class::Read if matches!(request.uri().path(), "/livez" | "/readyz") => {
            within(Duration::ZERO, request, next).await
        }
        Class::Read => match timeout(DEADLINE, Arc::clone(&limits.reads).acquire_owned()).await {
            Ok(Ok(permit)) => within(Duration::ZERO, request, next).await.map(|body| holding(body, permit)),
            _ => busy(&format!("{MAX_READS} reads are already in flight")),
        },
        Class::Command => within(BODY_TIMEOUT + command::TIMEOUT, request, next).await,
        Class::LongPoll => match limits.long_polls.try_acquire() {
            Ok(_permit) => within(MAX_LONG_POLL, request, next).await,
            Err(_) => busy(&format!("{MAX_LONG_POLLS} requests are already waiting")),
        },
        Class::Collection => match limits.collection_requests.try_acquire() {
            Ok(_permit) => within(BODY_TIMEOUT + COLLECTION_TIMEOUT, request, next).await,
            Err(_) => busy(&format!("{MAX_COLLECTION_REQUESTS} requests to collections are already in flight")),
        },
        // A transfer has no deadline: the router and the connection time out when it stalls.
        Class::Transfer => match limits.admit_transfer().await {
            Some(permit) => next.run(request).await.map(|body| holding(body, permit)),
            None => busy(&format!("{MAX_TRANSFERS} transfers are already in progress")),
        },
    };
    // A refusal can leave the body unread, which ends the connection. The client must not send another request on it.
    if has_body && !response.status().is_success() && response.extensions().get::<BodyRead>().is_none() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    let headers = response.headers_mut();
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

impl Limits {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            transfers: Arc::new(Semaphore::new(MAX_TRANSFERS)),
            queued_transfers: Semaphore::new(MAX_TRANSFERS),
            reads: Arc::new(Semaphore::new(MAX_READS)),
            long_polls: Semaphore::new(MAX_LONG_POLLS),
            collection_requests: Semaphore::new(MAX_COLLECTION_REQUESTS),
        })
    }

    async fn admit_transfer(&self) -> Option<OwnedSemaphorePermit> {
        let _queued = self.queued_transfers.try_acquire().ok()?;
        timeout(DEADLINE, Arc::clone(&self.transfers).acquire_owned()).await.ok()?.ok()
    }
}

async fn within(extra: Duration, request: Request, next: Next) -> Response {
    let response = timeout(DEADLINE + extra, next.run(request)).await;
    response.unwrap_or_else(|_| refusal(CommandError::unavailable("request timed out; try again")))
}

/// Keeps the permit until the body is sent or dropped.
pub fn holding(body: Body, permit: impl Send + 'static) -> Body {
    Body::new(body.map_err(move |error| {
        let _released_on_drop = &permit;
        error
    }))
}

fn busy(reason: &str) -> Response {
    let headers = [(header::RETRY_AFTER, "1"), (header::CONNECTION, "close")];
    (headers, refusal(CommandError::unavailable(format!("{reason}; try again later")))).into_response()
}

/// Reads the small body of a command.
pub async fn read_body(body: Body) -> Result<Bytes, CommandError> {
    read_body_within(body, MAX_REQUEST_LEN, BODY_TIMEOUT).await
}

pub async fn read_body_within(body: Body, max_len: usize, limit: Duration) -> Result<Bytes, CommandError> {
    let (kind, reason) = match timeout(limit, axum::body::to_bytes(body, max_len)).await {
        Ok(Ok(payload)) => return Ok(payload),
        Ok(Err(_)) => (ErrorKind::TooLarge, format!("the body is incomplete or longer than {max_len} bytes")),
        Err(_) => (ErrorKind::RequestTimeout, "timed out reading the request body".to_owned()),
    };
    Err(CommandError::new(kind, reason))
}
