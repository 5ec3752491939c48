//! The layer that makes a standby forward `/api/v1/*` and `/health` to the leader, the process of this node that holds the
//! lease. Requests go through an encrypted tunnel over NATS. Status and health are combined with the standby's own.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderName, Method, StatusCode, Uri, header, request::Parts};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use futures_util::future::OptionFuture;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use rhio_api::model::{NodeStatus, Role};
use rhio_api::operations::HttpOp;
use rhio_api::{CommandError, ErrorKind};
use rhio_config::HealthFormat;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::debug;

use super::authorized::check_token;
use super::collections::IDEMPOTENCY_KEY;
use super::error::refusal;
use super::limits::{BODY_TIMEOUT, BodyRead, read_body_within};
use super::objects::HASH_HEADER;
use super::status;
use crate::server::access::Access;
use crate::server::class::{COLLECTION_TIMEOUT, Class, MAX_LONG_POLL};
use crate::server::request::MAX_REQUEST_LEN;
use crate::server::tunnel::call::{Call, Connection};
use crate::server::{collections, command};
use crate::status::overview::{MAX_COMMANDS, Overview};
use crate::status::{original, standby};

const STATUS: &str = HttpOp::Status.path();
const HEALTH: &str = HttpOp::Health.path();
const OPENAPI: &str = HttpOp::OpenApi.path();

/// Reads in flight; more wait.
const MAX_READS: usize = 16;
/// Requests to collections in flight, and how long more may wait for their turn.
const MAX_COLLECTION_REQUESTS: usize = 64;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a request that waits for a leader retries.
const RETRY: Duration = Duration::from_millis(50);
/// Request headers that are forwarded. Others can hold credentials.
const HEADERS: [HeaderName; 11] = [
    header::ACCEPT,
    header::CONTENT_RANGE,
    header::CONTENT_TYPE,
    header::IF_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_NONE_MATCH,
    header::IF_RANGE,
    header::IF_UNMODIFIED_SINCE,
    header::RANGE,
    HASH_HEADER,
    IDEMPOTENCY_KEY,
];
/// Longest response other than a transfer's. These are buffered, so that a lost one can be retried.
const MAX_RESPONSE_LEN: usize = 32 << 20;

/// How long a request waits for a leader, and then for its response.
struct Timeouts {
    leader: Duration,
    response: Duration,
}

/// The sum is below the timeout of `rhio status`.
const STATUS_TIMEOUTS: Timeouts = Timeouts { leader: Duration::from_secs(2), response: Duration::from_millis(2500) };
const READ_TIMEOUTS: Timeouts = Timeouts { leader: Duration::from_secs(2), response: Duration::from_secs(7) };
const COMMAND_TIMEOUTS: Timeouts =
    Timeouts { leader: Duration::from_secs(3), response: command::TIMEOUT.saturating_add(Duration::from_secs(1)) };
const COLLECTION_TIMEOUTS: Timeouts =
    Timeouts { leader: Duration::from_secs(3), response: COLLECTION_TIMEOUT.saturating_add(Duration::from_secs(1)) };
const LONG_POLL_TIMEOUTS: Timeouts =
    Timeouts { leader: Duration::from_secs(2), response: MAX_LONG_POLL.saturating_add(Duration::from_secs(5)) };
/// A transfer ends when its link does.
const TRANSFER_TIMEOUTS: Timeouts = Timeouts { leader: Duration::from_secs(3), response: Duration::MAX };

pub struct Forwarding {
    overview: Arc<Overview>,
    reads: Semaphore,
    commands: Semaphore,
    collections: Semaphore,
}

/// A response that combines the leader's state with the standby's.
#[derive(Clone, Copy)]
enum Report {
    Status,
    Health(HealthFormat),
}

impl Report {
    /// What to request from the leader, whatever its own `health_format` is. The original format needs the entries.
    fn source(self) -> Uri {
        Uri::from_static(match self {
            Self::Health(HealthFormat::Rhio) => "/health?format=rhio",
            Self::Status | Self::Health(HealthFormat::Original) => STATUS,
        })
    }

