//! Both sides of the `stream-describe` request: an author reports its source streams to a subscriber.
//!
//! The response has each stream's configuration and state, the heads of its signed logs, and optionally its consumers.
//! Subscribers use it to create a destination stream, to verify one, and to keep standby copies of the consumers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use rhio_core::id::{PublicKey, SourceSeq};
use rhio_core::settings::router::ConsumerPatterns;
use rhio_core::subject::Filter;
use rhio_core::wire::MAX_LOGS;
use rhio_messages_proto::consumers::roles::{Role, Term};
use rhio_nats::consumers::{self, ConsumerSnapshot};
use rhio_nats::provision;
use rhio_net::protocol::service::DESCRIBE;
use rhio_replication::services::{self, CallError, Codec, Json, Route, Service};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::context::Context;
use super::description::{DescribedLog, DescribedStream, Description, MAX_CONSUMERS};
use super::offers::{self, Offers};
use super::publication::Publication;
use super::publication::live_log::LiveLog;
use super::subscription::Subscription;
use super::summary;

const MAX_REQUEST_BYTES: usize = 64 * 1024;
/// The maximum length of an author's error message, in characters.
const MAX_REASON: usize = 500;
const SERVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for publications to start, and to sign what their streams hold.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);

struct Describe;

impl Service for Describe {
    const NAME: &'static str = DESCRIBE;
    type Request = Request;
    type Response = Response;
    type Codec = Json;

    fn reject(error: anyhow::Error) -> Option<Response> {
        Some(Response::Failed(error.to_string()))
    }

    fn decode_request(body: Bytes) -> anyhow::Result<Request> {
        ensure!(body.len() <= MAX_REQUEST_BYTES, "the request is too large");
        Json::decode(body).context("the request is malformed")
    }
}

#[derive(Serialize, Deserialize)]
struct Request {
    filter: String,
    /// The only source stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stream: Option<String>,
    consumers: Vec<String>,
    /// Always set, because an author on 0.6 lists only durable consumers without it.
    with_ephemeral: bool,
    with_summary: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Response {
    Described(Description),
    Refused,
    NotPublished,
    Failed(String),
}

/// Whether a description lists the consumers that the subscription selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consumers {
    Included,
    Omitted,
}

/// Requests the description of a subscription's source streams from its author.
pub fn fetch<'a>(
    cx: &'a Context,
    subscription: &'a Subscription,
    consumers: Consumers,
) -> BoxFuture<'a, Result<Description, Diagnostic>> {
    Box::pin(async move {
        let patterns = match consumers {
            Consumers::Included => subscription.consumers(),
            Consumers::Omitted => ConsumerPatterns::default(),
        };
        send(cx, subscription, Request::new(subscription, patterns)).await
    })
}

/// Like [`fetch`], with each stream's summary in place of its consumers.
pub async fn fetch_summaries(cx: &Context, subscription: &Subscription) -> anyhow::Result<Description> {
    let request = Request { with_summary: true, ..Request::new(subscription, ConsumerPatterns::default()) };
    send(cx, subscription, request).await.map_err(|error| anyhow!("{error}"))
}

impl Request {
    fn new(subscription: &Subscription, consumers: ConsumerPatterns) -> Self {
        Self {
            filter: subscription.filter.to_string(),
            stream: subscription.source_stream.clone(),
            consumers: consumers.0,
            with_ephemeral: true,
            with_summary: false,
        }
    }
}

