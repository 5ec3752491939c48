//! Both sides of the `consumer-backlog` request: which messages in a range of a published stream match a consumer.
//!
//! Before `rhio promote` moves a consumer to this site, it checks that the source's whole backlog is here. The consumer's
//! `num_pending` cannot show that while producers run, because it refers to no known last sequence.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rhio_core::id::PublicKey;
use rhio_core::settings::streams::is_jetstream_name;
use rhio_core::subject::Filter;
use rhio_messages_proto::consumers::cursor::is_selected;
use rhio_messages_proto::consumers::tally::{Backlog, Checksum};
use rhio_nats::consumers::{self, ConsumerSnapshot};
use rhio_nats::read::Content;
use rhio_nats::source::SourceStream;
use rhio_net::protocol::service::BACKLOG;
use rhio_replication::consumer_config as config;
use rhio_replication::services::{Json, Route, Service};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use crate::context::Context;
use crate::description::DescribedStream;

/// After this long, the source responds with what it has counted.
const WORK_BUDGET: Duration = Duration::from_secs(3);

struct CountBacklog;

impl Service for CountBacklog {
    const NAME: &'static str = BACKLOG;
    type Request = Request;
    type Response = Response;
    type Codec = Json;
}

#[derive(Serialize, Deserialize)]
struct Request {
    stream: String,
    consumer: String,
    after: u64,
    through: u64,
}

#[derive(Serialize, Deserialize)]
struct Response {
    count: u64,
    /// Of the counted sequences.
    checksum: Checksum,
    /// The last sequence that `count` includes. The requester continues after it.
    through: u64,
}

/// Has the peer count a consumer's messages from its ack floor to the last sequence in `stream`. It reads only headers.
pub async fn count(
    cx: &Context,
    peer: &PublicKey,
    stream: &DescribedStream,
    source: &ConsumerSnapshot,
    deadline: Instant,
) -> Result<Backlog> {
    let mut request = Request {
        stream: stream.name.clone(),
        consumer: source.name.clone(),
        after: source.floor(),
        through: stream.last_seq,
    };
    let mut backlog = Backlog { count: 0, checksum: Some(Checksum::default()) };
    while request.after < request.through {
        let reply = timeout_at(deadline, CountBacklog::call(&cx.replication, peer, &request)).await;
        let response = reply.context("the source is still counting")??;
        ensure!(response.through > request.after, "the source's count made no progress");
        backlog.count = backlog.count.saturating_add(response.count);
        backlog.checksum = backlog.checksum.map(|earlier| earlier.union(response.checksum));
        request.after = response.through;
    }
    Ok(backlog)
}

pub fn route(cx: Arc<Context>) -> Route {
    CountBacklog::route(cx, serve)
}

/// Responds only to a peer that may read a publication whose `consumers` setting selects the consumer.
async fn serve(cx: Arc<Context>, peer: PublicKey, request: Request) -> Option<Response> {
    let response = respond(&cx, &peer, &request).await;
    response.inspect_err(|error| debug!(%error, "failed to count a consumer's backlog")).ok()
}

async fn respond(cx: &Context, peer: &PublicKey, request: &Request) -> Result<Response> {
    let started = Instant::now();
    let mut readable = cx.registry.publications();
    readable.retain(|it| it.stream == request.stream && it.access_list.admits(peer));
    let is_shared = is_jetstream_name(&request.consumer)
        && readable.iter().any(|it| it.consumers_for(peer).matches(&request.consumer));
    ensure!(is_shared, "the consumer is not shared");
    let consumer = consumers::info(&cx.client, &request.stream, &request.consumer).await?;
    let publication = readable.iter().find(|it| consumer.overlaps(&it.filter)).context("the consumer is not shared")?;
    let stream = SourceStream::open(&cx.client, &request.stream, &publication.filter).await?;
    ensure!(!stream.is_queue(), "the stream's retention is not 'limits'");
    let filters = config::filters(&consumer.config)?;
    let read_filter = match &filters[..] {
        [only] => only.clone(),
        _ => Filter::parse(">")?,
    };
    // With several filters, all subjects are read, and `is_selected` matches them here.
    let mut walk =
        stream.read_range(&read_filter, request.after.saturating_add(1)..=request.through, Content::HeadersOnly);
    let mut count = 0;
    let mut checksum = Checksum::default();
    while let Some(message) = walk.next().await? {
        if is_selected(&filters, &message.subject) {
            count += 1;
            checksum.insert(message.seq);
        }
        if started.elapsed() >= WORK_BUDGET {
            return Ok(Response { count, checksum, through: message.seq });
        }
    }
    Ok(Response { count, checksum, through: request.through })
}
