//! The task that applies one catalog entry to the destination bucket.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rhio_core::catalog::landing::{Outcome, Task};
use rhio_core::object::ObjectKey;
use rhio_core::spread::WantedContent;
use tokio_util::sync::CancellationToken;

use super::arrival_events;
use crate::objects::writer::destination::Destination;
use crate::objects::writer::error::WriteError;
use crate::objects::writer::fetcher::Fetcher;
use crate::objects::writer::put::{ObjectWriter, Stored};
use crate::objects::writer::{delete, multipart_checkpoint};
use crate::status::diagnostic::Diagnostic;

/// A write or a delete, with what the plan knew when it was scheduled.
pub struct Transfer {
    pub destination: Arc<Destination>,
    pub task: Task,
    pub wanted: WantedContent,
    /// The object's size, and until when it waits for a replica to have it.
    pub deferral: Option<(u64, u64)>,
    /// A replica with the same content.
    pub copy_from: Option<ObjectKey>,
    /// There may be an object above or below its key.
    pub is_nested: bool,
    /// Why the bucket is expected to reject it.
    pub rejection: Option<Diagnostic>,
    /// Cancelled when a newer entry supersedes it. What it has written by then is still verified and announced.
    pub stop: CancellationToken,
}

/// The result of a [`Transfer`].
pub struct Completed {
    pub task: Task,
    pub outcome: Result<Outcome, WriteError>,
    /// It requested content from a peer.
    pub has_fetched: bool,
}

impl Transfer {
    pub async fn run(self) -> Completed {
        let (destination, is_requested) = (&*self.destination, AtomicBool::new(false));
        // It waits before it takes memory.
        if let (Some((size, until)), None) = (self.deferral, &self.copy_from) {
            self.stop.run_until_cancelled(destination.subscription.sources.defer(self.wanted, size, until)).await;
        }
        let outcome = match self.apply(&is_requested).await {
            // A superseded upload is never resumed.
            Err(_) if self.stop.is_cancelled() => {
                let aborted = multipart_checkpoint::abort(&destination.cx, destination.bucket(), self.task.key());
                aborted.await.and(Err(WriteError::Superseded))
            }
            outcome => outcome,
        };
        Completed { task: self.task, outcome, has_fetched: is_requested.into_inner() }
    }

    async fn apply(&self, is_requested: &AtomicBool) -> Result<Outcome, WriteError> {
        let (destination, bucket, stop) = (&*self.destination, self.destination.bucket(), &self.stop);
        let Task::Land { put, before, .. } = &self.task else {
            return delete::delete(destination, self.task.key(), stop).await.map(|()| Outcome::Done);
        };
        if self.is_nested {
            bucket.check_nested(&put.key).await?;
        }
        let content = Fetcher { destination, put, wanted: self.wanted, stop, is_requested };
        let writer = ObjectWriter::new(content, self.copy_from.as_ref(), self.rejection.as_ref());
        let etag = match writer.store(*before).await? {
            Stored::Conflict => return Ok(Outcome::Kept),
            Stored::Unchanged => return Ok(Outcome::Done),
            Stored::Written(etag) => etag,
        };
        // The ETag of a smaller object shows whether an application has overwritten it.
        if put.size > bucket.limits().held {
            destination.hashes.insert(&put.key, &etag, &put.hash, true);
        }
        if let Some(publication) = destination.cx.registry.publication(bucket.name()) {
            publication.inventory_mut().exclude(&put.key, &etag.0);
        }
        arrival_events::publish(destination, put, self.wanted).await?;
        failpoint::hit("arrival-told");
        Ok(Outcome::Done)
    }
}
