//! Runs requests to collections within a memory budget and a deadline, and defines the JSON of their results.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rhio_collections::query::{DeltaPage, EntityPage, IdPage};
use rhio_collections::{Collection, Erasure, Error, Written};
use rhio_core::lines;
use rhio_crdt::{Properties, Token, Write};
use ring::rand::{SecureRandom, SystemRandom};
use serde::Serialize;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use super::request::{Request, decode_line};
use crate::server::class::COLLECTION_TIMEOUT;
use crate::server::command;
use crate::status::overview::Overview;

/// The most lines that a batch's result lists of each kind.
const MAX_ERRORS: usize = 1000;
/// An error may quote a property name of any length.
const MAX_ERROR_CHARS: usize = 400;

/// A request's result. It serializes to the HTTP body.
#[derive(Serialize)]
#[serde(untagged)]
pub enum Output {
    /// An entity that was read or written.
    Entity {
        id: String,
        /// In the requested view.
        properties: Properties,
        /// Its ETag, without quotes.
        #[serde(skip)]
        version: String,
        /// Whether the request created it.
        #[serde(skip)]
        created: bool,
    },
    /// A delete, or a retried write whose entity has been deleted since.
    Deleted {
        id: String,
        /// Always true.
        deleted: bool,
    },
    /// An erasure that the request has started.
    Erased {
        /// Always true.
        deleted: bool,
        #[serde(flatten)]
        erasure: Erasure,
    },
    Erasure(Erasure),
    Batch(BatchResult),
    Ids(IdPage),
    Entities(EntityPage),
    Deltas(DeltaPage),
    Count {
        count: u64,
    },
}

#[derive(Serialize)]
pub struct ErrorBody<'a> {
    error: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<&'a str>,
}

impl<'a> From<&'a Error> for ErrorBody<'a> {
    fn from(error: &'a Error) -> Self {
        Self { error: &error.message, path: error.path.as_deref() }
    }
}

/// What to do about a write that failed with 504.
pub const UNKNOWN_OUTCOME: &str = "the write may have been stored; a retry with the same idempotency key is safe";

/// Bytes of running requests, each counted with [`OVERHEAD`]: 1,024 small ones, or about 110 of the largest.
const BUDGET: usize = 8 << 20;
const OVERHEAD: usize = 8 << 10;
/// Running requests that may read many messages.
const MAX_SCANS: usize = 16;
/// Running batches. Each holds its body, and at most 1,024 parsed lines.
const MAX_BATCHES: usize = 2;
/// Requests whose bodies may be larger than the largest entity, from before they are read until they end.
const MAX_LARGE_BODIES: usize = 64;
/// How long a request may wait for its turn.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves one transport, so that a flood on one does not delay the others. The transport bounds the requests that wait.
pub struct Executor {
    overview: Arc<Overview>,
    budget: Semaphore,
    scans: Semaphore,
    batches: Semaphore,
    large_bodies: Semaphore,
}

impl Executor {
    pub fn new(overview: Arc<Overview>) -> Arc<Self> {
        let [budget, scans, batches] = [BUDGET, MAX_SCANS, MAX_BATCHES].map(Semaphore::new);
        Arc::new(Self { overview, budget, scans, batches, large_bodies: Semaphore::new(MAX_LARGE_BODIES) })
    }

    /// Waits until another large body may be read.
    pub async fn admit_large_body(&self) -> Result<SemaphorePermit<'_>, Error> {
        acquire(&self.large_bodies, 1, Instant::now()).await
    }

    /// Runs a batch. Its body is read only when its turn comes.
    pub async fn execute_batch(
        &self,
        collection: &str,
        keep_newest: bool,
        body: impl Future<Output = Result<Bytes, Error>>,
    ) -> Result<Output, Error> {
        let started = Instant::now();
        let _turn = acquire(&self.batches, 1, started).await?;
        let lines = body.await?;
        let collection = self.collection(collection)?;
        // Only here is it certain that nothing has changed.
        collection.ready().await?;
        let running = timeout_at(started + COLLECTION_TIMEOUT, write_batch(&collection, &lines, keep_newest)).await;
        let timed_out = |_| Error::new(504, "the batch timed out; a part may be stored, and it is safe to repeat it");
        running.map_err(timed_out)?.map(Output::Batch)
    }

    /// Runs a request of `len` bytes. It is decoded only when its turn comes, because parsed JSON is much larger than its text.
    /// Only the error 504 leaves open whether a write was stored.
    pub async fn execute(
        &self,
        collection: &str,
        len: usize,
        decode: impl FnOnce() -> Result<Request, Error>,
    ) -> Result<Output, Error> {
        let started = Instant::now();
        let turn = acquire(&self.budget, len + OVERHEAD, started).await?;
        let collection = self.collection(collection)?;
        let request = decode()?;
        let _turn = if request.is_scan() {
            // Scans that wait must not hold up writes.
            drop(turn);
            acquire(&self.scans, 1, started).await?
        } else {
            turn
        };
        let is_write = request.is_write();
        match timeout_at(started + COLLECTION_TIMEOUT, run(&collection, request)).await {
            Ok(Err(error)) if error.maybe_applied => Err(Error { status: 504, ..error }),
            Ok(outcome) => outcome,
            Err(_) if is_write => Err(Error::new(504, format!("the request timed out; {UNKNOWN_OUTCOME}"))),
            Err(_) => Err(Error::unavailable("the request timed out; try again, or request less")),
        }
    }

    fn collection(&self, name: &str) -> Result<Collection, Error> {
        let running =
            command::running(&self.overview).map_err(|error| Error::new(error.kind.status(), error.reason))?;
        // Built-in collections have routes of their own.
        let found = running.collections.get(name).filter(|_| !name.starts_with('_'));
        let advice = match name {
            rhio_crdt::VOTES => "read votes with `rhio votes HASH` or GET /api/v1/votes/HASH",
            _ => "`rhio status` lists them",
        };
        found.ok_or_else(|| Error::not_found(format!("no collection is named '{name}'; {advice}")))
    }
}

