//! Opens, reads and purges a stream that rhio creates for its own data, such as a log or a KV bucket. Requests use
//! pooled connections, and first wait until exactly one server responds as the stream's leader.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rhio_core::settings::nats;
use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};
use tracing::info;

use super::error::Error;
use super::spec::{Layout, Spec};
use crate::client::Client;
use crate::connection::pool::PooledConnection;
use crate::connection::raw::exchange::{AskError, Exchange};
use crate::fault::{ServerFault, Setting};
use crate::jetstream::account::AccountFacts;
use crate::jetstream::creation::storage_setting;
use crate::jetstream::stream_info::StreamSummary;
use crate::jetstream::wire::Lookup;
use crate::jetstream::{JetStream, RawRequests, Stream};
use crate::leader::Retries;
use crate::read::listings::{scan_subjects, subjects_fit};
use crate::read::scan::Scan;
use crate::read::single::{await_leader, checkout};
use crate::read::{Content, ReadError, ScannedMessage, Start, StreamReader};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// A direct get without responders may get no response at all. The leader's API then reports the cause.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Reads in flight on one connection.
const WINDOW: usize = 256;
/// The same after a lost connection: the server drops a client whose pending responses exceed `max_pending`.
const NARROW_WINDOW: usize = 8;
/// Connections that requests to one stream use at once.
const MAX_CONNECTIONS: usize = 4;

/// A stream's state, as its leader reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamInfo {
    pub first_seq: u64,
    pub last_seq: u64,
    pub messages: u64,
    pub bytes: u64,
    /// Distinct subjects that it holds.
    pub num_subjects: u64,
    /// Bytes that its own limits still admit; `None` if they are unlimited.
    pub free_bytes: Option<u64>,
    /// Whether followers serve direct gets.
    pub has_stale_reads: bool,
}

/// A pooled connection, which counts against a stream's [`MAX_CONNECTIONS`].
struct Checkout<'a> {
    jetstream: &'a JetStream,
    pooled: PooledConnection,
    _permit: Result<SemaphorePermit<'a>, AcquireError>,
}

impl Checkout<'_> {
    fn requests(&mut self, timeout: Duration) -> RawRequests<'_> {
        self.jetstream.over(&mut self.pooled, timeout)
    }
}

/// An open stream. Reads never come from a replica that lags.
#[derive(Debug)]
pub struct ManagedStream {
    client: Client,
    stream: Stream,
    prefix: String,
    /// The domain that its acks name.
    pub(super) domain: String,
    /// The prefix to publish to. `$KV.>` crosses a leaf node only behind the domain's API prefix.
    pub(super) publish_prefix: String,
    /// Direct get is cheaper, and current as long as the stream has one replica.
    is_direct: AtomicBool,
    /// The highest sequence that it is known to have stored.
    stored: AtomicU64,
    connections: Semaphore,
}

impl ManagedStream {
    /// Creates the stream with the state stream's replicas and storage, or verifies the existing one. Fails if rhio did
    /// not create that one, or its settings would lose data.
    pub async fn open(client: &Client, state: &nats::State, spec: &Spec) -> Result<Self, Error> {
        let name = &spec.name;
        client.reconnect_if_denied();
        // Permissions are checked first, because on the reconnecting connection a denied request would only time out.
        if let Some(error) = client.jetstream.find_denial(&[format!("STREAM.INFO.{name}")]).await {
            return Err(Error::from(error).on(name));
        }
        let stream = match client.jetstream.get_stream(name).await {
            Ok(stream) => stream,
            Err(error) if error.is_missing() => create(client, state, spec).await?,
            Err(error) => return Err(Error::from(error).on(name)),
        };
        let config = &stream.cached_info().config;
        let prefix = spec.verify(config).map_err(|problem| {
            Error::new(ServerFault::InvalidSetting(Setting::Subjects), format!("stream {name} {problem}"))
        })?;
        let is_remote_bucket = spec.layout == Layout::Bucket && client.is_remote_domain();
        let mut opened = Self {
            client: client.clone(),
            publish_prefix: if is_remote_bucket { client.jetstream.api().subject(&prefix) } else { prefix.clone() },
            is_direct: AtomicBool::new(config.allow_direct),
            stored: AtomicU64::new(0),
            connections: Semaphore::new(MAX_CONNECTIONS),
            domain: String::new(),
            stream,
            prefix,
        };
        let described = opened.describe(None, Retries::start()).await?;
        opened.domain = client.pool.servers.domain.clone().unwrap_or(described.domain);
        Ok(opened)
    }

