//! Creates a missing destination stream like its source. The publishing node calls [`inspect`] and sends the result to
//! the subscriber, which calls [`create`].

use std::time::Duration;

use rhio_core::subject::Filter;
use serde_json::{Map, Value, json};
use thiserror::Error;

use crate::client::Client;
use crate::jetstream::facts::StreamFacts;
use crate::jetstream::types::{DiscardPolicy, StreamConfig};
use crate::jetstream::wire::GetRequest;
use crate::jetstream::{self, JetStream, creation};
use crate::leader;
use crate::read::ReadError;
use crate::read::single::{get_lossy, last_lossy};
use crate::source::SourceError;

mod plan;

pub use plan::{Plan, PlanError};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A source stream, as its leader reports it.
#[derive(Clone, Debug)]
pub struct SourceState {
    /// Its `Created` time, in nanoseconds since the Unix epoch.
    pub created: u64,
    /// The settings that a destination copies.
    pub config: Map<String, Value>,
    /// The further settings that the copy of a whole stream gets.
    pub whole_config: Map<String, Value>,
    /// The subjects that it captures.
    pub subjects: Vec<Filter>,
    pub first_seq: u64,
    pub last_seq: u64,
    /// Stored bytes per message; `None` if it is empty.
    pub average_size: Option<u64>,
}

#[derive(Debug, Error)]
pub enum CreateError {
    /// No suitable configuration follows from the source's.
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error(
        "it needs a max_bytes of {max_bytes} to hold a full source of small messages with rhio's headers, and NATS \
         refuses that: {cause}; set create.max_bytes, or create.num_replicas"
    )]
    Capacity { max_bytes: i64, cause: jetstream::Error },
    /// NATS refused, or did not reply.
    #[error("{0}")]
    Nats(jetstream::Error),
}

pub async fn inspect(client: &Client, stream: &str) -> Result<SourceState, SourceError> {
    let state = read_state(&client.jetstream, stream).await;
    state.map_err(|source| SourceError::Nats { stream: stream.to_owned(), source })
}

async fn read_state(jetstream: &JetStream, name: &str) -> Result<SourceState, jetstream::Error> {
    let mut stream = jetstream.get_stream(name).await?;
    Box::pin(leader::confirm(&mut stream)).await?;
    let info = stream.cached_info();
    let config = serde_json::to_value(&info.config)?;
    Ok(SourceState {
        created: stream.created(),
        config: config.as_object().map(plan::copied).unwrap_or_default(),
        whole_config: config.as_object().map(plan::copied_whole).unwrap_or_default(),
        subjects: info.config.subjects.iter().filter_map(|subject| Filter::parse(subject).ok()).collect(),
        first_seq: info.state.first_sequence,
        last_seq: info.state.last_sequence,
        average_size: info.state.bytes.checked_div(info.state.messages),
    })
}

/// The last sequence under a filter, or 0. If the stream has grown beyond `last_seq`, it may be that of any newer match.
pub async fn last_sequence(client: &Client, stream: &str, filter: &Filter, last_seq: u64) -> Result<u64, ReadError> {
    let filter = filter.as_str();
    // Usually the last message matches, which saves the server a search of all subjects.
    if let Some(last) = get_lossy(client, stream, GetRequest { seq: last_seq.max(1), filter: Some(filter) }).await? {
        return Ok(last.seq);
    }
    Ok(last_lossy(client, stream, filter).await?.map_or(0, |last| last.seq))
}

/// Creates the stream, by default with the replicas of the state stream. One that exists by now is left as it is.
pub async fn create(client: &Client, plan: &Plan<'_>, state_stream: &str) -> Result<(), CreateError> {
    // Behind a leaf node, the connected server's version says nothing about the one that holds the streams.
    let state = client.jetstream.get_stream(state_stream).await.map_err(CreateError::Nats)?;
    let config = plan.config(StreamFacts::from(state.cached_info()).api_level, client.inbox_prefix())?;
    let Err(error) = Box::pin(create_sized(client, plan, config, &state.cached_info().config)).await else {
        return Ok(());
    };
    client.jetstream.get_stream(plan.stream).await.map(drop).map_err(|_| error)
}

/// Replaces a stream's subjects if they still are `current`, and returns whether they were.
pub async fn replace_subjects(
    client: &Client,
    stream: &str,
    current: &[Filter],
    new: &[Filter],
) -> Result<bool, jetstream::Error> {
    let mut pooled = client.pool.checkout().await?;
    let mut jetstream = client.jetstream.over(&mut pooled, REQUEST_TIMEOUT);
    let mut config = jetstream.stream_config(stream).await?;
    if config.insert("subjects".to_owned(), json!(new)) != Some(json!(current)) {
        return Ok(false);
    }
    jetstream.update_stream(stream, &config).await.map(|()| true)
}

/// Creates the stream with a `max_bytes` that holds a full source of the smallest messages plus rhio's headers. If NATS
/// cannot reserve that much, a stream with `discard: new` gets an estimate from the average message size. Any other
/// would silently evict messages, so this fails. `like` names the stream whose replica count is preferred.
async fn create_sized(
    client: &Client,
    plan: &Plan<'_>,
    mut config: StreamConfig,
    state: &StreamConfig,
) -> Result<(), CreateError> {
    let like = (config.num_replicas == 0).then_some(state.name.as_str());
    if let Some(estimate) = plan.estimated_max_bytes() {
        // Fix the number of replicas, so that `ensure_stream` does not fall back to fewer to fit the larger size.
        let num_replicas = if like.is_some() { state.num_replicas } else { config.num_replicas };
        let with_headroom = StreamConfig { num_replicas, ..config.clone() };
        let cause = match client.jetstream.ensure_stream(&with_headroom, None, |_| {}).await {
            Err(error) if creation::may_be_too_large(&error) => error,
            created => return created.map(drop).map_err(CreateError::Nats),
        };
        if config.discard != DiscardPolicy::New {
            return Err(CreateError::Capacity { max_bytes: config.max_bytes, cause });
        }
        config.max_bytes = estimate;
    }
    client.jetstream.ensure_stream(&config, like, |_| {}).await.map(drop).map_err(CreateError::Nats)
}
