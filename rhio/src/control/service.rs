//! The NATS service `rhio` (micro API).
//!
//! | subject | request | reply |
//! | --- | --- | --- |
//! | `rhio.import` | a path, or JSON `{"path": …, "bucket": …, "key": …}` | the content's hash, 64 hex digits |
//! | `rhio.status` | nothing | the JSON of `/api/v1/status` |
//! | `rhio.deletes` | a local bucket whose held deletes are to be followed | a sentence |
//! | `rhio.resync` | a local bucket: what its author has and it lacks is brought again | a sentence |
//!
//! An error has the headers `Nats-Service-Error` and `Nats-Service-Error-Code`, and a sentence as payload.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::control::model::NodeStatus;
use crate::control::overview::Overview;
use crate::control::running::Running;
use rhio_nats::client::ClientError;
use rhio_nats::service::{Request, Service};
use rhio_router::{Command, CommandError, FileImport, Router};

/// The service's name.
const NAME: &str = "rhio";
/// Imports that run at once; more wait their turn.
const MAX_IMPORTS: usize = 4;
/// Requests that are looked at at once; more are refused.
const MAX_REQUESTS: usize = 64;
/// Longest request.
const MAX_REQUEST_LEN: usize = 64 * 1024;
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
    while !stop.is_cancelled() {
        let outcome = tokio::select! {
            () = stop.cancelled() => return,
            outcome = serve(&node, &overview) => outcome,
        };
        if let Err(error) = outcome {
            warn!(code = "nats_service_failed", %error, "failed to register the rhio.* NATS service; retrying in 5s");
        }
        tokio::select! {
            () = stop.cancelled() => {}
            () = tokio::time::sleep(RETRY) => {}
        }
    }
}

async fn serve(node: &Running, overview: &Arc<Overview>) -> Result<(), ClientError> {
    let description = "rhio: replicates subjects and buckets between clusters";
    let version = env!("CARGO_PKG_VERSION");
    let service = Service::offer(&node.client, NAME, version, description, overview.public_key().to_string()).await?;
    let mut imports = service.endpoint("import", "rhio.import").await?;
    let mut deletes = service.endpoint("deletes", "rhio.deletes").await?;
    let mut status = service.endpoint("status", "rhio.status").await?;
    let mut resyncs = service.endpoint("resync", "rhio.resync").await?;
    debug!("registered the NATS service");
    let permits = Arc::new(Semaphore::new(MAX_IMPORTS));
    let mut running: JoinSet<()> = JoinSet::new();
    loop {
        tokio::select! {
            Some(request) = imports.next() => {
                if running.len() >= MAX_REQUESTS {
                    let busy = CommandError::new(503, format!("{MAX_REQUESTS} requests are already pending; try again later"));
                    answer(&request, Err(busy)).await;
                    continue;
                }
                let (router, permits) = (Arc::clone(&node.router), Arc::clone(&permits));
                running.spawn(async move {
                    let _permit = permits.acquire_owned().await;
                    let outcome = import_file(&router, request.payload()).await;
                    answer(&request, outcome).await;
                });
            }
            Some(request) = deletes.next() => {
                let outcome = node.router.command(Command::ConfirmDeletes(name(&request))).await.map(|reply| reply.to_string());
                answer(&request, outcome).await;
            }
            Some(request) = resyncs.next() => {
                if running.len() >= MAX_REQUESTS {
                    answer(&request, Err(CommandError::new(503, "too many pending requests; try again later"))).await;
                    continue;
                }
                let router = Arc::clone(&node.router);
                running.spawn(async move {
                    let outcome = router.command(Command::Resync(name(&request))).await.map(|reply| reply.to_string());
                    answer(&request, outcome).await;
                });
            }
            Some(request) = status.next() => {
                if running.len() >= MAX_REQUESTS {
                    answer(&request, Err(CommandError::new(503, "too many pending requests; try again later"))).await;
                    continue;
                }
                let overview = Arc::clone(overview);
                running.spawn(async move { tell(&request, &overview).await });
            }
            Some(_) = running.join_next() => {}
            else => return Ok(()),
        }
    }
}

async fn answer(request: &Request, outcome: Result<String, CommandError>) {
    let answered = match outcome {
        Ok(text) => request.answer("text/plain", Bytes::from(text)).await,
        Err(failure) => request.refuse(failure.code, failure.reason).await,
    };
    if let Err(error) = answered {
        debug!(%error, "failed to reply to a NATS request");
    }
}

/// Answers with the JSON of `/api/v1/status`. When that is more than NATS carries, the lists of obstacles stay away: their
/// numbers say that there is more, and HTTP has them.
async fn tell(request: &Request, overview: &Overview) {
    let mut status = overview.status().await;
    if send(request, &status).await {
        return;
    }
    status.publications.iter_mut().for_each(|entry| entry.obstacles.clear());
    status.subscriptions.iter_mut().for_each(|entry| entry.obstacles.clear());
    if !send(request, &status).await {
        let reason = "the status is larger than the NATS server's max_payload; use HTTP instead: GET /api/v1/status";
        answer(request, Err(CommandError::new(413, reason))).await;
    }
}

async fn send(request: &Request, status: &NodeStatus) -> bool {
    let json = match serde_json::to_vec(status) {
        Ok(json) => json,
        Err(error) => {
            debug!(%error, "failed to serialize the status");
            return false;
        }
    };
    let answered = request.answer("application/json", Bytes::from(json)).await;
    answered.inspect_err(|error| debug!(%error, "failed to reply to a NATS request")).is_ok()
}

async fn import_file(router: &Router, payload: &Bytes) -> Result<String, CommandError> {
    let wish = read_wish(payload)?;
    let path = wish.path.clone();
    match router.command(Command::Import(wish)).await {
        Ok(hash) => Ok(hash.to_string()),
        Err(failure) => {
            info!(
                code = "import_failed",
                path,
                status = failure.code,
                error = %failure.reason,
                "file import failed; the error was returned to the requester"
            );
            Err(failure)
        }
    }
}

fn read_wish(payload: &Bytes) -> Result<FileImport, CommandError> {
    if payload.len() > MAX_REQUEST_LEN {
        return Err(CommandError::new(400, format!("the request is longer than {MAX_REQUEST_LEN} bytes")));
    }
    let text = std::str::from_utf8(payload).map_err(|_| CommandError::new(400, "the request is not UTF-8"))?.trim();
    if text.starts_with('{') {
        let request: ImportRequest = serde_json::from_str(text).map_err(|error| {
            CommandError::new(
                400,
                format!("invalid import request, expected {{\"path\": …, \"bucket\": …, \"key\": …}}: {error}"),
            )
        })?;
        return Ok(FileImport { path: request.path, bucket: request.bucket, key: request.key });
    }
    Ok(FileImport { path: text.to_owned(), bucket: None, key: None })
}

/// The name that a request's payload holds.
fn name(request: &Request) -> String {
    String::from_utf8_lossy(request.payload()).trim().to_owned()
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
        assert_eq!(wish(r#"{"file": "/import/x"}"#).unwrap_err().code, 400);
    }
}
