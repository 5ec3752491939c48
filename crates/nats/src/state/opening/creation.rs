//! Creates the state stream.

use async_nats::jetstream::Context;
use async_nats::jetstream::stream::{Config as StreamConfig, DiscardPolicy, Stream};
use rhio_core::id::PublicKey;
use rhio_core::settings::nats;
use tracing::info;

use crate::creation;
use crate::state::subject::StatePattern;

/// The stream as it is created.
pub(super) fn wanted(config: &nats::State, node: PublicKey) -> StreamConfig {
    StreamConfig {
        name: config.stream.clone(),
        description: Some("rhio: signed operations and cursors. Deleting it makes rhio start over.".to_owned()),
        subjects: vec![StatePattern::Everything.of(node)],
        num_replicas: usize::from(config.replicas),
        storage: creation::storage_type(config.storage),
        allow_direct: true,
        max_bytes: config.max_bytes.and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(-1),
        // What is the oldest must not go for want of room: it is what pruning leaves.
        discard: DiscardPolicy::New,
        ..StreamConfig::default()
    }
}

/// Returns the stream, and creates it if it is missing.
pub(super) async fn get_or_create(context: &Context, wanted: &StreamConfig) -> Result<Stream, async_nats::Error> {
    let on_limit = |max_bytes| {
        info!(
            code = "state_stream_size_limited",
            stream = wanted.name,
            max_bytes,
            "created the state stream with a size limit because the account requires max_bytes"
        );
    };
    creation::get_or_create(context, wanted, None, on_limit).await
}
