//! Runs `rhio resync` for a bucket: lists the destination, and has the subscription's transfer plan fetch again what is
//! missing from it. Without that command, an object that an application has deleted stays deleted.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rhio_blobs::bucket::{BucketError, Page};
use rhio_replication::status::diagnostic::Diagnostic;
use tracing::info;

use crate::index::blocking;
use crate::subscriber::checkpoint::LocalCatalog;
use crate::writer::destination::Destination;

/// The delay before a failed listing starts again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

enum State {
    /// Waits for a request after `ResyncListing::id`.
    Idle,
    Listing(BoxFuture<'static, Result<Page, BucketError>>),
    /// This many objects are missing. The reply waits for the next checkpoint, so that the result survives a crash.
    Compared(u64),
}

pub enum Event {
    Requested(u64),
    Page(Result<Page, BucketError>),
}

pub struct ResyncListing<'a> {
    destination: &'a Destination,
    /// The latest request that it has started.
    id: u64,
    state: State,
}

impl<'a> ResyncListing<'a> {
    pub fn new(destination: &'a Destination) -> Self {
        Self { destination, id: 0, state: State::Idle }
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> Event {
        match &mut self.state {
            State::Idle => Event::Requested(self.destination.subscription.resync.requested(self.id).await),
            State::Listing(page) => Event::Page(page.await),
            State::Compared(_) => pending().await,
        }
    }

    pub fn handle(&mut self, event: Event, catalog: &mut LocalCatalog) {
        let subscription = &self.destination.subscription;
        self.state = match event {
            Event::Requested(id) => {
                self.id = id;
                catalog.plan.begin_check();
                self.list(None, Duration::ZERO)
            }
            Event::Page(Err(error)) => {
                let message = format!("failed to list the destination bucket for resync: {error}; retrying");
                subscription.status.report_error(&Diagnostic::from(&error).with_message(message));
                catalog.plan.begin_check();
                self.list(None, RETRY_DELAY)
            }
            Event::Page(Ok(page)) => {
                for object in &page.objects {
                    if let Some(key) = subscription.keys.remote(object.key.as_str()) {
                        // `key` is its key at the source. `end_check` requeues the objects not seen here, or changed.
                        catalog.plan.see(&key, object.size, &object.etag.0);
                    }
                }
                if page.next.is_some() { self.list(page.next, Duration::ZERO) } else { self.finish(catalog) }
            }
        };
    }

    fn list(&self, token: Option<String>, delay: Duration) -> State {
        let bucket = Arc::clone(&self.destination.subscription.bucket);
        State::Listing(Box::pin(async move {
            tokio::time::sleep(delay).await;
            bucket.list(token.as_deref()).await
        }))
    }

    fn finish(&self, catalog: &mut LocalCatalog) -> State {
        let subscription = &self.destination.subscription;
        let missing = blocking(|| catalog.plan.end_check()).objects;
        // The request stays pending for the next session.
        if catalog.plan.failure().is_some() {
            return State::Idle;
        }
        info!(
            parent: subscription.status.span(),
            code = "resync_compared",
            missing,
            "resync has listed the destination bucket; fetching any missing objects"
        );
        self.destination.mark_missing();
        catalog.mark_dirty();
        if missing > 0 {
            return State::Compared(missing);
        }
        subscription.resync.complete(self.id, missing);
        State::Idle
    }

    /// The request id and result to report once the checkpoint that starts now is stored.
    pub fn take_result(&mut self) -> Option<(u64, u64)> {
        let State::Compared(missing) = self.state else { return None };
        self.state = State::Idle;
        Some((self.id, missing))
    }
}
