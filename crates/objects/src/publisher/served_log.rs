//! Adapts this node's catalog of a bucket, the signed log of its changes, to the generic log server, for one
//! subscriber. The log's entries (operations) are read from the state stream, unless they are recent. They have no
//! payloads to load, because object content is requested separately. `view` follows the end of the current catalog.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::session::Mismatch;
use rhio_core::wire::CloseCode;
use rhio_nats::state::LogSubject;
use rhio_net::Incoming;
use rhio_replication::server::access_list::AccessList;
use rhio_replication::server::{
    self, EncodedBatch, LIVE_PRIORITY, LogAccess, LogRequest, PreparedBatch, ServedLog, without_payloads,
};
use rhio_replication::session_error::SessionError;
use rhio_replication::status::{Count, EntryStatus};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::debug;

use crate::context::Context;
use crate::publication::{BucketPublication, CatalogEnd};

struct ServedCatalog {
    publication: Arc<BucketPublication>,
    log: LogId,
    subject: LogSubject,
}

pub fn serve<'a>(
    cx: &'a Context,
    incoming: &'a mut Incoming,
    request: &'a LogRequest,
    publication: Arc<BucketPublication>,
) -> BoxFuture<'a, Result<(), SessionError>> {
    Box::pin(async move {
        let source = ServedCatalog { publication, log: request.log, subject: cx.state.own_subject(request.log) };
        server::serve(&cx.replication, incoming, request, &source).await
    })
}

/// Tells the log server where the catalog is stored (`subject`), who may read it (`access_list`), and how far it goes.
impl LogAccess for ServedCatalog {
    type Watch = watch::Receiver<Option<CatalogEnd>>;

    fn status(&self) -> &EntryStatus {
        &self.publication.status
    }

    fn access_list(&self) -> &AccessList {
        &self.publication.access_list
    }

    fn subject(&self) -> &LogSubject {
        &self.subject
    }

    fn state_lost(&self) {
        // A durable operation is missing, so the state stream was replaced or has lost it. Nothing else detects that
        // until the bucket changes. `log_lost` makes the publisher start a new generation of the catalog.
        if self.publication.view().borrow().as_ref().is_some_and(|now| now.log == self.log) {
            debug!(parent: self.publication.status.span(), "state stream lost the latest catalog entries");
            self.publication.log_lost.notify_one();
        }
    }

    fn watch(&self) -> Self::Watch {
        self.publication.view()
    }

    /// The catalog's last durable operation. Fails while no catalog is served, or once another has replaced this one.
    fn head(&self, watch: &mut Self::Watch) -> Result<Option<Head>, CloseCode> {
        let view = watch.borrow_and_update();
        view.as_ref().filter(|view| view.log == self.log).map(|view| view.head).ok_or(CloseCode::Unavailable)
    }

    async fn changed(&self, watch: &mut Self::Watch, _: &PublicKey) -> Result<(), CloseCode> {
        watch.changed().await.map_err(|_| CloseCode::Unavailable)
    }
}

impl ServedLog for ServedCatalog {
    type PayloadReader = ();
    /// Catalogs are small and precede all transfers, so they have the priority of live messages.
    const PRIORITY: i32 = LIVE_PRIORITY;
    const IS_PRUNED: bool = false;

    /// The close code for a subscriber whose copy is not a prefix of this catalog. It invites a retry, because a new
    /// generation of the catalog lists every object again.
    fn refuse(&self, _: Mismatch) -> CloseCode {
        CloseCode::Unavailable
    }

    fn is_author(&self) -> bool {
        true
    }

    /// A subscriber has proven that it has a signed operation which this catalog lacks, so a new generation must start.
    fn recover(&self, _: Mismatch) {
        self.state_lost();
    }

    fn payload_reader(&self) {}

    async fn load(&self, (): &mut (), operation: &Operation, _: Option<&Bytes>) -> Result<EncodedBatch, SessionError> {
        Ok(encode(operation))
    }

    fn cached(&self, next: OpSeq, _: Instant) -> Option<PreparedBatch> {
        let operation = self.publication.recent.get(self.log, next)?;
        let batch = encode(&operation);
        Some((operation, batch))
    }

    fn sent(&self, _: &Operation, _: &PublicKey, _: Instant, _: Count) {
        failpoint::hit("catalog-sent");
    }
}

fn encode(operation: &Operation) -> EncodedBatch {
    let count = Count { messages: operation.entries().len() as u64, bytes: operation.raw().len() as u64 };
    without_payloads(operation, count)
}
