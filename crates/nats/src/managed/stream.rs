//! Opens and reads a managed stream.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_nats::jetstream::stream::{ClusterInfo, StorageType, Stream};
use bytes::Bytes;
use rhio_core::settings::nats;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::sync::Semaphore;
use tracing::info;

use super::error::Error;
use super::spec::{Layout, Spec};
use crate::client::Client;
use crate::connection::protocol::parse::Message;
use crate::connection::protocol::reply::is_nobody;
use crate::connection::raw::exchange::{AskError, Exchange};
use crate::fault::{ServerFault, Setting};
use crate::jetstream::account::AccountFacts;
use crate::jetstream::creation::get_or_create;
use crate::jetstream::wire::{AnswerError, Api, GetRequest, LastRequest, Single};
use crate::leader::Retries;
use crate::read::scan::Scan;
use crate::read::single::{await_leader, checkout};
use crate::read::{ReadError, Scanned, Start, StreamReader};
use crate::refusal::refusal;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// A direct get that nobody serves may get no response at all; the leader's API then tells why.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Reads in flight on one connection.
const WINDOW: usize = 256;
/// The same after a lost connection: the server drops a client whose pending responses exceed `max_pending`.
const NARROW_WINDOW: usize = 8;
/// Connections that requests to one stream use at once.
const MAX_CONNECTIONS: usize = 4;

/// Selects one stored message.
#[derive(Clone, Copy, Debug)]
pub enum Lookup<'a> {
    /// The one with this sequence.
    Sequence(u64),
    /// The last one on a subject.
    Last(&'a str),
    /// The first one on a subject, at or after a sequence.
    Next(&'a str, u64),
}

impl Lookup<'_> {
    fn json(&self) -> Bytes {
        match *self {
            Self::Sequence(seq) => GetRequest { seq, filter: None }.json(),
            Self::Last(filter) => LastRequest { filter }.json(),
            Self::Next(filter, from) => GetRequest { seq: from.max(1), filter: Some(filter) }.json(),
        }
        .into()
    }
}

/// A stream's state, as its leader reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct StreamInfo {
    /// Its first sequence.
    pub first_seq: u64,
    /// Its last sequence.
    pub last_seq: u64,
    /// Messages that it holds.
    pub messages: u64,
    /// Bytes that it holds.
    pub bytes: u64,
    /// Distinct subjects that it holds.
    pub num_subjects: u64,
    /// Bytes that its own limits still admit; `None` if they are unlimited.
    #[serde(skip)]
    pub free_bytes: Option<u64>,
    /// Whether followers serve direct gets.
    #[serde(skip)]
    pub has_stale_reads: bool,
}

#[derive(Deserialize)]
struct Described<S> {
    #[serde(default)]
    domain: String,
    #[serde(default)]
    total: usize,
    config: Settings,
    cluster: Option<ClusterInfo>,
    state: S,
}

#[derive(Deserialize)]
struct Settings {
    num_replicas: usize,
    #[serde(default)]
    allow_direct: bool,
    max_bytes: i64,
    max_msgs: i64,
}

/// An open stream. Reads never come from a replica that lags.
#[derive(Debug)]
pub struct ManagedStream {
    client: Client,
    stream: Stream,
    api: Api,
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
    /// Creates the stream with the state stream's replicas and storage, or verifies the existing one.
    ///
    /// # Errors
    /// When NATS fails or refuses, or the existing stream is foreign or would lose data.
    pub async fn open(client: &Client, state: &nats::State, spec: &Spec) -> Result<Self, Error> {
        let name = &spec.name;
        client.hear_again().await;
        // The library reports a denied request only as a timeout.
        if let Some(error) = refusal(client, &[format!("STREAM.INFO.{name}")]).await {
            return Err(Error::from(error).on(name));
        }
        let stream = match client.jetstream().get_stream(name).await.map_err(|error| client.explained(error)) {
            Ok(stream) => stream,
            Err(error) if ServerFault::of(&error) == ServerFault::Missing => create(client, state, spec).await?,
            Err(error) => return Err(Error::new(ServerFault::of(&error), error.to_string()).on(name)),
        };
        let config = &stream.cached_info().config;
        let prefix = spec.verify(config).map_err(|problem| {
            Error::new(ServerFault::Unsuited(Setting::Subjects), format!("stream {name} {problem}"))
        })?;
        let api = Api::new(client.pool.settings());
        let is_far_bucket = spec.layout == Layout::Bucket && client.is_far();
        let mut opened = Self {
            client: client.clone(),
            publish_prefix: if is_far_bucket { api.subject(&prefix) } else { prefix.clone() },
            is_direct: AtomicBool::new(config.allow_direct),
            stored: AtomicU64::new(0),
            connections: Semaphore::new(MAX_CONNECTIONS),
            domain: String::new(),
            stream,
            api,
            prefix,
        };
        let described = opened.describe::<IgnoredAny>(Bytes::new(), Retries::start()).await?;
        opened.domain = client.pool.settings().domain.clone().unwrap_or(described.domain);
        Ok(opened)
    }

