//! Accepts the QUIC streams that peers open, and dispatches each to a handler by its first frame.
//!
//! The first frame is either an extension frame, whose kind names one of [`rhio_net::protocol`], or a frame of the base
//! protocol. Of the latter, `Watch` requests the list of this node's logs, `Seek` the list of a given author's logs,
//! `Pull` one log, and `Blob` an object's content. `Hello` opens gossip.
//!
//! A pull is served by the publication that writes the log, or by a subscription that stores a copy. A pull with
//! `Want::Settle` comes from the log's own author, which may have lost the last operations and requests them back.

mod audits;
mod author_queries;
mod destination_probes;
mod lost_epochs;
pub mod peer_requests;
mod replica_watch;

use std::time::Duration;

use peer_requests::PeerRequests;
use rhio_core::wire::{CloseCode, Frame, Interest, Pull, Want};
use rhio_messages::forwarder;
use rhio_messages::publisher::{served_log, watch};
use rhio_net::protocol::{
    content, delta, exists, join, mirror, notices, partial, receipts, resume, service, shard, source_stream,
};
use rhio_net::{Incoming, StreamError, stream};
use rhio_objects::forwarder::serve_catalog;
use rhio_objects::publisher::content_server::{self, BlobError, RequestOptions};
use rhio_objects::publisher::{
    exists_server, hash_server, redirect, served_log as served_catalog, watch as bucket_watch,
};
use rhio_objects::shards;
use rhio_replication::receipts::exchange;
use rhio_replication::recovery;
use rhio_replication::runtime::quotas::Quotas;
use rhio_replication::runtime::supervisor::BoxedTask;
use rhio_replication::selection::Selection;
use rhio_replication::server::LogRequest;
use rhio_replication::session_error::SessionError;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tracing::{debug, warn};

use super::contexts::Contexts;
use super::tasks::Tasks;

/// How long a peer may take to send a stream's first frame.
const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of open streams of all peers.
const MAX_STREAMS: usize = 4 * MAX_STREAMS_PER_PEER;
/// The same for one peer: enough for two connections, because a new one overlaps the one that it replaces.
const MAX_STREAMS_PER_PEER: usize = 6144;

/// Serves each incoming stream in a task of its own, until stopped.
pub fn run(cx: Contexts, services: PeerRequests, mut incoming: mpsc::Receiver<Incoming>, tasks: Tasks) -> BoxedTask {
    Box::pin(async move {
        let quotas = Quotas::new(MAX_STREAMS, MAX_STREAMS_PER_PEER);
        while let Some(Some(opened)) = tasks.stop.run_until_cancelled(incoming.recv()).await {
            // The stream is refused, because waiting for a permit would block all peers.
            let Some(permit) = quotas.try_acquire(opened.peer) else {
                refuse(&cx, opened);
                continue;
            };
            let cx = cx.clone();
            let services = services.clone();
            tasks.spawn_with_stop("peer-stream", |stop| async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = serve_stream(&cx, &services, opened) => {}
                }
                drop(permit);
            });
        }
    })
}

fn refuse(cx: &Contexts, mut incoming: Incoming) {
    let peer = incoming.peer;
    if cx.replication.log_throttle.should_log(peer, "streams") {
        warn!(
            code = "peer_stream_limit",
            peer = %peer,
            peer_name = cx.replication.links.name(&peer),
            max_per_peer = MAX_STREAMS_PER_PEER,
            max_total = MAX_STREAMS,
            "refused a peer's request: too many QUIC streams are open; if this persists, reduce that peer's \
             subscriptions"
        );
    }
    incoming.reader.stop(CloseCode::Unavailable);
    incoming.writer.reset(CloseCode::Unavailable);
}

