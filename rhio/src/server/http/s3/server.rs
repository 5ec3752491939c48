//! The S3 gateway's server: authenticates a request, bounds the requests in flight, and runs each here or at the
//! leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use axum::routing::get;
use http_body_util::BodyExt;
use rhio_blobs::bucket::s3::gateway::{self, Code, Operation, RequestHead, S3Error};
use rhio_config::{GatewayBucket, S3Gateway};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::response::{HOST_ID, finish, from_router, host_id, unavailable, xml};
use super::{listing, object};
use crate::server::access::Access;
use crate::server::command;
use crate::server::http::forwarding::Forwarding;
use crate::server::http::limits::holding;
use crate::status::overview::Overview;

/// What a standby puts before the path of a request that it forwards.
const FORWARDED_PREFIX: &str = "/s3";
/// After the first byte, the router and the connection time out a transfer that stalls.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_IN_FLIGHT: usize = 128;
/// Query engines send bursts, which should wait rather than back off.
const MAX_QUEUED: usize = 512;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

struct Server {
    overview: Arc<Overview>,
    admission: Admission,
    /// `None` behind the tunnel, so that no request is forwarded twice.
    forwarding: Option<Arc<Forwarding>>,
}

/// The routes of the gateway's port.
pub fn router(overview: Arc<Overview>) -> Router {
    let forwarding = Some(Forwarding::new(Arc::clone(&overview)));
    let server = Arc::new(Server { overview, admission: Admission::new(), forwarding });
    Router::new().fallback(serve_client).with_state(server)
}

/// Adds the route for requests that a standby has authenticated.
pub fn with_forwarded_route(routes: Router, overview: Arc<Overview>) -> Router {
    let server = Arc::new(Server { overview, admission: Admission::new(), forwarding: None });
    routes.route(&format!("{FORWARDED_PREFIX}/{{*path}}"), get(serve_standby).with_state(server))
}

async fn serve_client(State(server): State<Arc<Server>>, request: Request) -> Response {
    let has_body = !request.body().is_end_stream();
    let (parts, _) = request.into_parts();
    let (operation, outcome) = match server.accept(&parts) {
        Ok((settings, operation)) => {
            let outcome = server.run(&settings, &operation, &parts).await;
            (Some(operation), outcome)
        }
        Err(error) => (None, Err(error)),
    };
    let mut response = finish(outcome, parts.uri.path());
    if let Ok(id) = HeaderValue::try_from(host_id(server.overview.public_key())) {
        response.headers_mut().insert(HOST_ID, id);
    }
    // No body is ever read, so the client must not send another request on this connection.
    if has_body {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    counted(Arc::clone(&server.overview), operation.as_ref(), response)
}

async fn serve_standby(State(server): State<Arc<Server>>, request: Request) -> Response {
    let (parts, _) = request.into_parts();
    let path = parts.uri.path().strip_prefix(FORWARDED_PREFIX).unwrap_or_default();
    let outcome = match server.accept_forwarded(&parts, path) {
        Ok((settings, operation)) => server.run(&settings, &operation, &parts).await,
        Err(error) => Err(error),
    };
    finish(outcome, path)
}

impl Server {
    fn accept(&self, parts: &Parts) -> Result<(Arc<S3Gateway>, Operation), S3Error> {
        let disabled = || S3Error::new(Code::AccessDenied, "the S3 gateway is disabled");
        let settings = self.overview.s3_gateway().ok_or_else(disabled)?;
        let head = request_head(parts, parts.uri.path());
        gateway::authenticate(head, settings.access_key.expose(), settings.secret_key.expose(), SystemTime::now())?;
        Ok((settings, gateway::parse(head)?))
    }

    fn accept_forwarded(&self, parts: &Parts, path: &str) -> Result<(Arc<S3Gateway>, Operation), S3Error> {
        if parts.extensions.get::<Access>() != Some(&Access::Granted) {
            return Err(S3Error::new(Code::AccessDenied, "the request is not authenticated"));
        }
        let operation = gateway::parse(request_head(parts, path))?;
        // The standby maps this bucket, so the two configurations differ, as during a rollout.
        let settings = self.overview.s3_gateway().filter(|settings| source(settings, &operation).is_ok());
        let settings = settings.ok_or_else(|| unavailable("the leader's s3_gateway.buckets lacks this bucket"))?;
        Ok((settings, operation))
    }

    async fn run(&self, settings: &S3Gateway, operation: &Operation, parts: &Parts) -> Result<Response, S3Error> {
        let permit = self.admission.admit().await?;
        let outcome = timeout(FIRST_BYTE_TIMEOUT, Box::pin(self.execute(settings, operation, parts))).await;
        let response = outcome.map_err(|_| unavailable("timed out before the first byte; try again"))??;
        Ok(response.map(|body| holding(body, permit)))
    }

    async fn execute(&self, settings: &S3Gateway, operation: &Operation, parts: &Parts) -> Result<Response, S3Error> {
        let source = source(settings, operation);
        if source.is_ok()
            && let Some(response) = self.forward(parts).await?
        {
            return Ok(response);
        }
        let router = command::router(&self.overview).map_err(from_router);
        let target = source.and_then(|source| Ok((router?, source)));
        match operation {
            Operation::ListBuckets(request) => {
                let names: Vec<_> = settings.buckets.keys().map(String::as_str).collect();
                Ok(xml(gateway::buckets_xml(request, &names)))
            }
            Operation::GetBucketLocation { .. } => target.map(|_| xml(gateway::location_xml())),
            Operation::HeadBucket { .. } => {
                let (router, source) = target?;
                listing::head(&router, source).await
            }
            Operation::ListObjects(request) => {
                let (router, source) = target?;
                listing::list(&router, source, request).await
            }
            Operation::HeadObject(request) | Operation::GetObject(request) => {
                let (router, source) = target?;
                object::get(&router, source, request, parts).await
            }
        }
    }

    /// The leader's response, or `None` if this replica is to serve the request.
    async fn forward(&self, parts: &Parts) -> Result<Option<Response>, S3Error> {
        let is_standby = !self.overview.is_serving() && self.overview.role.get().enabled;
        let Some(forwarding) = self.forwarding.as_ref().filter(|_| is_standby) else { return Ok(None) };
        let query = gateway::without_signature(parts.uri.query().unwrap_or_default());
        let uri = format!("{FORWARDED_PREFIX}{}?{query}", parts.uri.path());
        let mut forwarded = parts.clone();
        forwarded.uri = uri.parse().map_err(|_| S3Error::new(Code::InvalidUri, "the URI is invalid"))?;
        Box::pin(forwarding.download(&forwarded)).await.map_err(from_router)
    }
}

fn request_head<'a>(parts: &'a Parts, path: &'a str) -> RequestHead<'a> {
    RequestHead { method: &parts.method, path, query: parts.uri.query().unwrap_or_default(), headers: &parts.headers }
}

/// The catalog that the operation's bucket is mapped to.
fn source<'a>(settings: &'a S3Gateway, operation: &Operation) -> Result<&'a GatewayBucket, S3Error> {
    let source = operation.bucket().and_then(|name| settings.buckets.get(name));
    source.ok_or_else(|| S3Error::new(Code::NoSuchBucket, "the bucket is not in s3_gateway.buckets"))
}

