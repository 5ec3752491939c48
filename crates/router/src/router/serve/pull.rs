//! Routes a peer's pull of a log, an author's chain of signed operations, to the publication that owns the log or to
//! the subscription that forwards it. A bucket's log is called its catalog.
//!
//! A pull with `Want::Settle` goes the other way: the peer is the author, and recovers the end of its own log from this
//! node.

use rhio_core::wire::{CloseCode, Pull, Want};
use rhio_net::links::Incoming;
use tokio::time::Instant;

use crate::messages::forwarder;
use crate::messages::publisher::served_log::{MessagePull, ServedMessages};
use crate::objects::forwarder::catalog;
use crate::objects::publisher::served_log::ServedCatalog;
use crate::replication::recovery;
use crate::replication::server::{self, LogRequest};
use crate::replication::session_error::SessionError;
use crate::router::contexts::Contexts;

/// Serves a pull until everything is sent or the peer closes the stream.
pub async fn serve(cx: &Contexts, mut incoming: Incoming, pull: Pull) -> Result<(), SessionError> {
    let started = Instant::now();
    // An author that recovers its log must query all peers before any of them stores or forwards more of it.
    let barrier = match pull.want {
        Want::Settle => Some(recovery::pause_subscriptions(&cx.replication, incoming.peer).await),
        Want::Messages { .. } | Want::Bucket => None,
    };
    let outcome = match &barrier {
        Some(None) => Err(SessionError::Refused(CloseCode::Unavailable)),
        _ => find_and_serve(cx, &mut incoming, pull).await,
    };
    match &outcome {
        Ok(()) if barrier.is_some() => {
            recovery::wait(&mut incoming, started).await;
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

async fn find_and_serve(cx: &Contexts, incoming: &mut Incoming, pull: Pull) -> Result<(), SessionError> {
    let Pull { log, next, held, want } = pull;
    let peer = incoming.peer;
    let request = LogRequest { log, next, held };
    if want == Want::Settle {
        // A recovering author requests its own log. It gets every stored copy, including those of removed
        // subscriptions.
        let copies = cx.replication.state.copies(peer, log).await?;
        return recovery::serve(&cx.replication, incoming, &copies, next).await;
    }
    let Contexts { replication, messages, objects } = cx;
    let forwards = replication.forwarding.enabled;
    let unavailable = SessionError::Refused(CloseCode::Unavailable);
    // `floors` are the source positions that the subscriber has reached in earlier logs.
    if let Want::Messages { filter, floors } = want {
        return match messages.registry.publisher_of(log) {
            Some(publication) if publication.readership.admits(&peer) => {
                let pull = MessagePull { peer, connection: &incoming.connection, log, next, filter, floors };
                let source = ServedMessages::open(messages, publication, pull).await?;
                server::serve(replication, incoming, &request, &source).await
            }
            None if forwards => {
                forwarder::serve(messages, incoming, &request, messages.registry.replicas_of(log), filter, floors).await
            }
            _ => Err(unavailable),
        };
    }
    match (objects.registry.publisher_of(log), objects.registry.replica_of(log)) {
        (Some(publication), _) if publication.readership.admits(&peer) => {
            server::serve(replication, incoming, &request, &ServedCatalog::of(objects, publication, log)).await
        }
        (None, Some((subscription, replica))) if forwards => {
            catalog::serve(objects, incoming, &request, subscription, replica).await
        }
        _ => Err(unavailable),
    }
}
