//! Runs requests within a memory budget and a deadline.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rhio_collections::{Collection, Error, Written};
use rhio_crdt::{Token, Write};
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use super::batch;
use super::request::Request;
use super::response::Output;
use crate::server::class::COLLECTION_TIMEOUT;
use crate::server::command;
use crate::status::overview::Overview;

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
        let running = timeout_at(started + COLLECTION_TIMEOUT, batch::run(&collection, &lines, keep_newest)).await;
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

async fn run(collection: &Collection, request: Request) -> Result<Output, Error> {
    Ok(match request {
        Request::Write(request) => write(collection, request).await?,
        Request::CreateUnnamed(request) => {
            write(collection, Write { id: generate_id(collection, &request)?, ..request }).await?
        }
        Request::Erase(request) => Output::Erased { deleted: true, erasure: collection.erase(request).await? },
        Request::Erasure(id) => Output::Erasure(collection.erasure(&id).await?),
        Request::Get(id, options) => {
            let found = collection.get(&id, &options).await?;
            let found = found.ok_or_else(|| Error::not_found(format!("entity '{id}' does not exist")))?;
            Output::Entity { id, properties: found.properties, version: found.version, created: false }
        }
        Request::Ids(query, options) => Output::Ids(collection.ids(&query, &options).await?),
        Request::List(query, options) => Output::Entities(collection.list(&query, &options).await?),
        Request::Deltas(query) => Output::Deltas(collection.deltas(&query).await?),
        Request::Count(query) => Output::Count { count: collection.count_deltas(&query).await? },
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
