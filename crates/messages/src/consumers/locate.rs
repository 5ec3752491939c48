//! Both sides of the `stream-locate` request: at which sequences does the peer's published stream hold these messages?
//!
//! A standby site needs that to compare its messages with the peer's ack floors, because sequences differ between sites.
//! A message is identified by its *author*, the node that first published it, and its sequence and timestamp there. The
//! responder scans its stream's headers once to build an index, and extends that with each request.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use rhio_core::id::{LocalSeq, LogId, PublicKey, SourceSeq};
use rhio_core::log::record::Position;
use rhio_core::settings::router::Start;
use rhio_core::settings::start::StartPosition;
use rhio_core::subject::Filter;
use rhio_messages_proto::consumers::cursor::Location;
use rhio_messages_proto::identity::index::DestinationIndex;
use rhio_messages_proto::identity::source::precedes;
use rhio_nats::read::{Content, ScannedMessage};
use rhio_nats::source::SourceStream;
use rhio_nats::state::subject::StateSubject;
use rhio_net::protocol::service::LOCATE;
use rhio_replication::services::{Json, Route, Service};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tracing::debug;

use crate::consumer_state::SourceIndex;
use crate::context::Context;
use crate::provenance::{find_by_position, source_position};
use crate::publication::{Publication, open_log_state};

pub const MAX_MESSAGES: usize = 4096;
/// The maximum number of indexes. Between requests, each keeps only the timestamp range of each block of messages.
const MAX_INDEXES: usize = 32;
/// After this long, the remaining messages are reported as unknown.
const WORK_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);

struct Locate;

impl Service for Locate {
    const NAME: &'static str = LOCATE;
    const TIMEOUT: Option<Duration> = Some(REQUEST_TIMEOUT);
    type Request = Request;
    type Response = Response;
    type Codec = Json;

    fn reject(_: anyhow::Error) -> Option<Response> {
        Some(Response::Refused)
    }
}

/// A message, by its position in its author's stream.
#[derive(Serialize, Deserialize)]
pub struct Query {
    pub seq: u64,
    pub time: u64,
    /// Its subject at the responding node.
    pub subject: String,
    pub author: String,
}

impl Query {
    fn position(&self) -> Position {
        Position { seq: SourceSeq(self.seq), time: self.time }
    }
}