async fn serve_stream(cx: &Contexts, services: &PeerRequests, mut incoming: Incoming) {
    let peer = incoming.peer;
    let connection = incoming.connection.clone();
    let deadline = Instant::now() + FIRST_FRAME_TIMEOUT;
    let outcome = match timeout_at(deadline, incoming.extension_kind()).await {
        Ok(Ok(Some(join::REQUEST))) => cx.replication.links.serve_join(incoming).await.map_err(Into::into),
        Ok(Ok(Some(kind @ (content::REQUEST | content::ZSTD_REQUEST)))) => {
            match content_server::read_options(&mut incoming, kind).await {
                Ok(options) => serve_content(cx, incoming, options).await,
                Err(error) => Err(error.into()),
            }
        }
        Ok(Ok(Some(delta::REQUEST))) => hash_server::serve(&cx.objects, incoming).await.map_err(Into::into),
        Ok(Ok(Some(exists::REQUEST))) => exists_server::serve(&cx.objects, incoming).await.map_err(Into::into),
        Ok(Ok(Some(shard::REQUEST))) => shards::server::serve(&cx.objects, incoming).await,
        Ok(Ok(Some(partial::NOTICE))) => cx.objects.registry.partial_readers.serve(incoming).await.map_err(Into::into),
        Ok(Ok(Some(notices::REQUEST))) => Box::pin(super::notices::serve(cx, incoming)).await,
        Ok(Ok(Some(receipts::REQUEST))) => {
            let serving = exchange::serve_downlink(&cx.replication, incoming, |reader, author, log| {
                cx.may_read(reader, author, log)
            });
            Box::pin(serving).await.map_err(Into::into)
        }
        Ok(Ok(Some(receipts::AUDIT_REQUEST))) => Box::pin(audits::serve(cx, incoming)).await,
        Ok(Ok(Some(service::REQUEST))) => Box::pin(services.serve(incoming)).await,
        Ok(Ok(Some(mirror::REQUEST))) => rhio_mirrors::publisher::session::serve(&cx.mirrors, incoming).await,
        Ok(Ok(Some(resume::REQUEST))) => Box::pin(serve_resumed(cx, incoming, deadline)).await,
        Ok(Ok(Some(source_stream::REQUEST))) => serve_source_stream(cx, incoming, deadline).await,
        Ok(Ok(_)) => serve_request(cx, incoming, None, deadline).await,
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(StreamError::Timeout.into()),
    };
    match outcome {
        Ok(()) => {}
        Err(SessionError::Stream(error)) if error.is_violation() => {
            warn!(
                code = "peer_protocol_violation",
                peer = %peer,
                peer_name = cx.replication.links.name(&peer),
                %error,
                "peer violated the protocol; closing the connection; check its rhio version"
            );
            stream::close(&connection, error.code());
        }
        Err(error) => debug!(peer = %peer, %error, "peer request ended"),
    }
}

/// Serves a pull whose sender has a prefix of the first batch.
async fn serve_resumed(cx: &Contexts, mut incoming: Incoming, deadline: Instant) -> Result<(), SessionError> {
    let reading = timeout_at(deadline, incoming.reader.next_extension(resume::REQUEST, resume::REQUEST_LEN));
    let payload = reading.await.map_err(|_| StreamError::Timeout)??.ok_or(StreamError::Truncated)?;
    incoming.writer.resume(resume::Request::decode(payload).map_err(StreamError::from)?);
    serve_request(cx, incoming, None, deadline).await
}

/// Serves a watch of one source stream.
async fn serve_source_stream(cx: &Contexts, mut incoming: Incoming, deadline: Instant) -> Result<(), SessionError> {
    let reading = timeout_at(deadline, incoming.reader.next_extension(source_stream::REQUEST, source_stream::MAX_LEN));
    let payload = reading.await.map_err(|_| StreamError::Timeout)??.ok_or(StreamError::Truncated)?;
    let stream = source_stream::decode(payload).map_err(StreamError::from)?;
    serve_request(cx, incoming, Some(stream), deadline).await
}

