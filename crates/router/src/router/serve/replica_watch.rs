//! Tells a node what this one holds of another author's logs, and what the author says about that.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::messages::publisher::signer::Tail;
use rhio_core::peers::grant::SignedGrant;
use rhio_core::wire::{CloseCode, Frame, Interest, LogState, MAX_LOGS};
use rhio_net::links::Incoming;
use rhio_net::stream::StreamError;

use crate::replication::replica::LogReplica;
use crate::replication::session_error::SessionError;
use crate::router::layers::Layers;
use crate::runtime::timeouts::{FRAME_TIMEOUT, RESPONSE_TIMEOUT, within};

/// Changes are told at most this often.
const PACE: Duration = Duration::from_millis(100);
/// How far logs are is told this often, but for what is on its way into a bucket: others may take it from here at once.
const REFRESH: Duration = Duration::from_secs(1);
/// Control frames go before everything else.
const PRIORITY: i32 = 2;

/// Tells it for as long as the author lets this node do so, or until the other one leaves.
///
/// # Errors
/// When the stream breaks, or the other node does not read.
pub async fn serve(
    cx: &Layers,
    mut incoming: Incoming,
    author: PublicKey,
    interest: &Interest,
) -> Result<(), SessionError> {
    let peer = incoming.peer;
    incoming.writer.set_priority(PRIORITY);
    let mut charters = cx.replication.grants.watch();
    let mut said: Vec<Bytes> = Vec::new();
    let mut told: Option<Vec<LogState>> = None;
    loop {
        charters.borrow_and_update();
        let governing = if cx.replication.forwarding.enabled {
            cx.replication.grants.governing(author, interest, &peer)
        } else {
            Vec::new()
        };
        let logs = if peer == author { own(cx, author, interest) } else { held(cx, author, &governing) };
        if logs.is_empty() {
            // Whether it is held here is nobody's business who may not read it.
            let reason = format!("this node has no data from author {author} that {peer} may read");
            let refusal = Frame::Refused { code: CloseCode::Unavailable, reason };
            within::<_, SessionError>(RESPONSE_TIMEOUT, incoming.writer.send(&refusal)).await?;
            incoming.writer.finish().await;
            return Ok(());
        }
        for charter in governing.iter().filter(|charter| !said.contains(charter.raw())) {
            within::<_, SessionError>(FRAME_TIMEOUT, incoming.writer.send(&Frame::Charter(charter.raw().clone())))
                .await?;
        }
        said = governing.iter().map(|charter| charter.raw().clone()).collect();
        let moves = told.as_ref() != Some(&logs);
        if moves {
            within::<_, SessionError>(FRAME_TIMEOUT, incoming.writer.send(&Frame::Logs(logs.clone()))).await?;
            told = Some(logs);
        }
        let pause = if moves && matches!(interest, Interest::Bucket(_)) { Duration::ZERO } else { REFRESH };
        tokio::select! {
            frame = incoming.reader.next() => {
                return match frame? {
                    None => Ok(()),
                    Some(_) => Err(StreamError::Unexpected.into()),
                };
            }
            _ = charters.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
        tokio::time::sleep(PACE).await;
    }
}

/// What is held of an author's messages, for the author itself: it may have forgotten them.
fn own(cx: &Layers, author: PublicKey, interest: &Interest) -> Vec<LogState> {
    let Interest::Messages(filter) = interest else { return Vec::new() };
    let subscriptions = cx.messages.registry.subscriptions();
    let logs = subscriptions.iter().filter(|of| of.author == author).flat_map(|of| of.held.all());
    let logs = logs.filter(|held| held.descriptor.filter().is_some_and(|covered| covered.overlaps(filter)));
    let state = |held: Arc<LogReplica>| {
        let Tail { head, through, total } = *held.end().borrow();
        LogState {
            descriptor: held.descriptor.clone(),
            closed: false,
            head,
            through,
            total,
            pending: None,
            consumed: false,
            settled: None,
        }
    };
    logs.map(state).take(MAX_LOGS).collect()
}

/// The logs that these charters tell of, as far as they are held here.
fn held(cx: &Layers, author: PublicKey, charters: &[Arc<SignedGrant>]) -> Vec<LogState> {
    let logs = charters.iter().flat_map(|charter| charter.statement().logs.iter().map(move |terms| (charter, terms)));
    let state = |(charter, terms): (&Arc<SignedGrant>, &_)| {
        let descriptor = charter.statement().descriptor(author, terms);
        let log = descriptor.id();
        let (held, settled) = match cx.objects.registry.replica_of(log) {
            Some((subscription, held)) => (held, Some(subscription.settled(log))),
            None => {
                let replicas = cx.messages.registry.replicas_of(log).into_iter().map(|(_, held)| held);
                (replicas.max_by_key(|held| held.end().borrow().head.map(|head| head.seq))?, None)
            }
        };
        let Tail { head, through, total } = *held.end().borrow();
        Some(LogState { descriptor, closed: false, head, through, total, pending: None, consumed: false, settled })
    };
    logs.filter_map(state).take(MAX_LOGS).collect()
}