    pub fn name(&self) -> &str {
        self.stream.name()
    }

    /// What all its subjects start with, including the trailing dot.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Its current state. A majority has confirmed it if the stream has become shorter.
    pub async fn info(&self) -> Result<StreamInfo, Error> {
        let stored = self.stored.load(Ordering::Relaxed);
        let mut described = self.describe(None, Retries::start()).await?;
        if described.state.last_seq < stored {
            described = self.describe(None, Retries::until_quorum()).await?;
            self.stored.store(0, Ordering::Relaxed);
        }
        let StreamSummary { config, state, .. } = described;
        self.record_stored(state.last_seq);
        let left = |max: i64, used| (max > 0).then(|| max.unsigned_abs().saturating_sub(used));
        let free_bytes = match left(config.max_msgs, state.messages) {
            Some(0) => Some(0),
            _ => left(config.max_bytes, state.bytes),
        };
        Ok(StreamInfo {
            first_seq: state.first_seq,
            last_seq: state.last_seq,
            messages: state.messages,
            bytes: state.bytes,
            num_subjects: state.num_subjects,
            free_bytes,
            has_stale_reads: config.allow_direct && config.num_replicas > 1,
        })
    }

    pub(super) fn record_stored(&self, seq: u64) {
        self.stored.fetch_max(seq, Ordering::Relaxed);
    }

    /// Waits until only the stream's current leader responds on a connection that has nothing in flight.
    pub(super) async fn await_leader(&self, exchange: &mut Exchange) -> Result<(), Error> {
        await_leader(&self.client, exchange, self.name()).await.map_err(|error| Error::from(error).on(self.name()))
    }

    /// Bytes that the account's limit still admits to this stream; `None` if they are unlimited or unknown.
    pub async fn free_account_bytes(&self) -> Option<u64> {
        let account = self.checkout().await.ok()?.requests(ACCOUNT_TIMEOUT).account().await.ok()?;
        let config = &self.stream.cached_info().config;
        let account = AccountFacts::of(&account, config.num_replicas, storage_setting(config.storage));
        let replicas = config.num_replicas.max(1) as u64;
        // Usage counts every replica. A tiered account's limit counts a stream only once, so it is scaled to match.
        let limit = account.max_storage?.saturating_mul(if account.is_tiered { replicas } else { 1 });
        Some(limit.saturating_sub(account.storage) / replicas)
    }

    /// The sorted subjects that have a message and match a filter. Fails if over 100,000 match, which is one response's most.
    pub async fn subjects(&self, filter: &str) -> Result<Vec<String>, Error> {
        const MAX_SUBJECTS: usize = 100_000;
        let failed = |error: ReadError| Error::from(error).on(self.name());
        let (subjects, is_complete) = if subjects_fit(&self.client, self.name(), filter).await.map_err(failed)? {
            let described = self.describe(Some(filter), Retries::start()).await?;
            let is_complete = described.total <= described.state.subjects.len();
            (described.state.subjects, is_complete)
        } else {
            let scanning = Box::pin(scan_subjects(&self.client, self.name(), filter, MAX_SUBJECTS + 1));
            let scanned = scanning.await.map_err(failed)?;
            let is_complete = scanned.len() <= MAX_SUBJECTS;
            (scanned, is_complete)
        };
        if !is_complete {
            return Err(Error::new(ServerFault::Other, format!("too many subjects match '{filter}'")).on(self.name()));
        }
        Ok(subjects.into_keys().collect())
    }