#[derive(Serialize, Deserialize)]
struct Request {
    /// The id of the signed log that the peer is writing for the stream. A reused sequence would start a new log, so this
    /// keeps the response comparable with the ack floors that the requester has.
    log: LogId,
    messages: Vec<Query>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Response {
    Refused,
    Located(Vec<Location>),
}

/// A range of one author's messages that the stream has held at some time, according to a log or a checkpoint.
struct Coverage {
    author: String,
    filter: Filter,
    /// The messages up to here are excluded.
    skipped: Option<Position>,
    through: Position,
}

impl Coverage {
    fn contains(&self, query: &Query) -> bool {
        self.author == query.author
            && self.filter.matches(&query.subject)
            && precedes(query.position(), self.through)
            && self.skipped.is_none_or(|skipped| !precedes(query.position(), skipped))
    }
}

/// The messages' locations, in order; `None` if the peer refuses or does not reply.
pub async fn request(cx: &Context, peer: &PublicKey, log: LogId, messages: Vec<Query>) -> Option<Vec<Location>> {
    let count = messages.len();
    match Locate::call(&cx.replication, peer, &Request { log, messages }).await.ok()? {
        Response::Located(locations) if locations.len() == count => Some(locations),
        _ => None,
    }
}

pub fn route(cx: Arc<Context>) -> Route {
    Locate::route(cx, serve)
}

/// Responds only to a peer that may read a publication with a `consumers` setting.
async fn serve(cx: Arc<Context>, peer: PublicKey, request: Request) -> Option<Response> {
    let Some(publication) = admit(&cx, &peer, &request) else { return Some(Response::Refused) };
    let mut locations = vec![Location::Unknown; request.messages.len()];
    let work = Box::pin(locate(&cx, &publication, &request, &mut locations));
    if let Ok(Err(error)) = timeout(WORK_TIMEOUT, work).await {
        debug!(parent: publication.status.span(), %error, "failed to locate messages");
    }
    Some(Response::Located(locations))
}

fn admit(cx: &Context, peer: &PublicKey, request: &Request) -> Option<Arc<Publication>> {
    if request.messages.len() > MAX_MESSAGES {
        return None;
    }
    let publication = cx.registry.publisher_of(request.log)?;
    let live = publication.logs().borrow().live.clone();
    let is_live = live.is_some_and(|live| live.log == request.log && !live.source.is_queue());
    let shares_consumers = cx.registry.publications().iter().any(|other| {
        other.stream == publication.stream && other.access_list.admits(peer) && !other.consumers_for(peer).is_empty()
    });
    (is_live && shares_consumers && publication.access_list.admits(peer)).then_some(publication)
}

/// Fills in `locations` from headers only. It may be cancelled anywhere: the next request resumes indexing.
async fn locate(cx: &Context, publication: &Publication, request: &Request, locations: &mut [Location]) -> Result<()> {
    let mut indexes = cx.consumers.indexes.lock().await;
    // Read before the stream's end, so that the index includes every covered message that still exists.
    let coverage = coverage(cx, &publication.stream).await?;
    let stream = SourceStream::open(&cx.client, &publication.stream, &publication.filter).await?;
    let Some(source) = select_index(&mut indexes, request.log, cx.server_id()) else { return Ok(()) };
    let all = Filter::parse(">")?;
    extend_index(source, &stream, &all).await?;
    let read = |first: LocalSeq, last: LocalSeq| stream.read_range(&all, first.0..=last.0, Content::HeadersOnly);
    let tag = |message: &ScannedMessage| subject_hash(&String::from_utf8_lossy(&message.subject));
    let mut queries: Vec<_> = request.messages.iter().zip(locations).collect();
    queries.sort_by_key(|(query, _)| query.time);
    for (query, location) in queries {
        let is_covered = coverage.iter().any(|covered| covered.contains(query));
        *location = match find_by_position(&mut source.index, query.position(), &read, &tag).await? {
            Some(entry) if entry.origin == subject_hash(&query.subject) => Location::At(entry.local.0),
            None if is_covered => explain_absence(&stream, &publication.filter, query).await?,
            _ => Location::Absent,
        };
    }
    source.index.unload();
    Ok(())
}

/// Finds or adds an index, and makes it the most recently used.
fn select_index(indexes: &mut Vec<SourceIndex>, log: LogId, server_id: String) -> Option<&mut SourceIndex> {
    let key = (log, server_id);
    // The last request may have been cancelled in the middle of a load.
    if let Some(last) = indexes.last_mut() {
        last.index.unload();
    }
    let selected = match indexes.iter().position(|known| known.key == key) {
        Some(at) => indexes.remove(at),
        None => SourceIndex { key, index: DestinationIndex::default(), indexed_through: 0 },
    };
    if indexes.len() >= MAX_INDEXES {
        indexes.remove(0);
    }
    indexes.push(selected);
    indexes.last_mut()
}

async fn extend_index(source: &mut SourceIndex, stream: &SourceStream, all: &Filter) -> Result<()> {
    let last = stream.extent().last;
    if last < source.indexed_through {
        (source.index, source.indexed_through) = (DestinationIndex::default(), 0);
    }
    let mut walk = stream.read_range(all, source.indexed_through + 1..=last, Content::HeadersOnly);
    while let Some(message) = walk.next().await? {
        source.index.add_to_zone_map(LocalSeq(message.seq), source_position(&message));
        source.indexed_through = message.seq;
    }
    source.indexed_through = last;
    Ok(())
}

/// An index entry keeps this as its `origin`, so that a match needs the subject as well as the position.
fn subject_hash(subject: &str) -> usize {
    let mut hasher = DefaultHasher::new();
    subject.hash(&mut hasher);
    hasher.finish() as usize
}

async fn coverage(cx: &Context, stream: &str) -> Result<Vec<Coverage>> {
    let mut coverage = Vec::new();
    for publication in cx.registry.publications().iter().filter(|publication| publication.stream == stream) {
        let live = publication.logs().borrow().live.clone();
        let until = |time| Position { seq: SourceSeq(u64::MAX), time };
        // These bounds use only the time. The id is a creation time, and older messages belong to a deleted stream.
        coverage.extend(live.map(|live| Coverage {
            author: cx.me.to_string(),
            filter: publication.filter.clone(),
            skipped: Some(until(live.source.id())),
            through: until(u64::MAX),
        }));
    }
    let mut subscriptions = cx.registry.subscriptions();
    subscriptions.retain(|subscription| subscription.stream == stream);
    for subscription in subscriptions {
        let start = match subscription.start {
            Start::All => None,
            _ => {
                let subject = StateSubject::Start(subscription.status.state_key());
                let Some(start) = cx.state.inherited_record::<StartPosition>(&subject).await? else { continue };
                Some(start)
            }
        };
        for replica in subscription.replicas.all() {
            let tail = *replica.end().borrow();
            let log = open_log_state(&replica.descriptor, tail);
            coverage.push(Coverage {
                author: subscription.author.to_string(),
                filter: subscription.local_filter_of(&log.descriptor),
                skipped: start.as_ref().and_then(|start| start.watermark(&log)),
                through: tail.through,
            });
        }
    }
    Ok(coverage)
}

/// `Dropped` if retention explains why a covered message is gone: the stream was trimmed past it, or `replaces` old
/// messages and has only newer ones on its subject. Otherwise `Absent`. Only `published` subjects are looked up.
async fn explain_absence(stream: &SourceStream, published: &Filter, query: &Query) -> Result<Location> {
    if stream.range().0 > stream.configured_first_seq() && stream.oldest().is_none_or(|oldest| query.time < oldest) {
        return Ok(Location::Dropped);
    }
    let subject = Filter::parse(&query.subject).ok().filter(|subject| published.covers(subject));
    let Some(subject) = subject.filter(|_| stream.extent().replaces) else { return Ok(Location::Absent) };
    let is_replaced = stream.first_under(&subject).await?.is_some_and(|oldest| oldest.time > query.time);
    Ok(if is_replaced { Location::Dropped } else { Location::Absent })
}
