//! The NATS service `rhio` (micro API). `docs/reference/nats-api.md` lists its subjects.
//!
//! Any node of the account may get a request to `rhio.<command>`, and replies with text. Only one gets a request to
//! `rhio.node.<public key>.<command>`, and replies with the JSON of the HTTP API.

mod collections;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{SelectAll, unfold};
use rhio_api::{CommandError, ErrorKind};
use rhio_nats::client::ClientError;
use rhio_nats::service::{Request, Requests, Service, denied_subjects};
use rhio_router::{Command, FileImport, Router};
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use crate::server::command;
use crate::server::request::{self, MAX_REQUEST_LEN, Verb, node_subject};
use crate::server::votes::{self, VoteVerb};
use crate::status::overview::Overview;
use crate::status::running::Running;

/// The service's name.
const NAME: &str = "rhio";
/// Imports that run at once; more wait their turn.
const MAX_IMPORTS: usize = 4;
/// Requests that are looked at at once; more are refused.
const MAX_REQUESTS: usize = 64;
/// Waits before the service is registered again.
const RETRY: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ImportRequest {
    path: String,
    bucket: Option<String>,
    key: Option<String>,
}

/// Serves requests until stopped.
pub async fn run(node: Running, overview: Arc<Overview>, stop: CancellationToken) {
    let (mut pending, in_flight) = (JoinSet::new(), TaskTracker::new());
    let register = async {
        loop {
            if let Err(error) = serve(&node, &overview, &mut pending, &in_flight).await {
                warn!(code = "nats_service_failed", %error, "failed to register the rhio.* NATS service; retrying in 5s");
            }
            tokio::time::sleep(RETRY).await;
        }
    };
    stop.run_until_cancelled(register).await;
    in_flight.close();
    let _ = tokio::time::timeout(command::GRACE, async { tokio::join!(pending.join_all(), in_flight.wait()) }).await;
}

/// What serves a subject.
#[derive(Clone, Copy)]
enum Endpoint {
    Import,
    Status,
    Shared(Verb),
    Votes(VoteVerb),
    /// The status and all commands, by the subject's last token.
    Node,
}

