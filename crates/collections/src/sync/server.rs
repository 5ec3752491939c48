//! Responds to other members.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_crdt::{Seen, SignedDelta};
use tokio::time::Instant;
use tracing::debug;

use super::state::State;
use super::wire::{self, MAX_PAGE_DELTAS, Query, Request, Response, Summary};
use crate::collection::Collection;
use crate::status::Phase;
use crate::store::{Part, Store, StoreError};

/// A page ends with the delta that reaches this size, or when the scan has taken this long.
const MAX_PAGE_BYTES: usize = 1024 * 1024;
const MAX_SCAN_TIME: Duration = Duration::from_secs(2);

/// Responds to a request from `peer`, the key that its connection has authenticated. `find` looks a collection up by name.
pub async fn serve(
    peer: PublicKey,
    request: Bytes,
    find: impl FnOnce(&str) -> Option<(Collection, Arc<State>)>,
) -> Bytes {
    let Some((Request { collection, query }, data)) = wire::decode(&request) else {
        return wire::encode(&Response::Unavailable, &[]);
    };
    // A non-member cannot learn whether the collection exists.
    let Some((local, state)) = find(&collection) else { return wire::encode(&Response::Refused, &[]) };
    if !local.is_member(&peer) {
        state.note_unlisted(peer);
        return wire::encode(&Response::Refused, &[]);
    }
    let response = match query {
        Query::Compare { summary } => {
            state.announce(peer, summary);
            compare(&local, &state, summary).await
        }
        Query::Fetch { from, to } => match Seen::decode(&data) {
            Ok(wanted) => page(local.store(), &collection, &wanted, from, to).await.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        },
    };
    response.unwrap_or_else(|error| {
        debug!(collection, %peer, error, "cannot serve an anti-entropy request");
        wire::encode(&Response::Unavailable, &[])
    })
}

async fn compare(local: &Collection, state: &State, theirs: Summary) -> Result<Bytes, String> {
    let progress = local.progress();
    let seen = match progress.phase {
        Phase::Unavailable => return Err("the collection is not ready".into()),
        Phase::Rebuilding => None,
        Phase::Ready => Some(local.seen().await.map_err(|error| error.message)?),
    };
    let summary = state.summary(progress, local.definition().digests(), seen.as_ref());
    let (last_seq, data) = match seen.filter(|_| theirs.seen.is_some() && theirs.seen != summary.seen) {
        Some(seen) => {
            (local.store().info(Part::Deltas).await.map_err(|error| error.to_string())?.last_seq, seen.encode())
        }
        None => (0, Vec::new()),
    };
    Ok(wire::encode(&Response::Summary { summary, last_seq }, &data))
}

async fn page(store: &Store, collection: &str, wanted: &Seen, from: u64, to: u64) -> Result<Bytes, StoreError> {
    let mut scan = store.scan(None, from.max(1)).await?;
    let deadline = Instant::now() + MAX_SCAN_TIME;
    let total = wanted.len();
    let mut found = Seen::default();
    let mut lengths = Vec::new();
    let mut data = Vec::new();
    let mut next = to.saturating_add(1);
    while let Some(record) = scan.next().await?.filter(|record| record.seq <= to) {
        // Verified here too, so that a forgery in the stream cannot hide the delta whose id it has.
        if let Some(id) = SignedDelta::peek_id(&record.payload).filter(|id| wanted.contains(id) && !found.contains(id))
            && SignedDelta::decode(record.payload.clone()).is_ok_and(|signed| signed.delta().collection == collection)
        {
            found.insert(id);
            lengths.push(record.payload.len());
            data.extend_from_slice(&record.payload);
        }
        let is_full = lengths.len() >= MAX_PAGE_DELTAS || data.len() >= MAX_PAGE_BYTES;
        if is_full || lengths.len() as u64 == total || Instant::now() >= deadline {
            next = record.seq + 1;
            break;
        }
        tokio::task::coop::consume_budget().await;
    }
    Ok(wire::encode(&Response::Page { next, lengths }, &data))
}
