//! Serves a peer that wants another author's logs from this node: lists how far its copies of them go, and repeats the
//! list as they grow.
//!
//! The list is preceded by the author's forwarding grants, in `Frame::Charter`. A peer sees only the logs that a grant
//! admits it to.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::log::tail::Tail;
use rhio_core::peers::grant::SignedGrant;
use rhio_core::wire::{CloseCode, Frame, Interest, LogState, MAX_LOGS};
use rhio_messages::offers;
use rhio_net::{Incoming, StreamError};
use rhio_replication::logs::replica::LogReplica;
use rhio_replication::runtime::timeouts::{FRAME_TIMEOUT, RESPONSE_TIMEOUT, within};
use rhio_replication::selection::Selection;
use rhio_replication::session_error::SessionError;

use crate::contexts::Contexts;

/// The minimum interval between updates.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// How often positions are polled. A bucket that is advancing is polled every [`MIN_INTERVAL`], so that peers can fetch
/// new objects from here at once.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Control frames have priority over all other streams.
const PRIORITY: i32 = 2;

/// Sends updates until the author's grants no longer allow it, or the peer closes the stream.
pub async fn serve(
    cx: &Contexts,
    mut incoming: Incoming,
    author: PublicKey,
    selection: &Selection,
) -> Result<(), SessionError> {
    let peer = incoming.peer;
    incoming.writer.set_priority(PRIORITY);
    let mut grants = cx.replication.grants.watch();
    let mut sent_grants: Vec<Bytes> = Vec::new();
    let mut sent_logs: Option<Vec<LogState>> = None;
    loop {
        grants.borrow_and_update();
        let forwards = cx.replication.forwarding.enabled;
        let mut governing =
            if forwards { cx.replication.grants.governing(author, selection, &peer) } else { Vec::new() };
        offers::retain_forwarded(&cx.messages, author, selection, &mut governing).await;
        let logs =
            if peer == author { logs_for_author(cx, author, selection) } else { granted_logs(cx, author, &governing) };
        if logs.is_empty() {
            // The refusal does not reveal whether this node has a log that the peer may not read.
            let reason = format!("this node has no data from author {author} that {peer} may read");
            let refusal = Frame::Refused { code: CloseCode::Unavailable, reason };
            within::<_, SessionError>(RESPONSE_TIMEOUT, incoming.writer.send(&refusal)).await?;
            incoming.writer.finish().await;
            return Ok(());
        }
        for grant in governing.iter().filter(|grant| !sent_grants.contains(grant.raw())) {
            within::<_, SessionError>(FRAME_TIMEOUT, incoming.writer.send(&Frame::Charter(grant.raw().clone())))
                .await?;
        }
        sent_grants = governing.iter().map(|grant| grant.raw().clone()).collect();
        let has_changed = sent_logs.as_ref() != Some(&logs);
        if has_changed {
            within::<_, SessionError>(FRAME_TIMEOUT, incoming.writer.send(&Frame::Logs(logs.clone()))).await?;
            sent_logs = Some(logs);
        }
        let pause = if has_changed && matches!(selection.interest, Interest::Bucket(_)) {
            Duration::ZERO
        } else {
            POLL_INTERVAL
        };
        tokio::select! {
            frame = incoming.reader.next() => {
                return match frame? {
                    None => Ok(()),
                    Some(_) => Err(StreamError::Unexpected.into()),
                };
            }
            _ = grants.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
        tokio::time::sleep(MIN_INTERVAL).await;
    }
}

/// The replicas of an author's logs, for the author itself, which may have lost them.
fn logs_for_author(cx: &Contexts, author: PublicKey, selection: &Selection) -> Vec<LogState> {
    if let Interest::Bucket(bucket) = &selection.interest {
        let subscriptions = cx.objects.registry.subscriptions();
        let subscriptions = subscriptions.iter().filter(|of| of.author == author && of.remote == *bucket);
        let copies = subscriptions.flat_map(|of| of.catalog_copies.all());
        return copies.map(|copy| log_state(&copy)).take(MAX_LOGS).collect();
    }
    let subscriptions = cx.messages.registry.subscriptions();
    let logs = subscriptions.iter().filter(|of| of.author == author).flat_map(|of| of.replicas.all());
    let logs = logs.filter(|replica| selection.has_log(&replica.descriptor));
    logs.map(|replica| log_state(&replica)).take(MAX_LOGS).collect()
}

/// The logs that these grants cover, with their positions here.
fn granted_logs(cx: &Contexts, author: PublicKey, grants: &[Arc<SignedGrant>]) -> Vec<LogState> {
    let logs = grants.iter().flat_map(|grant| grant.statement().logs.iter().map(move |terms| (grant, terms)));
    let state = |(grant, terms): (&Arc<SignedGrant>, &_)| {
        let log = grant.statement().descriptor(author, terms).id();
        if let Some((subscription, replica)) = cx.objects.registry.replica_of(log) {
            // For a bucket, the peer also learns which of the log's entries this node has finished applying.
            let settled = Some(subscription.servable_entries(log));
            return Some(LogState { settled, ..log_state(&replica) });
        }
        let replicas = cx.messages.registry.replicas_of(log).into_iter().map(|(_, replica)| replica);
        let longest = replicas.max_by_key(|replica| replica.end().borrow().head.map(|head| head.seq))?;
        Some(log_state(&longest))
    };
    logs.filter_map(state).take(MAX_LOGS).collect()
}

fn log_state(replica: &LogReplica) -> LogState {
    let Tail { head, through, total } = *replica.end().borrow();
    let descriptor = replica.descriptor.clone();
    LogState { descriptor, closed: false, head, through, total, pending: None, consumed: false, settled: None }
}
