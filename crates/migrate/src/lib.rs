//! Brings the state stream to the current format, before the data path starts.
//!
//! Releases before 0.7 did not sign their joined peers, which [`roster`] does once.
//!
//! The only old format of logs is format 1, that of release 0.1. Releases 0.2 to 0.6 read it in place and purged it log
//! by log, so they may have left any part of it.
//!
//! | log | what is needed of it | what replaces it |
//! | --- | --- | --- |
//! | own, of a queue | the messages that subscribers were sent | a `sent` record: see `queue` |
//! | own, of another stream | nothing, because the next log lists all that the stream holds | nothing |
//! | own, of a bucket | the objects' hashes | an unsigned log: see `copy` |
//! | a subscription's copy | its checkpoints, and the objects that it has stored | an unsigned log |
//!
//! A log's replacement is complete before anything of the log is purged, and its old descriptor is purged last. So an
//! interrupted migration finds the log again, and each step can be repeated. Every write that can differ between two
//! processes is a compare-and-set.

mod copy;
mod format1;
mod queue;
pub mod roster;

use rhio_core::log::descriptor::Kind;
use rhio_nats::client::Client;
use rhio_nats::state::{StateError, StateStore};
use tracing::{debug, info};

use format1::descriptor::OldLog;

/// Tests crash here, after each write and purge.
const FAIL_POINT: &str = "migration-step";

/// Whether the node has logs in an old format. It takes two requests, and changes nothing.
pub async fn is_needed(state: &StateStore) -> Result<bool, StateError> {
    Ok(format1::next_descriptor(state).await?.is_some())
}

/// Migrates all of the node's logs. It may be called again after an error or a cancellation.
pub async fn run(client: &Client, state: &StateStore) -> Result<(), StateError> {
    let mut migrated = None;
    while let Some((kind, message)) = format1::next_descriptor(state).await? {
        if migrated == Some(message.seq) {
            return Err(state.corrupt(message.seq, "the descriptor does not match its subject"));
        }
        let log = OldLog::decode(kind, &message.payload).map_err(|error| state.corrupt(message.seq, error))?;
        let author = log.descriptor.author;
        let source = log.descriptor.source().map(|source| source.stream.as_str()).or(log.descriptor.bucket_name());
        info!(code = "state_migration_started", log = %log.id.short(), %author, source, "migrating a log of rhio 0.1");
        match migrate(client, state, &log).await {
            Ok(()) => {
                info!(code = "state_migrated", log = %log.id.short(), "migrated a log of rhio 0.1");
                migrated = Some(message.seq);
            }
            // The other process has made progress, so this cannot repeat forever.
            Err(StateError::Conflict { .. }) => debug!(log = %log.id.short(), "another process is migrating the log"),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn migrate(client: &Client, state: &StateStore, log: &OldLog) -> Result<(), StateError> {
    let is_own = log.descriptor.author == state.node();
    match log.descriptor.kind() {
        Kind::Messages if is_own => queue::record_listed(client, state, log).await?,
        Kind::Bucket if is_own => copy::own_log(state, log).await?,
        Kind::Messages | Kind::Bucket => copy::subscribed_log(state, log).await?,
    }
    for filter in log.contents(is_own).into_iter().chain([log.descriptor_subject()]) {
        state.purge_under(&filter).await?;
        failpoint::hit(FAIL_POINT);
    }
    Ok(())
}