/// Counts the response, and an object's content as it is sent.
fn counted(overview: Arc<Overview>, operation: Option<&Operation>, response: Response) -> Response {
    let status = response.status();
    let labels = (operation.map_or("unknown", Operation::name), status.as_u16());
    *overview.gateway_traffic.requests.lock().entry(labels).or_default() += 1;
    if !(matches!(operation, Some(Operation::GetObject(_))) && status.is_success()) {
        return response;
    }
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            let len = frame.data_ref().map_or(0, Bytes::len) as u64;
            overview.gateway_traffic.sent_bytes.fetch_add(len, Ordering::Relaxed);
            frame
        }))
    })
}

/// A concurrency limit with a bounded queue.
struct Admission {
    in_flight: Arc<Semaphore>,
    queued: Semaphore,
}

impl Admission {
    fn new() -> Self {
        Self { in_flight: Arc::new(Semaphore::new(MAX_IN_FLIGHT)), queued: Semaphore::new(MAX_QUEUED) }
    }

    /// Waits for a permit, which the request must keep until its response is sent.
    async fn admit(&self) -> Result<OwnedSemaphorePermit, S3Error> {
        let busy = || S3Error::new(Code::SlowDown, format!("{MAX_IN_FLIGHT} requests are already in flight"));
        let _queued = self.queued.try_acquire().map_err(|_| busy())?;
        let permit = timeout(QUEUE_TIMEOUT, Arc::clone(&self.in_flight).acquire_owned()).await;
        permit.ok().and_then(Result::ok).ok_or_else(busy)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_full_queue_gets_slow_down_and_a_queued_request_gets_the_next_permit() {
        let admission = Admission { in_flight: Arc::new(Semaphore::new(1)), queued: Semaphore::new(1) };
        let running = admission.admit().await.unwrap();
        let mut queued = pin!(admission.admit());
        assert!(queued.as_mut().now_or_never().is_none());
        assert_eq!(admission.admit().now_or_never().unwrap().unwrap_err().code, Code::SlowDown);
        drop(running);
        assert!(queued.await.is_ok());
    }
}
