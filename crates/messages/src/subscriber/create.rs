//! Creates a subscription's missing destination stream, if it has `create`. The configuration is requested from the
//! author. The subjects cover all local uses of the stream.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::settings::router::CreateStream;
use rhio_core::subject::Filter;
use rhio_nats::provision::{self, CreateError, Plan, PlanError};
use rhio_nats::sink::{Sink, SinkError};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::timeout;
use tracing::info;

use super::error::ApplyError;
use crate::description::DescribedStream;
use crate::{Context, Subscription, describe};

/// How long the author may take to connect before it is reported as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens the destination stream. With `create`, a missing one is created first. One that was deleted is created again
/// only if it is the copy of a whole stream or the operator has requested a resync, and not during a pause.
pub(super) async fn open_destination(cx: &Context, subscription: &Subscription) -> Result<Sink, ApplyError> {
    let Subscription { stream, local_filter, author, control, .. } = subscription;
    let open = || Box::pin(Sink::open(&cx.client, stream, local_filter, *author));
    let Some(settings) = subscription.create() else { return Ok(open().await?) };
    // Read first: a stream that another subscription creates meanwhile must not look deleted.
    let has_existed = !cx.state.destinations(stream).await?.is_empty();
    match open().await {
        Err(SinkError::Missing(_)) => {}
        opened => return Ok(opened?),
    }
    let requests = control.requests();
    let is_wanted = subscription.source_stream.is_some() || requests.resync.is_some();
    if has_existed && (!is_wanted || requests.paused) {
        let message = format!("destination stream '{stream}' was deleted, and is not re-created automatically");
        return Err(ApplyError::NotCreated(Diagnostic::new(ErrorCode::StreamDeleted, message)));
    }
    Box::pin(create(cx, subscription, &settings)).await.map_err(|reason| {
        let message = format!("cannot create destination stream '{stream}': {reason}");
        ApplyError::NotCreated(reason.with_message(message))
    })?;
    Ok(open().await?)
}

async fn create(cx: &Context, subscription: &Subscription, settings: &CreateStream) -> Result<(), Diagnostic> {
    // After a timeout, `fetch` reports why there is no connection.
    let _ = timeout(CONNECT_TIMEOUT, cx.replication.links.wait(&subscription.author)).await;
    let description = describe::fetch(cx, subscription, describe::Consumers::Omitted).await?;
    let [source] = description.streams.as_slice() else {
        let count = description.streams.len();
        let message = format!("'{}' matches {count} source streams; narrow it to one", subscription.filter);
        return Err(Diagnostic::new(ErrorCode::StreamNotCreated, message));
    };
    let mut filters = local_filters(cx, subscription, source);
    let mut siblings = cx.registry.subscriptions();
    siblings.retain(|other| other.stream == subscription.stream);
    let shared: Vec<_> = siblings
        .iter()
        .filter_map(|entry| entry.create()?.shared_filter)
        .chain(settings.shared_filter.clone())
        .collect();
    filters.extend_from_slice(&shared);
    let mut plan = Plan {
        stream: &subscription.stream,
        filters: &filters,
        source: &source.config,
        average_size: source.average_size,
        subject_growth: siblings.iter().map(|entry| subject_growth(entry)).max().unwrap_or_default(),
        create: settings,
        is_exclusive: subscription.writes.exclusive,
        is_shared: false,
        is_whole: subscription.source_stream.is_some(),
    };
    // A size or age limit that is copied from one source is refused if other source streams write here too.
    plan.is_shared = !shared.is_empty()
        || plan.copied_limit().is_some() && has_other_source(cx, subscription, source, &siblings).await;
    provision::create(&cx.client, &plan, cx.state.name()).await.map_err(|error| {
        let code = match error {
            CreateError::Plan(PlanError::Unsupported { .. }) => ErrorCode::NatsLacksFeature,
            _ => ErrorCode::StreamNotCreated,
        };
        Diagnostic::new(code, error.to_string())
    })?;
    info!(
        parent: subscription.status.span(),
        code = "destination_stream_created",
        source = %source.name,
        "created the destination stream from the source's configuration"
    );
    Ok(())
}

/// How many bytes longer a local subject is than its source subject.
fn subject_growth(subscription: &Subscription) -> u64 {
    subscription.local_filter.as_str().len().saturating_sub(subscription.filter.as_str().len()) as u64
}

/// Whether one of the stream's subscriptions reads another stream than `source`.
async fn has_other_source(
    cx: &Context,
    subscription: &Subscription,
    source: &DescribedStream,
    siblings: &[Arc<Subscription>],
) -> bool {
    if siblings.iter().any(|other| other.author != subscription.author) {
        return true;
    }
    for other in siblings {
        if subscription.filter.covers(&other.filter) && subscription.source_stream == other.source_stream {
            continue;
        }
        // A subscription that the author does not serve writes nothing, and reports that itself.
        let description = describe::fetch(cx, other, describe::Consumers::Omitted).await.unwrap_or_default();
        if description.streams.iter().any(|stream| stream.name != source.name) {
            return true;
        }
    }
    false
}

/// The subjects of all publications and subscriptions that use the stream, because rhio never updates it later.
fn local_filters(cx: &Context, subscription: &Subscription, source: &DescribedStream) -> Vec<Filter> {
    // A mirror captures no subjects.
    let published = if source.subjects.is_empty() { &source.filters } else { &source.subjects };
    let published: Vec<Filter> = published.iter().filter_map(|subject| Filter::parse(subject).ok()).collect();
    let of = |entry: &Subscription| {
        narrow(&entry.local_filter, published.iter().filter_map(|it| entry.to_local(it)).collect())
    };
    let own = of(subscription);
    let mut filters = own.clone();
    for other in cx.registry.subscriptions().iter().filter(|other| other.stream == subscription.stream) {
        filters.extend(of(other));
    }
    for other in cx.registry.publications().iter().filter(|other| other.stream == subscription.stream) {
        filters.extend(narrow(&other.filter, own.iter().filter_map(|it| it.intersection(&other.filter)).collect()));
    }
    filters
}

/// Replaces a filter that starts with a wildcard by its parts that are in use. It would capture JetStream's API.
fn narrow(filter: &Filter, in_use: Vec<Filter>) -> Vec<Filter> {
    let starts_with_wildcard = matches!(filter.as_str().split('.').next(), Some("*" | ">"));
    if starts_with_wildcard && !in_use.is_empty() { in_use } else { vec![filter.clone()] }
}
