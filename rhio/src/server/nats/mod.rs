//! The NATS service `rhio` (micro API). `docs/reference/nats-api.md` lists its subjects.
//!
//! Any node of the account may get a request to `rhio.<command>`, and replies with text. Only one gets a request to
//! `rhio.node.<public key>.<command>`, and replies with the JSON of the HTTP API.

mod collections;
mod endpoints;
mod import;
mod truncate;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{SelectAll, unfold};
use rhio_api::model::{NodeIdentity, Votes};
use rhio_api::operations::{NatsOp, Verb};
use rhio_api::{CommandError, ErrorKind};
use rhio_nats::client::ClientError;
use rhio_nats::service::{Request, Requests, Service, denied_subjects};
use tokio::sync::{Semaphore, SetOnce};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use self::endpoints::{Endpoint, Handler};
use crate::server::access::Access;
use crate::server::{command, request, votes};
use crate::status::overview::{Overview, Running};

const NAME: &str = "rhio";
/// Imports that run at once; more wait their turn.
const MAX_IMPORTS: usize = 4;
/// Requests in flight; more are refused.
const MAX_REQUESTS: usize = 64;
/// Delay before the service is registered again.
const RETRY: Duration = Duration::from_secs(5);
/// The `Nats-Service-Error-Code` of a request without a required token.
const UNAUTHORIZED: u16 = 401;

/// Sets `registered` once the server has confirmed the service, or that wait has timed out.
pub async fn run(node: Running, overview: Arc<Overview>, registered: Arc<SetOnce<()>>, stop: CancellationToken) {
    let mut pending = JoinSet::new();
    let in_flight = TaskTracker::new();
    let register = async {
        loop {
            if let Err(error) = serve(&node, &overview, &registered, &mut pending, &in_flight).await {
                warn!(code = "nats_service_failed", %error, "failed to register the rhio.* NATS service; retrying in 5s");
            }
            tokio::time::sleep(RETRY).await;
        }
    };
    stop.run_until_cancelled(register).await;
    in_flight.close();
    let _ = tokio::time::timeout(command::GRACE, async { tokio::join!(pending.join_all(), in_flight.wait()) }).await;
}

async fn serve(
    node: &Running,
    overview: &Arc<Overview>,
    registered: &SetOnce<()>,
    pending: &mut JoinSet<()>,
    in_flight: &TaskTracker,
) -> Result<(), ClientError> {
    let description = "rhio: replicates subjects and buckets between clusters";
    let version = env!("CARGO_PKG_VERSION");
    let key = overview.public_key().to_string();
    let mut optional = endpoints::optional(&key);
    let subjects: Vec<_> = optional.iter().map(|endpoint| endpoint.subject.as_str()).collect();
    let denied = denied_subjects(&node.client, &subjects).await;
    optional.retain(|endpoint| !denied.contains(&endpoint.subject));
    log_denied(&denied);
    overview.set_denied_subjects(denied.clone());

    let service = Service::register(&node.client, NAME, version, description, key).await?;
    let mut requests = SelectAll::new();
    for Endpoint { name, subject, handler } in endpoints::required().into_iter().chain(optional) {
        let source = service.endpoint(name, &subject).await?;
        let next = move |mut source: Requests| async move { Some(((handler, source.next().await?), source)) };
        requests.push(Box::pin(unfold(source, next)));
    }
    let collections = collections::serve(&service, node, overview, in_flight, |more| {
        log_denied(more);
        overview.set_denied_subjects([&denied, more].concat());
    });
    let mut requests = pin!(requests.take_until(collections));
    service.confirm().await;
    let _ = registered.set(());
    debug!("registered the NATS service");
    let imports = Arc::new(Semaphore::new(MAX_IMPORTS));
    while let Some((handler, request)) = requests.next().await {
        let found = handler.map_or_else(|| Handler::of_node_subject(request.subject()), Ok);
        let needs_token = match found {
            Ok(Handler::Op(NatsOp::Import)) => overview.import_requires_token(),
            _ => overview.requires_token(),
        };
        if needs_token && let Some(reason) = denial(overview, &request) {
            if matches!(found, Ok(Handler::Op(NatsOp::Status))) {
                reply_identity(&request, overview).await;
            } else if let Err(error) = request.respond_error(UNAUTHORIZED, reason.to_owned()).await {
                debug!(%error, "failed to reply to a NATS request");
            }
            continue;
        }
        while pending.try_join_next().is_some() {}
        // Imports can queue for hours, and must not lock operators out.
        let limit = if handler == Some(Handler::Op(NatsOp::Import)) { MAX_REQUESTS } else { 2 * MAX_REQUESTS };
        if pending.len() >= limit {
            let busy = CommandError::unavailable(format!("{limit} requests are already pending; try again later"));
            reply_text(&request, Err(busy)).await;
            continue;
        }
        let router = Arc::clone(&node.router);
        let overview = Arc::clone(overview);
        let imports = Arc::clone(&imports);
        pending.spawn(async move {
            match found {
                Ok(Handler::Op(NatsOp::Import)) => {
                    let _permit = imports.acquire_owned().await;
                    reply_text(&request, import::run(&overview, &router, request.payload()).await).await;
                }
                Ok(Handler::Op(NatsOp::Status)) => reply_status(&request, &overview).await,
                Ok(Handler::Op(NatsOp::Vote)) => {
                    reply_votes(&request, votes::put_over_nats(&overview, request.payload()).await).await;
                }
                Ok(Handler::Op(NatsOp::Votes)) => {
                    reply_votes(&request, votes::get_over_nats(&overview, request.payload()).await).await;
                }
                // Only the node's own subjects, which have no fixed handler, reply with JSON.
                Ok(Handler::Command(verb)) => run_command(&request, &overview, verb, handler.is_none()).await,
                Err(unknown) => reply_text(&request, Err(unknown)).await,
            }
        });
    }
    Ok(())
}

