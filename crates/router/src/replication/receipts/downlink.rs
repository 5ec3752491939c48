//! The accepting end of a QUIC stream of receipts: subscribers' signed statements of what they store of one author's
//! logs.
//!
//! It runs at that author, or at a node that forwards the author's logs, and keeps the receipts of signers that may
//! read the log. It first sends the peer its own latest receipts, so that the peer can correct them after a loss of its
//! state.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::codec::DecodeError;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::wire::CloseCode;
use rhio_net::links::Incoming;
use rhio_net::protocol::receipts::{RECEIPT, REQUEST};
use rhio_net::stream::StreamError;
use tokio::time::{sleep, timeout};

use super::exchange::{Exchange, send};
use crate::replication::context::Context;

/// How long the request may take to arrive, and the stored receipts to load.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often rejected receipts are reconsidered.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The most rejections that are remembered.
const MAX_REJECTED: usize = 1024;

/// Serves one receipt stream. `admits(reader, author, log)` returns whether a node may read a log.
pub async fn serve(
    cx: &Context,
    incoming: Incoming,
    admits: impl Fn(&PublicKey, &PublicKey, LogId) -> bool,
) -> Result<(), StreamError> {
    let Incoming { peer, mut reader, mut writer, .. } = incoming;
    let store = &cx.receipts;
    let opening = async {
        store.loaded().await;
        reader.next_extension(REQUEST, 32).await
    };
    let request = timeout(OPEN_TIMEOUT, opening).await.map_err(|_| StreamError::Timeout)??.unwrap_or_default();
    let author = <[u8; 32]>::try_from(&*request).ok().and_then(|bytes| PublicKey::from_bytes(bytes).ok());
    let author = author.ok_or(DecodeError::Invalid("author"))?;
    let Some(_permit) = store.streams.try_acquire(peer).filter(|_| author == cx.me || cx.forwarding.enabled) else {
        writer.reset(CloseCode::Unavailable);
        return Ok(());
    };
    let exchange = Exchange::new(store, author);
    let evictions = store.evictions();
    let mut changes = store.changes();
    let is_admitted = |(signer, log): &(PublicKey, LogId)| *signer != cx.me && admits(signer, &author, *log);
    let rejected = Mutex::new(BTreeSet::new());
    let rejected = || rejected.lock();
    let receiving = async {
        while let Some(receipt) = exchange.read(&mut reader).await? {
            let of = (receipt.signer(), receipt.claim().log);
            // An update of a known receipt counts even while its publication is suspended.
            if is_admitted(&of) || store.get(&receipt.key()).is_some() {
                exchange.accept(receipt);
            } else if rejected().len() < MAX_REJECTED {
                rejected().insert(of);
            }
        }
        Err(StreamError::Unexpected)
    };
    let sending = async {
        exchange.push(&mut writer, |key| key.0 == peer).await?;
        // An empty frame ends the initial list.
        send(&mut writer, RECEIPT, &[]).await?;
        while changes.changed().await.is_ok() {
            exchange.push(&mut writer, |key| key.0 == peer).await?;
        }
        Ok(())
    };
    // Ends the stream once a dropped or rejected receipt is needed. The peer sends everything again on its next one.
    let outdated = async {
        while store.evictions() == evictions && !rejected().iter().any(is_admitted) {
            sleep(RECHECK_INTERVAL).await;
        }
    };
    let outcome = tokio::select! {
        outcome = receiving => outcome,
        outcome = sending => outcome,
        () = outdated => Ok(()),
    };
    writer.reset(CloseCode::Done);
    outcome
}
