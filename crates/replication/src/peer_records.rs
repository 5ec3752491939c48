//! A background task that stores peer records, the signed addresses that nodes gossip, in rhio's JetStream state
//! stream. A restarted node loads them to find its peers again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rhio_core::id::PublicKey;
use rhio_core::peers::record::SignedPeerRecord;
use rhio_nats::state::{StateError, StateStore};
use rhio_net::discovery::PeerRecordTable;
use tracing::debug;

use crate::runtime::supervisor::{MAX_BACKOFF, retry};

/// An unchanged record is rewritten this often, before it expires. Its `version` is its time in Unix milliseconds.
const REFRESH_INTERVAL_MS: u64 = 86_400_000;
const WRITE_INTERVAL: Duration = Duration::from_secs(5);

type Stored = BTreeMap<PublicKey, Arc<SignedPeerRecord>>;

/// Loads the stored records, and then stores each new one.
pub fn persist<'a>(state: &'a StateStore, discovery: &'a PeerRecordTable) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let mut stored = retry("failed to load stored peer addresses", MAX_BACKOFF, || load(state, discovery)).await;
        let mut book = discovery.book();
        loop {
            let known: Vec<_> = book.borrow_and_update().known_records().cloned().collect();
            for signed in &known {
                if !needs_write(stored.get(&signed.by()), signed) {
                    continue;
                }
                match state.put_peer_record(signed).await {
                    Ok(()) => drop(stored.insert(signed.by(), Arc::clone(signed))),
                    Err(error) => debug!(%error, "failed to store a peer address; retrying"),
                }
            }
            tokio::time::sleep(WRITE_INTERVAL).await;
            let is_done = known.iter().all(|signed| !needs_write(stored.get(&signed.by()), signed));
            if is_done && book.changed().await.is_err() {
                return;
            }
        }
    })
}

fn needs_write(stored: Option<&Arc<SignedPeerRecord>>, signed: &SignedPeerRecord) -> bool {
    stored.is_none_or(|stored| {
        let old = stored.statement();
        let new = signed.statement();
        old.addresses != new.addresses || new.version > old.version.saturating_add(REFRESH_INTERVAL_MS)
    })
}

async fn load(state: &StateStore, discovery: &PeerRecordTable) -> Result<Stored, StateError> {
    let mut stored = Stored::new();
    for raw in state.peer_records().await? {
        // A record in an unknown format is overwritten by the next one.
        let Ok(signed) = SignedPeerRecord::read(raw) else { continue };
        if discovery.restore(signed.clone()) {
            stored.insert(signed.by(), Arc::new(signed));
        } else {
            // The peer is no longer known, or the record has expired.
            state.drop_peer_record(signed.by()).await?;
        }
    }
    Ok(stored)
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;
    use rhio_core::peers::access::AllowedPeers;
    use rhio_core::peers::record::PeerRecord;

    use super::*;

    #[test]
    fn an_unchanged_record_is_rewritten_once_a_day() {
        let at = |version, port: u16| {
            let record = PeerRecord::new(version, &AllowedPeers::Anyone, [0; 16], &[([10, 0, 0, 1], port).into()]);
            Arc::new(SignedPeerRecord::sign(&SigningKey::from_bytes(&[1; 32]), record))
        };
        let stored = at(1, 1);
        assert!(needs_write(None, &stored) && needs_write(Some(&stored), &at(2, 2)));
        assert!(!needs_write(Some(&stored), &at(1 + REFRESH_INTERVAL_MS, 1)));
        assert!(needs_write(Some(&stored), &at(2 + REFRESH_INTERVAL_MS, 1)));
    }
}