    /// The stream's name.
    pub fn name(&self) -> &str {
        &self.stream.cached_info().config.name
    }

    /// What all its subjects start with, including the trailing dot.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Its current state. A majority has confirmed it if the stream has become shorter.
    ///
    /// # Errors
    /// When the stream is missing or NATS fails.
    pub async fn info(&self) -> Result<StreamInfo, Error> {
        let stored = self.stored.load(Ordering::Relaxed);
        let mut described = self.describe::<StreamInfo>(Bytes::new(), Retries::start()).await?;
        if described.state.last_seq < stored {
            described = self.describe(Bytes::new(), Retries::until_quorum()).await?;
            self.stored.store(0, Ordering::Relaxed);
        }
        let Described { config, state, .. } = described;
        self.record_stored(state.last_seq);
        let left = |max: i64, used| (max > 0).then(|| max.unsigned_abs().saturating_sub(used));
        let free_bytes = match left(config.max_msgs, state.messages) {
            Some(0) => Some(0),
            _ => left(config.max_bytes, state.bytes),
        };
        Ok(StreamInfo { free_bytes, has_stale_reads: config.allow_direct && config.num_replicas > 1, ..state })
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
        let responses = self.ask(&self.api.subject("INFO"), vec![Bytes::new()], ACCOUNT_TIMEOUT).await.ok()?;
        let config = &self.stream.cached_info().config;
        let storage = match config.storage {
            StorageType::File => nats::Storage::File,
            StorageType::Memory => nats::Storage::Memory,
        };
        let account = AccountFacts::of(&parse(responses.first()?).ok()?, config.num_replicas, storage);
        let replicas = config.num_replicas.max(1) as u64;
        let limit = account.max_storage?.saturating_mul(if account.is_tiered { replicas } else { 1 });
        Some(limit.saturating_sub(account.storage) / replicas)
    }

    /// The sorted subjects that have a message and match a filter, which must match few.
    ///
    /// # Errors
    /// When NATS fails, or more match than one response holds.
    pub async fn subjects(&self, filter: &str) -> Result<Vec<String>, Error> {
        #[derive(Deserialize)]
        struct State {
            #[serde(default)]
            subjects: BTreeMap<String, IgnoredAny>,
        }
        let request = serde_json::json!({ "subjects_filter": filter }).to_string();
        let described: Described<State> = self.describe(request.into(), Retries::start()).await?;
        if described.total > described.state.subjects.len() {
            return Err(Error::new(ServerFault::Other, format!("too many subjects match '{filter}'")).on(self.name()));
        }
        Ok(described.state.subjects.into_keys().collect())
    }

