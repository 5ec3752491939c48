//! Receives bucket notifications over NATS, and queues their keys for the publications' scanners.
//!
//! A core subscription always runs, because a stream may reject or expire messages. If a stream captures the subject, a
//! durable consumer reads it too, and delivers what the subscription misses during a restart or a disconnect. A gap
//! that the consumer cannot fill causes a listing. The periodic listings find whatever else is lost, except changes of
//! tags alone, which no listing shows.

use std::sync::Arc;
use std::time::Duration;

use duplicates::{Duplicates, Source};
use format::Change;
use futures_util::StreamExt;
use parking_lot::Mutex;
use rhio_core::backoff::Backoff;
use rhio_core::object::ObjectKey;
use rhio_core::subject::Filter;
use rhio_core::throttle::Throttle;
use rhio_nats::client::Subscription;
use rhio_nats::read::durable::{DurableConsumer, DurableError};
use rhio_objects_proto::publisher::scan::NotifiedChange;
use rhio_replication::runtime::supervisor::BoxedTask;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::bucket::probe::is_probe;
use crate::context::Context;
use crate::publication::BucketPublication;

mod duplicates;
mod format;

/// The delay before subscribing again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before the consumer is opened again. Its maximum is also the interval of checks for a new stream.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(60));
/// The same after a denial, which appears in the server's log.
const DENIED_INTERVAL: Duration = Duration::from_secs(3600);
/// The minimum interval between two warnings about dropped changes of tags.
const OVERFLOW_LOG_INTERVAL: Duration = Duration::from_secs(10);

pub fn run(cx: Arc<Context>, subject: Filter, stop: CancellationToken) -> BoxedTask {
    Box::pin(async move {
        let overflows = Mutex::new(Throttle::new(OVERFLOW_LOG_INTERVAL));
        let listener = Listener { cx, subject, duplicates: Mutex::default(), overflows };
        stop.run_until_cancelled(listener.run()).await;
    })
}

struct Listener {
    cx: Arc<Context>,
    subject: Filter,
    duplicates: Mutex<Duplicates>,
    overflows: Mutex<Throttle<Instant>>,
}

impl Listener {
    async fn run(&self) {
        loop {
            match self.cx.client.subscribe(self.subject.as_str().to_owned()).await {
                Ok(subscription) => {
                    // This costs nothing unless a first listing has started before the subscription.
                    self.request_listings();
                    let gaps = subscription.gaps();
                    tokio::select! {
                        () = self.read_subscription(subscription) => {}
                        () = self.read_stream(&gaps) => {}
                    }
                }
                Err(error) => warn!(
                    code = "s3_events_subscribe_failed",
                    %error,
                    subject = self.subject.as_str(),
                    "failed to subscribe to bucket notifications; retrying in 5s"
                ),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn read_subscription(&self, mut subscription: Subscription) {
        while let Some(message) = subscription.next().await {
            self.handle(&message.payload, Source::Subscription);
        }
    }

    /// Reads the stream whenever there is one, and fills the subscription's gaps from it or by a listing. Never returns.
    async fn read_stream(&self, gaps: &Notify) {
        let mut consumer = DurableConsumer::new(self.cx.client.clone(), self.cx.me, self.subject.clone());
        let mut backoff = BACKOFF.start();
        let mut has_gap = false;
        let mut is_first = true;
        let mut is_reported = false;
        loop {
            let opened_at = Instant::now();
            let read = self.read_until_gap(&mut consumer, gaps, &mut has_gap, std::mem::take(&mut is_first)).await;
            let Err(error) = read else { continue };
            if opened_at.elapsed() > BACKOFF.max {
                backoff.reset();
            }
            if std::mem::take(&mut has_gap) {
                self.request_listings();
            }
            let delay = match error {
                DurableError::Denied(_) => DENIED_INTERVAL,
                DurableError::NoStream | DurableError::Unsuitable { .. } => BACKOFF.max,
                DurableError::Failed(_) => backoff.next_delay(),
            };
            // A single failure is usually an outage, which the connection reports.
            if delay >= BACKOFF.max && !std::mem::replace(&mut is_reported, true) {
                info!(
                    code = "s3_events_not_durable",
                    subject = self.subject.as_str(),
                    reason = %error,
                    "not reading bucket notifications from a stream; a listing follows each NATS reconnect"
                );
            } else {
                debug!(%error, "not reading bucket notifications from a stream");
            }
            let deadline = Instant::now() + delay;
            while !has_gap && timeout_at(deadline, gaps.notified()).await.is_ok() {
                has_gap = consumer.may_resume();
                if !has_gap {
                    self.request_listings();
                }
            }
        }
    }

    /// `has_gap`: the subscription has missed notifications, and the consumer has not delivered them yet. After a new
    /// gap the consumer must be opened again, which shows whether its stream still has them.
    async fn read_until_gap(
        &self,
        consumer: &mut DurableConsumer,
        gaps: &Notify,
        has_gap: &mut bool,
        is_first: bool,
    ) -> Result<(), DurableError> {
        let is_resumed = consumer.may_resume();
        let mut reader = consumer.open().await?;
        if !is_resumed {
            info!(
                code = "s3_events_durable",
                subject = self.subject.as_str(),
                stream = reader.stream(),
                "reading bucket notifications from a stream with a durable consumer"
            );
        }
        // The subscription may report its gap only later, when the consumer counts as contiguous again.
        if !reader.is_contiguous() && !is_first {
            *has_gap = false;
            self.request_listings();
        }
        loop {
            *has_gap &= reader.pending() > 0;
            tokio::select! {
                payload = reader.next() => self.handle(&payload?, Source::Stream),
                () = gaps.notified() => {
                    *has_gap = true;
                    return Ok(());
                }
            }
        }
    }

    fn request_listings(&self) {
        self.cx.registry.publications().iter().for_each(|publication| publication.notified.request_listing());
    }

    fn handle(&self, payload: &[u8], source: Source) {
        if self.duplicates.lock().is_duplicate(payload, source) {
            return;
        }
        let changes = match format::parse(payload) {
            Ok(changes) => changes,
            Err(error) => return debug!(%error, "ignoring an invalid bucket notification"),
        };
        for Change { bucket, keys, change } in changes {
            let Some(publication) = self.cx.registry.publication(&bucket) else { continue };
            if keys.is_empty() {
                publication.notified.request_listing();
            }
            for key in keys.into_iter().filter_map(|key| ObjectKey::new(key).ok()) {
                self.queue(&publication, key, change.clone());
            }
        }
    }

    /// Queues a key, unless it is not published, or is one of rhio's probe objects or backups.
    fn queue(&self, publication: &BucketPublication, key: ObjectKey, change: NotifiedChange) {
        let is_backup = self.cx.store.is_backup(publication.bucket.name(), key.as_str());
        if !publication.filter.admits(key.as_str()) || is_probe(&key) || is_backup {
            return;
        }
        let is_tagged = change == NotifiedChange::Tagged;
        if !publication.notified.add(key.clone(), change) && is_tagged && self.overflows.lock().allow(Instant::now()) {
            warn!(
                parent: publication.status.span(),
                code = "s3_events_overflow",
                %key,
                "too many tag change notifications are pending; the new tags of these keys may not be replicated \
                 until the objects are next written"
            );
        }
    }
}
