//! Serves `rhio.collections.<collection>.<operation>`. Each collection has its own subscription, so a request never reaches a
//! node of the account that lacks the collection.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rhio_api::operations::{CollectionOp, collection_subject};
use rhio_collections::Error;
use rhio_nats::client::Client;
use rhio_nats::service::{self, Requests, Service, denied_subjects};
use serde::Serialize;
use tokio::sync::Semaphore;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::debug;

use super::{UNAUTHORIZED, denial};
use crate::server::collections::{ErrorBody, Executor, Output, Request, check_len, decode_fields};
use crate::status::overview::{Overview, Running};

/// Bytes of the requests that wait or run, each counted with [`OVERHEAD`]. NATS has no backpressure, so more are refused.
const BUDGET: usize = 32 << 20;
const OVERHEAD: usize = 4 << 10;
/// Room for a reply's headers within `max_payload`.
const HEADER_LEN: usize = 64;
/// How many characters of an error its header repeats.
const MAX_ERROR_HEADER: usize = 200;

struct Server {
    overview: Arc<Overview>,
    executor: Arc<Executor>,
    client: Client,
    budget: Arc<Semaphore>,
    in_flight: TaskTracker,
}

#[derive(Serialize)]
struct Reply<'a> {
    #[serde(flatten)]
    output: &'a Output,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<&'a str>,
}

/// Follows the configured collections until it is dropped. `report` gets the subjects that the NATS user may not subscribe to,
/// whenever they change.
pub async fn serve(
    service: &Service,
    node: &Running,
    overview: &Arc<Overview>,
    in_flight: &TaskTracker,
    report: impl Fn(&[String]),
) {
    let server = Arc::new(Server {
        overview: Arc::clone(overview),
        executor: Executor::new(Arc::clone(overview)),
        client: node.client.clone(),
        budget: Arc::new(Semaphore::new(BUDGET)),
        in_flight: in_flight.clone(),
    });
    let mut names = node.collections.names();
    let mut served = BTreeMap::new();
    let mut reported = Vec::new();
    loop {
        let wanted = names.borrow_and_update().clone();
        served.retain(|name, _| wanted.contains(name));
        let added = wanted.into_iter().filter(|name| !name.starts_with('_') && !served.contains_key(name));
        let added: Vec<_> = added.map(|name| (collection_subject(&name, "*"), name)).collect();
        let subjects: Vec<_> = added.iter().map(|(subject, _)| subject.as_str()).collect();
        let mut denied = if added.is_empty() { Vec::new() } else { denied_subjects(&node.client, &subjects).await };
        for (subject, name) in added {
            if denied.contains(&subject) {
                continue;
            }
            match service.endpoint(&format!("collection-{name}"), &subject).await {
                Ok(requests) => {
                    let task = tokio::spawn(Arc::clone(&server).accept(name.as_str().into(), requests));
                    served.insert(name, AbortOnDropHandle::new(task));
                }
                Err(_) => denied.push(subject),
            }
        }
        if denied != reported {
            report(&denied);
            reported = denied;
        }
        if names.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

impl Server {
    async fn accept(self: Arc<Self>, collection: Arc<str>, mut requests: Requests) {
        while let Some(request) = requests.next().await {
            if self.overview.is_strict()
                && let Some(reason) = denial(&self.overview, &request)
            {
                refuse(&request, &Error::new(UNAUTHORIZED, reason)).await;
                continue;
            }
            let len = request.payload().len();
            let permit = Arc::clone(&self.budget).try_acquire_many_owned((len.min(BUDGET) + OVERHEAD) as u32);
            let operation =
                operation(request.subject()).and_then(|operation| check_len(operation, len).map(|()| operation));
            match (operation, permit) {
                (Err(error), _) => refuse(&request, &error).await,
                (_, Err(_)) => {
                    refuse(&request, &Error::unavailable("too many requests are in flight; try again later")).await;
                }
                (Ok(operation), Ok(permit)) => {
                    let server = Arc::clone(&self);
                    let collection = Arc::clone(&collection);
                    self.in_flight.spawn(async move {
                        if let Err(error) = server.respond(&collection, operation, &request).await {
                            refuse(&request, &error).await;
                        }
                        drop(permit);
                    });
                }
            }
        }
    }

    async fn respond(
        &self,
        collection: &str,
        operation: CollectionOp,
        request: &service::Request,
    ) -> Result<(), Error> {
        let payload = request.payload();
        let output = if operation == CollectionOp::Batch {
            let body = async { Ok(Bytes::copy_from_slice(payload)) };
            // Boxed, so that the tasks of other requests stay small.
            Box::pin(self.executor.execute_batch(collection, false, body)).await?
        } else {
            let decode = || Request::decode(operation, decode_fields(operation, payload)?);
            self.executor.execute(collection, payload.len(), decode).await?
        };
        let json = encode(operation, output, self.client.max_payload().saturating_sub(HEADER_LEN))?;
        if let Err(error) = request.respond("application/json", json).await {
            debug!(%error, "failed to reply to a NATS request");
        }
        Ok(())
    }
}

fn operation(subject: &[u8]) -> Result<CollectionOp, Error> {
    let last = subject.rsplit(|byte| *byte == b'.').next().unwrap_or_default();
    let found = CollectionOp::all().find(|operation| operation.name().as_bytes() == last);
    let names = || CollectionOp::all().map(CollectionOp::name).collect::<Vec<_>>().join(", ");
    found.ok_or_else(|| Error::not_found(format!("unknown operation; expected {}", names())))
}

/// A reply of at most `max_len` bytes. A stored write is acknowledged even if its entity does not fit.
fn encode(operation: CollectionOp, output: Output, max_len: usize) -> Result<Bytes, Error> {
    let version = if let Output::Entity { version, .. } = &output { Some(version.as_str()) } else { None };
    let json =
        serde_json::to_vec(&Reply { output: &output, version }).map_err(|error| Error::new(500, error.to_string()))?;
    match output {
        _ if json.len() <= max_len => Ok(json.into()),
        Output::Entity { id, version, .. } if operation.is_write() => {
            Ok(serde_json::json!({ "id": id, "version": version }).to_string().into())
        }
        Output::Batch(mut result) if !result.errors.is_empty() => {
            result.errors.truncate(result.errors.len() / 2);
            encode(operation, Output::Batch(result), max_len)
        }
        _ => Err(Error::new(413, "the reply is larger than the NATS server's max_payload; use HTTP instead")),
    }
}

async fn refuse(request: &service::Request, error: &Error) {
    let summary: String = error.message.chars().take(MAX_ERROR_HEADER).collect();
    let json = serde_json::to_vec(&ErrorBody::from(error)).unwrap_or_default();
    if request.respond_error_json(error.status, &summary, json.into()).await.is_ok() {
        return;
    }
    // A long property name makes the message and the path exceed a small `max_payload`.
    let json = serde_json::json!({ "error": summary }).to_string();
    if let Err(error) = request.respond_error_json(error.status, &summary, json.into()).await {
        debug!(%error, "failed to reply to a NATS request");
    }
}
