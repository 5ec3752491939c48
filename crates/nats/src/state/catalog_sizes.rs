//! Reads the size of stored catalogs, the logs of buckets, for `rhio check`. It creates neither the state stream nor a
//! consumer, and reads two messages of each catalog.

use rhio_core::codec::Decoder;
use rhio_core::id::PublicKey;
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::total::Total;

use super::subject::StatePattern;
use crate::client::Client;
use crate::jetstream::wire::StoredMessage;
use crate::jetstream::{Error, Stream};

/// Maximum number of an author's descriptors that are read.
const MAX_LOGS: usize = 4096;

/// One epoch of a catalog, as far as it is stored.
#[derive(Clone, Debug)]
pub struct CatalogSize {
    pub bucket: String,
    /// Counts overwrites and deletes too, until a compaction removes them.
    pub total: Total,
    /// The entries of an early operation and of the last. A bucket that was empty at first has no object in the former.
    pub sample: Vec<CatalogEntry>,
}

/// The catalogs of `author` that `node` has stored. Those in another format are left out. The caller sets the timeout.
pub async fn read(
    client: &Client,
    state_stream: &str,
    node: PublicKey,
    author: PublicKey,
) -> Result<Vec<CatalogSize>, Error> {
    let stream = match client.jetstream.get_stream(state_stream).await {
        Err(error) if error.is_missing() => return Ok(Vec::new()),
        stream => stream?,
    };
    let descriptors = StatePattern::Descriptors(author).of(node);
    let mut sizes = Vec::new();
    let mut from = 1;
    for _ in 0..MAX_LOGS {
        let Some(message) = stream.next_message(&descriptors, from).await? else { break };
        from = message.seq.saturating_add(1);
        let Ok(descriptor) = LogDescriptor::read(&mut Decoder::new(message.payload.into())) else { continue };
        let Some(bucket) = descriptor.bucket_name() else { continue };
        let log = descriptor.id();
        let commits = if author == node { StatePattern::Log(log) } else { StatePattern::Copies { author, log } };
        sizes.extend(size(&stream, &commits.of(node), bucket).await?);
    }
    Ok(sizes)
}

async fn size(stream: &Stream, commits: &str, bucket: &str) -> Result<Option<CatalogSize>, Error> {
    let Some(last) = stream.last_message(commits).await?.and_then(last_operation) else { return Ok(None) };
    let first = stream.next_message(commits, 1).await?.and_then(last_operation);
    let sample = first.iter().chain([&last]).flat_map(|operation| operation.entries().to_vec()).collect();
    Ok(Some(CatalogSize { bucket: bucket.to_owned(), total: last.after(), sample }))
}

fn last_operation(message: StoredMessage) -> Option<Operation> {
    Operation::read_stored(Commit::decode(message.payload.into()).ok()?.operations.pop()?).ok()
}