async fn send(cx: &Context, subscription: &Subscription, request: Request) -> Result<Description, Diagnostic> {
    let Subscription { author, filter, .. } = subscription;
    let failed = |code: ErrorCode, why: &str| {
        Diagnostic::new(code, format!("author {} did not describe '{filter}': {why}", author.short()))
    };
    let patterns = ConsumerPatterns(request.consumers.clone());
    match Describe::call(&cx.replication, author, &request).await {
        Ok(Response::Described(mut description)) if description.is_valid() => {
            description.streams.retain(|stream| subscription.reads(&stream.name));
            if description.streams.is_empty() {
                return Err(failed(ErrorCode::NothingPublished, "no publication matches"));
            }
            for stream in &mut description.streams {
                stream.consumers.retain(|consumer| patterns.matches(&consumer.name));
            }
            Ok(description)
        }
        Ok(Response::Refused) => Err(failed(ErrorCode::NotPublished, "this node is not allowed to read it")),
        Ok(Response::NotPublished) => Err(failed(ErrorCode::NothingPublished, "no publication matches")),
        Ok(Response::Failed(reason)) => {
            let reason: String = reason.chars().filter(|c| !c.is_control()).take(MAX_REASON).collect();
            Err(failed(ErrorCode::SourceUnavailable, &reason))
        }
        Err(CallError::NoResponse(error)) => Err(services::diagnose(&cx.replication, author, DESCRIBE, &error)),
        Ok(Response::Described(_)) | Err(CallError::Malformed(_)) => {
            Err(failed(ErrorCode::Violation, "its response is invalid or too large"))
        }
    }
}

/// Whether the subscription has checkpointed everything that the stream held when it was described. The author must
/// have signed all of it (`unsigned` is 0), and the local copy of each log (in `replicas`) must reach the log's head.
pub fn is_applied(subscription: &Subscription, stream: &DescribedStream) -> bool {
    let replicas = subscription.replicas.all();
    let heads =
        replicas.iter().filter_map(|replica| Some((replica.log.to_string(), replica.end().borrow().head?.seq.0)));
    let committed: BTreeMap<String, u64> = heads.collect();
    stream.unsigned == Some(0) && stream.logs.iter().all(|log| committed.get(&log.id).copied() >= log.head)
}

/// Waits until [`is_applied`] holds for every stream. Returns whether it does.
pub async fn wait_until_applied(subscription: &Subscription, description: &Description, deadline: Instant) -> bool {
    while !description.streams.iter().all(|stream| is_applied(subscription, stream)) {
        let is_unsigned = description.streams.iter().any(|stream| stream.unsigned != Some(0));
        if is_unsigned || subscription.control.is_paused() || Instant::now() >= deadline {
            return false;
        }
        sleep(CATCH_UP_INTERVAL).await;
    }
    true
}

pub fn route(cx: Arc<Context>) -> Route {
    Describe::route(cx, serve)
}

async fn serve(cx: Arc<Context>, peer: PublicKey, request: Request) -> Option<Response> {
    Some(match timeout(SERVE_TIMEOUT, Box::pin(respond(&cx, peer, request))).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => Response::Failed(error.to_string()),
        Err(_) => {
            Response::Failed("its JetStream requests timed out; check its NATS server and permissions".to_owned())
        }
    })
}

struct Query {
    peer: PublicKey,
    filter: Filter,
    stream: Option<String>,
    consumers: ConsumerPatterns,
    with_summary: bool,
    catch_up_by: Instant,
}

impl Query {
    /// Whether to list an ephemeral consumer. One that only `*` selects and that ends with its client needs no copy.
    fn lists_ephemeral(&self, consumer: &ConsumerSnapshot) -> bool {
        let named = ConsumerPatterns(self.consumers.0.iter().filter(|it| *it != "*").cloned().collect());
        named.matches(&consumer.name) || consumer.outlives_client()
    }

    fn parse(peer: PublicKey, request: Request) -> anyhow::Result<Self> {
        let Request { filter, stream, consumers, with_summary, .. } = request;
        let is_valid =
            consumers.len() <= ConsumerPatterns::MAX && consumers.iter().all(|it| ConsumerPatterns::is_valid(it));
        ensure!(is_valid, "the consumer patterns are invalid");
        let filter = Filter::parse(&filter).context("the filter is invalid")?;
        let catch_up_by = Instant::now() + CATCH_UP_TIMEOUT;
        Ok(Self { peer, filter, stream, consumers: ConsumerPatterns(consumers), with_summary, catch_up_by })
    }
}