/// Why a request that needs the token is refused, if it is.
fn denial(overview: &Overview, request: &Request) -> Option<&'static str> {
    let access = Access::check_header(overview.api_token().as_ref(), request.header("Authorization"));
    access.denial().map(|(_, reason)| reason)
}

fn log_denied(denied: &[String]) {
    if !denied.is_empty() {
        info!(
            code = "nats_commands_denied",
            subjects = denied.join(", "),
            "the NATS user may not subscribe to these subjects, so their commands are unavailable over NATS; replication \
             is not affected; grant the permission and restart rhio"
        );
    }
}

async fn run_command(request: &Request, overview: &Overview, verb: Verb, as_json: bool) {
    match command::execute(overview, &request::Request { verb, payload: request.payload().clone() }, "nats").await {
        Ok(mut outcome) if as_json => {
            if reply_json(request, &outcome).await {
                return;
            }
            truncate::job(&mut outcome);
            if !reply_json(request, &outcome).await {
                let reason = "the command ran, but its result is larger than the NATS server's max_payload; use HTTP";
                reply_text(request, Err(CommandError::new(ErrorKind::TooLarge, reason))).await;
            }
        }
        outcome => reply_text(request, outcome.map(|outcome| outcome.text())).await,
    }
}

async fn reply_votes(request: &Request, outcome: Result<Votes, CommandError>) {
    match outcome {
        Ok(votes) => _ = reply_json(request, &votes).await,
        Err(failure) => reply_text(request, Err(failure)).await,
    }
}

async fn reply_text(request: &Request, outcome: Result<String, CommandError>) {
    let replied = match outcome {
        Ok(text) => request.respond("text/plain", Bytes::from(text)).await,
        Err(failure) => request.respond_error(failure.kind.status(), failure.reason).await,
    };
    if let Err(error) = replied {
        debug!(%error, "failed to reply to a NATS request");
    }
}

/// The status for a request without the token. Standbys send none, and fence by the public key.
async fn reply_identity(request: &Request, overview: &Overview) {
    match command::require_leader(overview) {
        Ok(()) => _ = reply_json(request, &NodeIdentity { public_key: overview.public_key().to_string() }).await,
        Err(refusal) => reply_text(request, Err(refusal)).await,
    }
}

/// Replies with the JSON of `/api/v1/status`. If that exceeds `max_payload`, it is truncated.
async fn reply_status(request: &Request, overview: &Overview) {
    let mut status = overview.status().await;
    if let Err(refusal) = command::require_leader(overview) {
        return reply_text(request, Err(refusal)).await;
    }
    if reply_json(request, &status).await {
        return;
    }
    for step in truncate::STATUS_STEPS {
        step(&mut status);
        if reply_json(request, &status).await {
            return;
        }
    }
    let reason = "the status is larger than the NATS server's max_payload; use HTTP instead: GET /api/v1/status";
    reply_text(request, Err(CommandError::new(ErrorKind::TooLarge, reason))).await;
}

async fn reply_json(request: &Request, value: &(impl serde::Serialize + Sync)) -> bool {
    let json = serde_json::to_vec(value).inspect_err(|error| debug!(%error, "failed to serialize a reply"));
    let Ok(json) = json else { return false };
    let replied = request.respond("application/json", Bytes::from(json)).await;
    replied.inspect_err(|error| debug!(%error, "failed to reply to a NATS request")).is_ok()
}
