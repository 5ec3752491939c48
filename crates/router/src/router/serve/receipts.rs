//! Accepts and stores the receipts of peers that may read the log that they sign for.

use rhio_core::id::{LogId, PublicKey};
use rhio_core::receipts::format::Receipt;
use rhio_net::links::Incoming;

use crate::replication::receipts::downlink;
use crate::replication::session_error::SessionError;
use crate::router::layers::Layers;
use crate::runtime::clock::now_millis;

/// Whether a node may read an author's log from here.
fn admits(cx: &Layers, reader: &PublicKey, author: &PublicKey, log: LogId) -> bool {
    let replication = &cx.replication;
    if *author != replication.me {
        return replication.forwarding.enabled && replication.grants.admits_to(reader, author, log, now_millis());
    }
    cx.messages.registry.publisher_of(log).is_some_and(|publication| publication.readership.admits(reader))
        || cx.objects.registry.publisher_of(log).is_some_and(|publication| publication.readership.admits(reader))
}

/// Loads and stores the receipts of other nodes.
pub async fn maintain(cx: Layers) {
    let is_admitted = |receipt: &Receipt| admits(&cx, &receipt.signer(), &receipt.claim().author, receipt.claim().log);
    cx.replication.receipts.persist(&cx.replication.state, is_admitted).await;
}

/// Serves a peer's receipt stream.
pub(super) async fn serve(cx: &Layers, incoming: Incoming) -> Result<(), SessionError> {
    Ok(downlink::serve(&cx.replication, incoming, |reader, author, log| admits(cx, reader, author, log)).await?)
}