    /// Reads messages, pipelined. The results are in the order of the lookups.
    ///
    /// # Errors
    /// When the stream is missing or NATS fails.
    pub async fn get(&self, lookups: &[Lookup<'_>]) -> Result<Vec<Option<Scanned>>, Error> {
        let (mut found, mut window) = (Vec::with_capacity(lookups.len()), WINDOW);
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

    async fn get_chunk(&self, lookups: &[Lookup<'_>], is_direct: bool) -> Result<Vec<Option<Scanned>>, Error> {
        let (subject, timeout) = if is_direct {
            (self.api.direct_get(self.name()), DIRECT_TIMEOUT)
        } else {
            (self.api.get(self.name()), REQUEST_TIMEOUT)
        };
        let responses = self.ask(&subject, lookups.iter().map(Lookup::json).collect(), timeout).await?;
        let read = if is_direct { Single::read_direct } else { Single::read };
        responses.iter().map(|response| Ok(read(response)?.map(Scanned::from))).collect()
    }

    /// Reads the messages under a filter from a sequence to the stream's end.
    ///
    /// # Errors
    /// When NATS fails or refuses a consumer.
    pub async fn scan(&self, filter: &str, from: u64, headers_only: bool) -> Result<Scan, Error> {
        let scan = Scan::open(&self.client, &self.stream, filter, from, headers_only).await;
        scan.map_err(|error| Error::from(error).on(self.name()))
    }

    /// Reads every message from a sequence on, and waits for new ones. The consumer's name lets a later process remove it.
    ///
    /// # Errors
    /// When NATS fails or refuses a consumer.
    pub async fn follow(&self, from: u64, consumer: &str) -> Result<StreamReader, Error> {
        let reader =
            StreamReader::follow(&self.client, &self.stream, ">", Start::At(from), &[consumer.to_owned()]).await;
        reader.map_err(|error| Error::from(error).on(self.name()))
    }

    /// Removes every message.
    ///
    /// # Errors
    /// When NATS fails or refuses.
    pub async fn purge(&self) -> Result<(), Error> {
        self.request::<IgnoredAny>("PURGE", Bytes::new()).await.map(drop)
    }

    /// Deletes messages, pipelined.
    ///
    /// # Errors
    /// When NATS fails or refuses, or a message does not exist. Any of the others may be deleted.
    pub async fn delete(&self, seqs: &[u64]) -> Result<(), Error> {
        let subject = self.api.subject(&format!("STREAM.MSG.DELETE.{}", self.name()));
        // Without `no_erase`, the server rewrites a whole block of the stream for each message.
        let request = |seq: &u64| Bytes::from(serde_json::json!({ "seq": seq, "no_erase": true }).to_string());
        let deleting = async {
            for chunk in seqs.chunks(WINDOW) {
                for response in self.ask(&subject, chunk.iter().map(request).collect(), REQUEST_TIMEOUT).await? {
                    parse::<IgnoredAny>(&response)?;
                }
            }
            Ok::<_, Error>(())
        };
        deleting.await.map_err(|error| error.on(self.name()))
    }

    async fn describe<S: DeserializeOwned>(&self, request: Bytes, mut retries: Retries) -> Result<Described<S>, Error> {
        loop {
            let described: Described<S> = self.request("INFO", request.clone()).await?;
            if described.config.num_replicas > 1 {
                self.is_direct.store(false, Ordering::Relaxed);
            }
            let accepted = retries.accept(described.config.num_replicas, described.cluster.as_ref()).await;
            if accepted.map_err(|error| Error::new(ServerFault::Silent, error.to_string()).on(self.name()))? {
                return Ok(described);
            }
        }
    }

    async fn request<T: DeserializeOwned>(&self, verb: &str, request: Bytes) -> Result<T, Error> {
        let subject = self.api.subject(&format!("STREAM.{verb}.{}", self.name()));
        let requesting = async {
            let responses = self.ask(&subject, vec![request], REQUEST_TIMEOUT).await?;
            Ok::<_, Error>(parse(responses.first().ok_or(AnswerError::Unreadable)?)?)
        };
        requesting.await.map_err(|error| error.on(self.name()))
    }

    async fn ask(&self, subject: &str, requests: Vec<Bytes>, timeout: Duration) -> Result<Vec<Message>, ReadError> {
        let permit = tokio::time::timeout(REQUEST_TIMEOUT, self.connections.acquire()).await;
        let _permit = permit.map_err(|_| AskError::TimedOut(REQUEST_TIMEOUT))?;
        let mut lent = checkout(&self.client, self.name()).await?;
        Ok(lent.exchange()?.ask_all(subject, requests.into_iter(), timeout).await?)
    }
}

async fn create(client: &Client, state: &nats::State, spec: &Spec) -> Result<Stream, Error> {
    let (context, name) = (client.jetstream(), &spec.name);
    if let Some(error) = refusal(client, &[format!("STREAM.CREATE.{name}")]).await {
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
    match get_or_create(&context, &spec.config(state), Some(&state.stream), on_limit).await {
        Ok(stream) => Ok(stream),
        // Another process may have created it meanwhile.
        Err(error) => context.get_stream(name).await.map_err(|_| Error::of_creation(name, &error)),
    }
}

fn parse<T: DeserializeOwned>(response: &Message) -> Result<T, AnswerError> {
    #[derive(Deserialize)]
    struct Outcome {
        error: Option<async_nats::jetstream::Error>,
    }
    if is_nobody(response) {
        return Err(AnswerError::Nobody);
    }
    match serde_json::from_slice(response.payload()) {
        Ok(Outcome { error: Some(error) }) => Err(AnswerError::Server {
            code: error.code().try_into().unwrap_or_default(),
            err_code: error.error_code().0.try_into().unwrap_or_default(),
            description: error.to_string(),
        }),
        _ => serde_json::from_slice(response.payload()).map_err(|_| AnswerError::Unreadable),
    }
}
