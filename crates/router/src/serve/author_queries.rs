//! Responds to a subscriber's queries to a log's author, or relays them if this node only forwards the log.
//!
//! A subscriber does not trust a forwarding node about what is absent, so the author signs the responses. A heartbeat
//! states where the log ends. Omissions state which of its messages the source no longer has. A refresh makes the
//! author reissue its forwarding grant.

use bytes::Bytes;
use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::log::query::{Heartbeat, Query, QueryKind, SignedHeartbeat};
use rhio_messages::omissions;
use rhio_replication::forwarding::upstream::{AuthorQuery, QUERY_TIMEOUT, Upstream};
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::services::{Route, Service};
use tokio::time::timeout;

use crate::contexts::Contexts;

pub fn route(cx: Contexts) -> Route {
    AuthorQuery::route(cx, serve)
}

/// Serves one query. A refusal looks like any other failure, so it does not reveal which logs this node has.
async fn serve(cx: Contexts, peer: PublicKey, query: Query) -> Option<Bytes> {
    // This node responds itself only if it is the log's author, and its own grant admits the peer.
    if cx.replication.grants.admits_to(&peer, &cx.replication.me, query.log, now_millis()) {
        timeout(QUERY_TIMEOUT, Box::pin(respond(&cx, peer, query))).await.ok()?
    } else {
        relay(&cx, peer, query).await
    }
}

async fn respond(cx: &Contexts, peer: PublicKey, Query { log, kind, .. }: Query) -> Option<Bytes> {
    let publication = cx.messages.registry.publisher_of(log).filter(|found| found.access_list.admits(&peer));
    // Without a stream's publication, the log may be a bucket's. A blocked (waiting) one signs no heartbeat.
    match (kind, publication) {
        (QueryKind::Heartbeat(nonce), Some(publication)) if !publication.status.is_waiting() => {
            let live = publication.logs().borrow().live.clone().filter(|live| live.log == log)?;
            let head = live.progress().borrow().tail.head;
            Some(heartbeat(cx, log, nonce, head))
        }
        (QueryKind::Heartbeat(nonce), None) => {
            let bucket = cx.objects.registry.publisher_of(log)?;
            let head = bucket.view().borrow().as_ref().filter(|view| view.log == log)?.head;
            (bucket.access_list.admits(&peer) && !bucket.status.is_waiting()).then(|| heartbeat(cx, log, nonce, head))
        }
        (QueryKind::Omissions { filter, operations }, Some(publication)) => {
            omissions::sign(&cx.messages, &publication, log, filter, operations).await
        }
        (QueryKind::RefreshGrant, Some(_)) => {
            cx.replication.grants.request_refresh(log);
            Some(Bytes::new())
        }
        _ => None,
    }
}

fn heartbeat(cx: &Contexts, log: LogId, nonce: [u8; 32], head: Option<Head>) -> Bytes {
    let next = head.map_or(OpSeq(0), |head| head.seq.next());
    SignedHeartbeat::sign(&cx.replication.key, Heartbeat { log, nonce, next }).raw().clone()
}

async fn relay(cx: &Contexts, peer: PublicKey, query: Query) -> Option<Bytes> {
    let replication = &cx.replication;
    let upstream = find_upstream(cx, query.log, peer)?;
    if !replication.forwarding.enabled
        || !replication.grants.admits_to(&peer, &upstream.author, query.log, now_millis())
    {
        return None;
    }
    let query = Query { hops: query.hops.checked_sub(1)?, ..query };
    upstream.send(replication, &query).await
}

/// The route to a log's author. A query goes to the author if it is connected, or else to the `provider`, the node from
/// which a subscription pulls the log. That is never `peer`, so the query does not go back to its sender.
fn find_upstream(cx: &Contexts, log: LogId, peer: PublicKey) -> Option<Upstream> {
    let streams = cx.messages.registry.replicas_of(log).into_iter().map(|(of, _)| (of.author, of.provider()));
    let bucket = cx.objects.registry.replica_of(log).map(|(of, _)| (of.author, of.provider()));
    streams
        .chain(bucket)
        .map(|(author, provider)| Upstream { author, provider: provider.filter(|provider| *provider != peer) })
        .max_by_key(|upstream| upstream.provider.is_some())
}