    fn of(self, status: NodeStatus) -> Response {
        match self {
            Self::Status => Json(status).into_response(),
            Self::Health(HealthFormat::Rhio) => Json(status.health).into_response(),
            Self::Health(HealthFormat::Original) => {
                Json(original::health(&status.health, &status.publications, &status.subscriptions)).into_response()
            }
        }
    }
}

/// Where a request ended up.
enum Outcome {
    /// This instance has become the leader.
    Local,
    Buffered(Response<Bytes>),
    Streamed(Response),
    Failed(Failure),
    Busy,
}

/// Why there is no response.
#[derive(Clone, Copy)]
enum Failure {
    /// The request has not run and never will.
    NotRun,
    /// The request was sent, and may have run.
    Lost,
    /// The response is too long to buffer.
    TooLarge,
}

enum Payload {
    Buffered(Bytes),
    Streamed(Body),
}

impl Payload {
    /// The body for one attempt. A stream serves only one.
    fn take(&mut self) -> Body {
        match self {
            Self::Buffered(bytes) => Body::from(bytes.clone()),
            Self::Streamed(body) => std::mem::take(body),
        }
    }
}

/// Forwards the request, unless this instance can serve it.
pub async fn layer(State(forwarding): State<Arc<Forwarding>>, request: Request, next: Next) -> Response {
    let overview = &forwarding.overview;
    let path = request.uri().path();
    let is_forwarded = (path.starts_with("/api/v1/") || path == HEALTH) && overview.role.get().enabled;
    if !is_forwarded || overview.is_serving() {
        return next.run(request).await;
    }
    let requires_token = overview.requires_token();
    let access = match path {
        // The original format is built from the leader's status. The outer layer redacts the result.
        HEALTH if requires_token => Access::Granted,
        _ => check_token(overview, &request),
    };
    let class = Class::of(request.method(), request.uri());
    let needs_token = requires_token || matches!(class, Class::Command | Class::Transfer | Class::Collection);
    // The local routes refuse it, with or without a leader.
    if needs_token && access != Access::Granted {
        return next.run(request).await;
    }
    let report = match path {
        _ if !request.method().is_safe() => None,
        STATUS => Some(Report::Status),
        HEALTH => match status::health_format(overview, request.uri()) {
            Ok(format) => Some(Report::Health(format)),
            Err(error) => return error.into_response(),
        },
        _ => None,
    };
    let (parts, body) = request.into_parts();
    let max_len = if class == Class::Collection { collections::MAX_REQUEST_LEN } else { MAX_REQUEST_LEN };
    let mut payload = match class {
        Class::Transfer => Payload::Streamed(body),
        // The leader limits the size of batches, and how many it holds.
        Class::Collection if parts.method == Method::POST && parts.uri.path().ends_with("/batch") => {
            Payload::Streamed(body)
        }
        _ => match read_body_within(body, max_len, BODY_TIMEOUT).await {
            Ok(body) => Payload::Buffered(body),
            Err(error) => return refusal(error),
        },
    };
    let mut forwarded = parts.clone();
    forwarded.uri = report.map_or(forwarded.uri, Report::source);
    let outcome = forwarding.forward(&forwarded, access, class, &mut payload).await;
    let is_command = !parts.method.is_safe();
    let path = parts.uri.path();
    match (outcome, report) {
        (Outcome::Buffered(response), Some(report))
            if parts.method == Method::GET && response.status() == StatusCode::OK =>
        {
            forwarding.combine(report, response.body()).await.unwrap_or_else(|| match report {
                Report::Health(HealthFormat::Original) => {
                    refusal(CommandError::new(ErrorKind::BadUpstream, "failed to decode the leader's status"))
                }
                _ => response.map(Body::from),
            })
        }
        (Outcome::Buffered(response), _) if matches!(payload, Payload::Streamed(_)) => response.map(Body::from),
        (Outcome::Buffered(response), _) => (Extension(BodyRead), response.map(Body::from)).into_response(),
        (Outcome::Streamed(response), _) => response,
        (Outcome::Failed(_), Some(report)) => forwarding.without_leader(report).await,
        (Outcome::Failed(failure), None) if path != OPENAPI => refusal(forwarding.explain(failure, class, is_command)),
        (Outcome::Busy, _) => refusal(busy()),
        (Outcome::Local | Outcome::Failed(_), _) => next.run(Request::from_parts(parts, payload.take())).await,
    }
}