async fn serve(
    node: &Running,
    overview: &Arc<Overview>,
    pending: &mut JoinSet<()>,
    in_flight: &TaskTracker,
) -> Result<(), ClientError> {
    let description = "rhio: replicates subjects and buckets between clusters";
    let (version, key) = (env!("CARGO_PKG_VERSION"), overview.public_key().to_string());
    let shared = |verb: Verb| (verb.name(), verb.shared_subject(), Endpoint::Shared(verb));
    let (original, added): (Vec<_>, Vec<_>) = Verb::ALL.into_iter().partition(|verb| verb.is_original());
    let mut optional: Vec<_> = added.into_iter().map(shared).collect();
    optional.extend(VoteVerb::ALL.map(|verb| (verb.name(), format!("rhio.{}", verb.name()), Endpoint::Votes(verb))));
    optional.push(("node", node_subject(&key, "*"), Endpoint::Node));
    let subjects: Vec<_> = optional.iter().map(|(_, subject, _)| subject.as_str()).collect();
    let denied = denied_subjects(&node.client, &subjects).await;
    optional.retain(|(_, subject, _)| !denied.contains(subject));
    log_denied(&denied);
    overview.set_denied_subjects(denied.clone());

    let service = Service::offer(&node.client, NAME, version, description, key).await?;
    let others = [
        ("import", "rhio.import".to_owned(), Endpoint::Import),
        ("status", "rhio.status".to_owned(), Endpoint::Status),
    ];
    let endpoints: Vec<_> = others.into_iter().chain(original.into_iter().map(shared)).chain(optional).collect();
    let mut requests = SelectAll::new();
    for (name, subject, endpoint) in endpoints {
        let source = service.endpoint(name, &subject).await?;
        let next = move |mut source: Requests| async move { Some(((endpoint, source.next().await?), source)) };
        requests.push(Box::pin(unfold(source, next)));
    }
    let collections = collections::serve(&service, node, overview, in_flight, |more| {
        log_denied(more);
        overview.set_denied_subjects([&denied, more].concat());
    });
    let mut requests = pin!(requests.take_until(collections));
    debug!("registered the NATS service");
    let imports = Arc::new(Semaphore::new(MAX_IMPORTS));
    while let Some((endpoint, request)) = requests.next().await {
        while pending.try_join_next().is_some() {}
        // Imports can queue for hours, and must not lock operators out.
        let limit = if matches!(endpoint, Endpoint::Import) { MAX_REQUESTS } else { 2 * MAX_REQUESTS };
        if pending.len() >= limit {
            let busy = CommandError::unavailable(format!("{limit} requests are already pending; try again later"));
            answer(&request, Err(busy)).await;
            continue;
        }
        let (router, overview, imports) = (Arc::clone(&node.router), Arc::clone(overview), Arc::clone(&imports));
        pending.spawn(async move {
            match endpoint {
                Endpoint::Import => {
                    let _permit = imports.acquire_owned().await;
                    answer(&request, import_file(&overview, &router, request.payload()).await).await;
                }
                Endpoint::Status => tell(&request, &overview).await,
                Endpoint::Shared(verb) => run_command(&request, &overview, verb, false).await,
                Endpoint::Votes(verb) => run_vote(&request, &overview, verb).await,
                Endpoint::Node => dispatch(&request, &overview).await,
            }
        });
    }
    Ok(())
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

/// Serves a request to this node's own subjects.
async fn dispatch(request: &Request, overview: &Overview) {
    let last = request.subject().rsplit(|byte| *byte == b'.').next().unwrap_or_default();
    if let Some(verb) = VoteVerb::ALL.into_iter().find(|verb| verb.name().as_bytes() == last) {
        return run_vote(request, overview, verb).await;
    }
    match Verb::ALL.into_iter().find(|verb| verb.name().as_bytes() == last) {
        Some(verb) => run_command(request, overview, verb, true).await,
        None if last == b"status" => tell(request, overview).await,
        None => {
            let reason =
                format!("unknown command; expected status, vote, votes, {}", Verb::ALL.map(Verb::name).join(", "));
            answer(request, Err(CommandError::not_found(reason))).await;
        }
    }
}

async fn run_command(request: &Request, overview: &Overview, verb: Verb, as_json: bool) {
    match command::execute(overview, &request::Request { verb, payload: request.payload().clone() }, "nats").await {
        Ok(outcome) if as_json => _ = send(request, &outcome).await,
        outcome => answer(request, outcome.map(|outcome| outcome.text().to_owned())).await,
    }
}

async fn run_vote(request: &Request, overview: &Overview, verb: VoteVerb) {
    match votes::execute(overview, verb, request.payload()).await {
        Ok(votes) => _ = send(request, &votes).await,
        Err(failure) => answer(request, Err(failure)).await,
    }
}

async fn answer(request: &Request, outcome: Result<String, CommandError>) {
    let answered = match outcome {
        Ok(text) => request.answer("text/plain", Bytes::from(text)).await,
        Err(failure) => request.refuse(failure.kind.status(), failure.reason).await,
    };
    if let Err(error) = answered {
        debug!(%error, "failed to reply to a NATS request");
    }
}

/// Answers with the JSON of `/api/v1/status`. When that is more than NATS carries, the lists of obstacles stay away: their
/// numbers say that there is more, and HTTP has them.
async fn tell(request: &Request, overview: &Overview) {
    let mut status = overview.status().await;
    if let Err(refusal) = command::require_leader(overview) {
        return answer(request, Err(refusal)).await;
    }
    if send(request, &status).await {
        return;
    }
    status.publications.iter_mut().for_each(|entry| entry.obstacles.clear());
    status.subscriptions.iter_mut().for_each(|entry| entry.obstacles.clear());
    if !send(request, &status).await {
        let reason = "the status is larger than the NATS server's max_payload; use HTTP instead: GET /api/v1/status";
        answer(request, Err(CommandError::new(ErrorKind::TooLarge, reason))).await;
    }
}

async fn send(request: &Request, value: &(impl serde::Serialize + Sync)) -> bool {
    let json = match serde_json::to_vec(value) {
        Ok(json) => json,
        Err(error) => {
            debug!(%error, "failed to serialize a reply");
            return false;
        }
    };
    let answered = request.answer("application/json", Bytes::from(json)).await;
    answered.inspect_err(|error| debug!(%error, "failed to reply to a NATS request")).is_ok()
}

async fn import_file(overview: &Overview, router: &Router, payload: &Bytes) -> Result<String, CommandError> {
    command::require_leader(overview)?;
    let wish = read_wish(payload)?;
    let path = wish.path.clone();
    match router.command(Command::Import(wish)).await {
        Ok(hash) => Ok(hash.to_string()),
        Err(failure) => {
            info!(
                code = "import_failed",
                path,
                status = failure.kind.status(),
                error = %failure.reason,
                "file import failed; the error was returned to the requester"
            );
            Err(failure)
        }
    }
}

fn read_wish(payload: &Bytes) -> Result<FileImport, CommandError> {
    if payload.len() > MAX_REQUEST_LEN {
        return Err(CommandError::invalid(format!("the request is longer than {MAX_REQUEST_LEN} bytes")));
    }
    let text = std::str::from_utf8(payload).map_err(|_| CommandError::invalid("the request is not UTF-8"))?.trim();
    if text.starts_with('{') {
        let request: ImportRequest = serde_json::from_str(text).map_err(|error| {
            CommandError::invalid(format!(
                "invalid import request, expected {{\"path\": …, \"bucket\": …, \"key\": …}}: {error}"
            ))
        })?;
        return Ok(FileImport { path: request.path, bucket: request.bucket, key: request.key });
    }
    Ok(FileImport { path: text.to_owned(), bucket: None, key: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_a_path_or_json() {
        let wish = |text: &'static str| read_wish(&Bytes::from_static(text.as_bytes()));
        let plain = wish("/import/a b.txt\n").unwrap();
        assert_eq!((plain.path.as_str(), plain.bucket, plain.key), ("/import/a b.txt", None, None));
        let full = wish(r#"{"path": "/import/x", "bucket": "b", "key": "k"}"#).unwrap();
        assert_eq!((full.bucket.as_deref(), full.key.as_deref()), (Some("b"), Some("k")));
        assert_eq!(wish(r#"{"file": "/import/x"}"#).unwrap_err().kind, ErrorKind::InvalidRequest);
    }
}