async fn acquire(semaphore: &Semaphore, permits: usize, since: Instant) -> Result<SemaphorePermit<'_>, Error> {
    let permit = timeout_at(since + QUEUE_TIMEOUT, semaphore.acquire_many(permits.min(BUDGET) as u32)).await;
    permit.ok().and_then(Result::ok).ok_or_else(|| Error::unavailable("too many requests are queued; try again later"))
}

/// The futures of queries are large. They are boxed, so that a write does not allocate and copy that much.
async fn run(collection: &Collection, request: Request) -> Result<Output, Error> {
    Ok(match request {
        Request::Write(request) => write(collection, request).await?,
        Request::CreateUnnamed(request) => {
            write(collection, Write { id: generate_id(collection, &request)?, ..request }).await?
        }
        Request::Erase(request) => {
            Output::Erased { deleted: true, erasure: Box::pin(collection.erase(request)).await? }
        }
        Request::Erasure(id) => Output::Erasure(Box::pin(collection.erasure(&id)).await?),
        Request::Get(id, options) => {
            let found = Box::pin(collection.get(&id, &options)).await?;
            let found = found.ok_or_else(|| Error::not_found(format!("entity '{id}' does not exist")))?;
            Output::Entity { id, properties: found.properties, version: found.version, created: false }
        }
        Request::Ids(query, options) => Output::Ids(Box::pin(collection.ids(&query, &options)).await?),
        Request::List(query, options) => Output::Entities(Box::pin(collection.list(&query, &options)).await?),
        Request::Deltas(query) => Output::Deltas(Box::pin(collection.deltas(&query)).await?),
        Request::Count(query) => Output::Count { count: Box::pin(collection.count_deltas(&query)).await? },
    })
}

async fn write(collection: &Collection, request: Write) -> Result<Output, Error> {
    let id = request.id.clone();
    let Written { entity, version, created, .. } = collection.write(request).await?;
    Ok(match entity {
        Some(properties) => Output::Entity { id, properties, version, created },
        None => Output::Deleted { id, deleted: true },
    })
}

/// 32 hex digits. A retry gets the same id, and equal keys at different sites get different ones.
fn generate_id(collection: &Collection, request: &Write) -> Result<String, Error> {
    if let Some(key) = &request.idempotency_key {
        return Ok(Token::of_key(&collection.node(), key).to_string());
    }
    let mut random = [0; 16];
    SystemRandom::new().fill(&mut random).map_err(|_| Error::new(500, "the system provides no random numbers"))?;
    Ok(hex::encode(random))
}

#[derive(Debug, Default, Serialize)]
pub struct BatchResult {
    written: u64,
    unchanged: u64,
    failed: u64,
    /// The first bad lines.
    pub errors: Vec<BadLine>,
    /// The first lines that kept only the newest of several values of an `all` property.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    collapsed: Vec<usize>,
}

#[derive(Debug, Serialize)]
pub struct BadLine {
    line: usize,
    status: u16,
    error: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<String>,
}

/// Puts the entity of each JSON line, in order. A bad line does not stop the others. After an error, any part may be
/// stored.
async fn write_batch(collection: &Collection, body: &[u8], keep_newest: bool) -> Result<BatchResult, Error> {
    let writes = lines::numbered(body)
        .map(|(number, line)| (number, decode_line(line).map(|write| Write { keep_newest, ..write })));
    let mut batch = collection.batch(writes);
    let mut result = BatchResult::default();
    while let Some((line, outcome)) = batch.next().await {
        match outcome {
            Ok(Written { delta: None, .. }) => result.unchanged += 1,
            Ok(Written { dropped_values, .. }) => {
                result.written += 1;
                if dropped_values && result.collapsed.len() < MAX_ERRORS {
                    result.collapsed.push(line);
                }
            }
            Err(error) if error.status >= 500 => {
                let message =
                    format!("line {line}: {error}; other lines may be stored, and it is safe to repeat the batch");
                return Err(Error::new(504, message));
            }
            Err(Error { status, message, path, .. }) => {
                result.failed += 1;
                if result.errors.len() < MAX_ERRORS {
                    let shorten = |text: String| text.chars().take(MAX_ERROR_CHARS).collect();
                    result.errors.push(BadLine { line, status, error: shorten(message), path: path.map(shorten) });
                }
            }
        }
        // A run of bad lines never waits.
        tokio::task::coop::consume_budget().await;
    }
    Ok(result)
}
