//! Sends a subscriber's queries to the author of a log, directly or relayed by the replicas that forward the log to it.
//!
//! A heartbeat is the author's signed statement of where its log ends, and shows whether a replica is stalled. A
//! refresh requests a new forwarding grant: the author's signed statement of who may read a log, and which part of it
//! still exists.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use rhio_core::backoff::Backoff;
use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_core::log::operation::Operation;
use rhio_core::log::query::{MAX_HOPS, Query, QueryKind, SignedHeartbeat};
use rhio_net::protocol::service::OMISSIONS;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::context::Context;
use crate::control::Control;
use crate::logs::replica::{HEARTBEAT_INTERVAL, LogReplicas};
use crate::runtime::clock::now_nanos;
use crate::runtime::supervisor::backoff;
use crate::selection::Selection;
use crate::services::{Codec, Service};

/// How long a query may take, over all hops.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a forwarding session waits for a refreshed grant.
const GRANT_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay between heartbeats over a metered connection: the longest, unless the last one failed.
const METERED_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(120));

/// Carries all kinds of query, and is named after the first kind. Relays pass the response on unread.
pub struct AuthorQuery;

impl Service for AuthorQuery {
    const NAME: &'static str = OMISSIONS;
    const TIMEOUT: Option<Duration> = Some(QUERY_TIMEOUT);
    type Request = Query;
    type Response = Bytes;
    type Codec = Self;
}

impl Codec<Query> for AuthorQuery {
    fn encode(query: &Query) -> Result<Bytes> {
        Ok(query.encode())
    }

    fn decode(body: Bytes) -> Result<Query> {
        Ok(Query::decode(body)?)
    }
}

impl Codec<Bytes> for AuthorQuery {
    fn encode(response: &Bytes) -> Result<Bytes> {
        Ok(response.clone())
    }

    fn decode(body: Bytes) -> Result<Bytes> {
        Ok(body)
    }
}

/// A subscription's route to its author.
#[derive(Clone, Copy, Debug)]
pub struct Upstream {
    pub author: PublicKey,
    /// The next hop while the author is not connected.
    pub provider: Option<PublicKey>,
}

impl Upstream {
    /// Sends a query towards the author. The response is not verified.
    pub async fn send(self, cx: &Context, query: &Query) -> Option<Bytes> {
        let peer = if cx.links.get(&self.author).is_some() { self.author } else { self.provider? };
        let response = AuthorQuery::call(cx, &peer, query).await;
        response.inspect_err(|error| debug!(%peer, %error, "query to a log's author failed")).ok()
    }

    /// Tries to get a grant under which subscribers may skip to `first`. A replica can prune its log before the
    /// author's next periodic grant declares those messages gone.
    pub async fn refresh_grant(self, cx: &Context, first: &Operation) {
        let allows_skip = || {
            let trimmed = cx.grants.retained(&self.author, first.log()).unwrap_or_default();
            // The author retains nothing before `first`, either by operation number or by sequence in its stream.
            first.seq() <= trimmed.first || first.first().seq <= trimmed.from
        };
        let mut grants = cx.grants.watch();
        let query = Query { log: first.log(), hops: MAX_HOPS, kind: QueryKind::RefreshGrant };
        let refreshing = async {
            if !allows_skip() && self.send(cx, &query).await.is_some() {
                while !allows_skip() && grants.changed().await.is_ok() {}
            }
        };
        // Without a new grant, the subscriber reports the gap and retries.
        let _ = timeout(GRANT_TIMEOUT, refreshing).await;
    }

    /// Requests heartbeats while the author is not connected. They count as contact with the author only if this node's
    /// copy (in `replicas`) of every open log is caught up or advancing, or the subscription is paused. So a stalled
    /// replica cannot pass for an idle author. They also replace the advertisements that a metered connection with the
    /// author omits.
    pub async fn monitor(self, cx: &Context, selection: &Selection, replicas: &LogReplicas, control: &Control) -> ! {
        let mut positions = HashMap::new();
        let mut retries = backoff();
        let mut metered_retries = METERED_BACKOFF.start();
        loop {
            let is_needed = cx.links.get(&self.author).is_none_or(|connection| connection.is_metered());
            let logs = if is_needed { self.open_logs(cx, selection) } else { Vec::new() };
            let is_metered = !logs.is_empty() && self.is_metered(cx);
            let before = std::mem::take(&mut positions);
            let mut is_current = !logs.is_empty();
            for log in logs {
                let Some(target) = self.heartbeat(cx, log).await else {
                    is_current = false;
                    break;
                };
                let next = replicas.next(log);
                let has_advanced = before.get(&log).is_some_and(|before: &OpSeq| next > *before);
                is_current &= next >= target || has_advanced || control.is_paused();
                positions.insert(log, next);
            }
            if is_current {
                replicas.record_heartbeat();
                retries = backoff();
                metered_retries.reset();
            }
            match (is_current, is_metered) {
                (true, false) => sleep(HEARTBEAT_INTERVAL).await,
                (true, true) => {
                    // The response counts until the next one is due.
                    let received = Instant::now();
                    while received.elapsed() < METERED_BACKOFF.max {
                        sleep(HEARTBEAT_INTERVAL).await;
                        replicas.record_heartbeat();
                    }
                }
                (false, false) => sleep(retries.next_delay()).await,
                (false, true) => sleep(metered_retries.next_delay()).await,
            }
        }
    }

    /// Whether the first hop of a query is metered.
    fn is_metered(self, cx: &Context) -> bool {
        let connection = cx.links.get(&self.author).or_else(|| cx.links.get(&self.provider?));
        connection.is_some_and(|connection| connection.is_metered())
    }

    /// The logs that the author is writing, according to its grants.
    fn open_logs(self, cx: &Context, selection: &Selection) -> Vec<LogId> {
        let mut logs = Vec::new();
        for signed in cx.grants.governing(self.author, selection, &cx.me) {
            let grant = signed.statement();
            let open = grant.logs.iter().filter(|terms| terms.closed.is_none());
            logs.extend(open.map(|terms| grant.descriptor(self.author, terms).id()));
        }
        logs
    }

    /// The number of the author's next operation, from a heartbeat whose signature and nonce are verified.
    pub async fn heartbeat(self, cx: &Context, log: LogId) -> Option<OpSeq> {
        let seed = [&cx.key.as_bytes()[..], &now_nanos().to_be_bytes()].concat();
        let nonce = blake3::derive_key("rhio heartbeat nonce 1", &seed);
        let query = Query { log, hops: MAX_HOPS, kind: QueryKind::Heartbeat(nonce) };
        let signed = SignedHeartbeat::read(self.send(cx, &query).await?).ok()?;
        let heartbeat = signed.statement();
        (signed.by() == self.author && heartbeat.log == log && heartbeat.nonce == nonce).then_some(heartbeat.next)
    }
}