impl Forwarding {
    pub fn new(overview: Arc<Overview>) -> Arc<Self> {
        Arc::new(Self {
            overview,
            reads: Semaphore::new(MAX_READS),
            commands: Semaphore::new(MAX_COMMANDS),
            collections: Semaphore::new(MAX_COLLECTION_REQUESTS),
        })
    }

    /// Forwards a read that the caller has authenticated and limited. `None` if this instance has become the leader.
    pub async fn download(&self, parts: &Parts) -> Result<Option<Response>, CommandError> {
        let mut payload = Payload::Buffered(Bytes::new());
        match self.forward(parts, Access::Granted, Class::Transfer, &mut payload).await {
            Outcome::Local => Ok(None),
            Outcome::Buffered(response) => Ok(Some(response.map(Body::from))),
            Outcome::Streamed(response) => Ok(Some(response)),
            Outcome::Failed(failure) => Err(self.explain(failure, Class::Transfer, false)),
            Outcome::Busy => Err(busy()),
        }
    }

    /// Waits for a leader. Only a plain read is repeated if its response is lost.
    async fn forward(&self, parts: &Parts, access: Access, class: Class, payload: &mut Payload) -> Outcome {
        let overview = &self.overview;
        // The outer layer limits long polls and transfers.
        let (timeouts, permits) = match class {
            Class::Read if matches!(parts.uri.path(), STATUS | HEALTH) => (STATUS_TIMEOUTS, Some(&self.reads)),
            Class::Read => (READ_TIMEOUTS, Some(&self.reads)),
            Class::Command => (COMMAND_TIMEOUTS, Some(&self.commands)),
            Class::LongPoll => (LONG_POLL_TIMEOUTS, None),
            Class::Transfer => (TRANSFER_TIMEOUTS, None),
            Class::Collection => (COLLECTION_TIMEOUTS, None),
        };
        // Queueing behind other writers does not count against the wait for a leader.
        let turn = OptionFuture::from((class == Class::Collection).then(|| self.collections.acquire()));
        let Ok(_turn) = timeout(QUEUE_TIMEOUT, turn).await else { return Outcome::Busy };
        let is_repeatable = matches!(class, Class::Read | Class::Collection) && parts.method.is_safe();
        let reach_by = Instant::now() + timeouts.leader;
        while !overview.is_serving() && Instant::now() < reach_by {
            let role = overview.role.get();
            if let (Role::Standby, Some(leader), Some((client, key))) = (role.role, role.leader, overview.standby()) {
                let permit = OptionFuture::from(permits.map(Semaphore::acquire));
                let Ok(_permit) = timeout_at(reach_by, permit).await else { return Outcome::Busy };
                let watched = Arc::clone(overview);
                let called = Some(leader.clone());
                let is_leader = Arc::new(move || watched.role.get().leader == called);
                let call = Call { client: &client, key: &key, leader: Some(&leader.replica_id), is_leader, reach_by };
                if let Some(connection) = call.connect(access, class).await {
                    match timeout(timeouts.response, exchange(connection, request(parts, payload.take()), class)).await
                    {
                        Ok(Err(Failure::Lost)) | Err(_) if is_repeatable => {}
                        Ok(outcome) => return outcome.unwrap_or_else(Outcome::Failed),
                        Err(_) => return Outcome::Failed(Failure::Lost),
                    }
                }
            }
            sleep(RETRY).await;
        }
        if overview.is_active() { Outcome::Local } else { Outcome::Failed(Failure::NotRun) }
    }

