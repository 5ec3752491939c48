//! Creates a stream with the replicas that there is room for, also in an account that requires `max_bytes`.

use std::time::Duration;

use async_nats::jetstream::Context;
use async_nats::jetstream::stream::{Config as StreamConfig, StorageType, Stream};
use rhio_core::settings::nats;
use tokio::time::timeout;

use super::account::{AccountFacts, LEAST_STATE_BYTES};
use crate::fault::{Limit, ServerFault, Setting};

/// The fewest replicas that survive the loss of a server. Two need both servers.
pub(crate) const FAULT_TOLERANT: usize = 3;
/// How long the account's limits may take to come. A user that may not ask gets no answer.
const LIMITS_WITHIN: Duration = Duration::from_secs(2);

pub(crate) fn storage_type(storage: nats::Storage) -> StorageType {
    match storage {
        nats::Storage::File => StorageType::File,
        nats::Storage::Memory => StorageType::Memory,
    }
}

/// The replicas to try first for a new stream. `configured` is 0 if unset, and `of_state` those of an existing state stream.
pub(crate) fn preferred(configured: usize, of_state: Option<usize>) -> usize {
    match of_state {
        Some(replicas) => replicas.max(configured),
        None if configured == 0 => FAULT_TOLERANT,
        None => configured,
    }
}

/// Returns the stream, and creates it if it is missing. `on_limit` gets the `max_bytes` that an account forced on it.
///
/// It gets the replicas of the state stream named `like`, or three if `wanted` has 0. Without room for those, it gets the
/// replicas of `wanted`, or one.
pub(crate) async fn get_or_create(
    context: &Context,
    wanted: &StreamConfig,
    like: Option<&str>,
    on_limit: impl Fn(u64),
) -> Result<Stream, async_nats::Error> {
    let of_state = match like {
        Some(name) => replicas_of(context, name).await?,
        None => None,
    };
    let preferred = preferred(wanted.num_replicas, of_state);
    let least = wanted.num_replicas.max(1);
    let config = |num_replicas| StreamConfig { num_replicas, ..wanted.clone() };
    let refusal = match with_replicas(context, &config(preferred), &on_limit).await {
        Err(error) if preferred > least && lacks_room(&error) => error,
        outcome => return outcome,
    };
    match with_replicas(context, &config(least), &on_limit).await {
        // The account allows only the preferred number, so the first refusal has the cause.
        Err(error) if ServerFault::of(&error) == ServerFault::Unsuited(Setting::Replicas) => Err(refusal),
        outcome => outcome,
    }
}

/// A stream's replicas; `None` if it does not exist.
async fn replicas_of(context: &Context, name: &str) -> Result<Option<usize>, async_nats::Error> {
    match context.get_stream(name).await.map_err(async_nats::Error::from) {
        Ok(stream) => Ok(Some(stream.cached_info().config.num_replicas)),
        Err(error) if ServerFault::of(&error) == ServerFault::Missing => Ok(None),
        Err(error) => Err(error),
    }
}

/// Tiered accounts limit the streams for each number of replicas.
fn lacks_room(error: &async_nats::Error) -> bool {
    may_be_too_large(error) || ServerFault::of(error) == ServerFault::Full(Limit::Streams)
}

async fn with_replicas(
    context: &Context,
    wanted: &StreamConfig,
    on_limit: impl FnOnce(u64),
) -> Result<Stream, async_nats::Error> {
    match context.get_or_create_stream(wanted.clone()).await.map_err(async_nats::Error::from) {
        Err(error) if wanted.max_bytes < 0 && ServerFault::of(&error) == ServerFault::Unsuited(Setting::MaxBytes) => {
            create_limited(context, wanted, on_limit).await
        }
        outcome => outcome,
    }
}

/// Creates the stream in an account that requires `max_bytes`. The account's limits do not tell what the servers have room
/// for, so a size that is refused is followed by a smaller one.
async fn create_limited(
    context: &Context,
    wanted: &StreamConfig,
    on_limit: impl FnOnce(u64),
) -> Result<Stream, async_nats::Error> {
    let storage = match wanted.storage {
        StorageType::File => nats::Storage::File,
        StorageType::Memory => nats::Storage::Memory,
    };
    let account = match timeout(LIMITS_WITHIN, context.query_account()).await {
        Ok(Ok(account)) => AccountFacts::of(&account, wanted.num_replicas, storage),
        _ => AccountFacts::default(),
    };
    let mut bytes = account.state_bytes(wanted.num_replicas, storage);
    loop {
        let config = StreamConfig { max_bytes: i64::try_from(bytes)?, ..wanted.clone() };
        match context.create_stream(config).await.map_err(async_nats::Error::from) {
            Ok(stream) => {
                on_limit(bytes);
                return Ok(stream);
            }
            Err(error) if bytes > LEAST_STATE_BYTES && may_be_too_large(&error) => {
                bytes = (bytes / 4).max(LEAST_STATE_BYTES);
            }
            Err(error) => return Err(error),
        }
    }
}

/// A cluster without room reports that it has no suitable peers, as it does for too many replicas.
pub(crate) fn may_be_too_large(error: &async_nats::Error) -> bool {
    matches!(
        ServerFault::of(error),
        ServerFault::Full(Limit::Storage) | ServerFault::Unsuited(Setting::MaxBytes | Setting::Replicas)
    )
}
