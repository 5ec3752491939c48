//! Where what a subscriber gets of a bucket's log comes from: the log itself, for its operations say everything.

use std::sync::Arc;

use bytes::Bytes;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::session::Mismatch;
use rhio_core::wire::CloseCode;
use rhio_nats::state::LogSubject;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::debug;

use crate::objects::context::Context;
use crate::objects::publication::{BucketPublication, View};
use crate::replication::readership::Readership;
use crate::replication::server::{EncodedBatch, LIVE_PRIORITY, ServedLog, bare};
use crate::replication::session_error::SessionError;
use crate::status::{Count, EntryStatus};

/// One subscriber's way through a bucket's log.
pub struct ServedCatalog {
    publication: Arc<BucketPublication>,
    log: LogId,
    subject: LogSubject,
}

impl ServedCatalog {
    /// The log with this name.
    pub fn of(cx: &Context, publication: Arc<BucketPublication>, log: LogId) -> Self {
        Self { publication, log, subject: cx.state.own(log) }
    }
}

impl ServedLog for ServedCatalog {
    type Watch = watch::Receiver<Option<View>>;
    type PayloadReader = ();
    /// Catalogs are small, and tell what there is to do: they go with live messages.
    const PRIORITY: i32 = LIVE_PRIORITY;
    const IS_PRUNED: bool = false;

    fn status(&self) -> &EntryStatus {
        &self.publication.status
    }

    fn readership(&self) -> &Readership {
        &self.publication.readership
    }

    fn subject(&self) -> &LogSubject {
        &self.subject
    }

    /// Whatever it is that this node forgot: a new epoch says everything again.
    fn refuse(&self, _: Mismatch) -> CloseCode {
        CloseCode::Unavailable
    }

    fn is_author(&self) -> bool {
        true
    }

    fn recover(&self, _: Mismatch) {
        self.state_lost();
    }

    fn state_lost(&self) {
        // It was durable, so the state stream is another one now, or has forgotten it: nothing else would tell as long as
        // the bucket does not change.
        if self.publication.view().borrow().as_ref().is_some_and(|now| now.log == self.log) {
            debug!(parent: self.publication.status.span(), "state stream lost the latest catalog entries");
            self.publication.doubted.notify_one();
        }
    }

    fn watch(&self) -> Self::Watch {
        self.publication.view()
    }

    fn head(&self, watch: &mut Self::Watch) -> Result<Option<Head>, CloseCode> {
        let view = watch.borrow_and_update();
        view.as_ref().filter(|view| view.log == self.log).map(|view| view.head).ok_or(CloseCode::Unavailable)
    }

    async fn changed(&self, watch: &mut Self::Watch, _: &PublicKey) -> Result<(), CloseCode> {
        watch.changed().await.map_err(|_| CloseCode::Unavailable)
    }

    fn payload_reader(&self) {}

    async fn load(&self, (): &mut (), operation: &Operation, _: Option<&Bytes>) -> Result<EncodedBatch, SessionError> {
        let count = Count { messages: operation.entries().len() as u64, bytes: operation.raw().len() as u64 };
        Ok(bare(operation, count))
    }

    fn sent(&self, _: &Operation, _: &PublicKey, _: Instant, _: Count) {
        failpoint::hit("catalog-sent");
    }
}
