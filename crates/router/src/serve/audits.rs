//! Serves an audit, which an author requests during `rhio wait`. This node's subscriptions check that their
//! destinations still have the author's data. It then signs new receipts, and responds with their versions.
//!
//! The request can instead be a probe, which tests whether two subscribers share a destination.

use rhio_core::id::PublicKey;
use rhio_core::settings::router::Deletes;
use rhio_core::subject::Filter;
use rhio_core::wire::CloseCode;
use rhio_net::protocol::receipts::AUDIT_REQUEST;
use rhio_net::{Incoming, rpc};
use rhio_objects::receipts::{left_out, move_stamp};
use rhio_objects::subscription::BucketSubscription;
use rhio_replication::receipts::audit::{AUDIT_TIMEOUT, AuditResult, NOT_SUBSCRIBED, Request, Response, StampSerials};
use rhio_replication::runtime::timeouts::{RESPONSE_TIMEOUT, within};
use rhio_replication::session_error::SessionError;
use tokio::time::timeout;

use super::destination_probes;
use crate::contexts::Contexts;

pub(super) async fn serve(cx: &Contexts, incoming: Incoming) -> Result<(), SessionError> {
    let Incoming { peer, mut reader, mut writer, .. } = incoming;
    // The board lists the authors that this node subscribes to. Only they may request an audit, within a quota.
    let is_author = cx.replication.receipts.board.providers().contains_key(&peer);
    let Some(_permit) = cx.replication.receipts.audits.try_acquire(peer) else {
        writer.reset(CloseCode::Unavailable);
        return Ok(());
    };
    let response = if is_author {
        let request: Request = within::<_, SessionError>(RESPONSE_TIMEOUT, rpc::receive(&mut reader)).await?;
        if let Some(probe) = request.probe {
            return Box::pin(destination_probes::serve(cx, peer, probe, reader, writer)).await;
        }
        tokio::select! {
            outcome = timeout(AUDIT_TIMEOUT, audit(cx, peer, &request)) => {
                outcome.unwrap_or_else(|_| Err("timed out".to_owned())).map_or_else(Response::Failed, Response::Audited)
            }
            // The author cancels the audit by ending the stream. No more frames are expected, so the size limit is 0.
            _ = reader.next_extension(AUDIT_REQUEST, 0) => return Ok(()),
        }
    } else {
        Response::Failed(NOT_SUBSCRIBED.to_owned())
    };
    within::<_, SessionError>(RESPONSE_TIMEOUT, rpc::send(&mut writer, &response)).await?;
    writer.finish().await;
    Ok(())
}

/// Queues an audit with each matching subscription, for a key prefix (empty for a stream), and sums the lost items.
/// With `identify`, the result describes the destinations, so that the author can detect a shared one.
async fn audit(cx: &Contexts, author: PublicKey, request: &Request) -> Result<AuditResult, String> {
    let left_out = left_out::explain(&cx.objects, author, request);
    // A destination that refuses every object would fail the check too.
    if !left_out.is_empty() && left_out.len() == request.keys.len() {
        return Ok(AuditResult::sign(&cx.replication, author, 0, false, Vec::new()).with_left_out(left_out));
    }
    let filters: Vec<_> = request.subjects.iter().filter_map(|filter| Filter::parse(filter).ok()).collect();
    let mut outcomes = Vec::new();
    let mut follows_deletes = false;
    let mut destinations = Vec::new();
    let mut stamps = StampSerials::new();
    let only_compares_stamps = request.keys.is_empty() && !request.stamps.is_empty();
    let is_move = only_compares_stamps || !request.keys.is_empty() && !request.explain;
    for subscription in cx.messages.registry.subscriptions() {
        let is_read = request.stream.as_ref().is_none_or(|stream| subscription.reads(stream));
        if subscription.author == author
            && is_read
            && filters.iter().any(|filter| filter.overlaps(&subscription.filter))
        {
            outcomes.push((subscription.journal.audits.push(""), subscription.stop.clone()));
            subscription.journal.changed.notify_one();
            if request.identify {
                destinations.push(Box::pin(destination_probes::describe_stream(cx, &subscription)).await?);
            }
        }
    }
    for subscription in cx.objects.registry.subscriptions() {
        let own = &subscription.keys.prefix;
        let requested = &request.prefix;
        if subscription.author == author
            && request.bucket.as_ref() == Some(&subscription.remote)
            && (own.starts_with(requested) || requested.starts_with(own))
        {
            // The stamp comes first, so that a rollback after the check cannot go unnoticed.
            if is_move && subscription.has_bucket() {
                let id = move_stamp::id(&subscription);
                let serial = Box::pin(advance_stamp(cx, &subscription, &id, request)).await?;
                stamps.insert(id, serial);
            }
            let outcome = match request.keys.is_empty() && !only_compares_stamps {
                true => subscription.losses.audits.push(own.max(requested)),
                false => subscription.losses.audit_keys(&request.keys),
            };
            outcomes.push((outcome, subscription.stop.clone()));
            subscription.losses.changed.notify_one();
            follows_deletes |= subscription.deletes == Deletes::Follow;
            if request.identify && subscription.has_bucket() {
                destinations.push(destination_probes::describe_bucket(cx, &subscription).await);
            }
        }
    }
    if outcomes.is_empty() {
        return Err(NOT_SUBSCRIBED.to_owned());
    }
    let mut lost = 0;
    for (outcome, stop) in outcomes {
        lost +=
            stop.run_until_cancelled(outcome).await.and_then(Result::ok).ok_or("its subscription has stopped")??;
    }
    Ok(AuditResult::sign(&cx.replication, author, lost, follows_deletes, destinations)
        .with_left_out(left_out)
        .with_stamps(stamps))
}

async fn advance_stamp(
    cx: &Contexts,
    subscription: &BucketSubscription,
    id: &str,
    request: &Request,
) -> Result<u64, String> {
    let known = request.stamps.get(&cx.objects.me).and_then(|serials| serials.get(id)).copied().unwrap_or_default();
    let advancing = move_stamp::advance(&cx.objects, subscription, &request.keys, known);
    let serial = subscription.stop.run_until_cancelled(advancing).await.ok_or("its subscription has stopped")?;
    serial.map_err(|error| format!("{error:#}"))
}