    /// The leader's response with this standby's part. `None` if it cannot be decoded.
    async fn combine(&self, report: Report, body: &[u8]) -> Option<Response> {
        let overview = &self.overview;
        let status = async || standby::status(serde_json::from_slice(body).ok()?, &overview.status().await);
        Some(match report {
            Report::Status => Json(status().await?).into_response(),
            Report::Health(HealthFormat::Original) => report.of(serde_json::from_value(status().await?).ok()?),
            Report::Health(HealthFormat::Rhio) => {
                let leader = serde_json::from_slice(body).ok()?;
                let replica = overview.role.get().replica;
                Json(standby::health(leader, &overview.health(), &replica)).into_response()
            }
        })
    }

    async fn without_leader(&self, report: Report) -> Response {
        let mut status = self.overview.status().await;
        standby::add_no_leader(&mut status.health, self.no_leader());
        if let Some(ha) = &mut status.ha {
            ha.leader = None;
        }
        report.of(status)
    }

    fn no_leader(&self) -> String {
        let is_connected = self.overview.nats().is_some_and(|client| client.is_connected());
        match self.overview.role.get().leader {
            _ if !is_connected => "no leader is reachable, because this standby is not connected to NATS".to_owned(),
            Some(leader) => format!("no leader is reachable: {} holds the lease but does not respond", leader.replica),
            None => "no leader is reachable: no instance holds the lease".to_owned(),
        }
    }

    fn explain(&self, failure: Failure, class: Class, is_command: bool) -> CommandError {
        let effect = if is_command { "the command has not run; " } else { "" };
        let lost = |kind, advice: &str| CommandError::new(kind, format!("no response from the leader; {advice}"));
        match failure {
            Failure::NotRun => CommandError::unavailable(format!("{}; {effect}try again shortly", self.no_leader())),
            Failure::Lost if !is_command => lost(ErrorKind::Unavailable, "try again"),
            Failure::Lost if class == Class::Collection => lost(ErrorKind::Timeout, collections::UNKNOWN_OUTCOME),
            Failure::Lost if class == Class::Transfer => {
                lost(ErrorKind::Timeout, "`rhio ls` shows whether the object was stored")
            }
            Failure::Lost => lost(ErrorKind::Timeout, "`rhio status` shows whether the command took effect"),
            Failure::TooLarge => CommandError::new(
                ErrorKind::BadUpstream,
                format!("the response exceeds {MAX_RESPONSE_LEN} bytes; request less, or use the leader's HTTP port"),
            ),
        }
    }
}

fn busy() -> CommandError {
    CommandError::unavailable("too many requests are waiting for the leader; try again later")
}

/// The request for the leader, without credentials.
fn request(parts: &Parts, body: Body) -> Request {
    let mut request = Request::new(body);
    *request.method_mut() = parts.method.clone();
    *request.uri_mut() = parts.uri.path_and_query().cloned().map(Into::into).unwrap_or_default();
    for (name, value) in parts.headers.iter().filter(|(name, _)| HEADERS.contains(name)) {
        request.headers_mut().append(name, value.clone());
    }
    request
}

async fn exchange(connection: Connection, request: Request, class: Class) -> Result<Outcome, Failure> {
    let response = connection.send(request).await.map_err(|error| {
        debug!(%error, "failed to forward a request to the leader");
        Failure::Lost
    })?;
    if class == Class::Transfer {
        return Ok(Outcome::Streamed(response));
    }
    let (parts, body) = response.into_parts();
    match Limited::new(body, MAX_RESPONSE_LEN).collect().await {
        Ok(body) => Ok(Outcome::Buffered(Response::from_parts(parts, body.to_bytes()))),
        Err(error) if error.is::<LengthLimitError>() => Err(Failure::TooLarge),
        Err(_) => Err(Failure::Lost),
    }
}