async fn respond(cx: &Context, peer: PublicKey, request: Request) -> anyhow::Result<Response> {
    let query = Query::parse(peer, request)?;
    let Offers { admitted, refused, undecided, .. } =
        offers::published(cx, &query.filter, query.stream.as_deref(), &peer).await;
    if let Some(stream) = undecided {
        bail!("it has not found out yet whether stream '{stream}' holds this subject");
    }
    if admitted.is_empty() {
        return Ok(if refused.is_empty() { Response::NotPublished } else { Response::Refused });
    }
    let mut by_stream: BTreeMap<String, Vec<Arc<Publication>>> = BTreeMap::new();
    for publication in admitted {
        by_stream.entry(publication.stream.clone()).or_default().push(publication);
    }
    let mut streams = Vec::new();
    for (name, publications) in by_stream {
        let mut stream = DescribedStream { name, ..DescribedStream::default() };
        // The state is read after the consumers, so that its last sequence covers every ack floor.
        add_consumers(cx, &query, &mut stream).await?;
        add_state(cx, &query, &publications, &mut stream).await?;
        streams.push(stream);
    }
    Ok(Response::Described(Description { streams }))
}

/// Adds the consumers that both sides select, and that receive a subject which the peer may read.
async fn add_consumers(cx: &Context, query: &Query, stream: &mut DescribedStream) -> anyhow::Result<()> {
    // Unlike `Registry::matching`, this includes a publication that a wider one covers.
    let mut readable = cx.registry.publications_of(&stream.name);
    readable.retain(|it| it.filter.overlaps(&query.filter) && it.access_list.admits(&query.peer));
    let shared = ConsumerPatterns(readable.iter().flat_map(|it| it.consumers_for(&query.peer).0).collect());
    stream.shares_consumers = !shared.is_empty();
    if shared.is_empty() || query.consumers.is_empty() {
        return Ok(());
    }
    let listing = consumers::listing(&cx.client, &stream.name).await?;
    let is_selected = |name: &str| shared.matches(name) && query.consumers.matches(name);
    stream.leaderless = listing.unavailable.into_iter().find(|name| is_selected(name));
    stream.consumers = listing.durable;
    stream.consumers.extend(listing.ephemeral.into_iter().filter(|it| query.lists_ephemeral(it)));
    let is_readable = |consumer: &ConsumerSnapshot| readable.iter().any(|it| consumer.overlaps(&it.filter));
    stream.consumers.retain(|consumer| is_selected(&consumer.name) && is_readable(consumer));
    stream.consumers.sort_by(|a, b| a.name.cmp(&b.name));
    stream.is_truncated = stream.consumers.len() > MAX_CONSUMERS;
    stream.consumers.truncate(MAX_CONSUMERS);
    add_roles(cx, stream).await
}

/// Adds each consumer's failover role, and its term, which counts promotions. The ownership record is stored before
/// consumers change and is read here after them, so an active consumer never has an outdated term.
async fn add_roles(cx: &Context, stream: &mut DescribedStream) -> anyhow::Result<()> {
    let terms = stream.terms.insert(BTreeMap::new());
    if stream.consumers.is_empty() {
        return Ok(());
    }
    let record = cx.consumers.record(&stream.name);
    let ownership = record.latest(&cx.state).await?;
    for consumer in &mut stream.consumers {
        match ownership.role(&consumer.name, consumer.is_standby) {
            // An interrupted promotion can leave an active consumer paused. It is reported as resumed already.
            Role::Active => consumer.is_standby = false,
            Role::Demoted => stream.demoted.push(consumer.name.clone()),
            Role::Copy => {}
        }
        let term = ownership.term(&consumer.name);
        terms.extend((term != Term::default()).then(|| (consumer.name.clone(), term)));
    }
    Ok(())
}

