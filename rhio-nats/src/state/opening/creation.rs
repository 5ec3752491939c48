//! Creates the state stream.

use std::time::Duration;

use async_nats::jetstream::Context;
use async_nats::jetstream::stream::{Config as StreamConfig, DiscardPolicy, StorageType, Stream};
use rhio_core::id::PublicKey;
use tokio::time::timeout;
use tracing::info;

use crate::account::{AccountFacts, LEAST_STATE_BYTES};
use crate::fault::{Limit, ServerFault, Setting};
use crate::settings;
use crate::state::subject::StatePattern;

/// How long the account's limits may take to come. A user that may not ask gets no answer.
const LIMITS_WITHIN: Duration = Duration::from_secs(2);

/// The stream as it is created.
pub(super) fn wanted(config: &settings::State, node: PublicKey) -> StreamConfig {
    StreamConfig {
        name: config.stream.clone(),
        description: Some("rhio: signed operations and cursors. Deleting it makes rhio start over.".to_owned()),
        subjects: vec![StatePattern::Everything.of(node)],
        num_replicas: usize::from(config.replicas),
        storage: match config.storage {
            settings::Storage::File => StorageType::File,
            settings::Storage::Memory => StorageType::Memory,
        },
        allow_direct: true,
        max_bytes: config.max_bytes.and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(-1),
        // What is the oldest must not go for want of room: it is what pruning leaves.
        discard: DiscardPolicy::New,
        ..StreamConfig::default()
    }
}

/// Returns the stream, and creates it if it is missing.
pub(super) async fn get_or_create(context: &Context, wanted: &StreamConfig) -> Result<Stream, async_nats::Error> {
    match context.get_or_create_stream(wanted.clone()).await.map_err(async_nats::Error::from) {
        Err(error) if wanted.max_bytes < 0 && ServerFault::of(&error) == ServerFault::Unsuited(Setting::MaxBytes) => {
            create_limited(context, wanted).await
        }
        outcome => outcome,
    }
}

/// Creates the stream in an account that requires `max_bytes`. The account's limits do not tell what the servers have room
/// for, so a size that is refused is followed by a smaller one.
async fn create_limited(context: &Context, wanted: &StreamConfig) -> Result<Stream, async_nats::Error> {
    let storage = match wanted.storage {
        StorageType::File => settings::Storage::File,
        StorageType::Memory => settings::Storage::Memory,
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
                info!(
                    code = "state_stream_size_limited",
                    stream = wanted.name,
                    max_bytes = bytes,
                    "created the state stream with a size limit because the account requires max_bytes"
                );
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
fn may_be_too_large(error: &async_nats::Error) -> bool {
    matches!(
        ServerFault::of(error),
        ServerFault::Full(Limit::Storage) | ServerFault::Unsuited(Setting::MaxBytes | Setting::Replicas)
    )
}
