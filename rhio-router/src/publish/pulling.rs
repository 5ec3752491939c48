//! Hands a pull to whoever serves what it asks for.

use rhio_core::wire::{CloseCode, Pull, Want};
use rhio_net::links::Incoming;
use tokio::time::Instant;

use crate::blobs::publish::entries::Entries;
use crate::forward::{catalogs, forwarding};
use crate::holdings::Holding;
use crate::node::Node;
use crate::serving::{self, LogRequest};
use crate::session_error::SessionError;

use super::payloads::Payloads;
use super::recall;

/// Serves a pull until the peer leaves, or everything is sent.
///
/// # Errors
/// When the stream breaks, or the pull is not served.
pub async fn serve(node: &Node, mut incoming: Incoming, pull: Pull) -> Result<(), SessionError> {
    let asked = Instant::now();
    // Nothing may be stored, or handed on, until the author has asked everybody.
    let quiet = match pull.want {
        Want::Settle => Some(recall::hold(node, incoming.peer).await),
        Want::Messages { .. } | Want::Bucket => None,
    };
    let outcome = match &quiet {
        Some(None) => Err(SessionError::Refused(CloseCode::Unavailable)),
        _ => find_and_serve(node, &mut incoming, pull).await,
    };
    match &outcome {
        Ok(()) if quiet.is_some() => {
            recall::wait(&mut incoming, asked).await;
            incoming.writer.finish().await;
        }
        Ok(()) => {}
        Err(error) => {
            incoming.reader.stop(error.code());
            incoming.writer.reset(error.code());
        }
    }
    outcome
}

async fn find_and_serve(node: &Node, incoming: &mut Incoming, pull: Pull) -> Result<(), SessionError> {
    let Pull { log, next, held, want } = pull;
    let (peer, asked) = (incoming.peer, LogRequest { log, next, held });
    if want == Want::Settle {
        // Who settles asks for its own log, and for all that was ever stored of it: also for subscriptions that are gone.
        let copies = node.state.copies(peer, log).await?;
        return recall::serve(node, incoming, &copies, next).await;
    }
    let forwards = node.forwarding.enabled;
    match (want, node.holdings.find(log)) {
        (Want::Messages { filter, floors }, Some(Holding::Messages(publication)))
            if publication.readership.admits(&peer) =>
        {
            let source = Payloads::open(node, publication, (log, next), (filter, floors)).await?;
            serving::serve(node, incoming, &asked, &source).await
        }
        (Want::Bucket, Some(Holding::Bucket(publication))) if publication.readership.admits(&peer) => {
            serving::serve(node, incoming, &asked, &Entries::of(node, publication, log)).await
        }
        (Want::Messages { filter, floors }, Some(Holding::Copies(copies))) if forwards => {
            forwarding::serve(node, incoming, &asked, copies, (filter, floors)).await
        }
        (Want::Bucket, Some(Holding::Catalog(subscription, held))) if forwards => {
            catalogs::serve(node, incoming, &asked, (subscription, held)).await
        }
        _ => Err(SessionError::Refused(CloseCode::Unavailable)),
    }
}