async fn serve_request(
    cx: &Contexts,
    mut incoming: Incoming,
    stream: Option<String>,
    deadline: Instant,
) -> Result<(), SessionError> {
    let request = timeout_at(deadline, incoming.request()).await.map_err(|_| StreamError::Timeout)??;
    let Some(request) = request else { return Ok(()) };
    match request {
        Frame::Watch(Interest::Messages(filter)) => watch::serve(&cx.messages, incoming, filter, stream).await,
        Frame::Watch(Interest::Bucket(bucket)) => bucket_watch::serve(&cx.objects, incoming, &bucket).await,
        // A subscriber that this node has redirected to a replica sends `Seek` for this node's own logs. For messages,
        // it monitors whether the replica keeps up. For a bucket, it reports that no replica serves it.
        Frame::Seek { author, interest: Interest::Messages(filter) } if author == cx.replication.me => {
            watch::serve_without_redirect(&cx.messages, incoming, filter, stream).await
        }
        Frame::Seek { author, interest: Interest::Bucket(bucket) } if author == cx.replication.me => {
            redirect::fall_back(&cx.objects, incoming, &bucket).await;
            Ok(())
        }
        Frame::Seek { author, interest } => {
            Box::pin(replica_watch::serve(cx, incoming, author, &Selection { interest, stream })).await
        }
        Frame::Hello { seen_at } => cx.replication.gossip.serve(incoming, seen_at).await.map_err(Into::into),
        Frame::Pull(pull) => Box::pin(serve_pull(cx, incoming, pull)).await,
        Frame::Blob => serve_content(cx, incoming, RequestOptions::PLAIN).await,
        _ => Err(StreamError::Unexpected.into()),
    }
}

async fn serve_content(cx: &Contexts, incoming: Incoming, options: RequestOptions) -> Result<(), SessionError> {
    let peer = incoming.peer;
    let connection = incoming.connection.clone();
    match content_server::serve(&cx.objects, incoming, options).await {
        Err(BlobError::Stream(error)) => Err(error.into()),
        Err(error) if error.is_violation() => {
            warn!(
                code = "peer_blob_request_invalid",
                peer = %peer,
                peer_name = cx.replication.links.name(&peer),
                %error,
                "rejected an invalid object request and closed the connection; check that peer's version"
            );
            stream::close(&connection, CloseCode::Protocol);
            Ok(())
        }
        // The content server has logged any other error.
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Serves a pull until everything is sent or the peer closes the stream.
async fn serve_pull(cx: &Contexts, mut incoming: Incoming, pull: Pull) -> Result<(), SessionError> {
    let started = Instant::now();
    // While an author recovers its log, this node stops replicating from it, so that no operation arrives here after
    // the author has read this node's copy.
    let is_recovery = pull.want == Want::Settle;
    let pause = if is_recovery { recovery::pause_subscriptions(&cx.replication, incoming.peer).await } else { None };
    let outcome = if is_recovery && pause.is_none() {
        Err(SessionError::Refused(CloseCode::Unavailable))
    } else {
        route_pull(cx, &mut incoming, pull).await
    };
    match &outcome {
        Ok(()) if is_recovery => {
            // The subscriptions stay paused until the author closes the stream, or a timeout expires.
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

async fn route_pull(cx: &Contexts, incoming: &mut Incoming, pull: Pull) -> Result<(), SessionError> {
    let Pull { log, next, previous, want } = pull;
    let peer = incoming.peer;
    let request = LogRequest { log, next, previous };
    if want == Want::Settle {
        // A recovering author requests its own log. It gets every stored copy, including those of removed
        // subscriptions.
        let copies = cx.replication.state.copies(peer, log).await?;
        return recovery::serve(&cx.replication, incoming, &copies, next).await;
    }
    let Contexts { replication, messages, objects, .. } = cx;
    let forwards = replication.forwarding.enabled;
    let unavailable = SessionError::Refused(CloseCode::Unavailable);
    if let Want::Messages { filter, watermarks } = want {
        return match messages.registry.publisher_of(log) {
            Some(publication) if publication.access_list.admits(&peer) => {
                served_log::serve(messages, incoming, &request, publication, filter, watermarks).await
            }
            None if forwards => {
                let replicas = messages.registry.replicas_of(log);
                forwarder::serve(messages, incoming, &request, replicas, filter, watermarks).await
            }
            _ => Err(unavailable),
        };
    }
    match (objects.registry.publisher_of(log), objects.registry.replica_of(log)) {
        (Some(publication), _) if publication.access_list.admits(&peer) => {
            served_catalog::serve(objects, incoming, &request, publication).await
        }
        (None, Some((subscription, replica))) if forwards => {
            serve_catalog(objects, incoming, &request, subscription, replica).await
        }
        // A subscriber that compares its copy with this node's names no hash.
        (None, None) if previous.is_none() => {
            Box::pin(lost_epochs::check(cx, incoming, log)).await?;
            Err(unavailable)
        }
        _ => Err(unavailable),
    }
}