/// Adds the stream's configuration and state, and then the log heads that cover that state.
async fn add_state(
    cx: &Context,
    query: &Query,
    publications: &[Arc<Publication>],
    stream: &mut DescribedStream,
) -> anyhow::Result<()> {
    let is_whole = query.stream.is_some() && publications.iter().any(|it| it.filter == Filter::all());
    stream.summary = match query.with_summary {
        true if is_whole => Some(Box::pin(summary::of_whole_stream(cx, &stream.name)).await?),
        true => Some(summary::of_subjects(cx, &stream.name).await?),
        false => None,
    };
    let state = provision::inspect(&cx.client, &stream.name).await?;
    let mut is_signed = true;
    let mut logs = Vec::new();
    for publication in publications {
        let Some(filter) = publication.filter.intersection(&query.filter) else { continue };
        let live = live_log(publication, query.catch_up_by).await.filter(|live| live.source.created() == state.created);
        let live = live.with_context(|| format!("its {} is not active", publication.status.name()))?;
        let last = provision::last_sequence(&cx.client, &stream.name, &filter, state.last_seq).await?;
        is_signed &= awaits_promotion(cx, publication).await?
            || wait_until_signed(&live, SourceSeq(last), query.catch_up_by).await;
        logs.extend(logs_by_epoch(publication, &live));
        stream.incarnation = live.descriptor.incarnation();
        stream.last_published = stream.last_published.max(last);
        stream.filters.push(publication.filter.to_string());
        let captured = state.subjects.iter().filter_map(|subject| subject.intersection(&publication.filter));
        stream.subjects.extend(captured.map(|subject| subject.to_string()));
    }
    // A subscriber is offered only the newest logs.
    logs.sort_by_key(|(epoch, _)| *epoch);
    let excess = logs.len().saturating_sub(MAX_LOGS);
    stream.logs = logs.into_iter().skip(excess).map(|(_, log)| log).collect();
    stream.unsigned = is_signed.then_some(0);
    (stream.first_seq, stream.last_seq) = (state.first_seq, state.last_seq);
    (stream.config, stream.average_size) = (state.config, state.average_size);
    // They can be large, and only the creation of a copy needs them.
    if is_whole && query.consumers.is_empty() {
        stream.config.extend(state.whole_config);
    }
    Ok(())
}

/// Whether it withholds all that it has not signed. It notices a promotion only with its next poll.
async fn awaits_promotion(cx: &Context, publication: &Publication) -> anyhow::Result<bool> {
    Ok(publication.withholds_writes()
        && !cx.consumers.record(&publication.stream).latest(&cx.state).await?.has_promotion())
}

/// Waits until the publication has a log that it is writing.
async fn live_log(publication: &Publication, deadline: Instant) -> Option<Arc<LiveLog>> {
    let mut logs = publication.logs();
    timeout_at(deadline, logs.wait_for(|logs| logs.live.is_some())).await.ok()?.ok()?.live.clone()
}

/// Polls, because a publication sends no notification when it skips another author's message.
async fn wait_until_signed(live: &LiveLog, seq: SourceSeq, deadline: Instant) -> bool {
    while !live.covers(seq) {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(CATCH_UP_INTERVAL).await;
    }
    true
}

/// The publication's logs, each with its epoch, which orders them by age.
fn logs_by_epoch(publication: &Publication, live: &LiveLog) -> Vec<(u64, DescribedLog)> {
    let head = live.progress().borrow().tail.head;
    let closed = publication.logs().borrow().closed.clone();
    let logs = closed.iter().map(|log| (&log.descriptor, log.head, true)).chain([(&live.descriptor, head, false)]);
    logs.map(|(descriptor, head, closed)| {
        (descriptor.epoch, DescribedLog { id: descriptor.id().to_string(), head: head.map(|head| head.seq.0), closed })
    })
    .collect()
}
