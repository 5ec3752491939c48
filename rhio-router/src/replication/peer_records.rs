//! Keeps in the state stream where other nodes are, so that this one finds them when it is started anew somewhere else.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::whereabouts::SignedWhereabouts;
use rhio_nats::state::{StateError, StateStore};
use rhio_net::discovery::Discovery;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::runtime::supervisor::{MAX_BACKOFF, retry};

/// What says the same as before is kept anew after so many milliseconds, lest it gets too old to be of use.
const KEEP_AGAIN: u64 = 86_400_000;
/// What is new is kept at most this often.
const PACE: Duration = Duration::from_secs(5);

/// What the state stream has.
type Kept = BTreeMap<PublicKey, Arc<SignedWhereabouts>>;

/// Reads what was known before, and keeps what is heard, until stopped.
pub async fn keep(state: Arc<StateStore>, discovery: Arc<Discovery>, stop: CancellationToken) {
    tokio::select! {
        () = stop.cancelled() => {}
        () = keep_all(&state, &discovery) => {}
    }
}

async fn keep_all(state: &StateStore, discovery: &Discovery) {
    let mut kept = retry("failed to load stored peer addresses", MAX_BACKOFF, || load(state, discovery)).await;
    let mut book = discovery.book();
    loop {
        let known: Vec<_> = book.borrow_and_update().said().cloned().collect();
        for signed in &known {
            if !is_worth_keeping(kept.get(&signed.by()), signed) {
                continue;
            }
            match state.put_whereabouts(signed).await {
                Ok(()) => drop(kept.insert(signed.by(), Arc::clone(signed))),
                Err(error) => debug!(%error, "failed to store a peer address; retrying"),
            }
        }
        tokio::time::sleep(PACE).await;
        let is_done = known.iter().all(|signed| !is_worth_keeping(kept.get(&signed.by()), signed));
        if is_done && book.changed().await.is_err() {
            return;
        }
    }
}

fn is_worth_keeping(kept: Option<&Arc<SignedWhereabouts>>, signed: &SignedWhereabouts) -> bool {
    kept.is_none_or(|kept| {
        let (old, new) = (kept.said(), signed.said());
        old.addresses != new.addresses || new.version > old.version.saturating_add(KEEP_AGAIN)
    })
}

async fn load(state: &StateStore, discovery: &Discovery) -> Result<Kept, StateError> {
    let mut kept = Kept::new();
    for raw in state.whereabouts().await? {
        // What another version of rhio wrote is replaced by the next one.
        let Ok(signed) = SignedWhereabouts::read(raw) else { continue };
        if discovery.remember(signed.clone()) {
            kept.insert(signed.by(), Arc::new(signed));
        } else {
            // Nobody knows it any more, or it is too old.
            state.drop_whereabouts(signed.by()).await?;
        }
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;
    use rhio_core::policy::Readers;
    use rhio_core::whereabouts::Whereabouts;

    use super::*;

    #[test]
    fn what_says_the_same_is_kept_once_a_day() {
        let at = |version, port: u16| {
            let said = Whereabouts::new(version, &Readers::Anyone, [0; 16], &[([10, 0, 0, 1], port).into()]);
            Arc::new(SignedWhereabouts::sign(&SigningKey::from_bytes(&[1; 32]), said))
        };
        let kept = at(1, 1);
        assert!(is_worth_keeping(None, &kept) && is_worth_keeping(Some(&kept), &at(2, 2)));
        assert!(!is_worth_keeping(Some(&kept), &at(1 + KEEP_AGAIN, 1)));
        assert!(is_worth_keeping(Some(&kept), &at(2 + KEEP_AGAIN, 1)));
    }
}