    /// Reads messages, pipelined. The results are in the order of the lookups.
    pub async fn get(&self, lookups: &[Lookup<'_>]) -> Result<Vec<Option<ScannedMessage>>, Error> {
        let mut found = Vec::with_capacity(lookups.len());
        let mut window = WINDOW;
        while let Some(rest @ [_, ..]) = lookups.get(found.len()..) {
            let chunk = rest.get(..window).unwrap_or(rest);
            let is_direct = self.is_direct.load(Ordering::Relaxed);
            match self.get_chunk(chunk, is_direct).await {
                Ok(messages) => found.extend(messages),
                Err(error) if error.fault() == ServerFault::Lost && window == WINDOW => window = NARROW_WINDOW,
                Err(error) if is_direct && error.fault() != ServerFault::Lost => {
                    self.is_direct.store(false, Ordering::Relaxed)
                }
                Err(error) => return Err(error.on(self.name())),
            }
        }
        Ok(found)
    }

    async fn get_chunk(&self, lookups: &[Lookup<'_>], is_direct: bool) -> Result<Vec<Option<ScannedMessage>>, Error> {
        let mut connection = self.checkout().await?;
        let messages = if is_direct {
            connection.requests(DIRECT_TIMEOUT).direct_get_messages(self.name(), lookups).await?
        } else {
            connection.requests(REQUEST_TIMEOUT).get_messages(self.name(), lookups).await?
        };
        Ok(messages.into_iter().map(|message| message.map(ScannedMessage::from)).collect())
    }

    /// Reads the messages under a filter from a sequence to the stream's end.
    pub async fn scan(&self, filter: &str, from: u64, content: Content) -> Result<Scan, Error> {
        let scan = Scan::new(&self.client, &self.stream, filter, from, content).await;
        scan.map_err(|error| Error::from(error).on(self.name()))
    }

    /// Reads every message from a sequence on, and waits for new ones. The consumer's name lets a later process remove it.
    pub async fn follow(&self, from: u64, consumer: &str) -> Result<StreamReader, Error> {
        let reader =
            StreamReader::follow(&self.client, &self.stream, ">", Start::At(from), &[consumer.to_owned()]).await;
        reader.map_err(|error| Error::from(error).on(self.name()))
    }

    /// Removes every message: the request has no subject filter and no sequence to keep from.
    pub async fn purge(&self) -> Result<(), Error> {
        let purging = async {
            let purged = self.checkout().await?.requests(REQUEST_TIMEOUT).purge(self.name(), None, None).await;
            purged.map(drop).map_err(Error::with_codes)
        };
        purging.await.map_err(|error| error.on(self.name()))
    }

    /// Deletes messages, pipelined. Fails if one does not exist; any of the others may then be deleted.
    pub async fn delete(&self, seqs: &[u64]) -> Result<(), Error> {
        let deleting = async {
            for chunk in seqs.chunks(WINDOW) {
                let deleted =
                    self.checkout().await?.requests(REQUEST_TIMEOUT).delete_messages(self.name(), chunk).await;
                deleted.map_err(Error::with_codes)?;
            }
            Ok::<_, Error>(())
        };
        deleting.await.map_err(|error| error.on(self.name()))
    }

    /// Requests the stream's info, with the subjects under a filter if one is given, until its leader responds.
    async fn describe(&self, filter: Option<&str>, mut retries: Retries) -> Result<StreamSummary, Error> {
        loop {
            let summary = self.request_info(filter).await.map_err(|error| error.on(self.name()))?;
            if summary.config.num_replicas > 1 {
                self.is_direct.store(false, Ordering::Relaxed);
            }
            let accepted = retries.accept(summary.config.num_replicas, summary.cluster.as_ref()).await;
            if accepted.map_err(|error| Error::new(ServerFault::NoResponse, error.to_string()).on(self.name()))? {
                return Ok(summary);
            }
        }
    }

    /// Sends one `STREAM.INFO` request. With a filter, it lists only the first page of subjects (offset 0).
    async fn request_info(&self, filter: Option<&str>) -> Result<StreamSummary, Error> {
        let mut connection = self.checkout().await?;
        let mut requests = connection.requests(REQUEST_TIMEOUT);
        let summary = match filter {
            Some(filter) => requests.stream_subjects(self.name(), filter, 0).await,
            None => requests.stream_info(self.name()).await,
        };
        summary.map_err(Error::with_codes)
    }

    async fn checkout(&self) -> Result<Checkout<'_>, Error> {
        let permit = tokio::time::timeout(REQUEST_TIMEOUT, self.connections.acquire()).await;
        let permit = permit.map_err(|_| AskError::TimedOut(REQUEST_TIMEOUT))?;
        let pooled = checkout(&self.client, self.name()).await?;
        Ok(Checkout { jetstream: &self.client.jetstream, pooled, _permit: permit })
    }
}

async fn create(client: &Client, state: &nats::State, spec: &Spec) -> Result<Stream, Error> {
    let jetstream = &client.jetstream;
    let name = &spec.name;
    if let Some(error) = jetstream.find_denial(&[format!("STREAM.CREATE.{name}")]).await {
        return Err(Error::from(error).on(name));
    }
    let on_limit = |max_bytes| {
        info!(
            code = "stream_size_limited",
            stream = name,
            max_bytes,
            "created a stream with a size limit because the account requires max_bytes"
        );
    };
    match jetstream.ensure_stream(&spec.config(state), Some(&state.stream), on_limit).await {
        Ok(stream) => Ok(stream),
        // Another process may have created it meanwhile.
        Err(error) => jetstream.get_stream(name).await.map_err(|_| Error::of_creation(name, &error.without_denial())),
    }
}
