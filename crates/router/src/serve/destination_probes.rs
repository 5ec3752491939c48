//! Serves an author that checks, during `rhio wait`, whether two of its subscribers share a destination and so hold
//! only one copy.
//!
//! Each first describes its destination. If the descriptions match, one subscriber writes a temporary marker, and the
//! other searches for it. The marker is an empty object in the bucket, or for a stream a message in the state stream. A
//! `Probe` names the marker to `find`; without one, this node writes a marker.

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use rhio_blobs::bucket::{Condition, Content, ObjectMetadata};
use rhio_core::id::PublicKey;
use rhio_core::object::ObjectKey;
use rhio_core::subject::Filter;
use rhio_messages::subscription::Subscription;
use rhio_nats::source::{SourceError, SourceStream};
use rhio_nats::state::subject::StateSubject;
use rhio_net::protocol::receipts::AUDIT_REQUEST;
use rhio_net::{FrameReader, FrameWriter, rpc};
use rhio_objects::bucket::probe::{is_probe, marker_name};
use rhio_objects::subscription::BucketSubscription;
use rhio_replication::receipts::destinations::{Destination, Marker, PROBE_TIMEOUT, Probe, ProbeResponse};
use rhio_replication::runtime::timeouts::{RESPONSE_TIMEOUT, within};
use rhio_replication::session_error::SessionError;
use tokio::time::timeout;
use tracing::debug;

use crate::contexts::Contexts;

pub(super) async fn describe_stream(cx: &Contexts, subscription: &Subscription) -> Result<Destination, String> {
    let opened = SourceStream::open(&cx.messages.client, &subscription.stream, &subscription.local_filter).await;
    Ok(Destination {
        subscription: subscription.status.id().to_owned(),
        name: subscription.stream.clone(),
        created: Some(opened.map_err(|error| error.to_string())?.created().to_string()),
        ..Destination::default()
    })
}

/// A folder can have many bucket names, so its name is left empty. `created` changes when a bucket is re-created.
pub(super) async fn describe_bucket(cx: &Contexts, subscription: &BucketSubscription) -> Destination {
    let name = subscription.bucket.name();
    let is_folder = cx.objects.store.buckets().folder(name).is_some();
    Destination {
        subscription: subscription.status.id().to_owned(),
        is_bucket: true,
        name: if is_folder { String::new() } else { name.to_owned() },
        created: subscription.bucket.generation().await,
        prefix: subscription.keys.prefix.clone(),
        local_prefix: subscription.keys.local_prefix.clone(),
    }
}

/// The stream of one request.
struct Requester {
    reader: FrameReader,
    writer: FrameWriter,
}

impl Requester {
    async fn send(&mut self, response: &ProbeResponse) -> Result<(), SessionError> {
        within(RESPONSE_TIMEOUT, rpc::send(&mut self.writer, response)).await
    }

    /// Announces a marker, and waits until the author is done with it and ends the request's stream.
    async fn hold(&mut self, marker: Marker) -> Result<ProbeResponse> {
        self.send(&ProbeResponse::Marked(marker)).await?;
        // The author sends no further frame, so this read, with a payload limit of 0, only waits for that end.
        timeout(PROBE_TIMEOUT, self.reader.next_extension(AUDIT_REQUEST, 0)).await??;
        Ok(ProbeResponse::Released)
    }
}

pub(super) async fn serve(
    cx: &Contexts,
    author: PublicKey,
    probe: Probe,
    reader: FrameReader,
    writer: FrameWriter,
) -> Result<(), SessionError> {
    let mut requester = Requester { reader, writer };
    let outcome = timeout(2 * PROBE_TIMEOUT, respond(cx, author, probe, &mut requester)).await;
    let outcome = outcome.context("timed out").and_then(|outcome| outcome);
    requester.send(&outcome.unwrap_or_else(|error| ProbeResponse::Failed(error.to_string()))).await?;
    requester.writer.finish().await;
    Ok(())
}

async fn respond(cx: &Contexts, author: PublicKey, probe: Probe, requester: &mut Requester) -> Result<ProbeResponse> {
    let id = probe.subscription;
    let is_stream = cx.messages.registry.subscriptions().iter().any(|of| of.author == author && of.status.id() == id);
    let bucket = cx.objects.registry.subscriptions().into_iter().find(|of| of.author == author && of.status.id() == id);
    let bucket = bucket.context("its subscription has stopped");
    match probe.find {
        None if is_stream => mark_state(cx, requester).await,
        None => mark_bucket(cx, &*bucket?, requester).await,
        Some(Marker::Record { stream, token }) => {
            ensure!(is_stream, "its subscription has stopped");
            find_record(cx, &stream, token).await.map(ProbeResponse::Found)
        }
        Some(Marker::Object(key)) => find_object(&*bucket?, &key).await.map(ProbeResponse::Found),
    }
}

/// A marker's subject. It only borrows the prefix of the `Coverage` records, which list what a subscriber stores.
fn record_subject(token: u64) -> StateSubject {
    StateSubject::Coverage(format!("{token:032x}"))
}

async fn mark_state(cx: &Contexts, requester: &mut Requester) -> Result<ProbeResponse> {
    let state = &cx.replication.state;
    let token = fastrand::u64(..);
    let subject = record_subject(token);
    state.put_record(&subject, &()).await?;
    let outcome = requester.hold(Marker::Record { stream: state.name().to_owned(), token }).await;
    if let Err(error) = state.drop_subject(&subject).await {
        debug!(%error, "failed to delete a probe record");
    }
    outcome
}

async fn find_record(cx: &Contexts, stream: &str, token: u64) -> Result<bool> {
    let filter = Filter::parse(&record_subject(token).of("*"))?;
    match SourceStream::open(&cx.messages.client, stream, &filter).await {
        Err(SourceError::Missing(_) | SourceError::NotCaptured { .. }) => Ok(false),
        opened => Ok(opened?.first_under(&filter).await?.is_some()),
    }
}

async fn mark_bucket(
    cx: &Contexts,
    subscription: &BucketSubscription,
    requester: &mut Requester,
) -> Result<ProbeResponse> {
    let BucketSubscription { bucket, keys, .. } = subscription;
    let _guard = subscription.marker.lock().await;
    let _permit = subscription.control.permit().context("a probe object needs a subscription that is not paused")?;
    let separator = if keys.prefix.is_empty() || keys.prefix.ends_with('/') { "" } else { "/" };
    let name = marker_name(&cx.replication.me, &subscription.id());
    let key = ObjectKey::new(format!("{}{separator}{name}", keys.prefix))?;
    let local = keys.local(&key)?;
    bucket.put(&local, Content::from_bytes(Bytes::new()), &ObjectMetadata::default(), &Condition::None).await?;
    let outcome = requester.hold(Marker::Object(key.to_string())).await;
    if let Err(error) = bucket.delete(&local).await {
        debug!(parent: subscription.status.span(), key = %local, %error, "failed to delete a probe object");
    }
    outcome
}

async fn find_object(subscription: &BucketSubscription, key: &str) -> Result<bool> {
    let key = ObjectKey::new(key)?;
    // The author must learn nothing about other objects.
    ensure!(is_probe(&key), "not the key of a probe object");
    Ok(subscription.bucket.head(&subscription.keys.local(&key)?).await?.is_some())
}
